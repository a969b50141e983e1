"""Breadth-first search of all states that a cluster can reach within given bounds (a ``Scope``).

A state consists of each member's state, the facts about earlier steps that the checks need, and the network. The
network holds every message that was ever sent, and any of them can be delivered next. This covers all loss, duplication
and reordering.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

import attrs

from huton.core.raft.types import NodeId
from huton.sim.exhaust.actions import Action, Packet
from huton.sim.exhaust.cluster import Cluster
from huton.sim.exhaust.cluster_checks import History, check_cluster, check_reads
from huton.sim.exhaust.observations import View
from huton.sim.exhaust.scope import Scope
from huton.sim.exhaust.transitions import FailedAction, MemberNode, Move, Transitions
from huton.sim.violation import Violation

STATES_MAX: Final = 10_000_000
"""By default, a search gives up after this many states."""

PROGRESS_STATES: Final = 2_000
"""A search reports its progress each time it has visited this many more states."""


@attrs.frozen(kw_only=True)
class Reductions:
    """Ways to visit fewer states without missing any combination of member states. Tests turn them off.

    Attributes:
        largest_networks: skip a state if another one has the same members and history, and at least the same messages
            and remaining actions. The other state can do everything that the skipped state can.
        eager_replies: if some actions only send messages and change no state, take all of them together, before any
            other action.
        merged_members: merge member states that differ only in fields that cannot matter; see ``state_key``.
    """

    largest_networks: bool = True
    eager_replies: bool = True
    merged_members: bool = True


class Counterexample(NamedTuple):
    """A run that breaks a rule.

    Attributes:
        cluster: the cluster after the run, with all its steps.
        setup_steps: how many of those steps led to the initial state of the search.
        initial_views: the members in that state. Empty if the setup failed.
    """

    violation: Violation
    cluster: Cluster
    setup_steps: int = 0
    initial_views: tuple[View, ...] = ()

    @property
    def is_in_setup(self) -> bool:
        return not self.initial_views


class State(NamedTuple):
    """A state of the cluster in the search, with the move (one member's action) that first led to that state.

    Attributes:
        history: an index into the search's list of ``History`` objects. A ``History`` holds the facts about earlier
            steps that the checks need.
    """

    members: tuple[MemberNode, ...]
    history: int
    network: int
    parent: State | None
    move: Move | None


class Search:
    """One exhaustive search of a cluster's states, within the bounds that *scope* sets.

    Attributes:
        states: the number of states visited.
        depth: the number of moves that led to the latest state.
        finished: whether the search has visited all states.
    """

    def __init__(self, scope: Scope, reductions: Reductions = Reductions()) -> None:  # An immutable value.
        self.scope = scope
        self.transitions = Transitions(scope, exact_keys=not reductions.merged_members)
        self.states = self.depth = 0
        self.finished = False
        self._reductions = reductions
        self._queue: deque[State] = deque()
        # The networks that were found for each combination of members and history.
        self._networks: dict[tuple[tuple[MemberNode, ...], int], list[int]] = {}
        self._histories: list[History] = []
        self._history_numbers: dict[History, int] = {}
        # By history and views, and then by a move's observation: the history after the move has passed the checks.
        self._checked: dict[Hashable, dict[int, int]] = {}

    @property
    def waiting(self) -> int:
        """The number of states that were found but not visited yet."""
        return len(self._queue)

    def outcomes(self) -> set[tuple[tuple[View, ...], History]]:
        """Return the distinct cluster states found so far, each reduced to the fields that the checks examine."""
        return {
            (tuple([node.view for node in members]), self._histories[history]) for members, history in self._networks
        }

    def run(
        self, states_max: int = STATES_MAX, on_progress: Callable[[Search], None] | None = None
    ) -> Counterexample | None:
        """Visit up to *states_max* states, and return a counterexample if one of them breaks a rule."""
        cluster = Cluster(self.scope)
        try:
            cluster.set_up()
        except Violation as violation:
            return Counterexample(violation, cluster)
        members = tuple([self.transitions.node(process) for process in cluster.processes.values()])
        network = (self.transitions.tokens | self.transitions.network(cluster.undelivered)) & ~self._lost(members)
        history = self._number(cluster.history)
        self._add(members, history, network)
        self._queue.append(State(members, history, network, None, None))
        while self._queue:
            for _ in range(len(self._queue)):
                state = self._queue.popleft()
                if state.network not in self._networks[state.members, state.history]:
                    continue  # A state with a larger network has replaced this one.
                if self.states >= states_max:
                    return None
                try:
                    self._visit(state)
                except FailedAction as failed:
                    return self._confirm(state, failed)
                if on_progress is not None and not self.states % PROGRESS_STATES:
                    on_progress(self)
            self.depth += bool(self._queue)
        self.finished = True
        return None

    def _visit(self, state: State) -> None:
        """Check every move from *state*, and queue the new states."""
        self.states += 1
        members, history, network = state.members, state.history, state.network
        transitions, eager = self.transitions, self._reductions.eager_replies
        while True:
            options = [transitions.options(node, network) for node in members]
            lost, larger = self._lost(members), network
            for item in options if eager else ():
                larger |= item.replies_sent & ~lost
            if larger == network:
                break
            network = larger
        if network != state.network and not self._add(members, history, network):
            return
        checked = self._checked.setdefault((history, *[node.view_number for node in members]), {})
        for position, item in enumerate(options):
            head, tail = members[:position], members[position + 1 :]
            for move in item.changes if eager else item.changes + item.replies:
                next_members = (*head, move.target, *tail)
                next_history = checked.get(move.observation)
                if next_history is None:
                    next_history = self._check(history, members[position], move, next_members)
                    checked[move.observation] = next_history
                tokens = network & move.tokens
                # ``tokens & -tokens`` is the lowest of the tokens.
                next_network = (network | move.sent) & ~(lost | transitions.lost(move.target) | tokens & -tokens)
                if self._add(next_members, next_history, next_network):
                    self._queue.append(State(next_members, next_history, next_network, state, move))

    def _lost(self, members: tuple[MemberNode, ...]) -> int:
        lost = 0
        for node in members:
            lost |= self.transitions.lost(node)
        return lost

    def _add(self, members: tuple[MemberNode, ...], history: int, network: int) -> bool:
        """Record a state, and return whether it is new."""
        known = self._networks.get((members, history))
        if known is None:
            self._networks[members, history] = [network]
            return True
        if network in known:
            return False
        if self._reductions.largest_networks:
            for other in known:
                if other | network == other:
                    return False
            known[:] = [other for other in known if other | network != network]
        known.append(network)
        return True

    def _check(self, number: int, source: MemberNode, move: Move, members: tuple[MemberNode, ...]) -> int:
        """Run the cluster-wide checks after one member has made *move*.

        The checks produce an updated ``History``, their record of earlier steps. Return its index in the search's list
        of histories.
        """
        after = move.target.view
        try:
            history = check_reads(self._histories[number], after, move.read_started, move.reads_answered)
            history = check_cluster(history, source.view, after, [node.view for node in members])
        except Violation as violation:
            raise FailedAction(after.name, move.action, violation) from None
        return self._number(history)

    def _number(self, history: History) -> int:
        number = self._history_numbers.setdefault(history, len(self._histories))
        if number == len(self._histories):
            self._histories.append(history)
        return number

    def _confirm(self, state: State, failed: FailedAction) -> Counterexample:
        """Replay the steps that led to a failure on new Raft cores, and return the counterexample.

        The search merges and skips states to save time. The replay proves that these optimizations did not cause the
        failure.
        """
        cluster = Cluster(self.scope)
        cluster.set_up()
        setup_steps, views = len(cluster.steps), tuple([process.view() for process in cluster.processes.values()])
        try:
            for name, action in self._path(state, failed):
                assert not isinstance(action, Packet) or action in cluster.undelivered, "the message was never sent"
                cluster.perform(name, action)
        except Violation as violation:
            return Counterexample(violation, cluster, setup_steps, views)
        raise RuntimeError(f"cannot reproduce {failed}: the state key omits a field that matters")

    def _path(self, state: State, failed: FailedAction) -> list[tuple[NodeId, Action]]:
        """Return the sequence of actions that leads from the initial state to the action *failed*.

        The search does not record actions that only send messages. This method inserts such an action wherever a later
        action receives one of its messages.
        """
        path = [(failed.name, failed.action)]
        needed = self._message_of(failed.action)
        current: State | None = state
        while current is not None:
            for move, new in reversed(self._eager_replies(current, needed)):
                if new & needed:
                    path.append((move.target.view.name, move.action))
                    needed = needed & ~new | self._message_of(move.action)
            if current.move is not None:
                path.append((current.move.target.view.name, current.move.action))
                needed = needed & ~current.move.sent | self._message_of(current.move.action)
            current = current.parent
        return path[::-1]

    def _eager_replies(self, state: State, needed: int) -> list[tuple[Move, int]]:
        """Return the moves (member actions) that put certain messages into the network of *state*.

        *needed* is a bit mask of those messages.

        These moves only send messages, and change no member's state. The result lists them in order, as (move, newly
        sent messages) pairs.
        """
        found: list[tuple[Move, int]] = []
        network, lost = state.network, self._lost(state.members)
        # Follow the same rounds as ``_visit``, because a later round may hold the failing move.
        while needed & ~network:
            replies = [move for node in state.members for move in self.transitions.options(node, network).replies]
            before = network
            for move in replies:
                found.append((move, move.sent & ~network & ~lost))
                network |= move.sent & ~lost
            assert network != before, "every delivered message was sent earlier"
        return found

    def _message_of(self, action: Action) -> int:
        return self.transitions.network([action]) if isinstance(action, Packet) else 0
