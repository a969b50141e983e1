"""Pushes are refused while workers still have the space to finish the backlog."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from random import Random

import pytest
import redis

import huton.sync
from huton._server.redis.deliveries import Deliveries
from huton.core.kv import receipts
from tests.runtime.node.cluster import free_address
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


def test_script_is_refused_after_another_has_used_the_quota(tmp_path):
    """The second script follows at once, so the first one's data may not be in a checkpoint yet."""
    script = "for i = 1, 3 do redis.call('setrange', ARGV[1] .. i, 1000000, 'x') end"
    with open_client(tmp_path, broker=False) as client:
        client.eval(script, 0, "a")
        with pytest.raises(redis.RedisError, match="nothing was written"):
            client.eval(script, 0, "b")

        assert client.dbsize() == 3
        eventually(client.flushall)
        eventually(lambda: client.set("k", "v"))


def test_idle_node_reports_that_a_checkpoint_has_filled_it(tmp_path, caplog):
    with open_client(tmp_path, broker=False) as client:
        client.eval("for i = 1, 4 do redis.call('setrange', i, 980000, 'x') end", 0)

        wait_until(lambda: "no disk space for more data" in caplog.text)
        with pytest.raises(redis.RedisError, match="nothing was written"):
            client.set("k", "v")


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


def add_in_pipeline(client, members):
    """Send several commands at once, so that none is applied when the node admits the others."""
    pipeline = client.pipeline(transaction=False)
    for member in members:
        pipeline.zadd("q", {member: 0})
    pipeline.execute()


REPEAT = "for i = 1, 20 do redis.call(ARGV[1], 'q', unpack({%s})) end"
NUMBERED = "ARGV[2] .. i"

# Each way to add a few members, and the command that pops one.
BACKLOGS = {
    "sorted set": (lambda client, members: client.zadd("q", {members[0]: 0}), "ZPOPMIN"),
    "increment": (lambda client, members: client.zincrby("q", 1, members[0]), "ZPOPMIN"),
    "pipeline": (add_in_pipeline, "ZPOPMIN"),
    "transaction": (lambda it, members: it.pipeline().zadd("q", {members[0]: 0}).incr("n").execute(), "ZPOPMIN"),
    "set": (lambda client, members: client.sadd("q", members[0]), "SPOP"),
    "list script": (lambda client, members: client.eval(REPEAT % NUMBERED, 0, "rpush", members[0]), "LPOP"),
    "sorted set script": (lambda it, members: it.eval(REPEAT % f"0, {NUMBERED}", 0, "zadd", members[0]), "ZPOPMIN"),
}


def check_drains(directory, name, sizes, *, broker):
    """Fill the store with members whose lengths come from *sizes*, then pop them all."""
    push, pop = BACKLOGS[name]
    with open_client(directory, broker=broker) as client:
        names = iter(range(10**9))
        fill(lambda _: push(client, [b"%09d" % next(names) + bytes(sizes()) for _ in range(7)]))
        assert client.exists("q")
        while client.exists("q"):
            eventually(lambda: client.execute_command(pop, "q", *(() if broker else (3,))))


@pytest.mark.parametrize(
    "name", [name if name in ("pipeline", "set") else pytest.param(name, marks=pytest.mark.long) for name in BACKLOGS]
)
def test_a_push_that_writes_more_than_its_size_does_not_fill_the_store(tmp_path, name):
    check_drains(tmp_path, name, lambda: len(JOB), broker=False)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(14))
def test_a_backlog_of_random_sizes_drains(tmp_path, seed):
    random = Random(seed)
    size_max = random.choice([10_000, 40_000, 80_000])
    name = list(BACKLOGS)[seed % len(BACKLOGS)]
    check_drains(tmp_path, name, lambda: random.randint(size_max // 4, size_max), broker=random.random() < 0.5)


def finish_hash_job(client):
    eventually(lambda: client.hdel("q", client.hrandfield("q")))


@pytest.mark.long
@pytest.mark.parametrize("broker", [False, True])
@pytest.mark.parametrize(
    ("push", "length", "finish"),
    [
        (lambda client, _, job: client.lpush("q", job), "LLEN", finish_list_job),
        (lambda client, _, job: client.xadd("q", {"job": job}), "XLEN", finish_stream_job),
        (lambda client, number, job: client.hset("q", number, job), "HLEN", finish_hash_job),
    ],
    ids=["list", "stream", "hash"],
)
def test_jobs_that_are_larger_than_the_reserve_drain(tmp_path, push, length, finish, broker):
    """Finishing a job of a list stores a copy of it."""
    random = Random(0)
    with open_client(tmp_path, broker=broker) as client:
        if finish is finish_stream_job:
            client.xgroup_create("q", "g", mkstream=True)
        fill(lambda number: push(client, number, bytes(random.choice([20_000, 100_000, 600_000]))))
        assert client.execute_command(length, "q")
        while client.execute_command(length, "q"):
            finish(client)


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
