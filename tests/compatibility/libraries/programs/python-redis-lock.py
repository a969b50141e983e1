"""python-redis-lock: a lock whose waiters block on a list."""

import redis
from redis_lock import Lock, reset_all
from steps import DEADLINE_S, URL, begin, step, together

begin("python-redis-lock")
client = redis.Redis.from_url(URL, socket_timeout=DEADLINE_S)


def increment() -> None:
    with Lock(client, "counter"):
        client.set("count", int(client.get("count") or 0) + 1)


with step("acquire"):
    together(increment, times=5)
    assert client.get("count") == b"20"
with step("extend"), Lock(client, "report", expire=60) as lock:
    assert not Lock(client, "report").acquire(timeout=1)
    lock.extend(600)
    assert client.ttl("lock:report") > 60
with step("reset_all"):
    assert Lock(client, "abandoned").acquire()
    reset_all(client)
    assert Lock(client, "abandoned").acquire(blocking=False)
