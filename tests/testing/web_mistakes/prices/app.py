"""A Flask service that stores net prices and serves cached quotes."""

from flask import Flask, abort, request

import huton

node = huton.sync.open("data/prices")
prices = node.bucket("prices", codec="json")
cache = node.bucket("cache", codec="json")
app = Flask(__name__)


@app.errorhandler(huton.NoLeader)
@app.errorhandler(huton.OutcomeUnknown)
def unavailable(error):
    return {"error": "Try again later"}, 503


@cache.memoize(ttl=86_400)
def quote(product):
    net = prices.get(product)
    if net is None:
        abort(404)
    return {"net": net, "gross": net * 120 // 100}


@app.get("/products/<product>")
def show_product(product):
    return quote(product)


@app.put("/products/<product>")
def set_price(product):
    net = request.get_json()["net"]
    if prices.get(product) != net:
        prices.set(product, net)
        quote.invalidate(product)
    return "", 204
