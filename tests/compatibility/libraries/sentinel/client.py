"""Pass each input line through the Python library that the argument names, with its ordinary Sentinel settings."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from redis.sentinel import Sentinel

SETTINGS = json.loads(Path("settings.json").read_text())
SENTINELS = [("127.0.0.1", port) for port in SETTINGS["ports"]]
LOGIN = SETTINGS["login"]
if sys.argv[1] == "rq" and LOGIN.pop("username", None):
    LOGIN["password"] = "OTHER"  # A limited credential may not use RQ's channels.
DATABASE = 3
JOB_TIMEOUT_S = 10

sentinel = Sentinel(SENTINELS, sentinel_kwargs=LOGIN, db=DATABASE, **LOGIN)


def supervise(*arguments: str) -> None:
    """Run Python with *arguments* in the background, and again whenever it exits."""

    def run() -> None:
        while True:
            subprocess.run((sys.executable, *arguments), stdin=subprocess.DEVNULL, check=False)

    threading.Thread(target=run, daemon=True).start()


def redis_py() -> Callable[[str], object]:
    master, replica = sentinel.master_for("huton"), sentinel.slave_for("huton", protocol=2)
    return lambda line: master.set("redis-py", line) and replica.get("redis-py").decode()


def celery() -> Callable[[str], object]:
    from tasks import app

    supervise("-m", "celery", "--app", "tasks", "worker", "--concurrency", "1", "--task-events")

    def echo(line: str) -> object:
        result = app.send_task("celery.accumulate", (line,), {"index": 0}).get(JOB_TIMEOUT_S)
        assert app.control.ping(timeout=JOB_TIMEOUT_S, limit=1)
        return result

    return echo


def rq() -> Callable[[str], object]:
    from rq import Queue

    settings = {"INSTANCES": SENTINELS, "DB": DATABASE, "CONNECTION_KWARGS": LOGIN, "SENTINEL_KWARGS": LOGIN}
    Path("rq_settings.py").write_text(f"SENTINEL = {settings}")
    supervise("-m", "rq.cli", "worker", "--config", "rq_settings")
    queue = Queue(connection=sentinel.master_for("huton", socket_timeout=2 * JOB_TIMEOUT_S))
    return lambda line: queue.enqueue("os.fspath", line).latest_result(JOB_TIMEOUT_S).return_value


def django_redis() -> Callable[[str], object]:
    from django.conf import settings
    from django.core.cache import cache

    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": SENTINELS,
        "SENTINEL_KWARGS": LOGIN,
        "CONNECTION_POOL_KWARGS": LOGIN,
    }
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://huton/{DATABASE}", "OPTIONS": options}
    settings.configure(CACHES={"default": backend})
    return lambda line: cache.set("django", line) and cache.get("django")


echo = globals()[sys.argv[1].replace("-", "_")]()
for line in sys.stdin:
    while True:
        try:
            print("passed", echo(line), flush=True)
            break
        except Exception as error:
            print(repr(error), flush=True)
            time.sleep(0.2)
