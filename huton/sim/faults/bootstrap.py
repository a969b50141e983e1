"""The ``bootstrap`` fault: a separate simulation in which empty nodes form a cluster, and the remaining nodes join it.

The nodes run the production state machines of ``huton/core/bootstrap/``. Messages are lost, duplicated, delayed and
replayed, nodes are isolated, and processes crash, often during a write. Each write is checked against the disks of all
nodes. After the faults end, a cluster must form, and every node that has promised must learn the outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING, ClassVar, Final

import attr

from huton.core.bootstrap.driver_interface import (
    AdmitMember,
    Bootstrapped,
    BootstrapTimeout,
    Effect,
    Event,
    Excluded,
    MessageReceived,
    PeerSeen,
    SaveClusterInfo,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol, cluster_info_from, decode_promise
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.raft.types import Member, MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.wire.bootstrap import BootstrapMessage, decode_bootstrap, encode_bootstrap
from huton.sim.fault_kinds import Fault
from huton.sim.faults.bootstrap_rules import CheckedProcess
from huton.sim.options import MS, SECOND
from huton.sim.rng import KeyedRandom
from huton.sim.violation import BrokenStepRule, Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld


DIAL_INTERVAL_NS: Final = SECOND
"""How often a node without a cluster connects to the addresses that it was started with."""

RECOVERY_NS: Final = 40 * SECOND
"""The time allowed after the faults end. It covers the timeouts of one proposal and of one exclusion."""


def run_bootstrap(world: BaseWorld, fault: Fault, kind: type[BootstrapRun] | None = None) -> bool:
    """Simulate one bootstrap to its end, by default as a ``BootstrapRun``.

    Raises:
        Violation: a check failed.
    """
    run = (kind or BootstrapRun)(
        world.rng.bits("bootstrap", fault.id), lambda text: world.log(f"fault {fault.id}: {text}")
    )
    try:
        run.run()
    finally:
        world.side_events += run.events
    return True


@attr.s(auto_attribs=True, eq=False)
class BootstrapNode:
    """One node: its disk, and its process while that is running.

    Attributes:
        promise, cluster_info: the contents of the disk.
        write: the write that has started but is not synced.
        incarnation: the number of processes that have ended.
        joins: whether the node is started with ``--join``, because a cluster has formed without it.
        addressed: the distinct messages that were sent to the node so far, including lost ones.
    """

    member: Member
    promise: bytes | None = None
    cluster_info: ClusterInfo | None = None
    process: BootstrapProtocol | JoinProtocol | BootstrapResponder | None = None
    checked: CheckedProcess | None = None
    write: SavePromise | SaveClusterInfo | None = None
    incarnation: int = 0
    joins: bool = False
    isolated_until: int = 0
    addressed: list[MessageReceived] = attr.Factory(list)

    @property
    def proposal(self) -> ClusterInfo | None:
        """The cluster that this node has promised to form, or None."""
        return None if self.promise is None else cluster_info_from(decode_promise(self.promise))


class BootstrapRun:
    """One bootstrap under faults. *seed* determines the number of nodes and all faults.

    Attributes:
        nodes: the nodes by id.
        expect: the number of initial members. There may be more nodes than that.
        events: the number of events processed.
    """

    autopilot: ClassVar[bool] = False
    expect_choices: ClassVar[tuple[int, ...]] = (2, 3, 3, 3, 4)
    extra_choices: ClassVar[tuple[int, ...]] = (0, 0, 1, 2)

    def __init__(self, seed: int, log: Callable[[str], object] = lambda text: None) -> None:
        self._rng = KeyedRandom(seed)
        self._log = log
        self._draw_count = 0
        self._now = 0
        self._queue: list[tuple[int, int, Callable[[], object]]] = []
        self._sequence = 0
        self.events = 0
        self.expect = self._rng.choice(self.expect_choices, "expect")
        size = self.expect + self._rng.choice(self.extra_choices, "extra")
        identities = [Identity(f"b{number}", bytes([number]) * 16) for number in range(1, size + 1)]
        self.nodes = {
            identity.node_id: BootstrapNode(Member(identity.node_id, f"{identity.name}:7420"))
            for identity in identities
        }
        self._heal_at = self._rng.choice((3, 5, 5, 12), "heal at") * SECOND
        self._loss, self._double, self._straggle, self._isolate = (
            self._rng.choice((0.0, 0.1, 0.3), name) for name in ("loss", "double", "straggle", "isolate")
        )
        self._crash = self._rng.choice((0.1, 0.3, 0.6), "crash")
        self._echo = self._rng.choice((0.0, 1.0, 1.0), "echo")

    def run(self) -> None:
        """Run until no further node can become a member.

        Raises:
            Violation: a check failed.
        """
        for node in self.nodes.values():
            self._call_later(self._first_start_ns(node), partial(self._start, node))
        while waiting := self._unfinished():
            if self._now > self._heal_at + RECOVERY_NS:
                raise Violation("bootstrap-ends", f"{', '.join(waiting)} had no cluster long after the faults ended")
            self._now, _, action = heappop(self._queue)
            self.events += 1
            action()

    def _unfinished(self) -> list[str]:
        """Return the addresses of the nodes that must still join or form a cluster."""
        left = [node for node in self.nodes.values() if not isinstance(node.process, BootstrapResponder)]
        return [node.member.address for node in left]

    # ------------------------------------------------------------------ time and chance

    def _call_later(self, delay_ns: int, action: Callable[[], object]) -> None:
        self._sequence += 1
        heappush(self._queue, (self._now + delay_ns, self._sequence, action))

    def _call_in_process(self, node: BootstrapNode, delay_ns: int, action: Callable[[BootstrapNode], object]) -> None:
        """Call *action* after *delay_ns*, unless the current process of *node* has ended by then."""
        incarnation = node.incarnation
        self._call_later(delay_ns, lambda: node.incarnation == incarnation and action(node))

    def _draw(self) -> float:
        self._draw_count += 1
        return self._rng.fraction(self._draw_count)

    def _draw_ns(self, longest_ns: int) -> int:
        return 1 + int(longest_ns * self._draw() ** 2)

    def _fails(self, probability: float) -> bool:
        """Return True with *probability* while the faults last."""
        return probability > 0 and self._now < self._heal_at and self._draw() < probability

    def _describe(self, node: BootstrapNode, text: str) -> str:
        return f"at {self._now / SECOND:.3f}s of a bootstrap, {node.member.id} {text}"

    # ------------------------------------------------------------------ processes

    def _first_start_ns(self, node: BootstrapNode) -> int:
        return self._draw_ns(SECOND)

    def _start(self, node: BootstrapNode) -> None:
        if node.cluster_info is not None:
            node.process = BootstrapResponder(node.member, node.cluster_info)
            return
        if node.joins:
            node.process = JoinProtocol(attr.evolve(node.member, part=MemberRole.JOINING))
        else:
            node.process = BootstrapProtocol(
                member=node.member,
                expect=self.expect,
                promise=node.promise,
                new_cluster_id=self._new_cluster_id,
                autopilot=self.autopilot,
            )
        self._dial(node)
        self._tick(node)

    def _new_cluster_id(self) -> bytes:
        return int(self._draw() * (1 << 128)).to_bytes(17, "big")[1:]

    def _stop(self, node: BootstrapNode) -> None:
        """End the process of *node*, and restart it later. Its pending write may or may not reach the disk."""
        self._log(self._describe(node, "stops"))
        if node.write is not None and self._draw() < 0.5:
            self._store(node, node.write)
        node.process = node.write = None
        node.incarnation += 1
        self._call_later(self._draw_ns(SECOND), partial(self._start, node))

    def _dial(self, node: BootstrapNode) -> None:
        if not isinstance(node.process, BootstrapResponder):
            for other in self.nodes.values():
                if other is not node and self._is_connected(node, other) and not self._fails(self._loss):
                    cluster_id = None if other.cluster_info is None else other.cluster_info.cluster_id
                    self._step(node, PeerSeen(other.member, cluster_id))
                    self._step(other, PeerSeen(node.member))
            self._call_in_process(node, DIAL_INTERVAL_NS, self._dial)

    def _tick(self, node: BootstrapNode) -> None:
        self._step(node, BootstrapTimeout())
        if isinstance(node.process, BootstrapProtocol | JoinProtocol):
            self._call_in_process(node, node.process.deadline() - self._now, self._tick)

    def _step(self, node: BootstrapNode, event: Event) -> None:
        if node.process is None:
            return
        if node.checked is None or node.checked.process is not node.process:
            node.checked = CheckedProcess(node.process, node.member, autopilot=self.autopilot)
        try:
            effects = node.checked.step(self._now, event, node.promise, is_writing=node.write is not None)
        except BrokenStepRule as rule:
            raise Violation("bootstrap-once", self._describe(node, f"breaks a rule: {rule}")) from None
        for effect in effects:
            self._execute(node, effect)

    def _execute(self, node: BootstrapNode, effect: Effect) -> None:
        if isinstance(effect, SendMessage):
            self._send(node, self.nodes[effect.to], effect.message)
        elif isinstance(effect, SavePromise | SaveClusterInfo):
            self._start_write(node, effect)
        elif isinstance(effect, Bootstrapped):
            if node.cluster_info != effect.cluster_info:
                raise Violation("bootstrap-once", self._describe(node, "starts as a member before that is on disk"))
            node.process = BootstrapResponder(node.member, effect.cluster_info)
        elif isinstance(effect, AdmitMember):
            # The main simulation covers the membership change, so here it succeeds or fails at once.
            assert isinstance(node.process, BootstrapResponder), "only a member admits a node"
            reply = node.process.join_reply("no leader" if self._fails(self._loss) else None)
            self._send(node, self.nodes[effect.member.id], reply)
        elif isinstance(effect, Excluded):
            if node.promise is not None:
                raise Violation("bootstrap-once", self._describe(node, "gives up although it has promised"))
            node.joins = True
            self._call_in_process(node, 0, self._stop)

    # ------------------------------------------------------------------ the network

    def _is_connected(self, node: BootstrapNode, other: BootstrapNode) -> bool:
        isolated = self._now < min(self._heal_at, max(node.isolated_until, other.isolated_until))
        return other.process is not None and not isolated

    def _send(self, node: BootstrapNode, target: BootstrapNode, message: BootstrapMessage) -> None:
        event = MessageReceived(node.member.id, decode_bootstrap(encode_bootstrap(message)))
        if self._now < self._heal_at and event not in target.addressed:
            target.addressed.append(event)
        if self._is_connected(node, target) and not self._fails(self._loss):
            arrive = partial(self._step, target, event)
            self._call_later(self._draw_ns(3 * SECOND if self._fails(self._straggle) else 20 * MS), arrive)
            if self._fails(self._double):
                self._call_later(self._draw_ns(3 * SECOND), arrive)

    # ------------------------------------------------------------------ the disk

    def _start_write(self, node: BootstrapNode, write: SavePromise | SaveClusterInfo) -> None:
        problem = "starts a second write" if node.write is not None else self._problem_with(node, write)
        if problem:
            raise Violation("bootstrap-once", self._describe(node, problem))
        node.write = write
        latency_ns = self._draw_ns(100 * MS)
        self._call_in_process(node, latency_ns, self._finish_write)
        if self._fails(self._crash):
            self._call_in_process(node, self._draw_ns(4 * latency_ns), self._stop)
        elif self._fails(self._isolate):
            node.isolated_until = self._now + self._draw_ns(self._heal_at)

    def _finish_write(self, node: BootstrapNode) -> None:
        assert node.write is not None, "a write is pending until it finishes or its process ends"
        write, node.write = node.write, None
        self._store(node, write)
        self._step(node, Saved())
        if node.promise is not None and self._fails(self._echo):
            # Messages about earlier proposals arrive again, just after the node has promised to a new one.
            for event in node.addressed:
                self._call_later(self._draw_ns(10 * MS), partial(self._step, node, event))

    def _store(self, node: BootstrapNode, write: SavePromise | SaveClusterInfo) -> None:
        if isinstance(write, SavePromise):
            node.promise = write.promise
            stored = node.proposal
        else:
            node.promise, node.cluster_info = None, write.cluster_info
            stored = write.cluster_info
        what = "promise" if node.cluster_info is None else "cluster"
        self._log(self._describe(node, f"stores the {what} {stored and stored.cluster_id.hex()[:8]}"))

    def _problem_with(self, node: BootstrapNode, write: SavePromise | SaveClusterInfo) -> str:
        """Return why *node* must not start *write*, given what is on all disks, or "" if the write is safe."""
        if node.cluster_info is not None:
            return "writes although it already belongs to a cluster"
        if isinstance(write, SaveClusterInfo):
            initial = [self.nodes[member.id] for member in write.cluster_info.configuration.members]
            missing = [other.member.id for other in initial if write.cluster_info not in _commitments(other)]
            if missing or len(initial) != self.expect:
                return f"stores a cluster of {len(initial)} members that lacks promises from {missing}"
            proposing = initial[0]
            if proposing is not node and proposing.cluster_info != write.cluster_info:
                return "stores a cluster that its proposer has not decided"
        elif node.promise is not None:
            proposer: NodeId = decode_promise(node.promise).proposer
            if write.promise is not None:
                return "replaces its promise with another"
            if proposer != node.member.id and node.proposal in _commitments(self.nodes[proposer]):
                return f"withdraws its promise although {proposer} has not aborted the proposal"
        return ""


def _commitments(node: BootstrapNode) -> tuple[ClusterInfo | None, ...]:
    """Return the cluster that *node* has promised to form, and the cluster that it belongs to."""
    return node.proposal, node.cluster_info
