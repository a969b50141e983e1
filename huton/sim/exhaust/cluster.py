"""Run a cluster one action at a time.

The exhaustive search uses such a run to prepare its initial state, and to replay a counterexample that it has found.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from huton.core.raft.types import NodeId
from huton.sim.exhaust.actions import Action, Packet, Sync
from huton.sim.exhaust.cluster_checks import History, check_cluster, check_reads
from huton.sim.exhaust.observations import Outcome
from huton.sim.exhaust.process import Process
from huton.sim.exhaust.scope import Deliver, Do, Exchange, LoseMessages, Scope

EXCHANGE_DELIVERIES_MAX: Final = 200
"""An ``Exchange`` ends after this many deliveries, because a faulty core may never stop sending."""


class Step(NamedTuple):
    """An action that the member ``name`` took."""

    name: NodeId
    action: Action
    outcome: Outcome


class Cluster:
    """A cluster that runs one action at a time. Its members start with empty disks.

    *scope*, the definition of an exhaustive search, names the members. Every method raises ``Violation`` if a safety
    check fails.

    Attributes:
        undelivered: the messages that were sent, and have been neither delivered nor lost.
        steps: the actions so far, including one that failed.
    """

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.processes = {name: Process.start(scope, name) for name in scope.names}
        self.history = History()
        self.undelivered: list[Packet] = []
        self.steps: list[Step] = []

    def perform(self, name: NodeId, action: Action) -> None:
        """Let the member *name* take *action*, and run all checks."""
        process, outcome = self.processes[name], Outcome()
        self.steps.append(Step(name, action, outcome))
        before = process.view()
        process.perform(action, outcome)
        self.undelivered += outcome.sent
        after, views = process.view(), [other.view() for other in self.processes.values()]
        self.history = check_reads(self.history, after, outcome.read_started, outcome.reads_answered)
        self.history = check_cluster(self.history, before, after, views)

    def set_up(self) -> None:
        """Take the fixed steps (``Scope.setup``) that lead from empty disks to the initial state of the search."""
        for step in self.scope.setup:
            match step:
                case Do(name, action):
                    self.perform(NodeId(name), action)
                case Deliver(sender, to):
                    self._sync(NodeId(sender))
                    for packet in [item for item in self.undelivered if (item.sender, item.to) == (sender, to)]:
                        self._deliver(packet)
                case Exchange(among):
                    self._exchange([NodeId(name) for name in among.split()])
                case LoseMessages():
                    self.undelivered.clear()

    def _exchange(self, names: list[NodeId]) -> None:
        for name in names:
            self._sync(name)
        for _ in range(EXCHANGE_DELIVERIES_MAX):
            packets = [item for item in self.undelivered if item.sender in names and item.to in names]
            if not packets:
                return
            self._deliver(packets[0])

    def _deliver(self, packet: Packet) -> None:
        self.undelivered.remove(packet)
        self.perform(packet.to, packet)
        self._sync(packet.to)

    def _sync(self, name: NodeId) -> None:
        while pending := self.processes[name].pending:
            self.perform(name, Sync(len(pending)))
