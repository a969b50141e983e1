"""The state transitions of individual members in the exhaustive search, computed on demand.

The same member state occurs in many cluster states. This module therefore runs the Raft core only once for each
combination of member state and action, and caches the result for the search.

A *network* is a set of messages, stored as an integer with one bit per message. The same integer also holds *tokens*.
Some actions may be taken only a limited number of times, and each token is a bit that permits one use of such an
action.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import NamedTuple

import attrs

from huton.core.raft.types import NodeId
from huton.sim.exhaust.actions import Action, Packet, Sync
from huton.sim.exhaust.observations import Outcome, View
from huton.sim.exhaust.process import Process
from huton.sim.exhaust.scope import Scope
from huton.sim.violation import Violation


class FailedAction(Exception):
    """A check failed when the member ``name`` took ``action``."""

    def __init__(self, name: NodeId, action: Action, violation: Violation) -> None:
        super().__init__(str(violation))
        self.name, self.action, self.violation = name, action, violation


@attrs.define(eq=False)
class MemberNode:
    """One state of one member in the exhaustive search.

    There is only one object per state, so these objects are compared by identity.

    Attributes:
        view_number: a number that identifies ``view``, the part of the state that the checks examine.
        local_actions: the possible actions other than message deliveries, as (action, mask) pairs. The mask has one bit
            for each time that the action may be taken, or is 0 if there is no limit.
        moves: the cached result of each action, or None if the result exceeds the search's bounds. The key is the
            action, or for a delivery the bit that identifies the message.
        options: the cached results of ``Transitions.options``, keyed by the messages and action uses that are available
            to the member.
    """

    process: Process
    view: View
    view_number: int
    local_actions: list[tuple[Action, int]]
    moves: dict[int | Action, Move | None] = attrs.Factory(dict)
    options: dict[int, Options] = attrs.Factory(dict)


class Move(NamedTuple):
    """The result of one action in one member state.

    Attributes:
        sent: the messages that the action sends.
        tokens: a mask with one bit for each time that the action may be taken, or 0 if there is no limit. The move uses
            up one of these bits.
        observation: a cache key for the cluster-wide checks. Two moves have the same number if they look the same to
            those checks.
    """

    action: Action
    target: MemberNode
    sent: int
    tokens: int
    read_started: int | None
    reads_answered: tuple[tuple[int, int], ...]
    observation: int


class Options(NamedTuple):
    """The moves (actions with their results) that a member can make next in the exhaustive search.

    The moves depend on the messages in the network. They also depend on earlier moves, because some actions are limited
    to a fixed number of uses.

    Attributes:
        changes: the moves that change the member's state, use a limited action, or take part in a read.
        replies: the other moves, which only send messages.
        replies_sent: all messages that ``replies`` send.
    """

    changes: tuple[Move, ...]
    replies: tuple[Move, ...]
    replies_sent: int


class Transitions:
    """Computes and caches the member states, messages and moves of one exhaustive search.

    Args:
        exact_keys: whether member states are only merged if all their fields are equal.

    Attributes:
        tokens: a bit mask for the actions that may be taken only a limited number of times, with one bit per use.
    """

    def __init__(self, scope: Scope, *, exact_keys: bool = False) -> None:
        self._scope, self._exact_keys = scope, exact_keys
        self.nodes: dict[Hashable, MemberNode] = {}
        self._view_numbers: dict[View, int] = {}
        self._observations: dict[Hashable, int] = {}
        self._bits: dict[Packet, int] = {}
        self._packets: dict[int, Packet] = {}
        # Per member: the messages to it and the tokens that it may use.
        self._inboxes = dict.fromkeys(scope.names, 0)
        # Per member and synced term: the messages to that member from earlier terms.
        self._late = {name: [0] * (scope.terms + 1) for name in scope.names}
        self._allowed: dict[NodeId, list[tuple[Action, int]]] = {name: [] for name in scope.names}
        self.tokens = 0
        for allow in scope.allowed:
            tokens = ((1 << (allow.times or 0)) - 1) << self.tokens.bit_length()
            self.tokens |= tokens
            for name in filter(allow.covers, scope.names):
                self._inboxes[name] |= tokens
                self._allowed[name] += [(action, tokens) for action in allow.actions]
        # The last process that ran, and its state. Reusing it saves rebuilding a core.
        self._spare: tuple[MemberNode, Process] | None = None

    def node(self, process: Process) -> MemberNode:
        """Return the one ``MemberNode`` that stands for the current state of *process* in this search."""
        name = process.config.id
        key = (name, process.key(exact=self._exact_keys))
        node = self.nodes.get(key)
        if node is None:
            view = process.view()
            syncs = [(Sync(count + 1), 0) for count in range(len(process.pending))]
            actions = [*syncs, *[item for item in self._allowed[name] if process.can(item[0])]]
            number = self._view_numbers.setdefault(view, len(self._view_numbers))
            node = self.nodes[key] = MemberNode(process.copy(), view, number, actions)
        return node

    def network(self, packets: Iterable[Packet]) -> int:
        """Return the set of the messages *packets* as an integer, with one bit per message that can arrive."""
        network = 0
        for packet in packets:
            if not self._scope.connects(packet.sender, packet.to):
                continue
            bit = self._bits.get(packet)
            if bit is None:
                bit = self._bits[packet] = 1 << (self.tokens.bit_length() + len(self._bits))
                self._packets[bit] = packet
                self._inboxes[packet.to] |= bit
                if not self._scope.late_messages:
                    for term in range(packet.payload.term + 1, self._scope.terms + 1):
                        self._late[packet.to][term] |= bit
            network |= bit
        return network

    def lost(self, node: MemberNode) -> int:
        """Return a bit mask of the messages that can no longer reach a member in the state *node*.

        These are the messages from terms before the term on the member's disk. The mask is 0 if the search allows such
        late messages (``Scope.late_messages``).
        """
        view = node.view
        return self._late[view.name][view.disk.hard_state.term]

    def options(self, node: MemberNode, network: int) -> Options:
        """Return the moves that a member in the state *node* can make next.

        *network* is a bit mask with one bit for each message that can arrive. For actions that may be taken only a
        limited number of times, it also has one bit for each remaining use.

        Raises:
            FailedAction: one of the moves breaks a rule.
        """
        inbox = network & self._inboxes[node.view.name]
        options = node.options.get(inbox)
        if options is None:
            changes, replies, replies_sent = [], [], 0
            for move in self._moves(node, inbox):
                if move.target is not node or move.tokens or move.reads_answered:
                    changes.append(move)
                elif move.sent:
                    replies.append(move)
                    replies_sent |= move.sent
            options = node.options[inbox] = Options(tuple(changes), tuple(replies), replies_sent)
        return options

    def _moves(self, node: MemberNode, inbox: int) -> Iterator[Move]:
        moves, messages = node.moves, inbox & ~self.tokens
        while messages:
            bit = messages & -messages
            messages ^= bit
            if bit not in moves:
                moves[bit] = self._run(node, self._packets[bit], 0)
            if move := moves[bit]:
                yield move
        for action, tokens in node.local_actions:
            if tokens and not tokens & inbox:
                continue
            if action not in moves:
                moves[action] = self._run(node, action, tokens)
            if move := moves[action]:
                yield move

    def _run(self, node: MemberNode, action: Action, tokens: int) -> Move | None:
        """Run *action* on a Raft core in the state *node*. Return None if the result is outside the scope's bounds."""
        process = self._spare[1] if self._spare is not None and self._spare[0] is node else node.process.copy()
        self._spare = None
        outcome = Outcome()
        try:
            process.perform(action, outcome)
        except Violation as violation:
            raise FailedAction(node.view.name, action, violation) from None
        if len(process.pending) > self._scope.writes_max or process.raft.current_term > self._scope.terms:
            return None
        target = self.node(process)
        self._spare = (target, process)
        answered = tuple(outcome.reads_answered)
        seen = (target.view_number, outcome.read_started, answered)
        observation = self._observations.setdefault(seen, len(self._observations))
        return Move(action, target, self.network(outcome.sent), tokens, outcome.read_started, answered, observation)
