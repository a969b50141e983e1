"""redis-py: expiring keys, pipelines, locks, collections, and a command that huton does not support."""

import redis
from steps import URL, begin, step, stored, together

begin("redis")
client = redis.Redis.from_url(URL, decode_responses=True)

with step("strings"):
    assert client.set("pear", "ripe", ex=60)
    assert (client.get("pear"), client.get("plum")) == ("ripe", None)
    assert 0 < client.ttl("pear") <= 60
    assert client.mset({"fig": 1, "date": 2})
    assert (client.incr("fig", 4), client.mget("fig", "date")) == (5, ["5", "2"])
    assert sorted(client.scan_iter("*")) == ["date", "fig", "pear"]
    assert stored() == {"pear": "ripe", "fig": "5", "date": "2"}

with step("pipeline(transaction=False)"):
    assert client.pipeline(transaction=False).set("a", 1).incr("a").get("a").execute() == [True, 2, "2"]

with step("Lock"):
    client.set("count", 0)

    def count() -> None:
        """Increment with a read and a write, which loses updates unless the lock is exclusive."""
        with client.lock("turn", timeout=60, sleep=0.001):
            client.set("count", int(client.get("count")) + 1)

    together(count)
    assert client.get("count") == "40"
    assert client.get("turn") is None, "the lock was not released"
    with client.lock("turn", timeout=60) as lock:
        assert lock.extend(60)
        assert 60_000 < client.pttl("turn") <= 120_000
        assert lock.reacquire()
        assert 0 < client.pttl("turn") <= 60_000

with step("pipeline()"):
    assert client.pipeline().set("a", 2).incr("a").get("a").execute() == [True, 3, "3"]
with step("transaction"):

    def double(pipeline: redis.client.Pipeline) -> None:
        """Double the value. redis-py retries this function after a conflict."""
        number = int(pipeline.get("doubled"))
        pipeline.multi()
        pipeline.set("doubled", 2 * number)

    client.set("doubled", 1)
    together(lambda: client.transaction(double, "doubled"))
    assert client.get("doubled") == str(2**40)
with step("hset"):
    assert client.hset("hash", "field", "value") == 1
    assert client.hgetall("hash") == {"field": "value"}
with step("lpush"):
    assert client.lpush("list", "a", "b") == 2
    assert client.lrange("list", 0, -1) == ["b", "a"]
with step("sadd"):
    assert client.sadd("set", "a", "b", "a") == 2
    assert client.smembers("set") == {"a", "b"}
with step("zadd"):
    assert client.zadd("sorted", {"a": 2, "b": 0.5}) == 2
    assert [(member, score) for member, score in client.zrange("sorted", 0, -1, withscores=True)] == [
        ("b", 0.5),
        ("a", 2),
    ]
with step("publish"):
    assert client.publish("channel", "message") == 0
with step("pfadd"):
    client.pfadd("estimate", "value")
with step("refused commands create no keys"):
    assert not client.exists("estimate")
