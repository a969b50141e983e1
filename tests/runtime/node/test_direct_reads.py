"""When a node lets callers look up keys without asking its replica."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import attrs
import pytest
import trio
import trio.testing

import huton
from huton._lmdb.mapped.layout import CHANGES_FILE
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton._runtime.node.direct_reads import DirectReads
from huton._runtime.node.local_node import LocalNode
from huton._util.declined import DECLINED
from huton.core.kv.keyspace import BUCKET_COUNT, bucket_key, numbered_prefix, pack_header
from huton.core.kv.queries import (
    DIRECT_BYTES_MAX,
    DIRECT_RECORDS_MAX,
    BucketsQuery,
    CountQuery,
    EntriesQuery,
    NeedsNode,
    PageQuery,
    ScanQuery,
    ValueQuery,
)
from huton.core.raft.types import DATA_VERSION
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay
from huton.errors import InvalidRequest, NameTaken, WrongType
from tests.runtime.node.cluster import free_address, local_cluster, single_node_config, write
from tests.runtime.node.read_locks import ContendedLock
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

READER = """
import pathlib, sys
from huton._runtime.rpc.mapped_reader import MappedReader
reader = MappedReader(pathlib.Path(sys.argv[1]))
for _ in sys.stdin:
    print(reader.try_get(b"b", b"a", None), flush=True)
"""


def core_of(node: huton.Node) -> LocalNode:
    return node._backend.core


def try_get(node: huton.Node, min_revision: int | None = None) -> object:
    return core_of(node).direct_reads.try_get(b"b", b"a", min_revision)


def try_count(node: huton.Node, min_revision: int | None = None) -> object:
    return core_of(node).direct_reads.try_query(CountQuery(b"b"), min_revision)


async def test_only_voter_answers_get_without_its_replica_and_yields(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        await bucket.set("a", b"1")
        core_of(node).driver.confirm_read = None

        with trio.testing.assert_checkpoints():
            assert await bucket.get("a") == b"1"
        assert await bucket.get("missing", 5) == 5
        assert await node.bucket("missing").get("a") is None
        with pytest.raises(InvalidRequest):
            await bucket.get("a", min_revision=-1)


async def test_only_voter_answers_small_queries_without_its_replica_and_yields(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        bucket, fields = node.bucket("b"), node.bucket("b").as_dict("dict")
        await bucket.set("a", b"1", ttl=3600)
        await fields.set("field", b"2")
        with pytest.raises(WrongType):
            await bucket.as_dict("a").get("field")
        core_of(node).driver.confirm_read = None

        assert 0 < await bucket.ttl("a") < 3600
        assert (await bucket.get_entry("a")).value == b"1"
        for read, expected in (
            (bucket.count, 2),
            (partial(bucket.get_many, ["missing"]), [None]),
            (partial(fields.get, "field"), b"2"),
        ):
            with trio.testing.assert_checkpoints():
                assert await read() == expected
        with pytest.raises(InvalidRequest):
            await bucket.count(min_revision=-1)


@pytest.mark.parametrize(("count", "size"), [(DIRECT_RECORDS_MAX + 1, 1), (3, DIRECT_BYTES_MAX // 2)])
async def test_node_answers_a_query_beyond_the_limits(tmp_path: Path, count: int, size: int) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        keys = tuple(b"%d" % number for number in range(count))
        await node.bucket("b").set_many(dict.fromkeys(keys, b"x" * size))
        try_query = core_of(node).direct_reads.try_query

        assert len(try_query(EntriesQuery(b"b", keys[1:]), None)) == count - 1
        assert try_query(EntriesQuery(b"b", keys), None) is DECLINED
        assert [len(entry.value) for entry in await node.bucket("b").get_many(keys)] == [size] * count


async def test_cleared_and_expired_keys_are_not_returned(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        await bucket.set("a", b"1")
        assert try_get(node) == b"1"
        await bucket.clear()
        await bucket.set("other", b"2")
        assert try_get(node) is None

        await bucket.set("a", b"3", ttl=1000)
        assert try_get(node) == b"3"
        core_of(node).direct_reads.grant.cluster_time += 1001 * 10**9
        assert try_get(node) is None


@pytest.mark.slow
async def test_members_of_a_larger_cluster_answer_only_reads_with_a_min_revision(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        revision = await cluster.node("n1").bucket("b").set("a", b"1")
        for node in cluster.nodes.values():
            await until(lambda node=node: try_get(node, revision) == b"1", "the write to be applied")

            assert try_get(node) is DECLINED
            assert try_get(node, revision + 100) is DECLINED


@pytest.mark.slow
async def test_small_queries_follow_an_installed_snapshot(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def store(value: bytes) -> int:
        bucket = cluster.node("n1").bucket("b")
        await bucket.as_dict("dict").set("field", value)
        return await bucket.set(value, value)

    async def read_directly(revision: int) -> tuple[object, ...]:
        """Only a sole voter reads ``ttl`` and fields directly, so each query gets *revision* as its minimum."""
        node = cluster.node("n3")
        bucket, backend = node.bucket("b"), node._backend
        await until(lambda: try_count(node, revision) is not DECLINED, "the write to be applied")
        try_query, answers = backend.try_query, []
        with patch.object(
            backend, "try_query", lambda query, _, **__: answers.append(try_query(query, revision)) or answers[-1]
        ):
            results = (
                await bucket.ttl("old"),
                await bucket.count(),
                [entry and entry.value for entry in await bucket.get_many(["old", "new"])],
                await bucket.as_dict("dict").get("field"),
            )
        assert len(answers) == len(results)
        assert DECLINED not in answers
        return results

    caplog.set_level("INFO", "huton")
    async with local_cluster(tmp_path, checkpoint_bytes=20_000, log_entries_kept=1, log_bytes_kept=0) as cluster:
        await cluster.ready()
        assert await read_directly(await store(b"old")) == (inf, 2, [b"old", None], b"old")
        await cluster.stop("n3")
        await cluster.node("n1").bucket("b").clear()  # The bucket gets another prefix.
        await store(b"new")
        keys, missing = 0, core_of(cluster.node("n1")).driver.replica.raft.log.last_index
        while any(core_of(node).driver.replica.raft.log.base_index <= missing for node in cluster.nodes.values()):
            await write(cluster.node("n1"), 100, begin=keys)  # A member compacts its log only while it appends.
            keys += 100
        revision = await cluster.node("n1").bucket("other").set("last", b"")
        await cluster.stop("n1", "n2")
        await cluster.start("n3")
        reads = core_of(cluster.node("n3")).direct_reads
        await until(lambda: try_count(cluster.node("n3"), 0) is not DECLINED, "a read of the old state")
        old_grant = reads.grant

        await cluster.start("n1", "n2")

        assert await read_directly(revision) == (None, keys + 2, [None, b"new"], b"new")
        assert "installed a snapshot" in caplog.text
        with pytest.raises(NeedsNode):  # A thread continues a query that it began before the snapshot.
            reads.look_up(old_grant, b"any key")


async def test_permission_survives_a_learner_and_ends_with_its_promotion(tmp_path: Path) -> None:
    config = single_node_config(tmp_path / "n1", bind=free_address())
    place = {"name": "n2", "data_dir": tmp_path / "n2", "bind": free_address()}
    async with huton.open_node(config) as node:
        await node.bucket("b").set("a", b"1")
        async with huton.open_node(
            attrs.evolve(config, **place, expect=None, join=(config.bind,), learner=True)
        ) as learner:
            await learner.wait_ready()
            assert (try_get(node), try_get(learner)) == (b"1", DECLINED)
            assert (try_count(node), try_count(learner)) == (1, DECLINED)

            await node.promote_member("n2")
            await until(lambda: all(member.role == "voter" for member in node.members()), "the promotion")
            assert (try_get(node), try_get(learner)) == (DECLINED, DECLINED)
            assert (try_count(node), try_count(learner)) == (DECLINED, DECLINED)


async def test_permission_is_checked_again_after_the_read(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.bucket("b").set("a", b"1")
        direct_reads = core_of(node).direct_reads
        direct_reads.grant.base = SimpleNamespace(get=lambda key: direct_reads.set_paused(True))

        assert direct_reads.try_get(b"b", b"not in memory", None) is DECLINED


async def test_node_that_refuses_requests_grants_no_permission(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.bucket("b").set("a", b"1")
        core_of(node)._set_refusal("not now")
        with pytest.raises(huton.NoLeader, match="not now"):
            node.bucket("b").get_local("a")

        core_of(node)._set_refusal(None)
        assert try_get(node) == b"1"


async def test_failing_node_withdraws_its_permission_at_once(tmp_path: Path) -> None:
    results = []
    with pytest.raises(NameTaken):
        async with huton.open_node(single_node_config(tmp_path)) as node:
            await node.bucket("b").set("a", b"1")
            core_of(node)._fail(NameTaken("another node has this name"))
            results.append(try_get(node))
            await trio.sleep_forever()

    assert results == [DECLINED]


async def test_closed_node_is_not_readable_by_other_processes(tmp_path: Path) -> None:
    command = [sys.executable, "-P", "-c", READER, str(tmp_path)]
    environment = {"PYTHONPATH": str(Path(huton.__file__).parents[1])}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    async with trio.open_nursery() as nursery:
        reader = await nursery.start(partial(trio.run_process, command, env=environment, **pipes))

        async def read() -> str:
            await reader.stdin.send_all(b"\n")
            return (await reader.stdout.receive_some()).decode().strip()

        async with reader.stdin, reader.stdout:
            async with huton.open_node(single_node_config(tmp_path)) as node:
                await node.bucket("b").set("a", b"1")
                core_of(node).direct_reads.publish_in(tmp_path)
                assert await read() == "b'1'"
                core_of(node).direct_reads.set_paused(True)
                assert await read() == str(DECLINED)
                core_of(node).direct_reads.set_paused(False)
                assert await read() == "b'1'"

            assert await read() == str(DECLINED)
    assert not (tmp_path / CHANGES_FILE).exists()


PREFIX = numbered_prefix(1)


def record(value: bytes, expiry: int = 0, *, kind: int = 0, data_version: int = DATA_VERSION) -> bytes:
    return pack_header(1, 1, 1, data_version, expiry, kind=kind) + value


class Rig:
    """``DirectReads`` on a state in memory at revision 5, whose bucket `b` has the *records*. The clock reads 100."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, records: dict[bytes, bytes], clock_offset: int | None = None):
        monkeypatch.setattr("huton._runtime.node.direct_reads.boot_clock_ns", lambda: 100)
        items = {PREFIX + key: value for key, value in records.items()}
        self.base = MemoryState({bucket_key(b"b"): BUCKET_COUNT.pack(1) + PREFIX, **items}, cluster_time=10)
        self.before_lookup = lambda: None
        self.overlay = Overlay(SimpleNamespace(cluster_time=10, get=self.look_up, scan=self.base.scan))
        self.raft = SimpleNamespace(applied=1, may_read_alone=True, trusted_clock_offset=clock_offset)
        sessions = SimpleNamespace(running_revision=0)
        self.replica = SimpleNamespace(raft=self.raft, overlay=self.overlay, sessions=sessions, revision=5)
        self.guard = ThreadGuard()
        self.guard.main_read_lock = self.lock = ContendedLock()
        self.reads = DirectReads(self.guard, SimpleNamespace(now=lambda: 100))
        self.reads.update(self.replica)

    def look_up(self, key: bytes) -> bytes | None:
        self.before_lookup()
        return self.base.get(key)

    def write(self, key: bytes, value: bytes | None) -> None:
        self.reads.grant = None
        transaction = self.overlay.begin()
        if value is None:
            transaction.delete(PREFIX + key)
        else:
            transaction.put(PREFIX + key, record(value))
        transaction.commit()
        self.replica.revision += 1

    def get(self, key: bytes, min_revision: int | None = None) -> object:
        return self.reads.try_get(b"b", key, min_revision)

    def query(self, key: bytes, min_revision: int | None = None) -> object:
        return self.reads.try_query(ValueQuery(b"b", key), min_revision)


each_kind_of_read = pytest.mark.parametrize("read", [Rig.get, Rig.query], ids=["get", "query"])


@each_kind_of_read
@pytest.mark.parametrize("is_linearizable", [True, False])
def test_read_needs_the_permission_or_the_revision(monkeypatch, read, is_linearizable) -> None:
    rig = Rig(monkeypatch, {b"a": record(b"1")})
    rig.raft.may_read_alone = is_linearizable
    rig.reads.update(rig.replica)

    results = [read(rig, b"a", revision) for revision in (None, 4, 5, 6)]

    assert results == [b"1" if is_linearizable else DECLINED, b"1", b"1", DECLINED]
    rig.guard.thread_id[0] = 0  # As in a forked child.
    assert read(rig, b"a", 5) is DECLINED


@each_kind_of_read
@pytest.mark.parametrize("renew", [DirectReads.update, DirectReads.advance])
def test_read_sees_the_newest_layer_once_the_node_has_permitted_it(monkeypatch, read, renew) -> None:
    rig = Rig(monkeypatch, {b"base": record(b"1"), b"v1": record(b"0", data_version=1), b"deleted": record(b"1")})
    rig.write(b"sealed", b"2")
    rig.write(b"active", b"2")
    rig.overlay.seal()
    rig.write(b"active", b"3")
    rig.write(b"deleted", None)
    assert read(rig, b"base") is DECLINED

    rig.raft.applied += 1
    renew(rig.reads, rig.replica)

    keys = (b"v1", b"base", b"sealed", b"active", b"deleted", b"missing")
    assert [read(rig, key, rig.replica.revision) for key in keys] == [b"0", b"1", b"2", b"3", None, None]


@each_kind_of_read
@pytest.mark.parametrize("clock_offset", [None, -50])
def test_only_the_node_expires_a_key(monkeypatch, read, clock_offset) -> None:
    """The state's time is 10. Without a trusted clock, a query cannot tell the remaining time of any key."""
    rig = Rig(monkeypatch, {b"%d" % expiry: record(b"v", expiry) for expiry in (1, 10, 11, 50, 51)}, clock_offset)

    results = [read(rig, b"%d" % expiry) for expiry in (1, 10, 11, 50, 51)]

    live = [DECLINED, DECLINED, b"v"] if clock_offset else [b"v" if read is Rig.get else DECLINED] * 3
    assert results == [None, None, *live]


def test_page_in_the_loop_leaves_a_due_expiry_to_the_node(monkeypatch) -> None:
    """The state's time is 10, and the clock says 50."""
    records = {b"a": record(b"1"), b"b": record(b"2", 10), b"c": record(b"3", 51), b"d": record(b"4", 50)}
    rig = Rig(monkeypatch, records, -50)

    pages = [
        rig.reads.try_query(PageQuery(b"b", b"", None, stop, False, False, 16), None, may_scan=True)
        for stop in (b"d", None)
    ]

    assert pages == [([(b"a", b"1"), (b"c", b"3")], False), DECLINED]


def test_collections_and_scans_are_left_to_the_node(monkeypatch) -> None:
    rig = Rig(monkeypatch, {b"a": record(b"", kind=1)})

    with pytest.raises(WrongType):
        rig.get(b"a")
    assert rig.query(b"a") is DECLINED
    for query in (BucketsQuery(), ScanQuery(b"b", b"", None, None, 1, False)):
        assert rig.reads.try_query(query, None) is DECLINED


@each_kind_of_read
@pytest.mark.parametrize("is_first", [True, False], ids=["first read of the bucket", "later read"])
@pytest.mark.parametrize("event", ["closed before the lookup", "changed", "closed by a signal handler", "other error"])
def test_read_notices_what_happens_during_its_lookups(monkeypatch, read, is_first, event) -> None:
    def close() -> None:
        rig.reads.close()
        rig.guard.close()
        rig.base.close()

    rig = Rig(monkeypatch, {b"a": record(b"1")})
    if not is_first:
        assert read(rig, b"a") == b"1"

    if event == "closed before the lookup":
        rig.lock.meanwhile = close
        assert read(rig, b"a") is DECLINED
    elif event == "changed":
        rig.before_lookup = partial(rig.write, b"other", b"")
        assert read(rig, b"a") is DECLINED
    else:
        rig.before_lookup = rig.base.close if event == "other error" else close
        with pytest.raises(ValueError if event == "other error" else huton.Closed):
            read(rig, b"a")


@each_kind_of_read
def test_no_event_renews_the_permission_of_a_paused_or_closed_node(monkeypatch, read) -> None:
    def read_after_events() -> object:
        rig.reads.advance(rig.replica)
        rig.reads.update(rig.replica)
        return read(rig, b"a")

    rig = Rig(monkeypatch, {b"a": record(b"1")})
    rig.reads.grant = None
    rig.reads.update(rig.replica)
    assert (read(rig, b"a"), rig.reads.is_paused) == (b"1", False)
    rig.reads.set_paused(True)
    assert (read_after_events(), rig.reads.is_paused) == (DECLINED, True)
    rig.reads.set_paused(False)
    assert read(rig, b"a") == b"1"

    rig.reads.close()

    assert read_after_events() is DECLINED


def test_query_is_declined_if_its_only_lookup_meets_a_write(monkeypatch) -> None:
    rig = Rig(monkeypatch, {})
    assert rig.reads.try_query(CountQuery(b"b"), None) == 1
    rig.before_lookup = partial(rig.write, b"a", b"")

    assert rig.reads.try_query(CountQuery(b"b"), None) is DECLINED


def test_prefixes_of_a_limited_number_of_buckets_are_cached(monkeypatch) -> None:
    monkeypatch.setattr("huton._runtime.node.direct_reads.CACHED_BUCKETS_MAX", 2)
    rig = Rig(monkeypatch, {})

    assert [rig.reads.try_get(b"%d" % number, b"a", None) for number in range(3)] == [None] * 3
    assert len(rig.reads.grant.prefixes) == 2
