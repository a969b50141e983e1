"""The leader's maintenance entries, and the capacity that they leave for clients, in virtual time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from itertools import count as numbers

import pytest

from huton.core.kv.commands import ENCODED_SWEEP, Clear, Command, Set, SetWithOptions, encode_command, frees_space
from huton.core.kv.keyspace import HAS_CLEARED_KEY, count_keys
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.effects import Persist
from huton.core.raft.events import DiskSpaceChanged, Persisted, Timeout
from huton.core.raft.types import NodeId, RaftConfig, RequestId
from huton.core.replica import Answer, Checkpoint, CheckpointPersisted, Event, Replica, ReplicaConfig, Submit
from huton.core.replica.sessions.encoding import decode_commands
from huton.core.storage.memory import MemoryState
from tests.core.replica.cluster import MS, recovered_state_of

SECOND = 1000 * MS
BUCKET = b"b"


class Leader:
    """A single-member cluster whose syncs take *sync_ns* and whose checkpoints take *checkpoint_ns*.

    Attributes:
        sweeps: the time and the number of sweep commands of each maintenance entry.
        refused: the number of writes that failed.
    """

    def __init__(self, *, sync_ns: int = MS, checkpoint_ns: int = 10 * MS, overlay_bytes_max: int = 32 << 20) -> None:
        self.now = 0
        self.sweeps: list[tuple[int, int]] = []
        self.refused = 0
        self._took = {Persist: sync_ns, Checkpoint: checkpoint_ns}
        self._base = MemoryState()
        self._ids = numbers(1)
        self._order = numbers()
        self._coming: list[tuple[int, int, Event]] = []
        self.replica = Replica(
            ReplicaConfig(raft=RaftConfig(id=NodeId("n"), data_version=2), overlay_bytes_max=overlay_bytes_max),
            boot=recovered_state_of(("n",), 2),
            base=self._base,
            machine=KeyValueMachine(),
            timeouts=lambda: SECOND,
            epoch=1,
            frees_space=frees_space,
        )
        self.run(2 * SECOND)

    @property
    def keys(self) -> int:
        """The number of stored keys, including expired ones."""
        return count_keys(self.replica.state, BUCKET)

    def write(self, command: Command) -> None:
        self._step(Submit(((RequestId(next(self._ids)), encode_command(command)),)))

    def run(self, duration_ns: int, write: Callable[[int], Command | None] = lambda _: None) -> None:
        """Advance time, and submit the command that *write* returns every millisecond."""
        end, next_write = self.now + duration_ns, self.now
        while True:
            deadline = self.replica.deadline()
            assert deadline is not None
            due = [next_write, max(deadline, self.now), *(at for at, _, _ in self._coming[:1])]
            if min(due) >= end:
                self.now = end
                return
            self.now = min(due)
            if self._coming and self._coming[0][0] <= self.now:
                self._step(heappop(self._coming)[2])
            elif next_write <= self.now:
                next_write += MS
                command = write(self.now)
                if command is not None:
                    self.write(command)
            else:
                self._step(Timeout())

    def _step(self, event: Event) -> None:
        if isinstance(event, CheckpointPersisted):
            self._base.apply_changes(self._changes)
            self._base.cluster_time = event.snapshot.stamp
        for effect in self.replica.step(self.now, event):
            if isinstance(effect, Persist):
                self._note_sweeps(effect)
                self._later(effect, Persisted(effect.seq))
            elif isinstance(effect, Checkpoint):
                self._changes = effect.changes
                self._later(effect, CheckpointPersisted(effect.snapshot))
            elif isinstance(effect, Answer) and not isinstance(effect.result, bytes):
                self.refused += 1

    def _later(self, effect: Persist | Checkpoint, event: Event) -> None:
        heappush(self._coming, (self.now + self._took[type(effect)], next(self._order), event))

    def _note_sweeps(self, effect: Persist) -> None:
        for entry in effect.entries:
            groups = decode_commands(entry.data) or []
            written = sum(command == ENCODED_SWEEP for _, _, commands in groups for _, command in commands)
            if written:
                self.sweeps.append((self.now, written))


def new_keys(size: int, ttl: int | None) -> Callable[[int], Command]:
    """Return a function that builds a command to set *size* new keys."""
    fresh: Iterator[int] = numbers()
    return lambda _: SetWithOptions(BUCKET, tuple((b"%d" % next(fresh), b"v") for _ in range(size)), ttl)


@pytest.mark.slow
@pytest.mark.parametrize("sync_ms", [1, 50])
@pytest.mark.parametrize("keys_per_ms", [1, 10, 100])
def test_expired_keys_do_not_pile_up_while_clients_write(keys_per_ms: int, sync_ms: int) -> None:
    """Only keys written within the TTL, plus the time for one or two disk writes, remain stored."""
    leader, ttl_ms = Leader(sync_ns=sync_ms * MS), 50
    write = new_keys(keys_per_ms, ttl_ms * MS)
    for _ in range(5):
        leader.run(100 * MS, write)
        assert leader.keys <= keys_per_ms * (ttl_ms + 10 + 3 * sync_ms) + 512


@pytest.mark.slow
def test_sweeping_many_keys_leaves_capacity_for_clients() -> None:
    """The leader writes one sweep every 10 ms, or enough to match the changes that clients make."""
    leader, many = Leader(), new_keys(10_000, None)
    for _ in range(3):
        leader.write(many(0))
        leader.run(10 * MS)
    leader.write(Clear(BUCKET))

    leader.run(100 * MS)
    assert sum(written for _, written in leader.sweeps) == 10

    leader.sweeps.clear()
    leader.run(100 * MS, new_keys(100, None))
    # Each removes 256 keys, and 10,000 are new.
    assert 35 < sum(written for _, written in leader.sweeps) < 45


@pytest.mark.slow
def test_sweeping_does_not_fill_memory_and_fail_client_writes() -> None:
    """A checkpoint takes 5 s here, but no client write fails."""
    leader, many = Leader(checkpoint_ns=5 * SECOND, overlay_bytes_max=4 << 20), new_keys(10_000, None)
    for _ in range(8):
        leader.write(many(0))
        leader.run(6 * SECOND)
    leader.write(Clear(BUCKET))

    began = leader.now
    while leader.now == began or leader.replica.state.get(HAS_CLEARED_KEY) is not None:
        leader.run(SECOND, lambda now: Set(b"calm", b"%d" % now, b"v") if now // MS % 10 == 0 else None)

    assert leader.refused == 0
    assert 5 * SECOND < leader.now - began < 20 * SECOND


def test_expired_keys_are_swept_on_a_full_disk() -> None:
    """Otherwise their space would never be freed."""
    node = Leader()
    node.write(SetWithOptions(BUCKET, tuple((b"%d" % number, b"v") for number in range(1000)), SECOND))
    node.run(SECOND // 2)
    node._step(DiskSpaceChanged(has_space=False))
    node.run(2 * SECOND)

    assert node.keys == 0
