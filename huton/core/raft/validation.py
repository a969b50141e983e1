"""Reject messages that no correctly working member can send: implausible numbers, and replies to nonexistent requests.

Members adopt each other's terms and times. One flipped bit in one member's memory could therefore push the whole
cluster to the end of a counter's range, permanently. To prevent this, a counter may make large jumps only below
``COUNTER_JUMP_LIMIT``, a value so high that no single flipped bit takes a normal counter past it. Above that limit, a
counter may only advance in bounded steps.

None of the limits is a power of two. A flipped bit adds or subtracts a power of two, so with such a limit the corrupt
number could land right next to the limit. One member might then adopt the number while the others reject it, which
would isolate that member.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, Message, PreVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER

COUNT_BITS: Final = 48
"""Width in bits of the counters for log indexes, terms, heartbeat rounds and process starts.

At 1,000 increments per second, a counter lasts 9,000 years.
"""

NUMBER_BITS: Final = 63
"""Maximum width of any number in a message. The encodings hold 64 bits, so an increment cannot overflow."""

COUNTER_JUMP_LIMIT: Final = 3 << (COUNT_BITS - 2)
COUNTER_STEP_MAX: Final = 3 << 31

ENTRIES_MISSED_MAX: Final = 3 << 30
"""A node ignores a notice of its removal if the notice's index is more than this many entries ahead of the node's log.

Such a notice is probably corrupt, and accepting it would stop the node. At 1,000 entries per second, this distance
corresponds to 37 days.
"""

CLUSTER_TIME_MAX: Final = 3 << 61
CLUSTER_TIME_STEP_MAX: Final = 3 << 56
"""The furthest that a received cluster time (the replicated clock) may be ahead of the member's own: 6.8 years.

A member with an empty log and no cluster time accepts any value up to ``CLUSTER_TIME_MAX`` (219 years). It still
rejects an entry that is more than 6.8 years ahead of the cluster time in the same message.
"""

ValidationProblem = tuple[str, int]
"""A validation error, as a pair: a description of what is wrong with a message, and the invalid number."""


def is_implausible_jump(number: int, known: int) -> bool:
    """Return whether a counter cannot plausibly have advanced from *known* to *number*."""
    return number > COUNTER_JUMP_LIMIT and number > known + COUNTER_STEP_MAX


def validate_message(state: RaftState, message: Message) -> ValidationProblem | None:
    """Return the reason why *message* must be corrupt, or None if it is plausible."""
    if message.term > COUNTER_JUMP_LIMIT and is_implausible_jump(message.term, state.current_term):
        return "an implausibly high term", message.term
    if type(message) is PreVoteReply and message.removed_at > state.log.last_index + ENTRIES_MISSED_MAX:
        return "a removal notice with an implausibly high index", message.removed_at
    if type(message) is AppendEntries:
        return _validate_times(state, message)
    if type(message) is AppendEntriesReply and state.role is LEADER and message.term == state.current_term:
        # A leader never truncates its log during its term. But a rejection may answer a delayed AppendEntries from an
        # earlier term, in which this leader's log was longer.
        last_index = state.log.last_index
        if message.index > last_index and (message.success or is_implausible_jump(message.index, last_index)):
            return "a reply for an entry that the leader does not have", message.index
        if message.round > state.round:
            return "a reply for a round that the leader has not started", message.round
    return None


def validate_snapshot(state: RaftState, event: SnapshotReceived) -> ValidationProblem | None:
    """Return the reason why a received snapshot's metadata must be corrupt, or None if it is plausible."""
    if is_implausible_jump(event.term, state.current_term):
        return "an implausibly high term", event.term
    if event.snapshot.term > event.term:
        return "a snapshot with a higher term than its sender's", event.snapshot.term
    return _validate_cluster_time(state, event.snapshot.stamp)


def _validate_times(state: RaftState, message: AppendEntries) -> ValidationProblem | None:
    cluster_time = max(message.stamp, message.entries[-1].stamp) if message.entries else message.stamp
    if cluster_time <= state.cluster_time + CLUSTER_TIME_STEP_MAX:
        return None
    if cluster_time - message.stamp > CLUSTER_TIME_STEP_MAX:  # Even a member without a cluster time can notice this.
        return "an entry that is years ahead of its sender's cluster time", cluster_time
    return _validate_cluster_time(state, cluster_time)


def _validate_cluster_time(state: RaftState, cluster_time: int) -> ValidationProblem | None:
    known = max(state.cluster_time, state.log.last_cluster_time)
    if cluster_time > (known + CLUSTER_TIME_STEP_MAX if known or state.log.last_index else CLUSTER_TIME_MAX):
        return "a cluster time that is years in the future", cluster_time
    return None
