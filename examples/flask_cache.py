"""A Flask service whose workers share a cache and rate limits.

gunicorn --pythonpath examples --workers 4 flask_cache:app
"""

import math

import huton
from flask import Flask, request
from werkzeug.exceptions import TooManyRequests

node = huton.sync.open("data/flask")
cache = node.bucket("cache", codec="json")
cache.set_size_limit(64 << 20)
app = Flask(__name__)


@cache.memoize(ttl=600)
def find(word: str) -> list[str]:
    return [name for name in ("ada", "grace") if word in name]  # Imagine a slow query here.


@app.get("/visit")
def visit() -> dict[str, int]:
    return {"all": node.bucket("counters").increment("visits")}


@app.get("/search")
def search() -> dict[str, list[str]]:
    hit = node.rate_limit(f"search:{request.remote_addr}", 5, per=3600)
    if not hit:
        raise TooManyRequests(retry_after=math.ceil(hit.retry_after))
    return {"results": find(request.args.get("word", ""))}
