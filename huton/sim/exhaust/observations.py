"""What the checks see of a member: its state, and the steps of its core."""

from __future__ import annotations

from typing import NamedTuple

import attrs

from huton.core.raft.effects import Effect
from huton.core.raft.events import Event
from huton.core.raft.types import Configuration, Index, NodeId, Role, Term
from huton.sim.exhaust.actions import Packet
from huton.sim.exhaust.disk import Disk


class View(NamedTuple):
    """The part of a member's state that the checks examine.

    Attributes:
        synced: the last entry that the core considers durable.
        base: the last compacted entry.
        terms: the core's terms for the entries from ``base`` to the end of the log.
        match: on a leader, each follower's match index.
        transferring: whether a leadership transfer is in progress.
        written: the disk after all pending writes. Its entries are the member's current log.
        disk: the synced state.
    """

    name: NodeId
    role: Role
    term: Term
    vote: NodeId | None
    leader: NodeId | None
    commit: Index
    applied: Index
    synced: Index
    base: Index
    terms: tuple[Term | None, ...]
    configuration: Configuration
    match: tuple[tuple[NodeId, Index], ...]
    transferring: bool
    written: Disk
    disk: Disk


class CoreStep(NamedTuple):
    """One call of ``Raft.step``, with the member's state before and after it."""

    event: Event
    effects: list[Effect]
    before: View
    after: View


@attrs.define
class Outcome:
    """Everything that one action caused.

    Attributes:
        read_started: the id of the read that a client started, or None.
        reads_answered: the id and the read index of each confirmed read.
    """

    steps: list[CoreStep] = attrs.Factory(list)
    sent: list[Packet] = attrs.Factory(list)
    read_started: int | None = None
    reads_answered: list[tuple[int, int]] = attrs.Factory(list)
