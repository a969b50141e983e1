"""Helpers for Raft core tests: build cores with a given history, build events, and filter effects.

The helpers drive a core only through ``step``, as a driver would, and never access its internal state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypedDict, Unpack

import attrs

from huton.core.raft import Raft
from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import Apply, Effect, Persist, Send
from huton.core.raft.events import Applied, Persisted, Propose, ReadIndex, Receive, Timeout
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from huton.core.raft.types import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Index,
    Member,
    MemberRole,
    NodeId,
    RaftConfig,
    RecoveredState,
    RequestId,
    Role,
    Snapshot,
    Term,
    TermRun,
)

ELECTION_NS: Final = 1_000_000_000
"""The election timeout in nanoseconds. It is constant unless a test injects its own ``timeouts``."""

HEARTBEAT_NS: Final = 100_000_000
BOOTED_AT: Final = 50_000_000_000
"""The time of a core's first event, when a helper drives it into an election."""

NOW: Final = BOOTED_AT + ELECTION_NS
"""The time at which the first election timeout expires; the current time in most tests."""

N1, N2, N3, N4, N5 = (NodeId(f"n{number}") for number in range(1, 6))
ALL: Final = (N1, N2, N3, N4, N5)


class Settings(TypedDict, total=False):
    """The fields of ``RaftConfig`` that a test may change."""

    append_bytes_max: int
    inflight_bytes_max: int
    inflight_messages_max: int
    uncommitted_bytes_max: int
    window_bytes_max: int
    log_entries_kept: int
    log_bytes_kept: int
    compact_entries: int
    data_version: int
    absent_ns: int
    was_admitted: bool


# ------------------------------------------------------------------ values


def entry_of(term: int, index: int) -> Entry:
    """Return the test entry for *term* and *index*. Equal term and index always give an equal entry."""
    return Entry(Term(term), EntryKind.COMMAND, stamp=index, data=f"{term}.{index}".encode())


def entries_of(terms: Sequence[int], first: int = 1) -> tuple[Entry, ...]:
    """Return entries with the given *terms*, starting at index *first*."""
    return tuple(entry_of(term, first + position) for position, term in enumerate(terms))


def runs_of(terms: Sequence[int]) -> tuple[TermRun, ...]:
    """Return the term runs of a log whose entries have the given *terms*."""
    return tuple(
        TermRun(Index(index), Term(term))
        for index, term in enumerate(terms, start=1)
        if index == 1 or terms[index - 2] != term
    )


def member_of(id: NodeId, role: MemberRole = MemberRole.VOTER) -> Member:
    return Member(id, f"{id}:7000", role)


def configuration_of(size: int, version: int = 1) -> Configuration:
    return Configuration(tuple(member_of(id) for id in ALL[:size]), version)


def recovered_state_of(
    entries: Sequence[Entry],
    hard_state: HardState,
    *,
    applied: int = 0,
    size: int = 3,
    base: int = 0,
    version: int = 1,
) -> RecoveredState:
    """Return the recovered state of a member of a cluster that started with *size* members.

    Args:
        entries: the whole log, from entry 1 on.
        base: the index up to which the log was compacted.
        version: the initial data version.
    """
    runs = runs_of([entry.term for entry in entries[base:]])
    return RecoveredState(
        hard_state=hard_state,
        snapshot=snapshot_of(entries, base, size=size, version=version),
        term_runs=tuple(TermRun(Index(run.first_index + base), run.term) for run in runs),
        sizes=(),
        last_index=Index(len(entries)),
        last_cluster_time=entries[-1].stamp if entries else 0,
        applied=Index(max(applied, base)),
        configurations=tuple(one for one in configurations_in(entries) if one[0] > base),
    )


def configurations_in(entries: Sequence[Entry]) -> list[tuple[Index, Configuration]]:
    """Return the configurations in *entries*, which start at index 1, with their indexes."""
    return [
        (Index(index), decode_configuration(entry.data))
        for index, entry in enumerate(entries, start=1)
        if entry.kind is EntryKind.CONFIGURATION
    ]


def snapshot_of(entries: Sequence[Entry], index: int, *, size: int = 3, version: int = 1) -> Snapshot:
    """Return the snapshot that replaces *entries*, which start at index 1, up to *index*."""
    configurations = [configuration_of(size, version), *(one for _, one in configurations_in(entries[:index]))]
    if index == 0:
        return Snapshot(Index(0), Term(0), 0, configurations[0])
    return Snapshot(Index(index), entries[index - 1].term, entries[index - 1].stamp, configurations[-1])


def make_raft(
    id: NodeId = N1,
    *,
    log_terms: Sequence[int] = (),
    term: int | None = None,
    voted_for: NodeId | None = None,
    applied: int = 0,
    size: int = 3,
    timeouts: Callable[[], int] = lambda: ELECTION_NS,
    **settings: Unpack[Settings],
) -> Raft:
    """Return a core that has just booted among *size* members with a log of *log_terms*.

    Args:
        term: its durable term; that of its last entry by default.
        settings: fields of ``RaftConfig``.
    """
    entries = entries_of(log_terms)
    hard_state = HardState(Term(term if term is not None else max(log_terms, default=0)), voted_for)
    config = attrs.evolve(
        RaftConfig(id=id, election_timeout_ns=ELECTION_NS, heartbeat_interval_ns=HEARTBEAT_NS), **settings
    )
    return Raft(
        config,
        recovered_state_of(entries, hard_state, applied=applied, size=size),
        timeouts,
        lambda command: command.startswith(b"less"),
    )


# ------------------------------------------------------------- roles, by events alone


def pre_campaign(raft: Raft) -> list[Effect]:
    """Let the first election timeout of a booted core pass: it becomes a pre-candidate at ``NOW``."""
    effects = raft.step(BOOTED_AT, Timeout())
    # A sole voter campaigns immediately.
    return effects if raft.status().role is not Role.FOLLOWER else raft.step(NOW, Timeout())


def campaign(raft: Raft) -> list[Effect]:
    """Make a new core a candidate at ``NOW``; return that step's effects, none of which is durable yet."""
    effects = pre_campaign(raft)
    for peer in peers_of(raft):
        if raft.status().role is not Role.PRE_CANDIDATE:
            break
        effects = raft.step(NOW, pre_vote_reply(peer, raft.status().term + 1))
    assert raft.status().role is Role.CANDIDATE
    return effects


def win_election(raft: Raft) -> list[Effect]:
    """Make a booted core leader at ``NOW``; return the effects of the step that did, its no-op not yet durable."""
    effects = complete_persists(raft, campaign(raft))
    for peer in peers_of(raft):
        if raft.status().role is not Role.CANDIDATE:
            break
        effects = raft.step(NOW, vote(peer, raft.status().term))
    assert raft.status().role is Role.LEADER
    return effects


def make_candidate(
    *, term: int = 1, log_terms: Sequence[int] = (), size: int = 3, **settings: Unpack[Settings]
) -> Raft:
    """Return N1, candidate in *term*, its vote durable and its requests sent."""
    raft = make_raft(log_terms=log_terms, term=term - 1, size=size, **settings)
    complete_persists(raft, campaign(raft))
    return raft


def make_leader(*, term: int = 1, log_terms: Sequence[int] = (), size: int = 3, **settings: Unpack[Settings]) -> Raft:
    """Return N1 as the leader of *term*. Its no-op follows *log_terms*, and is durable but unacknowledged."""
    raft = make_raft(log_terms=log_terms, term=term - 1, size=size, **settings)
    complete_persists(raft, win_election(raft))
    return raft


def make_follower(*, term: int = 1, log_terms: Sequence[int] = (), leader: NodeId = N2, size: int = 3) -> Raft:
    """Return N1 as a follower that has just received a heartbeat from *leader*, and has matched no entry yet."""
    raft = make_raft(log_terms=log_terms, term=term, size=size)
    raft.step(NOW, append(leader, term))
    assert raft.status().role is Role.FOLLOWER
    return raft


def make_working_leader(
    *, term: int = 1, log_terms: Sequence[int] = (), size: int = 3, applies: bool = True, **settings: Unpack[Settings]
) -> Raft:
    """Return N1, leader of *term*, whose no-op every follower has acknowledged."""
    raft = make_leader(term=term, log_terms=log_terms, size=size, **settings)
    last = raft.status().last_index
    for peer in peers_of(raft):
        effects = raft.step(NOW, acknowledgement(peer, term, last))
        if applies:
            complete_applies(raft, effects)
    assert raft.status().commit_index == last
    return raft


def peers_of(raft: Raft) -> list[NodeId]:
    status = raft.status()
    return [voter for voter in status.configuration.voters if voter != status.id]


# ------------------------------------------------------------------- events


def pre_vote(sender: NodeId, term: int, *, last_log: tuple[int, int] = (0, 0)) -> Receive[Message]:
    """Build a PreVote. *last_log* is (term, index), as in all these helpers."""
    message = PreVote(term=Term(term), last_log_index=Index(last_log[1]), last_log_term=Term(last_log[0]))
    return Receive(sender, message)


def pre_vote_reply(sender: NodeId, term: int, *, granted: bool = True) -> Receive[Message]:
    return Receive(sender, PreVoteReply(term=Term(term), granted=granted))


def request_vote(sender: NodeId, term: int, *, last_log: tuple[int, int] = (0, 0)) -> Receive[Message]:
    message = RequestVote(term=Term(term), last_log_index=Index(last_log[1]), last_log_term=Term(last_log[0]))
    return Receive(sender, message)


def vote(sender: NodeId, term: int, *, granted: bool = True) -> Receive[Message]:
    return Receive(sender, RequestVoteReply(term=Term(term), granted=granted))


def append(
    sender: NodeId,
    term: int,
    *,
    prev: tuple[int, int] = (0, 0),
    terms: Sequence[int] = (),
    commit: int = 0,
    round: int = 0,
) -> Receive[Message]:
    """Build an AppendEntries with entries of *terms* after *prev* (term, index)."""
    message = AppendEntries(
        term=Term(term),
        prev_log_index=Index(prev[1]),
        prev_log_term=Term(prev[0]),
        leader_commit=Index(commit),
        round=round,
        entries=entries_of(terms, prev[1] + 1),
    )
    return Receive(sender, message)


def acknowledgement(sender: NodeId, term: int, index: int, *, round: int = 0) -> Receive[Message]:
    return Receive(sender, success_reply(term, index, round=round))


def rejection(sender: NodeId, term: int, index: int, *, hint: tuple[int, int], round: int = 0) -> Receive[Message]:
    """Build the rejection of an AppendEntries whose ``prev_log_index`` was *index*; *hint* is (term, index)."""
    return Receive(sender, rejection_reply(term, index, hint=hint, round=round))


def propose(*commands: bytes, first_id: int = 1) -> Propose:
    """Propose *commands* under ids from *first_id* on."""
    return Propose(tuple((RequestId(first_id + position), command) for position, command in enumerate(commands)))


def read(*ids: int, requester: NodeId | None = None, term: int = 0) -> ReadIndex:
    return ReadIndex(tuple(RequestId(id) for id in ids), requester, Term(term))


def success_reply(term: int, index: int, *, round: int = 0) -> AppendEntriesReply:
    return AppendEntriesReply(
        term=Term(term), round=round, success=True, index=Index(index), hint_index=Index(0), hint_term=Term(0)
    )


def rejection_reply(term: int, index: int, *, hint: tuple[int, int], round: int = 0) -> AppendEntriesReply:
    return AppendEntriesReply(
        term=Term(term),
        round=round,
        success=False,
        index=Index(index),
        hint_index=Index(hint[1]),
        hint_term=Term(hint[0]),
    )


# ------------------------------------------------------------------ effects


def of_type[T](effects: Iterable[Effect], kind: type[T]) -> list[T]:
    """Return the *effects* of this *kind*, in order."""
    return [effect for effect in effects if isinstance(effect, kind)]


def sent(effects: Iterable[Effect], to: NodeId | None = None) -> list[Message]:
    """Return the messages in *effects*, in order; if *to* is given, only those addressed to that node."""
    return [effect.message for effect in of_type(effects, Send) if to is None or effect.to == to]


def appends(effects: Iterable[Effect], to: NodeId | None = None) -> list[AppendEntries]:
    """Return the AppendEntries among *effects*."""
    return [message for message in sent(effects, to) if isinstance(message, AppendEntries)]


def complete_persists(raft: Raft, effects: Sequence[Effect], now: int = NOW) -> list[Effect]:
    """Complete every ``Persist`` in *effects*, including those that this causes.

    Returns:
        *effects*, followed by all resulting effects.
    """
    everything = list(effects)
    position = 0
    while position < len(everything):
        effect = everything[position]
        if isinstance(effect, Persist):
            everything.extend(raft.step(now, Persisted(effect.seq)))
        position += 1
    return everything


def complete_applies(raft: Raft, effects: Sequence[Effect], now: int = NOW) -> list[Effect]:
    """Complete every ``Apply`` in *effects*; return *effects* followed by all resulting effects."""
    everything = list(effects)
    position = 0
    while position < len(everything):
        effect = everything[position]
        if isinstance(effect, Apply):
            everything.extend(raft.step(now, Applied(Index(effect.first_index + len(effect.entries) - 1))))
        position += 1
    return everything


def log_terms(raft: Raft, effects: Iterable[Effect]) -> tuple[int, ...]:
    """Return the terms of the entries that *effects* add to a log, in order."""
    return tuple(entry.term for persist in of_type(effects, Persist) for entry in persist.entries)
