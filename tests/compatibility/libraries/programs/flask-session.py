"""Flask-Session: server-side login sessions."""

import flask
import redis
from flask_session import Session
from steps import URL, begin, step, stored

begin("flask-session")
app = flask.Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(URL))
Session(app)


@app.post("/<name>")
def log_in(name: str) -> str:
    flask.session["name"] = name
    return name


@app.get("/")
def who() -> str:
    return str(flask.session.get("name"))


@app.delete("/")
def log_out() -> str:
    flask.session.clear()
    return ""


with step("sessions"):
    ada, alan = app.test_client(), app.test_client()
    ada.post("/ada")
    alan.post("/alan")
    assert (ada.get("/").text, alan.get("/").text, app.test_client().get("/").text) == ("ada", "alan", "None")
    assert len(stored()) == 2
    ada.delete("/")
    assert (ada.get("/").text, alan.get("/").text) == ("None", "alan")
    assert len(stored()) == 1
