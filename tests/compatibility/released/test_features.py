"""The collections, streams, scripts, queues, size limits and limiters that 0.3.0 stored are complete and usable.

``format-9/features.tgz`` has three samples, and ``features.json`` has the result of ``describe`` for each:

    killed     a data directory without a checkpoint, so every command runs again from the log
    stopped    a larger one with a checkpoint, whose log ends with a script that runs out of fuel
    backup     a backup of ``stopped``, which has no scripts, limiters, permits or leases
"""

from __future__ import annotations

import json
import tarfile
import time
from contextlib import closing
from hashlib import sha256
from math import inf
from pathlib import Path

import pytest

import huton.sync
from huton.core.raft.types import DATA_VERSION
from huton.errors import LockTaken
from tests.compatibility.released.harness import Client
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

SAMPLES = Path(__file__).parent / "format-9"
EXPECTED = json.loads((SAMPLES / "features.json").read_bytes())
for _sample in ("killed", "stopped", "backup"):
    # The key of this result omits the order of a dict, so it is ambiguous, and must not be served.
    EXPECTED[_sample]["memoized"] = "computed again"

YEAR_S = 365 * 86_400

LAST_SLOT = 10**9
"""The Unix time of the one periodic job."""

LOADED_SCRIPT = "4a0e3833390df32f6a7977837dc3407db8803b33"
EVALUATED_SCRIPT = "7d3f9c463333ac34c2e4cd67faf4417ce3f35af0"


@pytest.mark.parametrize("sample", EXPECTED)
def test_released_features_are_complete_and_usable(tmp_path: Path, sample: str) -> None:
    with tarfile.open(SAMPLES / "features.tgz") as archive:
        archive.extractall(tmp_path)
    directory, options = {
        "killed": ("killed", {"bind": str(free_address()), "shared": False}),
        "stopped": ("stopped", {}),
        "backup": ("restored", {"restore": tmp_path / "backup", "shared": False}),
    }[sample]
    resp = free_address()
    with (
        huton.sync.open(
            tmp_path / directory,
            resp=str(resp),
            data_version=DATA_VERSION,
            timeout=DEADLINE_S,
            request_timeout=DEADLINE_S,
            **options,
        ) as node,
        closing(Client(host=resp.host, port=resp.port, protocol=2, socket_timeout=DEADLINE_S)) as call,
    ):
        wait_until(lambda: node.status().data_version == DATA_VERSION)
        wait_until(lambda: all(node.bucket(name).usage().size is not None for name in "23"))

        assert describe(node, call) == EXPECTED[sample]

        use_collections(node, call, sample)
        use_queues(node, 2 if sample == "killed" else 100)
        use_cache(node)
        assert node.rate_limit("login", 10, per=50 * YEAR_S, cost=4).allowed == (sample == "backup")
        if sample != "backup":
            assert call("EVALSHA", LOADED_SCRIPT, 2, "script:list", "script:sum", "f") == 6


def digest(value: object) -> str:
    return sha256(json.dumps(value, default=bytes.hex).encode()).hexdigest()[:24]


def describe_value(call: Client, key: str | bytes) -> list[object]:
    match kind := call("TYPE", key).decode():
        case "hash":
            fields = sorted(call("HKEYS", key))
            value = list(zip(fields, call("HMGET", key, *fields), strict=True))
        case "zset":
            members = call("ZRANGE", key, 0, -1)
            value = list(zip(members, map(float, call("ZMSCORE", key, *members)), strict=True))
        case "set":
            value = sorted(call("SMEMBERS", key))
        case "list":
            value = call("LRANGE", key, 0, -1)
        case "stream":
            value = call("XRANGE", key, "-", "+")
        case _:
            value = call("GET", key)
    return [kind, len(value), digest(value)]


def describe(node: huton.sync.Node, call: Client) -> dict[str, object]:
    found: dict[str, object] = {}
    for name in map(bytes.decode, node.buckets()):
        call("SELECT", name)
        for entry in node.bucket(name).scan():
            revisions = entry.create_revision, entry.mod_revision, entry.version
            years = None if entry.ttl == inf else round(entry.ttl / YEAR_S, 3)
            found[f"key {name} {entry.key.decode()}"] = [*describe_value(call, entry.key), *revisions, years]
    for name in "23":
        usage = node.bucket(name).usage()
        found[f"usage {name}"] = [usage.keys, usage.size, usage.size_limit]
    for name, counts in node.queues().items():
        fields = "id", "state", "data", "key", "priority", "attempts", "tries", "reason"
        jobs = [[getattr(job, field) for field in fields] for job in map(node.queue(name).get, range(1, 220)) if job]
        states = {state: getattr(counts, state) for state in ("ready", "delayed", "leased", "dead")}
        found[f"queue {name}"] = states | {"found": len(jobs)}
        if name != "held":
            found[f"jobs {name}"] = digest(jobs)
    try:
        with node.semaphore("exports", 1, timeout=0):
            found["permit"] = "free"
    except LockTaken:
        found["permit"] = "held"

    @node.bucket("memo", codec="json").memoize(ttl=40 * YEAR_S, name="sales")
    def sales(region: str, options: object, year: int = 2027) -> object:
        return "computed again"

    return found | {
        "scripts": call("SCRIPT", "EXISTS", LOADED_SCRIPT, EVALUATED_SCRIPT),
        "tokens": node.rate_limit("login", 10, per=50 * YEAR_S, cost=0).remaining,
        "memoized": sales("nörth", {"b": (1, 2.5, None), "a": {True, b"x"}}),
    }


def use_collections(node: huton.sync.Node, call: Client, sample: str) -> None:
    call("SELECT", 0)
    assert call("XADD", "stream:empty", "7-*", "a", 1) == b"7-8"
    assert {"a": [2], "b": 1} in node.bucket("1", codec="json").as_set("set")
    new = [b"m00030+%d" % number for number in range(200)]
    call("SADD", "new", *new)  # A new collection must not reuse the pages of an old one.
    for kind, add, added, remove, removed in (
        ("set", "SADD", new, "SREM", new),
        ("list", "LPUSH", new, "LPOP", [200]),
        ("hash", "HSET", [word for field in new for word in (field, 1)], "HDEL", new),
        ("zset", "ZADD", [word for member in new for word in (9, member)], "ZREM", new),
    ):
        key = f"{kind}:pages" if sample == "killed" else f"{kind}:deep"
        call(add, key, *added)
        call(remove, key, *removed)
        assert describe_value(call, key) == EXPECTED[sample][f"key 0 {key}"][:3]


def use_queues(node: huton.sync.Node, count: int) -> None:
    mail, reports, taken = node.queue("mail"), node.queue("reports"), []
    assert mail.get(mail.put(b"twice", key="once")).data == b"keyed"
    assert mail.put(b"new") > 2 * count + 9
    assert [job.reason for job in mail.dead()] == ["no such address"]
    assert mail.revive_all() == 1
    mail.work(lambda job: taken.append(job.data), burst=True)
    ready = [b"ready %d" % number for number in range(count)]
    assert taken == [b"long" * 200, b"b", b"keyed", *ready, b"new", b"dead", b"low"]

    missed = int(time.time()) // YEAR_S - LAST_SLOT // YEAR_S
    with reports.periodic("sales", b"report", every=YEAR_S, catch_up=1_000):
        wait_until(lambda: reports.counts().ready > missed)
    assert reports.counts().ready == 1 + missed


def use_cache(node: huton.sync.Node) -> None:
    cache = node.bucket("2")
    keys = set(cache.keys())
    cache.set("page/new", bytes(2_000))
    assert keys - set(cache.keys()) == {b"page/20", b"page/27"}
