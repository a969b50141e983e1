"""Runs from the initial state, in which a, b and c are the voters. ``evaluate.py`` explains the values.

An action whose conditions can never hold would preserve any invariant. ``RUN`` shows that there is no such action.

A broken rule can make the proof fail and still be harmless. ``UNSAFE_RUNS`` show that this is not so for the rules
about configurations: each run ignores one of them once, and elects a leader that lacks a committed entry.

``LAYER_RUNS`` and ``UNSAFE_LAYER_RUNS`` do the same for reads and sessions.
"""

from __future__ import annotations

from typing import Final

from specs.proof import protocol, reads, sessions
from specs.proof.evaluate import Run

Entry = tuple[int, int]
"""An index and a term."""

_FIRST: Final = (0, 0)
_NEW_LOG: Final = False


def _elect(server: str, term: int, voters: str, *, last: Entry, config: Entry) -> Run:
    return (
        (protocol.campaign, server, term - 1, term, *last),
        *((protocol.handle_request_vote, voter, term, server, *last) for voter in voters if voter != server),
        (protocol.handle_vote_reply, server, term, *last, *config, voters),
    )


def _store(entry: Entry, servers: str) -> Run:
    return tuple((protocol.handle_append_entries, server, entry[1], 0, 0, *entry, _NEW_LOG) for server in servers)


def _propose(leader: str, entry: Entry) -> tuple:
    return protocol.handle_propose, leader, entry[1], entry[0]


def _change(leader: str, entry: Entry, voters: str, *, old: Entry, commit: int) -> tuple:
    return protocol.handle_change_members, leader, entry[1], entry[0], voters, *old, commit


def _commit(entry: Entry, quorum: str, *, config: Entry) -> Run:
    return *_store(entry, quorum), (protocol.maybe_commit, entry[1], *entry, *config, quorum)


def _follower_commit(entry: Entry, pair: str, *, config: Entry) -> Run:
    leader, follower = pair
    return *_store(entry, pair), (protocol.commit_with_leader, follower, leader, entry[1], entry[0], *config, pair)


_STABLE: Final = (
    *_elect("a", 1, "ab", last=_FIRST, config=_FIRST),
    _propose("a", (1, 1)),
    *_commit((1, 1), "abc", config=_FIRST),
)

RUN: Final = (
    *_STABLE,
    # d replaces c through a joint configuration. Only a stores the entry that ends it.
    _change("a", (2, 1), "abc abd", old=_FIRST, commit=1),
    *_commit((2, 1), "ab", config=(2, 1)),
    _change("a", (3, 1), "abd", old=(2, 1), commit=2),
    *_store((3, 1), "a"),
    # b wins term 2. a drops its conflicting entry, and d catches up through a snapshot.
    (protocol.observe_term, "c", 2),
    *_elect("b", 2, "bcd", last=(2, 1), config=(2, 1)),
    _propose("b", (3, 2)),
    (protocol.defer, "a", 2, 3, 2),
    (protocol.handle_snapshot, "d", 2, 2, 1, _NEW_LOG),
    # b completes the change. Then d commits and applies an entry on its own.
    *_commit((3, 2), "ab", config=(2, 1)),
    _change("b", (4, 2), "abd", old=(2, 1), commit=3),
    *_commit((4, 2), "bd", config=(4, 2)),
    _propose("b", (5, 2)),
    *_follower_commit((5, 2), "bd", config=(4, 2)),
    (protocol.handle_commit_learned, "d", 2, 5, 2, 2, 5),
)

_TWO_VOTERS: Final = (*_STABLE, _change("a", (2, 1), "ab", old=_FIRST, commit=1), *_commit((2, 1), "ab", config=(2, 1)))
_ONE_VOTER: Final = (
    *_TWO_VOTERS,
    _change("a", (3, 1), "a", old=(2, 1), commit=2),
    *_commit((3, 1), "a", config=(3, 1)),
)
_FIVE_VOTERS: Final = (
    *_STABLE,
    _change("a", (2, 1), "abcd", old=_FIRST, commit=1),
    *_commit((2, 1), "abc", config=(2, 1)),
    _change("a", (3, 1), "abcde", old=(2, 1), commit=2),
    *_commit((3, 1), "abc", config=(3, 1)),
)


def _lost_change(voters: str) -> Run:
    """Return a run in which no disk gets the change to *voters* in the entry (4, 1), and b then leads term 2."""
    return (
        *_TWO_VOTERS,
        _propose("a", (3, 1)),
        _change("a", (4, 1), voters, old=(2, 1), commit=2),
        *_elect("b", 2, "ab", last=(2, 1), config=(2, 1)),
        _propose("b", (3, 2)),
        *_commit((3, 2), "ab", config=(2, 1)),
    )


UNSAFE_RUNS: Final = (
    # Two voters leave in one step.
    (
        *_STABLE,
        _change("a", (2, 1), "a", old=_FIRST, commit=1),
        *_commit((2, 1), "a", config=(2, 1)),
        *_elect("c", 2, "bc", last=(1, 1), config=_FIRST),
    ),
    # A second change starts before the first one is committed.
    (
        *_STABLE,
        _change("a", (2, 1), "ab", old=_FIRST, commit=1),
        _change("a", (3, 1), "a", old=(2, 1), commit=1),
        *_commit((3, 1), "a", config=(3, 1)),
        *_elect("c", 2, "bc", last=(1, 1), config=_FIRST),
    ),
    # A new leader starts a change at once, while another server has a different one (raft-dev, 2015).
    (
        *_TWO_VOTERS,
        _change("a", (3, 1), "abc", old=(2, 1), commit=2),
        *_store((3, 1), "c"),
        *_elect("b", 2, "ab", last=(2, 1), config=(2, 1)),
        _change("b", (3, 2), "b", old=(2, 1), commit=2),
        *_commit((3, 2), "b", config=(3, 2)),
        *_elect("c", 3, "ac", last=(3, 1), config=(3, 1)),
    ),
    # A change starts from an outdated configuration.
    (
        *_ONE_VOTER,
        _change("a", (4, 1), "bc", old=_FIRST, commit=3),
        *_commit((4, 1), "bc", config=(4, 1)),
        *_elect("a", 2, "a", last=(3, 1), config=(3, 1)),
    ),
    # A candidate, a leader or a follower counts by an outdated configuration, or counts too few voters.
    *((*_ONE_VOTER, *_elect("b", 2, "bc", last=(2, 1), config=config)) for config in (_FIRST, (2, 1))),
    *(
        (
            *_FIVE_VOTERS,
            _propose("a", (4, 1)),
            *commit((4, 1), "ab", config=config),
            *_elect("c", 2, "cde", last=(3, 1), config=(3, 1)),
        )
        for commit in (_commit, _follower_commit)
        for config in (_FIRST, (3, 1))
    ),
    # Each of the three counts by a configuration whose entry was lost.
    (
        *_lost_change("a"),
        _change("b", (4, 2), "b", old=(2, 1), commit=3),
        *_commit((4, 2), "b", config=(4, 2)),
        *_elect("a", 3, "a", last=(3, 2), config=(4, 1)),
    ),
    *(
        (
            *_lost_change("abd"),
            _change("b", (4, 2), "abc", old=(2, 1), commit=3),
            *_commit((4, 2), "ab", config=(4, 2)),
            _propose("b", (5, 2)),
            *commit((5, 2), "bd", config=(4, 1)),
            *_elect("a", 3, "ac", last=(4, 2), config=(4, 2)),
        )
        for commit in (_commit, _follower_commit)
    ),
)

_READ: Final = (reads.start_read,)

_FOLLOWER_AHEAD: Final = (
    *_STABLE,
    _propose("a", (2, 1)),
    (reads.announce_durable_index, 1, 2),
    *_follower_commit((2, 1), "ab", config=_FIRST),
)
"""b commits the entry 2 before its leader does."""


def _send(attempt: int, write: str, *, sequence: int, term: int) -> tuple:
    return sessions.start_attempt, attempt, write, "e", sequence, term


def _append(attempt: int, write: str, *, sequence: int, term: int) -> Run:
    accept = sessions.accept_writes, attempt, term
    return _send(attempt, write, sequence=sequence, term=term), accept, (sessions.append, attempt)


_APPLIED: Final = (
    (sessions.start_write, "u", "e", 2),
    *_append(0, "u", sequence=2, term=1),
    (sessions.apply, 0, "u", "e", 2, 1),
)

LAYER_RUNS: Final = {
    reads.READS: (
        # A round confirms a read, and so does the request of a follower.
        (
            *_FOLLOWER_AHEAD,
            (reads.open_round, 1, 1),
            _READ,
            (reads.start_read_round, 1, 2, 1, 2),
            (reads.echo_round, "c", 1, 2),
            (reads.confirm_read_rounds, "a", 1, 2, 1, 2, *_FIRST, "ac"),
            (reads.forward_read, "c", 1),
            (reads.read_index, "a", 1, 1, 2, *_FIRST, "ac"),
        ),
        (*_ONE_VOTER, _READ, (reads.may_read_alone, "a", 1, 3, 3, 3, 1, "a")),
    ),
    sessions.SESSIONS: (
        (
            # u succeeds, and overtakes v.
            (sessions.start_write, "v", "e", 1),
            *_APPLIED,
            (sessions.find_outcome, "e", 2),
            (sessions.finish_write, "u", "e", 2),
            (sessions.discard_result, "e", 2),
            (sessions.find_overtaken, "e", 1),
            (sessions.release_overtaken, "v", "e", 1, False),
            (sessions.abort, "v"),
            # Each attempt of w is refused in another way.
            (sessions.start_write, "w", "e", 3),
            _send(1, "w", sequence=3, term=1),
            (sessions.accept_writes, 1, 1),
            (sessions.refuse_queued, 1),
            (sessions.step_down, 1),
            _send(2, "w", sequence=3, term=1),
            (sessions.refuse_as_follower, 2, 1),
            (sessions.restart, 1),
            *_append(3, "w", sequence=3, term=2),
            (sessions.end_session, "e"),
            (sessions.refuse_expired, 3),
            *((sessions.handle_not_appended, attempt) for attempt in (1, 2, 3)),
            (sessions.release_refused, "w", True),
        ),
    ),
}

UNSAFE_LAYER_RUNS: Final = (
    # The leader answers with its own commit index, although a follower has committed more.
    (
        reads.READS,
        reads.reads_are_linearizable,
        (*_FOLLOWER_AHEAD, _READ, (reads.forward_read, "c", 1), (reads.read_index, "a", 1, 1, 1, *_FIRST, "ac")),
    ),
    # A deposed leader uses a round from before the read.
    (
        reads.READS,
        reads.reads_are_linearizable,
        (
            *_STABLE,
            (reads.open_round, 1, 1),
            (reads.echo_round, "c", 1, 1),
            *_elect("b", 2, "bc", last=(1, 1), config=_FIRST),
            _propose("b", (2, 2)),
            *_commit((2, 2), "bc", config=_FIRST),
            _READ,
            (reads.start_read_round, 1, 1, 1, 1),
            (reads.confirm_read_rounds, "a", 1, 1, 1, 1, *_FIRST, "ac"),
        ),
    ),
    # A retry is applied after its session has ended.
    (
        sessions.SESSIONS,
        sessions.at_most_once,
        (
            *_APPLIED,
            (sessions.end_session, "e"),
            *_append(1, "u", sequence=2, term=2),
            (sessions.apply, 1, "u", "e", 2, 2),
        ),
    ),
    # A restarted leader refuses an attempt that it had appended.
    (
        sessions.SESSIONS,
        sessions.rejected_is_never_applied,
        (
            *_APPLIED,
            (sessions.restart, 1),
            (sessions.refuse_as_follower, 0, 1),
            (sessions.handle_not_appended, 0),
            (sessions.release_refused, "u", True),
        ),
    ),
)
"""A layer, one of its results, and a run that violates that result."""
