"""A cluster of replicas connected by an event queue. The test controls message delivery and disk completions."""

from __future__ import annotations

from random import Random

import attrs

from huton.core.raft.effects import Persist
from huton.core.raft.events import PeerRestarted, Persisted, Timeout
from huton.core.raft.types import (
    ZERO_INDEX,
    ZERO_TERM,
    Configuration,
    HardState,
    Member,
    NodeId,
    RaftConfig,
    RecoveredState,
    RequestId,
    Role,
    Snapshot,
)
from huton.core.replica import (
    Answer,
    Checkpoint,
    CheckpointPersisted,
    Event,
    LocalReadReady,
    PeerReachable,
    Receive,
    Replica,
    ReplicaConfig,
    Send,
    Submit,
    SubmitReads,
)
from huton.core.statemachine import ApplyContext, StateWriter
from huton.core.wire.forwarding import PeerMessage
from tests.core.storage.dict_state import DictState

MS = 1_000_000


@attrs.define
class RecordingMachine:
    """A state machine that records every command in order."""

    applied: list[bytes] = attrs.Factory(list)

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        self.applied.append(command)
        if command.startswith(b"fail"):
            state.put(b"never", b"visible")
            raise ValueError("as asked")
        state.put(command[:100], b"%d" % context.index)
        return b"did " + command


def recovered_state_of(names: tuple[str, ...], version: int = 1) -> RecoveredState:
    """Return the recovered state of a newly bootstrapped member of *names*, with the data version *version*."""
    members = tuple(Member(NodeId(name), "127.0.0.1:1") for name in names)
    return RecoveredState(
        hard_state=HardState(),
        snapshot=Snapshot(ZERO_INDEX, ZERO_TERM, 0, Configuration(members, version)),
        term_runs=(),
        sizes=(),
        last_index=ZERO_INDEX,
        last_cluster_time=0,
        applied=ZERO_INDEX,
    )


class Cluster:
    """Replicas named n0, n1 and so on. ``queue`` holds the pending events, and the test decides which arrive."""

    def __init__(
        self,
        size: int,
        *,
        seed: int = 0,
        overlay_bytes_max: int = 1 << 20,
        requests_max: int = 100,
        requests_bytes_max: int = 8 << 20,
        uncommitted_bytes_max: int = 64 << 20,
        results_bytes_max: int = 1 << 20,
        versions: tuple[int, int] = (1, 1),
        follower_commit: bool = False,
        compare_interval_ns: int = 0,
        serves_clients: bool = True,
    ) -> None:
        """Bootstrap a cluster at the first of the data *versions*. Its members can read up to the second."""
        self._versions = versions
        self.random = Random(seed)
        self.names = tuple(NodeId(f"n{position}") for position in range(size))
        self.machines = {name: RecordingMachine() for name in self.names}
        self._bounds = {
            "overlay_bytes_max": overlay_bytes_max,
            "requests_max": requests_max,
            "requests_bytes_max": requests_bytes_max,
            "results_bytes_max": results_bytes_max,
            "follower_commit": follower_commit,
            "compare_interval_ns": compare_interval_ns,
            "serves_clients": serves_clients,
        }
        self._uncommitted_bytes_max = uncommitted_bytes_max
        self._runs = 0
        self.nodes = {name: self._bootstrap_replica(name) for name in self.names}
        self.now = 0
        self.queue: list[tuple[NodeId, Event]] = []
        self.answers: dict[tuple[NodeId, RequestId], list[Answer | LocalReadReady]] = {}
        self.checkpoints: dict[NodeId, list[Checkpoint]] = {name: [] for name in self.names}
        self.done: dict[NodeId, int] = {}
        self.sent: list[tuple[NodeId, Send[PeerMessage]]] = []
        for name in self.names:
            for other in self.names:
                if other != name:
                    self.step(name, PeerReachable(other))

    def _bootstrap_replica(self, name: NodeId) -> Replica:
        self._runs += 1
        raft = RaftConfig(id=name, data_version=self._versions[1], uncommitted_bytes_max=self._uncommitted_bytes_max)
        return Replica(
            ReplicaConfig(raft=raft, **self._bounds),
            boot=recovered_state_of(tuple(self.names), self._versions[0]),
            base=DictState(),
            machine=self.machines[name],
            timeouts=lambda: self.random.randint(1000, 2000) * MS,
            epoch=self._runs,
            frees_space=lambda command: command.startswith(b"less"),
        )

    def restart_with_initial_disk(self, name: NodeId) -> None:
        """Restart *name* with the disk contents that it had at bootstrap."""
        self.queue = [item for item in self.queue if item[0] != name]
        self.machines[name] = RecordingMachine()
        self.nodes[name] = self._bootstrap_replica(name)
        for other in self.names:
            if other != name:
                self.step(name, PeerReachable(other))
                self.step(other, PeerRestarted(name))

    def step(self, name: NodeId, event: Event) -> None:
        """Pass *event* to *name*, and execute the effects."""
        for effect in self.nodes[name].step(self.now, event):
            if isinstance(effect, Send):
                self.sent.append((name, effect))
                self.queue.append((effect.to, Receive(name, effect.message)))
            elif isinstance(effect, Persist):
                self.queue.append((name, Persisted(effect.seq)))
            elif isinstance(effect, Answer | LocalReadReady):
                self.answers.setdefault((name, effect.id), []).append(effect)
            elif isinstance(effect, Checkpoint):
                self.checkpoints[name].append(effect)
            else:
                self.on_effect(name, effect)

    def on_effect(self, name: NodeId, effect: object) -> None:
        """Execute an effect that only a subclass needs."""

    def finish_checkpoint(self, name: NodeId) -> None:
        """Complete the oldest pending checkpoint of *name*."""
        done = self.done.get(name, 0)
        self.done[name] = done + 1
        self.step(name, CheckpointPersisted(self.checkpoints[name][done].snapshot))

    def tick(self, ms: int = 50) -> None:
        """Advance time, and fire the timers that are due."""
        self.now += ms * MS
        for name, node in self.nodes.items():
            deadline = node.deadline()
            if deadline is not None and deadline <= self.now:
                self.step(name, Timeout())

    def deliver(self, keep: frozenset[NodeId] | None = None) -> None:
        """Deliver all pending and resulting events. If *keep* is given, only messages within that set arrive."""
        while self.queue:
            to, event = self.queue.pop(0)
            if keep is not None and isinstance(event, Receive) and not {to, event.sender} <= keep:
                continue
            self.step(to, event)

    def leader(self) -> NodeId | None:
        """Return the leader with the highest term, or None."""
        leading = [node.status() for node in self.nodes.values() if node.status().role is Role.LEADER]
        return max(leading, key=lambda status: status.term).id if leading else None

    def elect(self, keep: frozenset[NodeId] | None = None) -> NodeId:
        """Advance time until all members in *keep* follow the same leader, and return that leader."""
        followers = keep or frozenset(self.names)
        for _ in range(400):
            self.tick()
            self.deliver(keep)
            leader = self.leader()
            if leader in followers and all(self.nodes[name].status().leader == leader for name in followers):
                assert leader is not None
                return leader
        raise AssertionError("no leader was elected within 20 s")

    def open_sessions(self, *names: NodeId) -> None:
        """Make these members (by default all) write once, so that each has a session for later writes."""
        for name in names or self.names:
            self.submit(name, 0, b"hello")
        self.deliver()
        for name in names or self.names:
            assert self.answers.pop((name, RequestId(0)))
        self.tick(100)
        self.deliver()
        for machine in self.machines.values():
            machine.applied.clear()
        self.sent.clear()

    def submit(self, name: NodeId, id: int, command: bytes) -> None:
        self.step(name, Submit(((RequestId(id), command),)))

    def read(self, name: NodeId, id: int) -> None:
        self.step(name, SubmitReads((RequestId(id),)))

    def answer(self, name: NodeId, id: int) -> Answer | LocalReadReady | None:
        """Return the request's result, or None if it is pending. Fail if it has more than one."""
        answers = self.answers.get((name, RequestId(id)), [])
        assert len(answers) <= 1, answers
        return answers[0] if answers else None

    def result(self, name: NodeId, id: int) -> object:
        """Return the result of a request that must have finished."""
        answer = self.answer(name, id)
        assert isinstance(answer, Answer), answer
        return answer.result
