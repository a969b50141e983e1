"""Format log entries and peer messages for explanations."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.types import Configuration, Entry, EntryKind, Index, Member, MemberRole
from huton.core.wire.autopilot import PhaseApproved, PhaseReport
from huton.core.wire.comparison import StateReport
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    LongWork,
    OutcomeStatus,
    PeerMessage,
    ReadAnswers,
    WriteAnswers,
)
from huton.core.wire.shipping import ShippedNotice
from huton.core.wire.subscriber_count import CensusQuery, CensusReply
from huton.sim.explain.format_commands import format_entry_data, format_list, format_name


def format_entries(first: Index, entries: Sequence[Entry]) -> str:
    """Describe the index range and the contents of *entries*, which start at index *first*."""
    if not entries:
        return "nothing"
    which = f"entry {first}" if len(entries) == 1 else f"entries {first} to {first + len(entries) - 1}"
    return f"{which} ({format_list([format_entry(entry) for entry in entries], '; ')})"


def format_entry(entry: Entry) -> str:
    """Describe the contents of *entry*."""
    if entry.kind is EntryKind.NOOP:
        return "no-op"
    if entry.kind is EntryKind.CONFIGURATION:
        configuration = decode_configuration(entry.data)
        return f"configuration {format_members(configuration)}, data version {configuration.version}"
    return format_entry_data(entry.data)


def format_members(configuration: Configuration) -> str:
    """List the members of *configuration*, with the role of each member that is not an ordinary voter."""
    return " ".join(map(_format_member, configuration.members))


def _format_member(member: Member) -> str:
    return format_name(member.id) + ("" if member.part is MemberRole.VOTER else f" ({member.part.name.lower()})")


def _format_last_entry(message: PreVote | RequestVote) -> str:
    if not message.last_log_index:
        return "empty log"
    return f"last entry {message.last_log_index}, term {message.last_log_term}"


def _format_append_entries(target: str, message: AppendEntries) -> str:
    committed = f"commit index {message.leader_commit}" if message.leader_commit else "nothing committed"
    if not message.entries:
        return f"sends {target} a heartbeat ({committed}{_format_round(message)})"
    entries = format_entries(Index(message.prev_log_index + 1), message.entries)
    after = f" after entry {message.prev_log_index} of term {message.prev_log_term}"
    return f"sends {target} {entries}{after if message.prev_log_index else ''}"


def _format_round(message: AppendEntries) -> str:
    """Describe the ReadIndex round that *message* belongs to, if any.

    A round is a numbered set of heartbeats. A linearizable read waits until a quorum has acknowledged its round.
    """
    return f", ReadIndex round {message.round}" if message.round else ""


OUTCOME_TEXTS: Final[Mapping[OutcomeStatus, str]] = {
    OutcomeStatus.DONE: "done",
    OutcomeStatus.APPLIED: "done",
    OutcomeStatus.FAILED: "rejected by the state machine",
    OutcomeStatus.UNKNOWN: "outcome unknown",
    OutcomeStatus.NOT_LEADER: "rejected: not the leader",
}


def _format_status(status: OutcomeStatus) -> str:
    return OUTCOME_TEXTS.get(status, f"rejected: {status.name.lower().replace('_', ' ')}")


def _format_append_reply(source: str, target: str, message: AppendEntriesReply) -> str:
    suffix = f" (ReadIndex round {message.round})" if message.round else ""
    suffix += " and reports a full disk" if message.full else ""
    if message.success and not message.index:
        return f"{source} acknowledges {target}'s AppendEntries{suffix}"
    if message.success:
        return f"{source} acknowledges entries up to {message.index} to {target}{suffix}"
    return f"{source} rejects {target}'s AppendEntries: log mismatch at entry {message.index} (term {message.term})"


def _format_pre_vote_reply(source: str, target: str, message: PreVoteReply) -> str:
    if message.removed_at:
        return f"{source} notifies {target} of its removal from the cluster as of entry {message.removed_at}"
    decision = f"grants {target}'s PreVote for term {message.term}" if message.granted else f"denies {target}'s PreVote"
    return f"{source} {decision}"


def _format_request_vote(source: str, target: str, message: RequestVote) -> str:
    transfer = ", leadership transfer" if message.handed_over else ""
    return f"{source} sends {target} RequestVote for term {message.term} ({_format_last_entry(message)}{transfer})"


def _format_read_replies(source: str, target: str, message: ReadAnswers) -> str:
    indexes = [f"entry {index}" if index else "none, ask another member" for _, index in message.answers]
    return f"{source} sends {target} the read index: {format_list(indexes)}"


MESSAGE_FORMATTERS: Final[Mapping[type, Callable[[str, str, Any], str]]] = {
    PreVote: lambda source, target, message: (
        f"{source} sends {target} PreVote for term {message.term} ({_format_last_entry(message)})"
    ),
    PreVoteReply: _format_pre_vote_reply,
    RequestVote: _format_request_vote,
    RequestVoteReply: lambda source, target, message: (
        f"{source} {'votes for' if message.granted else 'denies its vote to'} {target} in term {message.term}"
    ),
    AppendEntries: lambda source, target, message: (
        f"{source}, leader of term {message.term}, {_format_append_entries(target, message)}"
    ),
    AppendEntriesReply: _format_append_reply,
    TimeoutNow: lambda source, target, message: (
        f"{source} sends {target} TimeoutNow to transfer leadership (term {message.term})"
    ),
    Stored: lambda source, target, message: (
        f"{source}, leader of term {message.term}, notifies {target} that it has synced entry {message.index}"
    ),
    ForwardWrites: lambda source, target, message: (
        f"{source} forwards to {target}: {format_list([format_entry_data(data) for _, data in message.requests], '; ')}"
    ),
    WriteAnswers: lambda source, target, message: (
        f"{source} answers {target}'s forwarded writes: "
        f"{format_list([_format_status(outcome.status) for _, outcome in message.answers])}"
    ),
    ForwardReads: lambda source, target, message: f"{source} asks {target} for a read index",
    ReadAnswers: _format_read_replies,
    LongWork: lambda source, target, message: f"{source} tells {target} that it works on a long command",
    CensusQuery: lambda source, target, message: f"{source} asks {target} to count its subscribers",
    CensusReply: lambda source, target, message: f"{source} sends {target} its subscriber counts",
    StateReport: lambda source, target, message: f"{source} sends {target} its hashes up to entry {message.applied}",
    ShippedNotice: lambda source, target, message: f"{source} tells {target} that it has shipped {message.name}",
    PhaseReport: lambda source, target, message: f"{source} tells {target} that it is {message.phase.name.lower()}",
    PhaseApproved: lambda source, target, message: (
        f"{source} allows {target} to be {message.phase.name.lower()}"
        if message.phase
        else f"{source} tells {target} which members are silent, and what it must wait for"
    ),
}


def format_message_label(message: PeerMessage) -> str:
    """Return a short label for *message*, to draw next to its arrow."""
    match message:
        case PreVote() | RequestVote():
            return "PreVote" if isinstance(message, PreVote) else f"RequestVote, term {message.term}"
        case PreVoteReply():
            return "removed" if message.removed_at else "PreVote granted" if message.granted else "PreVote denied"
        case RequestVoteReply():
            return f"vote granted, term {message.term}" if message.granted else "vote denied"
        case AppendEntries():
            first, last = message.prev_log_index + 1, message.prev_log_index + len(message.entries)
            entries = f"entry {first}" if first == last else f"entries {first}-{last}"
            return entries if message.entries else f"heartbeat, commit {message.leader_commit}"
        case AppendEntriesReply():
            return f"ack {message.index}" if message.success else f"reject {message.index}"
        case _:
            return MESSAGE_LABELS[type(message)]


MESSAGE_LABELS: Final[Mapping[type, str]] = {
    ForwardWrites: "forward write",
    WriteAnswers: "write result",
    ForwardReads: "ReadIndex",
    ReadAnswers: "ReadIndex reply",
    TimeoutNow: "TimeoutNow",
    Stored: "leader synced",
    LongWork: "long work",
    CensusQuery: "count subscribers",
    CensusReply: "subscriber counts",
    StateReport: "hashes",
    ShippedNotice: "shipped",
    PhaseReport: "phase",
    PhaseApproved: "phase approved",
}


def format_message(source: str, target: str, message: PeerMessage) -> str:
    """Describe *message* from *source* to *target* in a sentence without a final period."""
    return MESSAGE_FORMATTERS[type(message)](source, target, message)
