"""Real nodes on loopback with LMDB on disk: bootstrap, requests through any member, node loss and recovery."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

from huton._api.bucket import Bucket
from huton._api.open import open_node
from huton._runtime.node.system import system_env
from huton.core.storage.interface import Storage
from huton.errors import (
    CompareFailed,
    ConfigError,
    InvalidRequest,
    NameTaken,
    NoLeader,
    NotAnInteger,
    OutcomeUnknown,
    StorageError,
)
from tests.runtime.node.cluster import free_address, local_cluster, single_node_config, wait_caught_up
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


# ------------------------------------------------------------------ one node


async def test_single_node_serves_all_bucket_calls(tmp_path: Path) -> None:
    with trio.fail_after(DEADLINE_S):
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            users = node.bucket("users")

            first = await users.set(b"ada", b"1")
            assert await users.get(b"ada") == users.get_local(b"ada") == b"1"
            assert await users.get(b"missing") is None
            second = await users.set(b"ada", b"", only_if="present")
            assert await users.get(b"ada") == b"", "an empty value is a value"
            entry = await users.get_entry(b"ada")
            assert entry is not None
            assert (entry.create_revision, entry.mod_revision, entry.version) == (first, second, 2)
            with pytest.raises(CompareFailed):
                await users.set(b"ada", b"2", only_if="absent")
            with pytest.raises(CompareFailed):
                await users.compare_and_set(b"ada", b"2", expected_revision=first)
            assert await users.compare_and_set(b"ada", b"2", expected_revision=second) > second
            assert await users.increment(b"ada", 40) == 42
            await users.set_many({b"bob": b"x", b"cleo": b"y"})
            with pytest.raises(NotAnInteger):
                await users.increment(b"bob")
            assert [entry.key for entry in await users.scan()] == [b"ada", b"bob", b"cleo"]
            assert [entry.key for entry in users.scan_local(start=b"b", limit=1, reverse=True)] == [b"cleo"]
            assert [entry and entry.value for entry in await users.get_many([b"bob", b"?"])] == [b"x", None]
            assert await users.delete(b"ada", b"bob", b"?") == 2
            assert await users.count() == users.count_local() == 1
            assert await node.bucket(b"others").count() == 0


async def test_limits_are_checked_before_anything_is_proposed(tmp_path: Path) -> None:
    """A request that exceeds a limit raises InvalidRequest, and adds nothing to the log."""
    async with open_node(single_node_config(tmp_path, max_value_bytes=10)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        before = node.status().commit_index

        for refused in (
            bucket.set(b"", b"v"),
            bucket.set(b"k" * 8193, b"v"),
            bucket.set(b"k", b"v" * 11),
            bucket.set_many({}, ttl=-1),
            bucket.delete(""),
            bucket.compare_and_set(b"k", b"v", expected_revision=-1),
            bucket.get(b""),
            bucket.scan(limit=-1),
        ):
            with pytest.raises(InvalidRequest):
                await refused
        with pytest.raises(InvalidRequest):
            node.bucket("")
        assert node.status().commit_index == before


async def test_node_without_a_cluster_refuses_requests(tmp_path: Path) -> None:
    """With two of three nodes missing, the cluster cannot bootstrap, and the status shows that."""
    async with local_cluster(tmp_path, start=False, request_timeout=0.1) as cluster:
        await cluster.start("n1")
        node = cluster.node("n1")

        assert (node.status().role, node.status().cluster_id, node.members()) == ("unborn", None, ())
        with pytest.raises(NoLeader):
            await node.bucket("b").set(b"k", b"v")
        with pytest.raises(NoLeader):
            node.bucket("b").get_local(b"k")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"expect": None}, "expect: .* is not initialized"),
        ({"expect": 65, "peers": "127.0.0.1:1"}, "expect: .* got 65"),
        ({"bind": "0.0.0.0:0"}, "bind: 0.0.0.0:0 is reachable from other machines"),
        ({"bind": "0.0.0.0:0", "insecure": True}, "advertise: "),
    ],
)
async def test_open_node_rejects_an_invalid_configuration(
    tmp_path: Path, settings: dict[str, object], message: str
) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match=message):
        async with open_node(single_node_config(tmp_path, **settings)):
            pass


@pytest.mark.parametrize("below", ["", "data"])
async def test_data_dir_must_not_be_a_file(tmp_path: Path, below: str) -> None:
    """The error is a StorageError that names the offending path."""
    (tmp_path / "notes.txt").touch()
    with pytest.raises(StorageError, match=r"notes\.txt is not a directory"):
        async with open_node(single_node_config(tmp_path / "notes.txt" / below)):
            pass


async def test_os_error_on_the_data_dir_raises_storage_error(tmp_path: Path) -> None:
    """The message includes the operating system's reason."""
    with pytest.raises(StorageError, match="n: File name too long"):
        async with open_node(single_node_config(tmp_path / ("n" * 300))):
            pass


async def test_address_in_use_raises_config_error(tmp_path: Path) -> None:
    """The failed node releases its data directory immediately."""
    async with open_node(single_node_config(tmp_path / "1")) as node:
        for _ in range(2):
            with pytest.raises(ConfigError, match="bind: cannot listen on"):
                async with open_node(single_node_config(tmp_path / "2", bind=node.address)):
                    pass


async def test_errors_of_the_block_propagate_unchanged(tmp_path: Path) -> None:
    """open_node does not wrap an exception, or an exception group, in another group."""
    with pytest.raises(LookupError, match="mine"):
        async with open_node(single_node_config(tmp_path)):
            raise LookupError("mine")
    with pytest.raises(ExceptionGroup, match="my group") as raised:
        async with open_node(single_node_config(tmp_path)):
            raise ExceptionGroup("my group", [ValueError("one")])
    assert len(raised.value.exceptions) == 1


async def test_cancellation_leaves_no_half_open_node(tmp_path: Path) -> None:
    """The data directory can be reopened after a cancellation at any checkpoint."""
    for checkpoints in (0, 1, 2, 3, 4, 5, 6, 7, 8, 13, 21, 34, 55, 89):
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:

                async def cancel_after(count: int, doomed: trio.CancelScope) -> None:
                    for _ in range(count):
                        await trio.lowlevel.checkpoint()
                    doomed.cancel()

                nursery.start_soon(cancel_after, checkpoints, scope)
                async with open_node(single_node_config(tmp_path)) as node:
                    await node.wait_ready()
    async with open_node(single_node_config(tmp_path)) as node:
        with trio.fail_after(DEADLINE_S):
            await node.wait_ready()


async def test_closed_node_fails_all_requests(tmp_path: Path) -> None:
    """New calls raise trio's ClosedResourceError, and a pending write raises OutcomeUnknown."""
    outcomes: list[str] = []

    async def write(bucket: Bucket) -> None:
        try:
            await bucket.set(b"k", b"v")
        except OutcomeUnknown:
            outcomes.append("unknown")

    async with trio.open_nursery() as nursery, local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        bucket = cluster.node(leader).bucket("b")
        # Without its only follower, the leader cannot commit.
        await cluster.stop(*(name for name in cluster.names if name != leader))
        nursery.start_soon(write, bucket)
        await trio.testing.wait_all_tasks_blocked()
    assert outcomes == ["unknown"]
    with pytest.raises(trio.ClosedResourceError):
        await bucket.get(b"k")
    with pytest.raises(trio.ClosedResourceError):
        await bucket.set(b"k", b"v")
    with pytest.raises(trio.ClosedResourceError):
        bucket.get_local(b"k")


async def test_failed_sync_stops_the_node(tmp_path: Path) -> None:
    """Rule D6: a sync error stops the node without a retry, and pending callers get an error."""
    config = single_node_config(tmp_path)
    env = system_env(config)
    broken = False

    class Failing:
        """Wraps the real storage, and fails writes once ``broken`` is set."""

        def __init__(self, storage: Storage) -> None:
            self._storage = storage

        def __getattr__(self, name: str) -> object:
            if name == "persist" and broken:
                raise OSError(5, "Input/output error")
            return getattr(self._storage, name)

    def open_storage(path: Path, name: str, incarnation: bytes) -> Storage:
        return Failing(env.open_storage(path, name, incarnation))  # type: ignore[return-value]  # by __getattr__

    outcomes: list[str] = []
    with pytest.raises(Exception, match="the disk failed") as raised, trio.fail_after(DEADLINE_S):
        async with open_node(config, env=attrs.evolve(env, open_storage=open_storage)) as node:
            await node.wait_ready()
            await node.bucket("b").set(b"k", b"before")
            broken = True
            try:
                await node.bucket("b").set(b"k", b"after")
            except OutcomeUnknown:
                outcomes.append("unknown")
            await trio.sleep_forever()
    assert type(raised.value).__name__ == "StorageError"
    assert outcomes == ["unknown"]
    broken = False
    async with open_node(config) as node:
        await node.wait_ready()
        assert await node.bucket("b").get(b"k") == b"before"


# ------------------------------------------------------------------ three nodes


@pytest.mark.slow
async def test_three_nodes_form_a_cluster_and_any_of_them_serves(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Followers forward writes and linearizable reads to the leader."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        assert [record.message for record in caplog.records if record.levelname == "WARNING"] == []

        for name, node in cluster.nodes.items():
            await node.bucket("b").set(name.encode(), b"from " + name.encode())
        for node in cluster.nodes.values():
            entries = await node.bucket("b").scan()
            assert [entry.value for entry in entries] == [b"from n1", b"from n2", b"from n3"]
        with pytest.raises(CompareFailed):
            await cluster.node("n2").bucket("b").set(b"n1", b"again", only_if="absent")
        leader = await cluster.leader()
        statuses = [node.status() for node in cluster.nodes.values()]
        assert len({status.cluster_id for status in statuses}) == 1
        assert sorted(status.role for status in statuses) == ["follower", "follower", "leader"]
        for status in statuses:
            assert [(member.name, member.leader) for member in status.members] == [
                (name, name == leader) for name in cluster.names
            ]


async def test_one_seed_is_enough(tmp_path: Path) -> None:
    """Nodes that know only one seed discover the other members through it."""
    seed = free_address()
    async with local_cluster(tmp_path, peers=(seed,), start=False) as cluster:
        cluster.configs["n2"] = attrs.evolve(cluster.configs["n2"], bind=seed)
        await cluster.start()

        await cluster.ready()


@pytest.mark.slow
async def test_restarted_node_catches_up(tmp_path: Path) -> None:
    """The node reconnects, and receives the entries that it missed."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        away = next(name for name in cluster.names if name != leader)
        await cluster.stop(away)

        bucket = cluster.node(leader).bucket("b")
        for number in range(200):
            await bucket.set(b"%d" % number, b"v" * 1000)
        await cluster.start(away)
        await cluster.ready()

        assert cluster.node(away).bucket("b").count_local() == 200


@pytest.mark.slow
async def test_leader_failover_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """The two remaining nodes elect a new leader."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        for round_ in range(3):
            leader = await cluster.leader()
            await cluster.node(leader).bucket("b").set(b"%d" % round_, b"v")
            await cluster.stop(leader)
            await cluster.ready()
            assert await cluster.leader() != leader
            for node in cluster.nodes.values():
                assert await node.bucket("b").count() == round_ + 1
            await cluster.start(leader)
            await cluster.ready()


@pytest.mark.slow
async def test_requests_time_out_without_a_quorum(tmp_path: Path) -> None:
    """With two of three nodes stopped, a write fails in time, and its error shows whether it may have happened."""
    async with local_cluster(tmp_path, request_timeout=1.0) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        followers = [name for name in cluster.names if name != leader]
        await cluster.stop(*followers)

        with trio.fail_after(DEADLINE_S), pytest.raises((OutcomeUnknown, NoLeader)):
            await cluster.node(leader).bucket("b").set(b"k", b"v")
        with trio.fail_after(DEADLINE_S), pytest.raises(NoLeader):
            await cluster.node(leader).bucket("b").get(b"k")
        await cluster.start(*followers)
        await cluster.ready()


async def test_short_request_timeout_wakes_the_sleeping_node(tmp_path: Path) -> None:
    """A request with a 0.2 s timeout does not wait for the node's much longer election timer."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop()
        slow_elections = attrs.evolve(cluster.configs["n1"], election_timeout=5 * DEADLINE_S, request_timeout=0.2)
        async with open_node(slow_elections) as node:
            await trio.testing.wait_all_tasks_blocked()

            with trio.fail_after(DEADLINE_S), pytest.raises(NoLeader):
                await node.bucket("b").get(b"k")


@pytest.mark.slow
async def test_full_cluster_restart_keeps_all_data(tmp_path: Path) -> None:
    """A data directory that belongs to a cluster does not need ``expect``."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        bucket = cluster.node("n1").bucket("b")
        revisions = [await bucket.set(b"%d" % number, b"v") for number in range(20)]
        before = cluster.node("n1").status()
        await cluster.stop()
        for name, config in cluster.configs.items():
            # Restart without expect, and at new addresses that appear only in the seed list.
            cluster.configs[name] = attrs.evolve(config, expect=None, bind=free_address())
        seeds = tuple(config.bind for config in cluster.configs.values())
        for name, config in cluster.configs.items():
            cluster.configs[name] = attrs.evolve(config, peers=seeds)

        await cluster.start()
        await cluster.ready()
        await wait_caught_up(cluster)

        for node in cluster.nodes.values():
            after = node.status()
            assert (after.cluster_id, after.members and after.members[0].name) == (before.cluster_id, "n1")
            found = {entry.key: entry.mod_revision for entry in node.bucket("b").scan_local()}
            assert found == {b"%d" % number: revision for number, revision in enumerate(revisions)}


@pytest.mark.slow
async def test_many_writers_at_once(tmp_path: Path) -> None:
    """Concurrent requests share messages and syncs, but each gets its own result."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        sums: list[int] = []

        async def add(name: str) -> None:
            for _ in range(20):
                sums.append(await cluster.node(name).bucket("b").increment(b"sum"))

        async with trio.open_nursery() as nursery:
            for name in cluster.names * 8:
                nursery.start_soon(add, name)

        assert sorted(sums) == list(range(1, 481))


@pytest.mark.slow
async def test_a_taken_name_is_refused(tmp_path: Path) -> None:
    """A second node with an existing member's name gets NameTaken."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        second = attrs.evolve(cluster.configs["n2"], data_dir=tmp_path / "second", bind=free_address())

        with trio.fail_after(DEADLINE_S), pytest.raises(NameTaken, match="the name 'n2' is taken"):
            async with open_node(second):
                await trio.sleep_forever()

        await cluster.ready()


@pytest.mark.slow
@pytest.mark.parametrize("waits", [trio.sleep_forever, None])
async def test_a_taken_name_is_refused_before_bootstrap(
    tmp_path: Path, waits: Callable[[], Awaitable[None]] | None
) -> None:
    """The first node keeps running. The second raises NameTaken, whatever it is waiting for."""
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start("n1")
        second = attrs.evolve(cluster.configs["n1"], data_dir=tmp_path / "second", bind=free_address())

        with trio.fail_after(DEADLINE_S), pytest.raises(NameTaken, match="the name 'n1' is taken"):
            async with open_node(second) as node:
                await (waits or node.wait_ready)()

        await cluster.start("n2", "n3")
        await cluster.ready()


async def test_node_of_another_cluster_is_refused(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Two disjoint sets of nodes can bootstrap separate clusters, whose members then refuse each other."""
    async with local_cluster(tmp_path, 1) as cluster:
        await cluster.ready()
        other = single_node_config(tmp_path / "other", name="other")
        async with open_node(other) as node:
            await node.wait_ready()

        async with open_node(attrs.evolve(other, peers=cluster.configs["n1"].bind)) as node:
            await node.wait_ready()
            await until(lambda: "belongs to cluster" in caplog.text, "a refusal in the log")

            assert len(node.members()) == 1
        await cluster.node("n1").bucket("b").set(b"k", b"v")
