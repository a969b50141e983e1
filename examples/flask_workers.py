"""A Flask notes service whose three workers share one data directory.

gunicorn --pythonpath examples --workers 3 flask_workers:app
"""

import huton
from flask import Flask, abort, request

notes = huton.sync.open("data/workers").bucket("notes")
app = Flask(__name__)


@app.put("/notes/<name>")
def write(name: str) -> str:
    notes.set(name, request.args["text"].encode())
    return ""


@app.get("/notes/<name>")
def read(name: str) -> bytes:
    text = notes.get(name)
    if text is None:
        abort(404)
    return text
