"""The scopes that ``exhaust`` searches. Each is a named initial state, with bounds on what can happen next."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from attrs import evolve

from huton.core.raft.types import MemberRole
from huton.sim.exhaust.actions import (
    Change,
    Checkpoint,
    Crash,
    Disconnect,
    EndSnapshot,
    Read,
    Timer,
    Transfer,
    Write,
)
from huton.sim.exhaust.scope import Allow, Deliver, Do, Exchange, LoseMessages, Scope, SetupStep, member


def _campaigns(at: str = "") -> Allow:
    """Allow the members named in *at* to start elections, until they reach the highest term that the search permits."""
    return Allow(Timer.ELECTION, at, times=None)


def _elect(name: str, voter: str) -> tuple[SetupStep, ...]:
    """Return the steps in which *name* wins the next term with the vote of *voter*, and sends its first entries."""
    return Do(name, Timer.ELECTION), Deliver(name, voter), Deliver(voter, name)


def _stable(names: str) -> tuple[SetupStep, ...]:
    """Return the steps in which n1 wins term 1, and learns that the members *names* have caught up."""
    return Do("n1", Timer.ELECTION), Exchange(names), Do("n1", Timer.HEARTBEAT), Exchange(names)


WITH_LEARNER: Final = (member("n1"), member("n2"), member("n3"), member("n4", MemberRole.LEARNER))

STABLE: Final = _stable("n1 n2 n3")
STABLE_WITH_LEARNER: Final = _stable("n1 n2 n3 n4")
STABLE_TEXT: Final = "n1 leads term 1, and all members have committed its no-op"

DIVERGED: Final = (*STABLE, Do("n1", Write()), Do("n1", Write()), LoseMessages(), *_elect("n2", "n3"))

SNAPSHOT_ENDS: Final = (EndSnapshot(accepted=True), EndSnapshot(accepted=False))

ELECTIONS: Final = Scope(
    name="elections",
    about="competing candidates, and a leader that steps down",
    terms=2,
    allowed=(_campaigns(), Allow(Timer.QUORUM)),
)

LATE_MESSAGES: Final = Scope(
    name="late-messages",
    about="messages that arrive in a later term",
    terms=2,
    allowed=(_campaigns(),),
    late_messages=True,
)

PRE_VOTES: Final = Scope(
    name="pre-votes",
    about="elections with real pre-votes",
    terms=2,
    allowed=(_campaigns(),),
    pre_votes=True,
)

CRASHES: Final = Scope(
    name="crashes",
    about="a crash at any point of two elections",
    terms=2,
    allowed=(_campaigns(), Allow(Crash())),
)

REPLICATION: Final = Scope(
    name="replication",
    about="pipelined writes, heartbeats and rejections",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=1,
    allowed=(Allow(Write(), times=2), Allow(Timer.HEARTBEAT)),
    single_entries=True,
)

DISCONNECTS: Final = Scope(
    name="disconnects",
    about="the leader restarts replication after a broken connection or a follower's restart",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=1,
    allowed=(Allow(Write()), Allow((Disconnect("n2"), Disconnect("n2", restarted=True))), Allow(Timer.HEARTBEAT)),
)

LOG_REPAIR: Final = Scope(
    name="log-repair",
    about="leaders that overwrite each other's entries, as in Figure 8 of the Raft paper",
    start="n1 leads term 1 with two unreplicated writes, and n2 has just won term 2",
    setup=DIVERGED,
    terms=3,
    allowed=(_campaigns("n1"), Allow(Timer.HEARTBEAT)),
    late_messages=True,
    single_entries=True,
)

SLOW_DISKS: Final = Scope(
    name="slow-disks",
    about="unsynced votes and entries, and a crash that loses them",
    terms=1,
    allowed=(_campaigns(), Allow(Crash())),
    slow_disks="n1 n2 n3",
)

UNSYNCED_ENTRIES: Final = Scope(
    name="unsynced-entries",
    about="a new leader replaces entries that other members are still writing",
    start=f"{STABLE_TEXT}; n1 has sent a write, and has not synced it",
    setup=(*STABLE, Do("n1", Write())),
    terms=2,
    allowed=(_campaigns("n2"), Allow(Crash(), "n1")),
    slow_disks="n1 n3",
    writes_max=3,
)

SNAPSHOTS: Final = Scope(
    name="snapshots",
    about="a lagging follower receives a snapshot",
    start="n1 leads term 1, has compacted entry 2, which n3 lacks, and has sent n3 entry 3",
    setup=(
        *STABLE,
        Do("n1", Write()),
        Exchange("n1 n2"),
        LoseMessages(),
        Do("n1", Checkpoint()),
        Do("n1", Write()),
        Exchange("n1 n2"),
    ),
    terms=1,
    allowed=(Allow(Timer.HEARTBEAT), Allow(SNAPSHOT_ENDS), Allow(Crash(), "n3")),
    slow_disks="n3",
)

SNAPSHOT_CONFLICT: Final = Scope(
    name="snapshot-conflict",
    about="a snapshot replaces a longer, conflicting log, while the leader changes",
    start="n2 leads term 2, and has compacted its no-op; n1 still leads term 1 with two unreplicated writes",
    setup=(*DIVERGED, Exchange("n2 n3"), LoseMessages(), Do("n2", Checkpoint()), Do("n2", Write()), Exchange("n2 n3")),
    terms=3,
    allowed=(_campaigns("n3"), Allow(Timer.HEARTBEAT, "n2"), Allow(Crash(), "n1")),
    late_messages=True,
)

COMPACTION: Final = Scope(
    name="compaction",
    about="checkpoints, compaction, and a restart from a compacted log",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=2,
    allowed=(_campaigns("n2"), Allow(Write(), "n1"), Allow(Checkpoint(), "n2 n3"), Allow(Crash(), "n3")),
)

READS: Final = Scope(
    name="reads",
    about="a local or forwarded read while the leader changes",
    start=f"{STABLE_TEXT}; n1 has served one read",
    setup=(*STABLE, Do("n1", Read(1)), Exchange("n1 n2 n3")),
    terms=2,
    allowed=(_campaigns("n2"), Allow(Write(), "n1"), Allow(Read(2))),
)

TRANSFER: Final = Scope(
    name="transfer",
    about="a leadership transfer competes with a write, a removal and an election",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=2,
    allowed=(
        Allow(Transfer("n2"), "n1"),
        Allow(Timer.TRANSFER),
        Allow(Write(), "n1"),
        Allow(Change(remove=("n3",)), "n1"),
        _campaigns("n3"),
    ),
)

FOLLOWER_COMMIT: Final = Scope(
    name="follower-commit",
    about="a follower commits its forwarded write before the leader does, and a read follows",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=1,
    allowed=(Allow(Write(forwarded_by="n2")), Allow(Read(1)), Allow(Crash(), "n2")),
    slow_disks="n1 n2",
)

LEARNER: Final = Scope(
    name="learner",
    about="a learner forwards requests, but counts for no quorum",
    members=WITH_LEARNER,
    start=STABLE_TEXT,
    setup=STABLE_WITH_LEARNER,
    terms=2,
    allowed=(_campaigns("n2 n4"), Allow((Write(forwarded_by="n4"), Read(1)), "n1 n4")),
    slow_disks="n1",
)

MEMBERSHIP: Final = Scope(
    name="membership",
    about="the removal of a follower or of the leader, while the leader changes",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=2,
    allowed=(_campaigns("n2 n3"), Allow((Change(remove=("n1",)), Change(remove=("n3",)))), Allow(Timer.HEARTBEAT)),
)

TWO_CHANGES: Final = Scope(
    name="two-changes",
    about="two membership changes in a row, and a restart",
    start=STABLE_TEXT,
    setup=STABLE,
    terms=1,
    allowed=(
        Allow(Change(put=(member("n3", MemberRole.LEARNER),))),
        Allow(Change(remove=("n1",))),
        Allow(Crash(), "n2"),
    ),
)

JOINT_CONSENSUS: Final = Scope(
    name="joint-consensus",
    about="one change replaces a voter with a learner, while the leader changes",
    members=WITH_LEARNER,
    start=STABLE_TEXT,
    setup=STABLE_WITH_LEARNER,
    terms=2,
    allowed=(
        _campaigns("n2 n3"),
        Allow(Change(put=(member("n4"),), remove=("n3",)), "n1"),
        Allow(Transfer("n2"), "n1"),
    ),
)

FORWARDED_WRITE: Final = Allow(Write(forwarded_by="n2"), "n1")

COMMIT_AND_CHANGE: Final = Scope(
    name="commit-and-change",
    about="a follower commit and a read, while the leader demotes a voter that it cannot reach",
    start=f"{STABLE_TEXT}; n1 makes n3 a learner as soon as n2's reply to a heartbeat arrives",
    setup=(*STABLE, Do("n1", Change(put=(member("n3", MemberRole.LEARNER),))), Deliver("n1", "n2")),
    terms=1,
    allowed=(FORWARDED_WRITE, Allow(Read(1), "n1 n2")),
    partition=("n1 n2", "n2 n3"),
)

COMMIT_AND_JOINT: Final = evolve(
    COMMIT_AND_CHANGE,
    name="commit-and-joint",
    about="a follower commit and a read, while a learner replaces a voter through a joint configuration",
    members=WITH_LEARNER,
    start=f"{STABLE_TEXT}; n1 replaces n3 with n4 as soon as n2's reply to a heartbeat arrives",
    setup=(*STABLE_WITH_LEARNER, Do("n1", Change(put=(member("n4"),), remove=("n3",))), Deliver("n1", "n2")),
)

COMMIT_AND_PROMOTE: Final = evolve(
    COMMIT_AND_JOINT,
    name="commit-and-promote",
    about="a follower commit and a read, while a fourth voter ends the quorum of that follower and the leader",
    start=f"{STABLE_TEXT}; n1 makes n4 a voter as soon as n2's reply to a heartbeat arrives",
    setup=(*STABLE_WITH_LEARNER, Do("n1", Change(put=(member("n4"),))), Exchange("n1 n4"), Deliver("n1", "n2")),
)

FIVE_VOTERS: Final = Scope(
    name="five-voters",
    about="a forwarded write, a read and an election, in two majorities that share one of five voters",
    members=tuple(member(f"n{number}") for number in range(1, 6)),
    start=STABLE_TEXT,
    setup=_stable("n1 n2 n3 n4 n5"),
    terms=2,
    allowed=(_campaigns("n5"), FORWARDED_WRITE, Allow(Read(1), "n2")),
    partition=("n1 n2 n3", "n3 n4 n5"),
)

QUICK: Final = (
    *(ELECTIONS, LATE_MESSAGES, PRE_VOTES, CRASHES, REPLICATION, DISCONNECTS, LOG_REPAIR),
    *(SLOW_DISKS, UNSYNCED_ENTRIES),
    *(SNAPSHOTS, SNAPSHOT_CONFLICT, COMPACTION, READS, TRANSFER, FOLLOWER_COMMIT),
    *(LEARNER, MEMBERSHIP, TWO_CHANGES, JOINT_CONSENSUS),
    *(COMMIT_AND_CHANGE, COMMIT_AND_JOINT, COMMIT_AND_PROMOTE, FIVE_VOTERS),
)


def _large(scope: Scope, *more: Allow, **changes: Any) -> Scope:
    """Return a larger variant of *scope* (the bounds of a search), which does not run by default.

    The variant also allows the actions in *more*. *changes* replaces other attributes of the scope.
    """
    return evolve(scope, name=f"{scope.name}-large", allowed=(*scope.allowed, *more), quick=False, **changes)


LARGE: Final = (
    _large(ELECTIONS, terms=3),
    _large(CRASHES, Allow(Write())),
    _large(LOG_REPAIR, Allow(Write(forwarded_by="n1"), "n2")),
    _large(SLOW_DISKS, Allow(Write())),
    _large(SNAPSHOT_CONFLICT, Allow(SNAPSHOT_ENDS), slow_disks="n1"),
    _large(READS, Allow(Read(3))),
    _large(TRANSFER, Allow(Crash())),
    _large(FOLLOWER_COMMIT, _campaigns("n3"), terms=2),
    _large(MEMBERSHIP, Allow(Crash())),
    _large(JOINT_CONSENSUS, Allow(Crash())),
    _large(COMMIT_AND_CHANGE, _campaigns("n2 n3"), terms=2),
    _large(FIVE_VOTERS, _campaigns("n2"), Allow(Crash(), "n3")),
)

SCOPES: Final[Mapping[str, Scope]] = {scope.name: scope for scope in (*QUICK, *LARGE)}
