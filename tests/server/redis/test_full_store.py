"""Pushes are refused while workers still have the space to finish the backlog."""

from __future__ import annotations

from contextlib import contextmanager, suppress

import pytest
import redis

import huton.sync
from huton.kv import receipts
from huton.server.redis.deliveries import Deliveries
from tests.node.cluster import free_address
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

JOB = bytes(40_000)


@contextmanager
def open_client(directory, *, broker):
    address = free_address()
    settings = {"map_size_bytes": 4 << 20, "request_timeout": DEADLINE_S, "resp": address, "broker": broker}
    with (
        huton.sync.open(directory, shared=False, **settings),
        redis.Redis(port=address.port, retry=None, socket_timeout=DEADLINE_S) as client,
    ):
        yield client


def fill(push):
    """Push until the node keeps refusing, and return the number of jobs. A checkpoint can end a refusal."""
    count = refusals = 0
    while refusals < 30:
        refusals += 1
        with suppress(redis.RedisError):
            push(count)
            count, refusals = count + 1, 0
    return count


def eventually(write):
    """Return the result of *write*. A small store is briefly full while its log is compacted."""
    return wait_until(lambda: [write()], ignoring=redis.RedisError)[0]


def finish_list_job(client):
    job = eventually(lambda: client.brpop("q"))[1]
    eventually(lambda: client.pipeline().zadd("running", {"job": 1}).hset("unacked", "job", job).execute())
    eventually(lambda: client.pipeline().zrem("running", "job").hdel("unacked", "job").execute())


def finish_stream_job(client):
    [(_, [(id, _)])] = eventually(lambda: client.xreadgroup("g", "w", {"q": ">"}, count=1))
    eventually(lambda: client.pipeline().xack("q", "g", id).xdel("q", id).xadd("results", {"ok": 1}).execute())


@pytest.mark.parametrize(
    ("push", "finish"),
    [
        (lambda client, _: client.lpush("q", JOB), finish_list_job),
        (lambda client, _: client.eval("redis.call('lpush', 'q', ARGV[1])", 0, JOB), finish_list_job),
        (lambda client, _: client.xadd("q", {"job": JOB}), finish_stream_job),
        (
            lambda client, n: client.zadd("q", {b"%d" % n + JOB[:10_000]: n}),
            lambda it: eventually(lambda: it.zpopmin("q")),
        ),
    ],
    ids=["list", "script", "stream", "sorted set"],
)
def test_a_backlog_that_filled_the_store_drains(tmp_path, push, finish):
    with open_client(tmp_path, broker=False) as client:
        if finish is finish_stream_job:
            client.xgroup_create("q", "g", mkstream=True)
        count = fill(lambda number: push(client, number))
        assert count > 25
        with pytest.raises(redis.ResponseError, match="no room for more elements in 'q'"):
            for number in range(count, 2 * count):
                push(client, number)
                count += 1
        for _ in range(count):
            finish(client)
        eventually(lambda: push(client, 0))


def test_a_broker_keeps_room_for_results_and_for_the_jobs_that_jobs_add(tmp_path, caplog):
    """RQ keeps a finished job with its result for a while, so its backlog grows as it drains."""
    with open_client(tmp_path, broker=True) as client:
        count = fill(lambda number: client.pipeline().hset(f"job:{number}", "data", JOB).rpush("q", number).execute())
        assert "refused a push or put (1 so far): the disk or quota has no room for more elements in 'q'" in caplog.text
        client.lpush("q", b'{"parent_id": "7"}' + JOB)
        for number in range(count):
            eventually(lambda number=number: client.hset(f"job:{number}", "result", bytes(12_000)))


def test_a_refused_push_returns_only_the_jobs_of_its_own_connection(tmp_path, monkeypatch):
    """Otherwise a producer that keeps trying would make every job run again, and the backlog would never end."""
    monkeypatch.setattr(receipts, "RECEIPT_TTL_NS", 3_600_000_000_000)
    servers, hold = [], Deliveries.hold
    monkeypatch.setattr(Deliveries, "hold", lambda self, receipt: (servers.append(self), hold(self, receipt)))
    with open_client(tmp_path, broker=True) as producer, producer.client() as worker:
        producer.lpush("other", b"job")
        worker.brpop("other")
        fill(lambda _: producer.lpush("q", JOB))
        assert servers[0].abandoned_count == 0
        fill(lambda _: worker.lpush("q", JOB))
        assert servers[0].abandoned_count == 1
