"""slowapi: rate-limited FastAPI routes."""

from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from slowapi import Limiter, _rate_limit_exceeded_handler
from slowapi.errors import RateLimitExceeded
from steps import URL, begin, step, stored

begin("slowapi")
limiter = Limiter(key_func=lambda: "all", storage_uri=URL)
app = FastAPI()
app.state.limiter = limiter
app.add_exception_handler(RateLimitExceeded, _rate_limit_exceeded_handler)


@app.get("/")
@limiter.limit("3/day")
def page(request: Request) -> str:
    return "page"


with step("limit"), TestClient(app) as browser:
    assert [browser.get("/").status_code for _ in range(5)] == [200] * 3 + [429] * 2
    assert len(stored()) == 1
