"""The autopilot workload: an orchestrator replaces, adds and stops instances, and relies on their readiness.

Each new instance is a spare node. A node that has not started yet, or was deleted, counts as lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import Set, encode_command
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.types import Configuration, Member, MemberRole, NodeId
from huton.core.replica import PrepareStop
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


STOP_TIMEOUTS: Final = 4
"""A graceful stop takes at most this many election timeouts, as on a real node with the default settings."""

SCALE_UP: Final = 6
"""The number of instances that the fleet adds at once, and later stops at once."""

WAIT_TIMEOUTS: Final = 120
"""Each step of a plan must end within this many election timeouts. The faults of its profile are far shorter."""

OPERATIONS = ("scale", "restart", "ban", "resize", "reuse", "fill", "cramp", "overflow", "enlarge", "move", "unsettle")
OPERATIONS_PER_RUN: Final = 3

FULL_DISK: Final = "fleet"
"""The fault id under which the fleet fills disks."""

Steps = Iterator[Callable[[], bool]]
"""A plan, which yields each condition that it waits for."""


class Fleet:
    """Performs ``deployments`` rolling deployments and a few ``OPERATIONS`` in random order, then ends the faults.

    The plan is cut short if the faults end first, or if the spare nodes run out.

    Attributes:
        finished: the names of the completed operations.
    """

    def __init__(self, world: BaseWorld) -> None:
        self.finished: Final[list[str]] = []
        self._world = world
        nodes = list(world.members.values())
        self._instances, self._spares = nodes[: world.options.nodes], nodes[world.options.nodes :]
        for node in self._spares:
            node.lost_reason = "it has not joined"
        # The instances that have reported readiness at some time.
        self._ready: list[SimMember] = []
        # The deadline of each graceful stop.
        self._stopping: dict[str, int] = {}
        self._expect = world.options.expect
        # The member whose name each new instance takes over.
        self._predecessors: dict[str, NodeId] = {}
        self._operation, self._waiting_since, self._writes = "start", 0, 0
        self._plan = self._run()
        self._condition: Callable[[], bool] | None = lambda: True
        world.call_later(world.options.election_timeout_ns, self._poll)

    # ------------------------------------------------------------------ the plan

    def _run(self) -> Steps:
        world, expect = self._world, self._world.options.expect
        while len(self._instances) < expect:
            yield from self._start(1)
        yield lambda: len(self._committed().voters) >= expect
        operations: dict[str, Callable[[], Steps]] = {
            "deploy": self._deploy,
            "scale": self._scale,
            "restart": lambda: self._restart(list(self._instances)),
            "ban": self._ban,
            "resize": self._resize,
            "reuse": self._reuse_names,
            "fill": self._fill,
            "cramp": self._cramp,
            "overflow": self._overflow,
            "enlarge": self._enlarge,
            "move": self._move,
            "unsettle": self._unsettle,
        }
        names = sorted(OPERATIONS, key=lambda name: world.rng.fraction("fleet operations", name))[:OPERATIONS_PER_RUN]
        names += ["deploy"] * world.options.deployments
        while names:
            name = self._operation = world.rng.choice(names, "fleet operation", len(names))
            names.remove(name)
            world.log(f"the fleet starts to {name}")
            yield from operations[name]()
            self.finished.append(name)

    def _deploy(self, count: int | None = None) -> Steps:
        """Replace the oldest *count* instances, or all. Each successor starts either before or after the stop."""
        starts_first = self._world.rng.chance(0.5, "starts first", len(self.finished))
        if not starts_first:
            yield self._are_voters_intact
        for old in self._instances[:count]:
            if starts_first:
                yield from self._start(1)
            yield from self._retire(old)
            if not starts_first:
                yield from self._start(1)

    def _scale(self) -> Steps:
        world = self._world
        yield from self._start(SCALE_UP)
        while (surplus := len(self._instances) - self._expect) > 0:
            nodes = sorted(self._instances, key=lambda node: world.rng.fraction("surplus", node.name))[:surplus]
            yield from self._stop(nodes)
            # A fault can prevent the handover, and no policy survives the loss of most voters.
            configurations = world.checks.run_state.possible_configurations()
            for node in nodes:
                if any(world.ids[node.name] in each.voters for each in configurations):
                    world.restart(node)
                else:
                    self._delete(node)

    def _restart(self, nodes: list[SimMember]) -> Steps:
        yield from self._stop(nodes)
        self._ready = [node for node in self._ready if node not in nodes]
        for node in nodes:
            node.expect = self._expect
            self._world.restart(node)
        yield self._are_all_ready

    def _resize(self) -> Steps:
        """Change ``expect`` between 3 and 5 in a rolling restart. Surplus instances may keep the old value."""
        self._expect = 8 - self._expect
        keeps_surplus = self._world.rng.chance(0.5, "keeps surplus")
        for node in self._instances[: None if keeps_surplus else self._expect]:
            yield from self._restart([node])
        yield from self._start(max(0, self._expect - len(self._instances)))
        if keeps_surplus:
            yield self._has_expected_voters
        while surplus := self._instances[self._expect :]:
            yield from self._stop(surplus)
            for node in surplus:
                if self._world.is_quorum([each.name for each in self._instances if each not in surplus]):
                    self._delete(node)
                else:
                    self._world.restart(node)
        yield self._has_expected_voters

    def _has_expected_voters(self) -> bool:
        return all(len(each.voters) == self._expect for each in self._world.checks.run_state.possible_configurations())

    def _reuse_names(self) -> Steps:
        """Replace each instance with one of the same name, whose admission removes its predecessor."""
        yield self._are_voters_intact
        for old in list(self._instances):
            yield lambda: bool(self._spares)
            self._predecessors[self._spares[0].name] = self._world.ids[old.name]
            yield from self._retire(old)
            yield from self._start(1)

    def _fill(self) -> Steps:
        """Add an instance, and fill the disk of a voter, which must then lose its vote."""
        yield from self._start(1)
        node = next(node for node in self._instances if self._is_voter(node))
        node.disk.fill(FULL_DISK)
        yield lambda: not self._is_voter(node)
        node.disk.release_space(FULL_DISK)
        yield from self._restart([node])
        yield from self._retire(node)

    def _cramp(self) -> Steps:
        """Replace an instance with one whose disk is too small, until an operator enlarges it."""
        yield lambda: bool(self._spares)
        disk = self._spares[0].disk
        disk.fill(FULL_DISK)
        self._world.call_later(25 * self._world.options.election_timeout_ns, lambda: disk.release_space(FULL_DISK))
        yield from self._deploy(1)

    def _overflow(self) -> Steps:
        """Replace two instances while all disks are full."""
        for node in self._world.members.values():
            node.disk.fill(FULL_DISK)
        yield from self._deploy(2)
        for node in self._world.members.values():
            node.disk.release_space(FULL_DISK)

    def _enlarge(self) -> Steps:
        """Move to larger disks, after another program has filled the old ones and most of their reserve."""
        old = list(self._instances)
        for node in old:
            node.disk.fill(FULL_DISK, 0.6, is_lasting=True)
        yield from self._deploy()
        for node in old:
            node.disk.release_space(FULL_DISK)

    def _move(self) -> Steps:
        """Replace an instance with a distant one under steady writes. A round trip takes three heartbeats."""
        yield lambda: bool(self._spares)
        self._world.network.set_distance(self._spares[0].name, 3 * self._world.options.heartbeat_ns // 2)
        self._write()
        yield from self._deploy(1)

    def _write(self) -> None:
        world, leader = self._world, self._world.leader()
        if self._operation == "move" and not world.healed:
            self._writes += 1
            if leader is not None:
                leader.submit(encode_command(Set(b"fleet", b"writes", b"%d" % self._writes)), lambda _: None)
            world.call_later(world.options.heartbeat_ns, self._write)

    def _unsettle(self) -> Steps:
        """Replace an instance, and keep changing the leader until the old instance is no longer a member."""
        yield from self._deploy(1)
        self._transfer_leadership()
        world = self._world
        yield lambda: not any(world.members[world.names[each.id]].lost_reason for each in self._committed().members)

    def _transfer_leadership(self) -> None:
        world, leader = self._world, self._world.leader()
        if self._operation == "unsettle" and not world.healed:
            if leader is not None:
                leader.receive(TransferLeadership(leader.new_request(lambda _: None), None), "operators")
            world.call_later(3 * world.options.election_timeout_ns, self._transfer_leadership)

    def _ban(self) -> Steps:
        """Add an instance, and remove a learner as an operator would."""
        yield from self._start(1)
        yield self._remove_learner

    def _remove_learner(self) -> bool:
        world, leader = self._world, self._world.leader()
        if len(self._instances) <= self._expect:
            return True
        if leader is not None and leader.replica is not None and leader.paused_until <= world.now:
            configuration = leader.replica.raft.state.configuration
            ids = [world.ids[node.name] for node in self._instances]
            learners = tuple(id for id in ids if id not in configuration.voters)
            if len(learners) == 1:
                leader.receive(ChangeMembers(leader.new_request(lambda _: None), (), learners, ban=True), "operators")
        return False

    def _start(self, count: int) -> Steps:
        yield lambda: len(self._spares) >= count
        for _ in range(count):
            self._add_instance()
        yield self._are_all_ready

    def _add_instance(self) -> None:
        self._instances.append(self._spares.pop(0))
        self._instances[-1].expect = self._expect

    def _are_all_ready(self) -> bool:
        return all(node in self._ready for node in self._instances)

    def _stop(self, nodes: list[SimMember]) -> Steps:
        for node in nodes:
            self._stopping[node.name] = self._world.now + STOP_TIMEOUTS * self._world.options.election_timeout_ns
            if node.replica is not None:
                node.receive(PrepareStop())
        yield lambda: not self._stopping

    def _retire(self, old: SimMember) -> Steps:
        """Stop or kill *old*, and delete it. If autopilot has removed it meanwhile, take another instance."""
        world = self._world
        is_graceful = world.rng.chance(0.5, "graceful", old.name)
        if is_graceful and world.rng.chance(0.4, "slow successor", old.name):
            # The newest instance is connected, but late with its replies when the stop begins.
            newest, late_at = self._instances[-1], world.now + world.options.election_timeout_ns
            newest.paused_until = max(newest.paused_until, late_at + world.options.election_timeout_ns)
            yield lambda: world.now > late_at
        node = old if old in self._instances else self._instances[0]
        if is_graceful:
            yield from self._stop([node])
        self._delete(node)

    def _delete(self, node: SimMember) -> None:
        node.crash()
        node.lost_reason = "its instance was deleted"
        if node in self._instances:
            self._instances.remove(node)

    # ------------------------------------------------------------------ what each node does by itself

    def _poll(self) -> None:
        world = self._world
        for name, deadline in list(self._stopping.items()):
            node = world.members[name]
            if world.healed or world.now >= deadline or node.replica is None or not node.replica.autopilot.delays_stop:
                del self._stopping[name]
                node.crash(surviving_fraction=1.0)
                if world.healed:
                    world.restart(node)
        if world.healed:
            return
        for node in list(self._instances):
            self._run_node(node)
        while self._condition is not None and self._condition():
            self._condition, self._waiting_since = next(self._plan, None), world.now
        if self._condition is None:
            world.heal()
        elif world.now > self._waiting_since + WAIT_TIMEOUTS * world.options.election_timeout_ns and self._spares:
            waiting = [node.name for node in self._instances if node not in self._ready]
            raise Violation("autopilot-finishes", f"the fleet cannot {self._operation}; not ready: {waiting}")
        world.call_later(world.options.election_timeout_ns // 5, self._poll)

    def _run_node(self, node: SimMember) -> None:
        if node.removal is not None:
            if not node.removal.may_rejoin:
                self._delete(node)
            elif self._spares and not self._stopping:
                self._delete(node)
                self._add_instance()
        elif node.lost_reason:
            self._join(node)
        elif node.replica is not None and not node.replica.autopilot.delays_readiness and node not in self._ready:
            self._ready.append(node)

    def _join(self, node: SimMember) -> None:
        world, leader, id = self._world, self._world.leader(), self._world.ids[node.name]
        if any(member.id == id for member in self._committed().members):
            node.lost_reason = ""
            world.restart(node)
        elif leader is not None and leader.paused_until <= world.now:
            learner = Member(id, world.links.address(node), MemberRole.LEARNER)
            namesakes = [each.id for each in self._committed().members if each.id == self._predecessors.get(node.name)]
            leader.receive(ChangeMembers(leader.new_request(lambda _: None), (learner,), tuple(namesakes)), "operators")

    def _are_voters_intact(self) -> bool:
        """One ready instance permits one stop, and the last operation may have used that up."""
        return not any(self._world.members[self._world.names[id]].lost_reason for id in self._committed().voters)

    def _is_voter(self, node: SimMember) -> bool:
        return self._world.ids[node.name] in self._committed().voters

    def _committed(self) -> Configuration:
        return self._world.checks.run_state.possible_configurations()[0]
