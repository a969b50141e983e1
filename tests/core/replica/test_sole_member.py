"""A commit in one step gives the log, the state and the answers of the general path."""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random

import pytest

from huton._util.pacing import Interrupted
from huton.core.kv.commands import Delete, Increment, Set, SetWithOptions, encode_command, frees_space
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.raft.effects import Persist
from huton.core.raft.events import ChangeMembers, DiskSpaceChanged, Persisted, Timeout
from huton.core.raft.types import DATA_VERSION, Configuration, Index, Member, MemberRole, RaftConfig
from huton.core.replica import (
    Answer,
    ApplySlice,
    Checkpoint,
    CheckpointPersisted,
    ClientWrite,
    Replica,
    ReplicaConfig,
    Submit,
)
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.sessions.encoding import OPEN_CLIENT_SESSION
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.storage.memory import MemoryStorage
from huton.errors import InvalidRequest

MS = 1_000_000
LONG = encode_command(Set(b"b", b"long", b"v"))
JOINING = Member("b#" + "01" * 16, "b:7420", MemberRole.JOINING)


class OneSlice:
    """A pacer whose computations finish in their first slice."""

    check = close = staticmethod(lambda: None)

    def start(self, work):
        self.work = work
        return self

    def run_slice(self) -> bool:
        self.result = self.work()
        return True


class Node:
    """A replica whose log writes, checkpoints and slices finish when the test says so."""

    def __init__(self, settings: dict[str, int], version: int = DATA_VERSION) -> None:
        me = Identity("a", incarnation=bytes(16))
        self.disk = MemoryStorage(me, ClusterInfo(bytes(16), Configuration((Member(me.node_id, "a:7420"),), version)))
        raft = RaftConfig(id=me.node_id, compact_entries=40, log_entries_kept=5, counts_downtime=True)
        self.replica = Replica(
            ReplicaConfig(raft=raft, serves_clients=True, **settings),
            boot=self.disk.recover(),
            base=self.disk.state(),
            machine=self,
            timeouts=lambda: 10**9,
            epoch=1,
            frees_space=frees_space,
        )
        self.replica.apply_in_slices(OneSlice())
        self.next_maintenance = KeyValueMachine().next_maintenance
        self.log, self.answers, self.writes, self.checkpoints = {}, {}, [], []

    def apply(self, context, command, state):
        if command == LONG and not self.replica.is_applying:
            raise Interrupted
        return KeyValueMachine().apply(context, command, state)

    def step(self, now: int, event) -> None:
        for effect in self.replica.step(now, event):
            if isinstance(effect, Persist):
                self.writes.append(effect)
                self.log.update(enumerate(effect.entries, effect.first_index))
            elif isinstance(effect, Checkpoint):
                self.checkpoints.append(effect)
            elif isinstance(effect, Answer):
                self.answers[effect.id] = repr(effect.result)

    def sync(self, now: int) -> None:
        while self.writes:
            write = self.writes.pop(0)
            self.disk.persist([write])
            self.step(now, Persisted(write.seq))

    def finish_checkpoint(self, now: int) -> None:
        if self.checkpoints:
            effect = self.checkpoints.pop()
            self.disk.checkpoint(effect.changes, effect.snapshot, effect.log_summary)
            self.step(now, CheckpointPersisted(effect.snapshot))

    def commit_alone(self, now: int, event: Submit, *, is_written: bool = True) -> str:
        """Take the short path if possible, and return what has happened."""
        replica = self.replica
        deadline = min(replica.deadline(), now + replica.config.raft.heartbeat_interval_ns)
        entry = replica.sole_member.prepare(now, [source for _, source in event.requests])
        if entry is None or not is_written:
            self.step(now, event)
            return "declined"
        assert not self.writes
        index = Index(replica.raft.applied + 1)
        assert self.disk.append(index, entry)
        self.log[index] = entry
        results = replica.sole_member.commit(now, entry)
        if results is None:
            self.step(now, event)
            return "paused" if replica.is_applying else "adopted"
        self.checkpoints += filter(None, [replica.due_checkpoint()])
        self.answers.update({id: repr(result) for (id, _), result in zip(event.requests, results, strict=True)})
        assert replica.is_maintenance_near() or replica.deadline() >= deadline
        return "committed"

    def observe(self):
        replica, status = self.replica, self.replica.status()
        return {
            "answers": self.answers,
            "log": self.log,
            "raft": (status.role, status.term, status.commit_index, status.applied, status.durable_index),
            "state": list(replica.state.scan(b"a", None)),
            "clocks": (replica.revision, replica.cluster_time),
            "sessions": (replica.sessions.member_sessions, replica.sessions.client_sessions),
            "own session": replica.writes.session.current,
            "pending": (len(replica.writes), replica.long_entries.due_at),
            "checkpoints": [effect.snapshot for effect in self.checkpoints],
        }


def fail_to_encode() -> bytes:
    raise InvalidRequest("too large")


def draw_command(random: Random) -> bytes:
    key = b"%d" % random.randrange(4)
    ttl = random.choice([1, 30, 900]) * MS
    usual = [Set(b"b", key, b"1"), Increment(b"b", key, 1), Delete(b"b", (key,)), Call(b"b", (b"LPUSH", key, b"x"))]
    rare = [SetWithOptions(b"b", ((key, b"2"),), ttl), Set(b"b", key, bytes(random.choice([900, 70_000])))]
    return LONG if random.random() < 0.03 else encode_command(random.choice(usual * 4 + rare))


def draw_writes(random: Random, nodes: list[Node], sequences: Counter) -> list[tuple]:
    """Return the same random writes for each node: local ones, and those of remote clients, with retries."""
    writes = []
    for _ in range(random.choice([1, 1, 1, 2, 5])):
        command, kind = draw_command(random), random.random()
        if kind < 0.7:
            source = random.choice([command, partial(bytes, command)] * 8 + [OPEN_CLIENT_SESSION, fail_to_encode])
            writes.append([source for _ in nodes])
        else:
            id = random.choice([*nodes[0].replica.sessions.client_sessions][-2:] * 4 + [CLIENT_SESSION_ID_BASE])
            sequences[id] += random.choice([1, 1, 1, 2, 0])
            sequence = max(sequences[id] - random.choice([0, 0, 0, 0, 1, 3]), 1)
            acked_below = max(sequence - 1, 1)
            writes.append(
                [ClientWrite(ClientSession(id, 0, 0, acked_below, remote=True), sequence, command) for _ in nodes]
            )
    return list(zip(*writes, strict=True))


def run_both(seed: int) -> Counter:
    random = Random(seed)
    settings = {
        "overlay_bytes_max": random.choice([400, 5_000, 1 << 20]),
        "requests_max": random.choice([3, 100]),
        "session_idle_ns": random.choice([8_000, 10**6]) * MS,
    }
    general, mixed = nodes = [Node(settings) for _ in range(2)]
    now, last_id, sequences, paths, is_full = 1, 0, Counter(), Counter(), False
    general.step(now, Timeout())
    mixed.step(now, Timeout())
    for _ in range(200):
        now += random.choice([0, 1, 1, 5, 40] * 6 + [300, 2_500]) * MS
        kind, has_peer = random.random(), bool(general.replica.raft.peers)
        if kind < 0.65:
            sources = draw_writes(random, nodes, sequences)
            events = [Submit(tuple(enumerate(each, last_id + 1))) for each in sources]
            last_id += len(sources[0])
            general.replica.raft.may_commit_alone(now)  # Both clocks advance, even if no write reaches the core.
            general.step(now, events[0])
            paths[path := mixed.commit_alone(now, events[1], is_written=random.random() < 0.9)] += 1
            if path == "declined" and random.random() < 0.2:
                continue  # The next event arrives during the write.
        elif kind < 0.75:
            for node in nodes:
                node.finish_checkpoint(now)
        else:
            if kind < 0.77 or (has_peer and kind < 0.85):
                event = ChangeMembers(-1, remove=(JOINING.id,)) if has_peer else ChangeMembers(-1, put=(JOINING,))
            elif kind < 0.79 or (is_full and kind < 0.9):
                event, is_full = DiskSpaceChanged(has_space=is_full), not is_full
            else:
                event = ApplySlice() if general.replica.is_applying else Timeout()
            for node in nodes:
                node.step(now, event)
        for node in nodes:
            node.sync(now)
        assert mixed.observe() == general.observe()
    return paths


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 15), marks=pytest.mark.slow)])
def test_one_step_equals_the_general_path(seeds: range) -> None:
    paths = sum(map(run_both, seeds), Counter())

    assert paths.keys() == {"declined", "committed", "paused", "adopted"}
    assert paths["committed"] > 10 * len(seeds)


def started(**settings: int) -> Node:
    node = Node(settings)
    for event in (Timeout(), Submit(((1, OPEN_CLIENT_SESSION),))):
        node.step(1, event)
        node.sync(1)
    return node


def write(node: Node) -> str:
    return node.commit_alone(1, Submit(((len(node.answers) + 1, encode_command(Increment(b"b", b"n", 1))),)))


def test_log_is_compacted_although_most_entries_skip_the_general_path() -> None:
    node, paths = started(), Counter()
    for _ in range(400):
        paths[write(node)] += 1
        node.sync(1)
        node.checkpoints += filter(None, [node.replica.start_early_checkpoint()])
        node.finish_checkpoint(1)

    status = node.replica.status()
    assert paths["committed"] >= 380
    assert status.last_index - status.first_index < 70


def test_compaction_that_is_being_written_keeps_the_next_entry_on_the_general_path() -> None:
    """A full disk compacts the log without appending to it."""
    node = started()
    node.checkpoints.append(node.replica.start_early_checkpoint())
    node.finish_checkpoint(1)
    node.step(1, DiskSpaceChanged(has_space=False))
    node.step(1, DiskSpaceChanged(has_space=True))

    assert [persist.entries for persist in node.writes] == [()]
    assert write(node) == "declined"


def test_checkpoint_requested_between_steps_starts_with_the_next_write() -> None:
    node = started()
    node.replica.request_checkpoint()

    write(node)
    node.sync(1)

    assert len(node.checkpoints) == 1
    assert write(node) == "committed"


def test_large_command_is_encoded_only_once() -> None:
    sources = [partial(bytes, 100), partial(bytes, 100_000)]

    assert started().replica.sole_member.prepare(1, sources) is None
    assert sources[1] == bytes(100_000)


def test_commands_that_admission_may_refuse_take_the_general_path() -> None:
    node = started()
    assert write(node) == "committed"

    node.replica.sole_member.may_refuse = lambda commands, size: size > len(commands[0])

    assert write(node) == "declined"
