"""A scope: the initial state of a search, and the bounds on what can happen from there."""

from __future__ import annotations

import attrs

from huton.core.raft.types import Member, MemberRole, NodeId
from huton.sim.exhaust.actions import Action


def member(name: str, role: MemberRole = MemberRole.VOTER) -> Member:
    """Return the member *name* for use in a configuration."""
    return Member(NodeId(name), "", role)


@attrs.frozen
class Allow:
    """Permission for the exhaustive search to take an action, with limits on where and how often.

    Attributes:
        what: the action, or several actions that share the limit.
        at: the names of the members that may take the action, separated by spaces; "" for all members.
        times: how often the action may be taken in total, or None for no limit.
    """

    what: Action | tuple[Action, ...]
    at: str = ""
    times: int | None = 1

    @property
    def actions(self) -> tuple[Action, ...]:
        return self.what if isinstance(self.what, tuple) else (self.what,)

    def covers(self, name: str) -> bool:
        """Return whether the member *name* may take these actions."""
        return not self.at or name in self.at.split()


@attrs.frozen
class Do:
    """A setup step before the search, in which the member ``at`` takes ``action``."""

    at: str
    action: Action


@attrs.frozen
class Deliver:
    """A setup step before the search: ``to`` receives all messages from ``sender`` so far, and syncs its disk."""

    sender: str
    to: str


@attrs.frozen
class Exchange:
    """A setup step before the search: some members sync and exchange messages until no message is left.

    ``among`` holds the names of those members, separated by spaces.
    """

    among: str


@attrs.frozen
class LoseMessages:
    """A setup step before the search, in which all undelivered messages are lost."""


SetupStep = Do | Deliver | Exchange | LoseMessages


@attrs.frozen(kw_only=True)
class Scope:
    """The initial state and the bounds of one search.

    In every scope, each message can be lost, duplicated, delayed and reordered without limit.

    Attributes:
        about: what the scope examines.
        start: a description of the state after ``setup``.
        setup: the steps that lead from empty disks to the initial state. Undelivered messages stay in the network.
        members: the initial configuration.
        terms: the highest term.
        allowed: the actions other than deliveries and disk syncs.
        slow_disks: the members whose writes stay pending until a separate step syncs them, separated by spaces. The
            other members sync each write within the step that issued it.
        writes_max: the most pending writes on a slow disk.
        late_messages: whether a message can still arrive after its recipient has synced a later term.
        partition: groups of members, each separated by spaces. If there are any, a message can only arrive within a
            group. Groups may overlap, and do not restrict ``setup``.
        pre_votes: whether pre-votes are real messages. If not, every pre-vote succeeds at once.
        single_entries: whether a leader sends each write in its own message.
        quick: whether the scope runs by default.
    """

    name: str
    about: str
    start: str = "empty disks"
    setup: tuple[SetupStep, ...] = ()
    members: tuple[Member, ...] = (member("n1"), member("n2"), member("n3"))
    terms: int
    allowed: tuple[Allow, ...]
    slow_disks: str = ""
    writes_max: int = 2
    late_messages: bool = False
    partition: tuple[str, ...] = ()
    pre_votes: bool = False
    single_entries: bool = False
    quick: bool = True

    @property
    def names(self) -> tuple[NodeId, ...]:
        return tuple(item.id for item in self.members)

    def connects(self, sender: str, to: str) -> bool:
        """Return whether a message from *sender* can reach *to* during the search."""
        return not self.partition or any({sender, to} <= set(group.split()) for group in self.partition)
