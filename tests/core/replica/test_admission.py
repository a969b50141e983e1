"""The leader appends only what it and a quorum can save, and a member that cannot save its state still deletes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import attrs
import pytest

from huton._util.pacing import Interrupted
from huton.core.kv.commands import Clear, Command, Set, SetMany, TransactionCommand, encode_command, frees_space
from huton.core.kv.coordination.locks import Renew
from huton.core.kv.growth import KeyValueGrowth
from huton.core.kv.index_commands import CreateIndex
from huton.core.kv.indexes.state import OUT_OF_SPACE, list_indexes
from huton.core.kv.keyspace import count_keys, get_record
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.raft.effects import PersistSnapshot, SendSnapshot
from huton.core.raft.events import ChangeMembers, DiskSpaceChanged, SnapshotReceived, SnapshotSent, TransferLeadership
from huton.core.raft.types import DATA_VERSION, NodeId, RaftConfig, RequestId
from huton.core.replica import ApplySlice, CheckpointDeferred, LocalReadReady, Replica, ReplicaConfig, Submit, applier
from huton.core.replica.driver_interface import SnapshotPersisted
from huton.core.storage.interface import FreeSpace
from huton.errors import StorageFull
from tests.core.kv.indexes.rows import wide_index
from tests.core.replica.cluster import MS, Cluster, recovered_state_of
from tests.core.storage.dict_state import DictState

MIB = 1 << 20
BITMAP = 2 * MIB
ROOM = 4 * BITMAP + MIB
"""Space for four bitmaps."""


def call(*words: object) -> Call:
    return Call(b"b", tuple([str(word).encode() for word in words]), bytes_max=8 * MIB)


def setbit(key: str) -> Call:
    return call("SETBIT", key, 8 * BITMAP, 1)


def script(count: int) -> ScriptCall:
    text = b"for i = 1, %d do redis.call('SETBIT', 's' .. i, %d, 1) end" % (count, 8 * BITMAP)
    return ScriptCall(b"b", (b"EVAL", text, b"0"), bytes_max=8 * MIB)


def size_of(records: dict[bytes, bytes]) -> int:
    return sum(map(len, records)) + sum(map(len, records.values()))


class QuotaCluster(Cluster):
    """Three key-value replicas whose states may reach *quotas*, in the order leader, follower, follower."""

    def __init__(self, *quotas: int) -> None:
        self.stored: dict[NodeId, DictState] = {}
        self.quotas: dict[NodeId, int] = {}
        self.memories: dict[NodeId, int] = {}
        self.snapshots: list[dict[bytes, bytes]] = []
        self._last_id = 0
        super().__init__(3)
        leader = self.elect()
        self.order = [leader, *[name for name in self.names if name != leader]]
        self.quotas = dict(zip(self.order, quotas, strict=True))
        for name in self.names:
            self.write(name, Set(b"b", b"first", b""))
        self.settle()

    def _bootstrap_replica(self, name: NodeId) -> Replica:
        self.stored[name] = DictState()
        replica = Replica(
            ReplicaConfig(
                raft=RaftConfig(id=name, data_version=DATA_VERSION),
                overlay_bytes_max=MIB,
                compare_interval_ns=100 * MS,
                follower_commit=True,
                serves_clients=True,
            ),
            boot=recovered_state_of(self.names, DATA_VERSION),
            base=self.stored[name],
            machine=KeyValueMachine(),
            timeouts=lambda: self.random.randint(1000, 2000) * MS,
            epoch=1,
            frees_space=frees_space,
        )
        growth = KeyValueGrowth(replica.state)
        replica.admission.enable(growth, partial(self._free_space, name), lambda: self.memories.get(name, 1 << 60))
        return replica

    def on_effect(self, name: NodeId, effect: object) -> None:
        if isinstance(effect, SendSnapshot):
            self.snapshots.append(dict(self.stored[name].items))
            assert size_of(self.snapshots[-1]) <= self.quotas[effect.to], "a member gets only a snapshot that fits"
            snapshot = self.checkpoints[name][self.done[name] - 1].snapshot
            self.queue.append((effect.to, SnapshotReceived(name, effect.term, snapshot, len(self.snapshots))))
            self.queue.append((name, SnapshotSent(effect.to, effect.term, True)))
        elif isinstance(effect, PersistSnapshot):
            self.stored[name], self.done[name] = (
                DictState(self.snapshots[effect.source - 1]),
                len(self.checkpoints[name]),
            )
            self.queue.append((name, SnapshotPersisted(effect.seq, self.stored[name])))
            self.queue.append((name, DiskSpaceChanged(has_space=True)))

    def _free_space(self, name: NodeId) -> FreeSpace:
        used = size_of(self.stored[name].items)
        free = self.quotas.get(name, 1 << 50) - used
        return FreeSpace(log=1 << 50, state=free, state_used=used, disk=1 << 50, reserve=0, page=4096)

    def write(self, name: NodeId, *commands: Command) -> list[tuple[NodeId, int]]:
        """Submit *commands* as one pipeline, and return their requests."""
        ids = range(self._last_id + 1, self._last_id + 1 + len(commands))
        self._last_id = ids[-1]
        self.step(name, Submit(tuple(zip(map(RequestId, ids), map(encode_command, commands), strict=True))))
        return [(name, id) for id in ids]

    def settle(self) -> None:
        """Let half a second pass, and attempt every checkpoint."""
        for _ in range(10):
            self.deliver()
            for name in self.names:
                self._save(name)
            self.tick()
        self.deliver()

    def _save(self, name: NodeId) -> None:
        if self.done.get(name, 0) == len(self.checkpoints[name]):
            return
        checkpoint, items = self.checkpoints[name][-1], self.stored[name].items
        saved = {key: value for key, value in (items | dict(checkpoint.changes)).items() if value is not None}
        is_full = size_of(saved) > self.quotas[name]
        self.step(name, DiskSpaceChanged(has_space=not is_full))
        if is_full:
            self.step(name, CheckpointDeferred(checkpoint.snapshot))
        else:
            self.stored[name].items = saved
            self.done[name] = len(self.checkpoints[name]) - 1
            self.finish_checkpoint(name)

    def outcomes(self, requests: list[tuple[NodeId, int]]) -> list[bool]:
        """Return whether each request has succeeded. All others must have been refused."""
        self.settle()
        results = [self.result(*request) for request in requests]
        assert all(isinstance(result, bytes | StorageFull) for result in results), results
        return [isinstance(result, bytes) for result in results]

    def has(self, name: NodeId, key: str) -> bool:
        return get_record(self.nodes[name].state, b"b", key.encode()) is not None

    def serves_reads(self, name: NodeId) -> bool:
        self._last_id += 1
        self.read(name, self._last_id)
        self.settle()
        return isinstance(self.answer(name, self._last_id), LocalReadReady)

    def is_saved(self, name: NodeId) -> bool:
        return self.nodes[name].overlay.bytes_total < BITMAP


@pytest.mark.parametrize("receiver", [0, 1])
def test_only_the_excess_of_a_pipeline_is_refused(receiver: int) -> None:
    cluster = QuotaCluster(ROOM, ROOM, ROOM)
    commands = *[setbit(f"k{number}") for number in range(6)], Set(b"b", b"small", b""), call("DEL", "k0")
    assert cluster.outcomes(cluster.write(cluster.order[receiver], *commands)) == [True] * 4 + [False] * 2 + [True] * 2
    for name in cluster.names:
        assert [cluster.has(name, f"k{number}") for number in range(6)] == [False, True, True, True, False, False]
        assert cluster.is_saved(name)


def test_writes_through_all_members_share_the_room() -> None:
    cluster = QuotaCluster(ROOM, ROOM, ROOM)
    requests = [cluster.write(name, setbit(f"{name}-{number}"))[0] for number in range(3) for name in cluster.names]
    assert cluster.outcomes(requests).count(True) == 4


@pytest.mark.parametrize(
    "make", [script, lambda count: TransactionCommand((), tuple([setbit(f"s{i + 1}") for i in range(count)]))]
)
def test_a_script_or_transaction_is_refused_as_a_whole(make: Callable[[int], Command]) -> None:
    cluster = QuotaCluster(ROOM, ROOM, ROOM)
    assert cluster.outcomes(cluster.write(cluster.order[1], make(5))) == [False]
    assert not cluster.has(cluster.order[0], "s1")
    assert cluster.outcomes(cluster.write(cluster.order[1], make(4))) == [True]


def test_a_write_waits_for_the_checkpoint_that_makes_room_for_it() -> None:
    cluster = QuotaCluster(ROOM, 10 * ROOM, 10 * ROOM)
    leader = cluster.order[0]
    assert cluster.outcomes(cluster.write(leader, script(4))) == [True]
    assert cluster.outcomes(cluster.write(leader, call("DEL", "s1")) + cluster.write(leader, setbit("k"))) == [True] * 2


@pytest.mark.parametrize(("small", "is_admitted"), [(1, True), (2, False)])
def test_a_quorum_must_have_room(small: int, is_admitted: bool) -> None:
    cluster = QuotaCluster(*[10 * ROOM] * (3 - small), *[ROOM] * small)
    assert cluster.outcomes(cluster.write(cluster.order[0], script(6))) == [is_admitted]


@pytest.mark.parametrize("delete", [call("DEL", "s1", "s2", "s3"), Clear(b"b")])
def test_a_member_without_room_serves_reads_and_recovers_by_deletes(delete: Command) -> None:
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, ROOM)
    leader, _, small = cluster.order
    assert cluster.outcomes(cluster.write(leader, script(6)) + cluster.write(leader, setbit("k"))) == [True] * 2
    assert not cluster.is_saved(small)
    assert cluster.serves_reads(small)

    assert cluster.outcomes(cluster.write(small, delete)) == [True]
    cluster.settle()
    assert cluster.is_saved(small)
    saved = {key: value for key, value in cluster.stored[small].items.items() if key.startswith(b"\0s")}
    assert len(saved) == 3  # The replacement has the sessions of the checkpoint that did not fit.
    assert list(cluster.nodes[small].state.scan(b"", None)) == list(cluster.nodes[leader].state.scan(b"", None))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_a_full_member_recovers_by_deletes_of_any_size(seed: int) -> None:
    """The deleted keys may be old or unsaved, and other writes may come between the deletes."""
    random, cluster = Random(seed), QuotaCluster(10 * ROOM, 10 * ROOM, 3 * MIB)
    leader, _, small = cluster.order
    size = random.choice([2_000, 20_000])
    keys = [f"k{number}" for number in range(2 * MIB // size)]
    cluster.write(leader, SetMany(b"b", tuple([(key.encode(), bytes(size)) for key in keys])))
    cluster.settle()
    cluster.write(leader, setbit("large"))
    cluster.settle()
    assert cluster.nodes[small].raft.disk_full

    random.shuffle(keys)
    keys.insert(random.randrange(len(keys)), "large" if seed % 4 == 3 else "absent")
    while keys:
        if seed % 2:
            cluster.write(leader, Set(b"b", b"other", b""))
        count = random.choice([1, 10, 100])
        cluster.write(leader, call("DEL", *keys[:count]))
        cluster.deliver()
        del keys[:count]
    for _ in range(4):
        cluster.settle()

    assert not cluster.nodes[small].raft.disk_full
    assert cluster.serves_reads(small)
    assert list(cluster.nodes[small].state.scan(b"\1", None)) == list(cluster.nodes[leader].state.scan(b"\1", None))
    assert len(cluster.snapshots) == seed % 2


@pytest.mark.parametrize(
    "command",
    [script(6), ScriptCall(b"b", (b"EVAL", b"for i = 1, 20 do string.rep('x', 2e6) end error()", b"0"))],
    ids=["stored", "only allocated"],
)
def test_every_member_must_have_the_address_space_for_a_command(command: Command) -> None:
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, 10 * ROOM)
    leader, _, small = cluster.order
    cluster.memories[small] = 3 * ROOM
    cluster.settle()
    assert cluster.outcomes(cluster.write(leader, command) + cluster.write(leader, script(1))) == [False, True]


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_address_space_of_a_member_that_is_gone_does_not_count(is_removed: bool) -> None:
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, 10 * ROOM)
    leader, other, small = cluster.order
    cluster.memories[small] = 3 * ROOM
    cluster.settle()
    if is_removed:
        cluster.step(leader, ChangeMembers(RequestId(99), remove=(other, small)))
        cluster.settle()
    else:
        for _ in range(120):
            cluster.tick()
            cluster.deliver(frozenset([leader, other]))
    assert cluster.outcomes(cluster.write(leader, script(6))) == [True]


def test_a_member_without_address_space_blocks_no_ordinary_write() -> None:
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, 10 * ROOM)
    leader, _, small = cluster.order
    cluster.memories[small] = 0
    cluster.settle()
    delete = ScriptCall(b"b", (b"EVAL", b"return redis.call('DEL', 'first')", b"0"), only_frees=True)
    commands = [*[Set(b"b", b"%d" % number, bytes(8 * MIB)) for number in range(3)], delete, rows(100)]
    assert cluster.outcomes([cluster.write(leader, command)[0] for command in commands]) == [True] * 5


def test_the_memory_of_a_member_without_room_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applier, "STALLED_BYTES_MAX", 7 * BITMAP)
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, ROOM)
    leader, _, small = cluster.order
    requests = [cluster.write(leader, command)[0] for command in (script(6), setbit("k"), setbit("l"))]
    assert cluster.outcomes(requests) == [True] * 3
    assert (cluster.has(small, "k"), cluster.has(small, "l")) == (True, False)

    cluster.quotas[small] = 10 * ROOM
    assert cluster.serves_reads(small)
    assert cluster.has(small, "l")


def rows(count: int, first: int = 0) -> SetMany:
    """Return a write whose entries in a ``wide_index`` need 2 KiB for each key, which is 100 times its own size."""
    return SetMany(b"rows", tuple([(b"%05d" % number, b"{}") for number in range(first, first + count)]))


@pytest.mark.parametrize("is_applied", [True, False])
def test_a_write_needs_room_for_its_index_entries(is_applied: bool) -> None:
    cluster = QuotaCluster(ROOM, ROOM, ROOM)
    leader = cluster.order[0]
    requests = [cluster.write(leader, CreateIndex(b"rows", wide_index(number)))[0] for number in range(8)]
    if is_applied:
        cluster.settle()
    requests += cluster.write(leader, rows(600)) + cluster.write(leader, rows(100))
    assert cluster.outcomes(requests) == [True] * 8 + [False, True]


@pytest.mark.parametrize(("count", "failure"), [(2_500, None), (6_000, OUT_OF_SPACE)])
@pytest.mark.parametrize("small", [(0,), (1, 2)], ids=["leader", "followers"])
def test_a_build_stops_before_it_fills_the_store(count: int, failure: str | None, small: tuple[int, ...]) -> None:
    cluster = QuotaCluster(*[ROOM if number in small else 10 * ROOM for number in range(3)])
    leader = cluster.order[0]
    assert cluster.outcomes(cluster.write(leader, rows(count), CreateIndex(b"rows", wide_index(0)))) == [True] * 2
    while cluster.nodes[leader].is_maintenance_near():
        cluster.settle()
        assert cluster.now < 600_000 * MS
        assert 0 not in small or not cluster.nodes[leader].raft.disk_full

    (index,) = list_indexes(cluster.nodes[leader].state, b"rows")
    assert (index.failure and index.failure[0]) == failure
    assert count_keys(cluster.nodes[leader].state, b"rows") == count
    assert cluster.outcomes(cluster.write(leader, setbit("k"))) == [True]


def test_full_followers_end_a_build_so_that_sweeps_go_on() -> None:
    cluster = QuotaCluster(10 * ROOM, 10 * ROOM, 10 * ROOM)
    leader, *followers = cluster.order
    assert cluster.outcomes(cluster.write(leader, rows(6_000), CreateIndex(b"rows", wide_index(0)))) == [True] * 2
    for _ in range(60):
        for name in followers:
            cluster.step(name, DiskSpaceChanged(has_space=False))
        cluster.tick()
        cluster.deliver()

    assert list_indexes(cluster.nodes[leader].state, b"rows")[0].failure[0] == OUT_OF_SPACE


@attrs.define
class OneSlice:
    """A ``Pacer`` that interrupts the next computation, and its ``Computation``, which needs one slice."""

    work: Callable[[], Any] | None = None
    result: Any = None
    is_closed: bool = False

    def check(self) -> None:
        if self.work is None:
            raise Interrupted

    def start(self, work: Callable[[], Any]) -> OneSlice:
        self.work = work
        return self

    def run_slice(self) -> bool:
        assert self.work is not None
        self.result = self.work()
        return True

    def close(self) -> None:
        self.is_closed = True


def start_long_trial() -> tuple[QuotaCluster, OneSlice, list[tuple[NodeId, int]]]:
    cluster, pacer = QuotaCluster(ROOM, ROOM, ROOM), OneSlice()
    cluster.nodes[cluster.order[0]].apply_in_slices(pacer)
    requests = cluster.write(cluster.order[1], script(2))
    cluster.settle()
    assert cluster.nodes[cluster.order[0]].needs_slice
    return cluster, pacer, requests


@pytest.mark.parametrize("command", [call("DEL", "first"), Renew(b"lock", bytes(16), 1)])
def test_only_other_sessions_that_need_no_room_overtake_a_long_trial(command: Command) -> None:
    cluster, _, requests = start_long_trial()
    leader, sender, other = cluster.order
    overtaking = cluster.write(other, command)
    requests += cluster.write(sender, call("DEL", "s1")) + cluster.write(other, Set(b"b", b"k", b""))
    assert cluster.outcomes(overtaking) == [True]
    assert [cluster.answer(*request) for request in requests] == [None] * 3

    cluster.step(leader, ApplySlice())
    assert cluster.outcomes(requests) == [True] * 3
    assert (cluster.has(leader, "s1"), cluster.has(leader, "s2")) == (False, True)


def test_the_next_leader_gets_the_writes_of_an_unfinished_trial() -> None:
    cluster, pacer, requests = start_long_trial()
    leader, _, other = cluster.order
    cluster.step(leader, TransferLeadership(RequestId(1000), other))
    assert cluster.outcomes(requests) == [True]
    assert pacer.is_closed
    assert not cluster.nodes[leader].needs_slice
