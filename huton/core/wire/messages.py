"""Encode and validate the messages that members exchange after the handshake: Raft and forwarded requests.

Messages do not name their sender or receiver; the connection's handshake identifies both.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.configurations import decode_configuration, is_valid_configuration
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
from huton.core.raft.types import CONFIGURATION, Entry
from huton.core.raft.validation import COUNT_BITS, NUMBER_BITS
from huton.core.wire.autopilot import PhaseApproved, PhaseReport
from huton.core.wire.codec import Codec
from huton.core.wire.comparison import HASH_MASK, StateReport
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    LongWork,
    PeerMessage,
    ReadAnswers,
    WriteAnswers,
)
from huton.core.wire.shipping import ShippedNotice
from huton.core.wire.subscriber_count import CensusQuery, CensusReply


def encode_message(message: PeerMessage) -> bytes:
    """Encode *message* as the payload of a MESSAGE frame."""
    return _CODEC.encode(message)


def decode_message(payload: bytes) -> PeerMessage:
    """Decode the payload of a MESSAGE frame.

    Raises:
        FrameError: the payload is malformed.
    """
    return _CODEC.decode(payload)


def _fit_number_bits(bits: int) -> bool:
    """Return whether all numbers that were ORed into *bits* are non-negative and fit in ``NUMBER_BITS``.

    This is 3 times faster than checking each number. OR never clears a bit, so it cannot hide an invalid number.
    """
    return not bits >> NUMBER_BITS


def _fit_count_bits(bits: int) -> bool:
    """Return whether all numbers that were ORed into *bits* are non-negative and fit in ``COUNT_BITS`` bits.

    This limit applies to counters, such as log indexes, heartbeat rounds and request ids.
    """
    return not bits >> COUNT_BITS


def _vote_in_range(message: PreVote | RequestVote) -> bool:
    in_order = message.last_log_term < message.term
    return (
        in_order and _fit_number_bits(message.last_log_term | message.term) and _fit_count_bits(message.last_log_index)
    )


def _vote_reply_in_range(message: RequestVoteReply) -> bool:
    time, (known_term, known_time) = message.estimate or (0, (0, 0))
    return _fit_number_bits(message.term | time | known_term | known_time)


def _pre_vote_reply_in_range(message: PreVoteReply) -> bool:
    return _fit_number_bits(message.term) and _fit_count_bits(message.removed_at | message.data_version)


def _append_in_range(message: AppendEntries) -> bool:
    """Return whether all fields are in range and the entries' terms and times never decrease.

    Once stored, a log with decreasing terms or times could not be recovered from disk.
    """
    term, stamp = message.prev_log_term, 0
    for entry in message.entries:
        if entry.term < term or entry.stamp < stamp:
            return False
        term, stamp = entry.term, entry.stamp
        if entry.kind is CONFIGURATION and not _is_valid_configuration(entry):
            return False
    return (
        term <= message.term
        and _fit_number_bits(message.prev_log_term | message.term | message.stamp | stamp)
        and _fit_count_bits(message.prev_log_index | message.leader_commit | message.round)
    )


def _reply_in_range(message: AppendEntriesReply) -> bool:
    terms = message.term | message.hint_term
    return _fit_number_bits(terms) and _fit_count_bits(
        message.round | message.index | message.hint_index | message.data_version
    )


def _is_valid_configuration(entry: Entry) -> bool:
    try:
        return is_valid_configuration(decode_configuration(entry.data))
    except ValueError:
        return False


def _writes_in_range(message: ForwardWrites) -> bool:
    bits = 0
    for id, _ in message.requests:
        bits |= id
    return _fit_number_bits(message.term | message.epoch) and _fit_count_bits(bits)


def _write_replies_in_range(message: WriteAnswers) -> bool:
    bits, term = message.applied or (0, 0)
    for id, _ in message.answers:
        bits |= id
    return _fit_count_bits(bits) and _fit_number_bits(message.epoch | term)


def _reads_in_range(message: ForwardReads) -> bool:
    return _fit_number_bits(message.term | message.epoch) and all(map(_fit_count_bits, message.requests))


def _read_replies_in_range(message: ReadAnswers) -> bool:
    bits = 0
    for id, index in message.answers:
        bits |= id | (index or 0)
    return _fit_number_bits(message.epoch) and _fit_count_bits(bits)


def _count_reply_in_range(message: CensusReply) -> bool:
    bits = message.id
    for _, count in message.counts:
        bits |= count
    return _fit_number_bits(message.epoch) and _fit_count_bits(bits)


def _approval_in_range(message: PhaseApproved) -> bool:
    bits = message.epoch
    for _, silent_ns in message.silences:
        bits |= silent_ns
    return _fit_number_bits(bits) and message.obstacle.isprintable()


def _state_report_in_range(message: StateReport) -> bool:
    counts, values = message.applied | message.since, 0
    for index, value in message.hashes:
        counts, values = counts | index, values | value
    if message.scan is not None:
        counts |= message.scan.index | message.scan.records
    if not _fit_number_bits((message.room or 0) | (message.memory or 0) | (message.state_bytes_max or 0)):
        return False
    return _fit_count_bits(counts) and 0 <= values <= HASH_MASK


_CODEC: Final = Codec[PeerMessage](
    "message",
    {
        1: PreVote,
        2: PreVoteReply,
        3: RequestVote,
        4: RequestVoteReply,
        5: AppendEntries,
        6: AppendEntriesReply,
        7: ForwardWrites,
        8: WriteAnswers,
        9: ForwardReads,
        10: ReadAnswers,
        11: TimeoutNow,
        12: Stored,
        13: CensusQuery,
        14: CensusReply,
        15: LongWork,
        16: PhaseReport,
        17: PhaseApproved,
        18: StateReport,
        19: ShippedNotice,
    },
    {
        PreVote: _vote_in_range,
        PreVoteReply: _pre_vote_reply_in_range,
        RequestVote: _vote_in_range,
        RequestVoteReply: _vote_reply_in_range,
        AppendEntries: _append_in_range,
        AppendEntriesReply: _reply_in_range,
        ForwardWrites: _writes_in_range,
        WriteAnswers: _write_replies_in_range,
        ForwardReads: _reads_in_range,
        ReadAnswers: _read_replies_in_range,
        LongWork: lambda _: True,
        TimeoutNow: lambda message: _fit_number_bits(message.term),
        Stored: lambda message: _fit_number_bits(message.term) and _fit_count_bits(message.index),
        CensusQuery: lambda message: _fit_number_bits(message.epoch) and _fit_count_bits(message.id),
        CensusReply: _count_reply_in_range,
        StateReport: _state_report_in_range,
        PhaseReport: lambda message: _fit_number_bits(message.epoch | message.expect),
        PhaseApproved: _approval_in_range,
        ShippedNotice: lambda message: message.name.isprintable(),
    },
)
