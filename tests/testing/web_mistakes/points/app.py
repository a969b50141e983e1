"""A Flask service that awards loyalty points for orders."""

import time

from flask import Flask, request

import huton

node = huton.sync.open("data/points")
app = Flask(__name__)


@app.errorhandler(huton.NoLeader)
@app.errorhandler(huton.OutcomeUnknown)
def unavailable(error):
    return {"error": "Try again later"}, 503


def with_retries(function, *args):
    for delay in (0.1, 0.5):
        try:
            return function(*args)
        except huton.NoLeader, huton.OutcomeUnknown:
            time.sleep(delay)
    return function(*args)


def award(t, customer, order, points):
    balances = t.bucket("balances", codec="json")
    balances.set(customer, balances.get(customer, 0) + points)
    t.bucket("orders", codec="json").set(order, {"customer": customer, "points": points})


@app.post("/customers/<customer>/orders")
def add_order(customer):
    order = request.get_json()
    points = order["cents"] // 100
    with_retries(node.transact, award, customer, order["id"], points)
    return {"points": points}, 201


@app.get("/customers/<customer>")
def show_customer(customer):
    balances = node.bucket("balances", codec="json")
    return {"points": with_retries(balances.get, customer) or 0}
