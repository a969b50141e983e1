"""Flask-Limiter: rate-limited views."""

import flask
from flask_limiter import Limiter
from steps import URL, begin, step, stored, together

begin("flask-limiter")


def statuses(strategy: str, limit: str) -> list[int]:
    """Send 20 concurrent requests to a view with the rate *limit*, and return their sorted statuses."""
    app = flask.Flask(strategy)
    app.testing = True  # Raise errors in the caller instead of returning status 500.
    limiter = Limiter(lambda: strategy, app=app, storage_uri=URL, strategy=strategy)

    @app.get("/")
    @limiter.limit(limit)
    def page() -> str:
        return "page"

    return sorted(together(lambda: app.test_client().get("/").status_code, times=5))


with step("fixed-window"):
    assert statuses("fixed-window", "6 per day") == [200] * 6 + [429] * 14
    assert len(stored()) == 1
for strategy in ("sliding-window-counter", "moving-window"):
    with step(strategy):
        assert statuses(strategy, "6 per day") == [200] * 6 + [429] * 14
