"""A Flask application that opens huton when it is imported."""

import threading
import time

import outside
from flask import Flask, request
from store import node

import huton

app = Flask(__name__)
lock = threading.Lock()
visits = []


@app.get("/visits")
def visit():
    visits.append(None)
    return [node.name, len(visits)]


@app.post("/count")
def count():
    with lock:
        sums = node.bucket("sums")
        sums.set("n", b"%d" % (int(sums.get("n", b"0")) + 1))
    return ""


@app.post("/slow")
def slow():
    time.sleep(5)
    outside.events.append("slow")
    return ""


@app.post("/echo/<text>")
def echo(text):
    return [text, request.args["q"], request.get_data(as_text=True)]


@app.get("/raise/<name>")
def fail(name):
    raise getattr(huton, name)("as planned")
