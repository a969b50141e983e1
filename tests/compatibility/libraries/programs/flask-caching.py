"""Flask-Caching: cached views and functions."""

from itertools import count

import flask
from flask_caching import Cache
from steps import URL, begin, step, stored

begin("flask-caching")
app = flask.Flask(__name__)
cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL})
numbers = count(1)


@app.get("/page")
@cache.cached(timeout=60)
def page() -> str:
    return f"page {next(numbers)}"


@cache.memoize()
def square(number: int) -> tuple[int, int]:
    return number**2, next(numbers)


browser = app.test_client()
with step("cached"):
    assert [browser.get("/page").text for _ in range(3)] == ["page 1"] * 3
    assert len(stored()) == 1
with step("memoize"):
    assert [square(7), square(7)] == [(49, 2)] * 2
    cache.delete_memoized(square, 7)
    assert square(7) == (49, 3)
with step("set_many"):
    assert cache.set_many({"nut": 1, "date": 2})
    assert cache.get_many("nut", "date") == [1, 2]
with step("clear"):
    assert cache.clear()
    assert browser.get("/page").text == "page 4"
