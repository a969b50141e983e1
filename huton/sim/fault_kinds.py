"""The kinds of faults, their parameters and their validation.

A schedule lists faults (``huton/sim/schedule.py``), and ``huton/sim/faults/inject.py`` injects them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from huton.sim.events import EVENTS

FAULTS: Final = {
    "crash": (
        "the process crashes and restarts after `for`; the oldest fraction `amount` of its unsynced writes survives"
    ),
    "upgrade": (
        "the process stops and restarts after `for` with the newest version, unless it already runs that version"
    ),
    "wipe": "the process crashes and its disk is lost permanently",
    "rot": (
        "the process crashes and one bit of a log record flips; it restarts after `for` and must detect the corruption"
    ),
    "misdirect": "like `rot`, but one log record is overwritten with another",
    "diverge": (
        "the node's state gets a wrong record; with the probability `amount`, only `verify` finds it; tier `core` only"
    ),
    "verify": "the node is asked to compare the whole states of all members",
    "pause": "the process is paused for the duration `for`",
    "clock_jump": "the node's clock jumps forward by `for`, as after a suspend",
    "clock_drift": "the node's clock runs `amount` times as fast for the duration `for`",
    "recover": "a separate cluster starts from the node's disk, as a crash would leave it; tier `core` only",
    "restore": "like `recover`, but from a backup that the running node writes over the duration `for`",
    "bootstrap": "empty nodes form a separate cluster, under faults of their own",
    "discover": "like `bootstrap`, but nodes with autopilot share one DNS name, or rejoin after losing their disks",
    "raise_version": "the node is asked for a newer data version, as by a call; needs `holds_version`",
    "hand_over": "the leader is asked to transfer leadership to the node",
    "reconfigure": (
        "the leader is asked to add, remove, promote or demote the node, and each other node with the "
        "probability `amount`; needs the option `operators`"
    ),
    "slow_disk": "the node's writes take `amount` times as long for the duration `for`",
    "stall_disk": "none of the node's writes completes for the duration `for`",
    "fill_disk": "the node's disk, and the fraction `amount` of its reserve, are full for the duration `for`",
    "sync_error": "the node's next sync fails: the process exits, loses its unsynced writes and restarts after `for`",
    "isolate": "all messages to and from the node are dropped for the duration `for`",
    "break_links": "all of the node's links break, and reconnect after `for`",
    "move": "the process crashes and restarts after `for` at another address; tier `wire` only",
    "copy": "a second process starts on a copy of the node's disk; tier `wire` only",
    "revert": (
        "the node's disk is copied; after `for`, once all peers have what the node promised, it "
        "crashes and restarts from the copy, and an operator readmits it; tier `wire` only"
    ),
    "old_copy": (
        "the node's disk is copied, and with the probability `amount` a minority crashes; after `for`, the node and "
        "its leader crash, and the node restarts first, from the copy; tier `core` only"
    ),
    "cut_transfers": "all snapshot transfers to and from the node are aborted",
    "echo": (
        "the fraction `amount` of the last messages to the node arrives again, some with an "
        "impossibly large number; in tier `wire`, a non-member sends them"
    ),
    "partition": "messages between the groups are dropped for the duration `for`; nodes in no group stay connected",
    "one_way": "messages from the first group to the second are dropped for the duration `for`",
    "delay": "messages from the first group to the second arrive only after `for`; tier `core` only",
    "ring": "each node in the group reaches only its two neighbours for the duration `for`",
    "flaky": "the rates of message loss, duplication and delay rise by `amount` for the duration `for`",
    "corrupt": "one bit flips in the fraction `amount` of messages and snapshot chunks for the duration `for`",
    "heal": "all faults end now instead of at `heal_at`, and the run ends correspondingly earlier",
}
"""The description of each kind of fault, by name."""

GROUPS_REQUIRED: Final = {"partition": 2, "one_way": 2, "delay": 2, "ring": 1}
"""Maps each kind of fault that partitions the network to the minimum number of node groups that it needs."""

TIER_BY_FAULT: Final = {
    **dict.fromkeys(("move", "copy", "revert"), "wire"),
    **dict.fromkeys(("recover", "restore", "delay", "diverge", "old_copy"), "core"),
}
"""The kinds of fault that work in only one simulator tier, each mapped to that tier.

Tier "core" simulates individual messages, and tier "wire" simulates bytes on connections. See ``Options.tier``.
"""

CLUSTER_WIDE_FAULTS: Final = ("flaky", "corrupt", "heal", "bootstrap", "discover")
"""The faults that affect the whole cluster and so need no target."""

COMPARISON_FAULTS: Final = ("diverge", "verify")
"""The faults that make members exchange their hashes. They have their own profile, in which every member recovers."""

NON_SWARM_FAULTS: Final = (*COMPARISON_FAULTS, "old_copy", "raise_version")
"""The faults that need a profile of their own. Only a campaign with that profile expects them."""

FRACTION_FAULTS: Final = ("crash", "echo", "flaky", "corrupt", "reconfigure", "fill_disk", "diverge", "old_copy")
"""The faults whose ``amount`` is a fraction from 0 to 1."""

FAULTS_WITHOUT_UNTIL: Final = (
    "recover",
    "restore",
    "wipe",
    "pause",
    "clock_jump",
    "sync_error",
    "cut_transfers",
    "echo",
    "copy",
    "old_copy",
    "bootstrap",
    "discover",
    "diverge",
    "verify",
    "raise_version",
    "hand_over",
    "reconfigure",
    "delay",
)
"""The kinds of fault that do not accept the ``until`` key, which ends a fault when an event occurs.

These faults are instantaneous, or their duration is fixed when they start.
"""

FAULTS_WITH_DURATION: Final = (
    *("pause", "clock_jump", "clock_drift", "slow_disk", "stall_disk", "fill_disk", "isolate"),
    *("partition", "one_way", "delay", "ring", "flaky", "corrupt"),
)
"""The faults that have no effect without a duration."""

NODE: Final = "$node"
OTHER: Final = "$other"
LEADER: Final = "$leader"
FOLLOWER: Final = "$follower"
REST: Final = "$rest"
ALL_NODES: Final = "*"


@attrs.frozen
class Trigger:
    """A condition that starts or ends a fault: the ``nth`` occurrence of ``event`` on ``node`` ("*" for any node).

    If ``every`` is not 0, the trigger then fires again periodically, with a period of ``every`` occurrences.
    """

    event: str
    node: str = ALL_NODES
    nth: int = 1
    every: int = 0

    def fires_at(self, count: int) -> bool:
        """Return whether the trigger fires on occurrence number *count* of its event."""
        return count == self.nth or (self.every > 0 and count > self.nth and (count - self.nth) % self.every == 0)


@attrs.frozen(kw_only=True)
class Fault:
    """One fault in a schedule.

    Attributes:
        id: a name that is unique within the schedule. The fault's random choices are derived from it.
        do: the kind of fault, one of ``FAULTS``.
        at: the start time in nanoseconds. Exactly one of ``at`` and ``when`` is set.
        when: the trigger. It fires right after the step in which its event occurs.
        after_ns: the delay between the trigger and the start.
        every_ns: the repeat interval, or 0 to start only once.
        node: the target: a name, "$node", "$other", "$leader", "$follower" or "*".
        groups: for partitions, groups of names, "$node", "$other", "$leader", "$follower" or "$rest".
        for_ns: the duration.
        until: a trigger that ends the fault. It counts only events after the fault's start. A non-zero ``for_ns`` still
            limits the duration.
        amount: the severity; see ``FAULTS``.
    """

    id: str
    do: str
    at: int | None = None
    when: Trigger | None = None
    after_ns: int = 0
    every_ns: int = 0
    node: str | None = None
    groups: tuple[tuple[str, ...], ...] = ()
    for_ns: int = 0
    until: Trigger | None = None
    amount: float = 0.0


def split_kinds(text: str) -> tuple[str, ...]:
    """Return the names in a list such as "crash, one-way", each once."""
    return tuple(dict.fromkeys(text.replace("-", "_").replace(",", " ").split()))


def validate_fault(fault: Fault) -> str:
    """Return an error message if *fault* is invalid or would have no effect, otherwise ""."""
    for is_invalid, problem in VALIDATION_RULES:
        if is_invalid(fault):
            return problem.format(fault=fault, faults=", ".join(FAULTS), events=", ".join(EVENTS))
    return ""


def _lacks_trigger_for_placeholder(fault: Fault) -> bool:
    words = [fault.node, *(word for group in fault.groups for word in group)]
    return fault.when is None and (NODE in words or OTHER in words)


VALIDATION_RULES: Final[tuple[tuple[Callable[[Fault], bool], str], ...]] = (
    (lambda fault: fault.do not in FAULTS, "unknown fault {fault.do!r}: expected one of {faults}"),
    (lambda fault: (fault.when is None) == (fault.at is None), "a fault needs either `at` or `when`"),
    (
        lambda fault: fault.when is not None and fault.when.event not in EVENTS,
        "unknown event {fault.when.event!r}: expected one of {events}",
    ),
    (
        lambda fault: fault.until is not None and fault.until.event not in EVENTS,
        "unknown event {fault.until.event!r}: expected one of {events}",
    ),
    (lambda fault: fault.until is not None and fault.do in FAULTS_WITHOUT_UNTIL, "{fault.do} does not accept `until`"),
    (
        lambda fault: fault.when is not None and fault.when.nth < 1,
        "`nth` must be at least 1, got {fault.when.nth!r}",
    ),
    (
        lambda fault: fault.until is not None and fault.until.nth < 1,
        "`nth` must be at least 1, got {fault.until.nth!r}",
    ),
    (lambda fault: fault.amount < 0, "`amount` must not be negative, got {fault.amount!r}"),
    (
        lambda fault: fault.do in FRACTION_FAULTS and not 0 <= fault.amount <= 1,
        "`amount` must be from 0 to 1, got {fault.amount!r}",
    ),
    (
        lambda fault: fault.do not in (*GROUPS_REQUIRED, *CLUSTER_WIDE_FAULTS) and fault.node is None,
        "{fault.do} needs a `node`",
    ),
    (
        lambda fault: len(fault.groups) < GROUPS_REQUIRED.get(fault.do, 0),
        "{fault.do} needs `groups`: at least two, or one for a ring",
    ),
    (
        _lacks_trigger_for_placeholder,
        "'$node' and '$other' refer to the trigger event, so they require `when`",
    ),
    (
        lambda fault: fault.do in FAULTS_WITH_DURATION and not fault.for_ns and fault.until is None,
        "{fault.do} needs a duration: set `for` or `until`",
    ),
)
"""The validation rules for a fault, as (predicate, error message) pairs in the order in which they are checked.

A predicate returns True if the fault is invalid.
"""
