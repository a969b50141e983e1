"""One small application for every host. It uses the directory ``data`` in the working directory."""

import atexit
import sys
from dataclasses import dataclass

import huton

assert not {"pytest", "_pytest"} & sys.modules.keys()


@dataclass
class _User:
    year: int


@atexit.register
def say_goodbye():
    db.bucket("counters").increment("exits")


db = huton.sync.open("data")
users = db.bucket("users", type=_User)


def visit():
    users.set("ada", _User(1815))
    assert users.get("ada") == _User(1815)
    with db.lock("visits"):
        return db.bucket("counters").increment("visits")


def application(environ, start_response):
    body = b"%d" % visit()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
