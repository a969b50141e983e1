"""Drills on copies of the messages that members send: what no correct member sends must not be decoded."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final, get_args

import attrs
import msgspec

from huton.core.raft import validation
from huton.core.raft.configurations import encode_configuration
from huton.core.raft.messages import AppendEntries, Message, PreVoteReply, TimeoutNow
from huton.core.raft.state import RaftState
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    EntryKind,
    Index,
    Member,
    NodeId,
    RecoveredState,
    Snapshot,
    Term,
)
from huton.core.replica import Send
from huton.core.statemachine import StateReader
from huton.core.wire.bootstrap import BootstrapDecided, BootstrapNotice, decode_bootstrap, encode_bootstrap
from huton.core.wire.comparison import HASH_MASK, StateReport
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import FrameKind, FrameReader, encode_frame
from huton.core.wire.messages import (
    decode_message,
    encode_message,
)
from huton.core.wire.snapshots import SnapshotHeader, decode_snapshot_message, encode_snapshot_message
from huton.errors import FrameError
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


IMPOSSIBLE_NUMBERS: Final = (-1, (1 << 64) - 1)


class MessageDrills(Check):
    """A message survives its encoding, and is refused if any of its numbers is negative or huge.

    An AppendEntries is also refused if its terms are out of order, and a request for a vote if its log is too new. The
    header of a snapshot and the outcome of a bootstrap are refused if their configuration is impossible.
    """

    name = "drills"
    source = "huton/core/wire/messages.py"
    sent_types = get_args(PeerMessage)

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._counts: dict[type, int] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        count = self._counts[type(message)] = self._counts.get(type(message), 0) + 1
        if count not in (1, 8, 64):
            return
        payload = encode_message(message)
        if decode_message(payload) != message:
            raise self.violation(f"{message} is decoded as {decode_message(payload)}")
        fields = msgspec.msgpack.decode(payload[1:])
        for damaged in [*_with_impossible_number(fields), *_with_wrong_order(fields)]:
            self._expect_refusal(decode_message, payload[:1] + msgspec.msgpack.encode(damaged))
        if count == 1:
            self._drill_frame(payload)
        if type(message) is StateReport:
            self._expect_refusal(decode_message, encode_message(attrs.evolve(message, hashes=((1, HASH_MASK + 1),))))

    def _drill_frame(self, payload: bytes) -> None:
        """Read the frame of *payload* on both paths, with a size limit that it just meets and one that it exceeds."""
        frame, kind = encode_frame(FrameKind.MESSAGE, payload), FrameKind.MESSAGE
        reader, small = FrameReader(len(payload)), FrameReader(len(payload) - 1)
        found = [reader.whole_payload(frame, kind), small.whole_payload(frame, kind), _feed(reader, frame[:3])]
        found += [reader.whole_payload(frame, kind), _feed(reader, frame[3:])]
        if found != [payload, None, None, None, payload]:
            raise self.violation(f"a frame at the size limit is read as {found}")
        self._expect_refusal(partial(_feed, small), frame[: -len(payload)])
        self._expect_refusal(partial(_feed, reader), frame[1:3])

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        """Check the limits on the cluster time that apply to a member with an empty log."""
        if member.replica is None or (state := member.replica.raft.state).log.last_index or state.cluster_time:
            return
        term, index = state.current_term, Index(0)
        append = partial(
            AppendEntries, term=term, prev_log_index=index, prev_log_term=term, leader_commit=index, round=0
        )
        for excess in (0, 1):
            ahead = Entry(term, EntryKind.NOOP, validation.CLUSTER_TIME_STEP_MAX + excess, b"")
            messages = append(entries=(), stamp=validation.CLUSTER_TIME_MAX + excess), append(entries=(ahead,), stamp=0)
            self._expect_verdict(member, state, messages, excess)

    def _expect_verdict(self, member: SimMember, state: RaftState, messages: Iterable[Message], excess: int) -> None:
        for message in messages:
            if (validation.validate_message(state, message) is not None) != bool(excess):
                raise self.violation(f"{member.name} misjudges {message}, which exceeds a limit by {excess}")

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        """Check that each limit on a plausible number is exact, because all members must agree on it."""
        time = max(state.cluster_time, state.log.last_cluster_time)
        time_max = time + validation.CLUSTER_TIME_STEP_MAX
        term, index = state.current_term, state.log.last_index
        append = partial(
            AppendEntries, term=term, prev_log_index=index, prev_log_term=term, leader_commit=index, round=0
        )
        for excess in (0, 1):
            messages: list[Message] = [
                TimeoutNow(term=Term(validation.COUNTER_JUMP_LIMIT + excess)),
                PreVoteReply(
                    term=term, granted=False, removed_at=Index(index + validation.ENTRIES_MISSED_MAX + excess)
                ),
                append(entries=(), stamp=time_max + excess),
                append(entries=(Entry(term, EntryKind.NOOP, time_max + excess, b""),), stamp=time_max),
                append(entries=(Entry(term, EntryKind.NOOP, time_max + excess, b""),), stamp=time),
            ]
            if term < validation.COUNTER_STEP_MAX:
                self._expect_verdict(member, state, messages, excess)
        data = encode_configuration(state.configuration)
        for damaged in (data[:-1], data + b"\0"):
            entries = (Entry(term, EntryKind.CONFIGURATION, time, damaged),)
            self._expect_refusal(decode_message, encode_message(append(entries=entries, stamp=time)))

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        configurations = _impossible_configurations(snapshot.configuration)
        damaged = [attrs.evolve(snapshot, configuration=configuration) for configuration in configurations]
        for number in IMPOSSIBLE_NUMBERS:
            damaged += [attrs.evolve(snapshot, index=Index(number)), attrs.evolve(snapshot, term=Term(number))]
            damaged.append(attrs.evolve(snapshot, stamp=number))
        for each in damaged:
            self._expect_refusal(decode_snapshot_message, encode_snapshot_message(SnapshotHeader(each, 1, bytes(32))))
        for configuration in configurations:
            decided = BootstrapDecided(
                cluster_id=bytes(16), members=configuration.members, data_version=configuration.version
            )
            self._expect_refusal(decode_bootstrap, encode_bootstrap(decided))
        valid = Member(snapshot.configuration.members[0].id, "host:7420")
        nameless = attrs.evolve(valid, id=NodeId(""))
        notice = BootstrapNotice(
            member=valid, expect=1, known=(), pledged=None, proposer=None, data_version=DATA_VERSION
        )
        notices = [attrs.evolve(notice, expect=expect) for expect in (0, 1 << validation.COUNT_BITS)]
        notices += [attrs.evolve(notice, member=sender) for sender in (nameless, attrs.evolve(valid, address="a:b:c"))]
        for invalid in (*notices, attrs.evolve(notice, known=(nameless,))):
            self._expect_refusal(decode_bootstrap, encode_bootstrap(invalid))

    def _expect_refusal(self, decode: Callable[[bytes], object], payload: bytes) -> None:
        try:
            decoded = decode(payload)
        except FrameError:
            return
        raise self.violation(f"{decoded} is accepted, although no correct member sends it")


def _feed(reader: FrameReader, data: bytes) -> bytes | None:
    reader.feed(data)
    frame = reader.next_frame()
    return None if frame is None else frame.payload


def _impossible_configurations(valid: Configuration) -> list[Configuration]:
    first, others = valid.members[0], valid.members[1:]
    members = (attrs.evolve(first, id=NodeId("")), attrs.evolve(first, address=""))
    return [
        *[attrs.evolve(valid, members=(member, *others)) for member in members],
        *[attrs.evolve(valid, version=version) for version in (0, DATA_VERSION + 1)],
        attrs.evolve(valid, members=()),
    ]


def _with_impossible_number(value: Any) -> Iterator[Any]:
    """Yield copies of *value* in which one number is replaced. Only the first items of a list are changed."""
    if type(value) is int:
        yield from IMPOSSIBLE_NUMBERS
    elif isinstance(value, dict):
        for name, part in value.items():
            for changed in _with_impossible_number(part):
                yield {**value, name: changed}
    elif isinstance(value, list):
        for position, part in enumerate(value[:2]):
            for changed in _with_impossible_number(part):
                yield [*value[:position], changed, *value[position + 1 :]]


def _with_wrong_order(fields: dict[str, Any]) -> Iterator[dict[str, Any]]:
    if "last_log_term" in fields:
        yield {**fields, "last_log_term": fields["term"]}
    if "prev_log_term" in fields:
        yield {**fields, "prev_log_term": fields["term"] + 1}
        for last in fields["entries"][-1:]:
            for field in ("term", "stamp"):
                if last[field]:
                    yield {**fields, "entries": [*fields["entries"], {**last, field: last[field] - 1}]}
