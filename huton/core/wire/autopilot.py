"""The messages with which members coordinate their starts and stops; see ``huton.core.replica.autopilot``."""

from __future__ import annotations

import enum

import attrs

from huton.core.raft.types import NodeId


class Phase(enum.IntEnum):
    """The phase of a member's process. It only increases. The numbers are part of the wire format: never reuse one.

    Attributes:
        STARTING: the member waits for the leader's approval to report that it is ready.
        STOPPING: the member waits for the leader's approval to exit.
    """

    STARTING = 0
    RUNNING = 1
    STOPPING = 2
    STOPPED = 3


@attrs.frozen(kw_only=True)
class PhaseReport:
    """Sent to the leader once per heartbeat interval by each member that has autopilot enabled.

    Attributes:
        epoch: a random id of the sender's process.
        expect: the number of voters that the sender is configured to keep.
    """

    epoch: int
    phase: Phase
    expect: int = 0


@attrs.frozen(kw_only=True)
class PhaseApproved:
    """The leader allows the process ``epoch`` to advance to ``phase``. With ``STARTING``, the message only informs.

    Attributes:
        needs_space: the approval is void if the recipient's disk has become full.
        obstacle: what a starting recipient is waiting for.
        silences: the members that have not replied for a while, each with that time in nanoseconds.
    """

    epoch: int
    phase: Phase
    needs_space: bool = False
    obstacle: str = ""
    silences: tuple[tuple[NodeId, int], ...] = ()
