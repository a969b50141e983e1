"""Check each member's table of client sessions against a reference model that is derived from the log.

The model deliberately duplicates the rules in ``huton/core/replica/sessions/table.py``, because comparing members with
each other would miss a bug that they all share.
"""

from __future__ import annotations

from bisect import bisect_right
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

import attr
import msgspec

from huton.core.raft.state import RaftState
from huton.core.raft.types import Entry, EntryKind, Index, RecoveredState
from huton.core.replica import Event, SnapshotPersisted
from huton.core.replica.sessions.encoding import REGISTER_SESSION
from huton.sim.base_check import Check
from huton.sim.run_state import UNLIMITED_BYTES, ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


SESSION_HEADER: Final = Struct(">BQQQ")
"""The binary header of a log entry that holds a single client command.

The header has four fields: a type tag, the session id, the command's sequence number, and the session's first
unacknowledged sequence number. An entry that holds a batch of commands starts with a different tag, and then repeats
the other three fields for each session in the batch.
"""

SessionRecord = tuple[int, int, int]
"""The state of one client session, as a tuple of three numbers.

1. The time at which the session was last used.
2. The sequence number of its last applied command.
3. The first sequence number whose result is still stored.
"""

ENDED: Final[SessionRecord] = (-1, 0, 0)
"""The placeholder record for a session that has ended."""


@attr.s(auto_attribs=True)
class SessionModel:
    """The reference model of all sessions in the log.

    Invariant: for each session, ``_indexes`` lists the entries that changed it in ascending order, and ``_records``
    lists the resulting records.

    Attributes:
        last_index: the index of the last entry added to the model.
        table: the record of each live session.
        id_history: for each entry that started or ended a session, its index and the live session ids after it.
        ended_uses: how many entries had commands of a session that had ended.
        touched: the sessions that the most recently added entries changed.
    """

    idle_ns: int
    sessions_max: int
    last_index: int = 0
    table: dict[int, SessionRecord] = attr.Factory(dict)
    id_history: list[tuple[int, tuple[int, ...]]] = attr.Factory(lambda: [(0, ())])
    ended_uses: int = 0
    touched: dict[int, None] = attr.Factory(dict)
    _indexes: dict[int, list[int]] = attr.Factory(dict)
    _records: dict[int, list[SessionRecord]] = attr.Factory(dict)

    def add(self, entry: Entry) -> None:
        """Apply the next log entry to the model."""
        self.last_index += 1
        if entry.kind is not EntryKind.COMMAND:
            return
        if entry.data == REGISTER_SESSION:
            self._register(entry.stamp)
        elif entry.data[:1] == b"\3":
            groups: list[Any] = msgspec.msgpack.decode(entry.data[1:])
            for id, answered_below, commands in groups:
                self._touch(entry.stamp, id, max(number for number, _ in commands), answered_below)
        elif len(entry.data) >= SESSION_HEADER.size:
            _, id, number, answered_below = SESSION_HEADER.unpack_from(entry.data)
            self._touch(entry.stamp, id, number, answered_below)

    def _touch(self, cluster_time: int, id: int, number: int, answered_below: int) -> None:
        """Record that session *id* submitted commands up to sequence number *number*.

        If the session has been idle for too long, end the session instead.
        """
        record = self.table.get(id)
        if record is None:
            self.ended_uses += 1
            return
        if cluster_time - record[0] > self.idle_ns:
            self.ended_uses += 1
            self._end(id)
            self._record_ids()
            return
        last, kept = record[1], max(record[2], min(answered_below, record[1] + 1))
        self._record(id, (cluster_time, max(last, number), kept))

    def _register(self, cluster_time: int) -> None:
        for id in [id for id, record in self.table.items() if cluster_time - record[0] > self.idle_ns]:
            self._end(id)
        if len(self.table) >= self.sessions_max:
            self._end(min(self.table, key=lambda session: (self.table[session][0], session)))
        self._record(self.last_index, (cluster_time, 0, 1))
        self._record_ids()

    def _end(self, id: int) -> None:
        self._record(id, ENDED)
        del self.table[id]

    def _record(self, id: int, record: SessionRecord) -> None:
        self.table[id] = record
        self.touched[id] = None
        self._indexes.setdefault(id, []).append(self.last_index)
        self._records.setdefault(id, []).append(record)

    def _record_ids(self) -> None:
        self.id_history.append((self.last_index, tuple(self.table)))

    def ids_at(self, index: int) -> tuple[int, ...]:
        """Return the ids of the live sessions after entry *index*, oldest first."""
        if index >= self.id_history[-1][0]:
            return self.id_history[-1][1]
        return self.id_history[bisect_right(self.id_history, index, key=_first) - 1][1]

    def record_at(self, id: int, index: int) -> SessionRecord:
        """Return the record of session *id* after entry *index*."""
        position = bisect_right(self._indexes[id], index)
        return self._records[id][position - 1] if position else ENDED


def _first(item: tuple[int, tuple[int, ...]]) -> int:
    return item[0]


class SessionConsistency(Check):
    """A client session ends only if it was idle too long, or is the least recently used session in a full table.

    Every member keeps each live session's last use time, and the results that the session's client may still request.
    This also holds after a member restarts or installs a snapshot.
    """

    name = "expiry-alike"
    source = "Raft thesis §6.3"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._model = SessionModel(
            world.options.session_idle_ns, world.options.sessions_max, last_index=len(run_state.cluster_times)
        )

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._compare_all(member, recovered.applied)

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        applied, model = state.applied, self._model
        if applied == previous.applied or member.replica is None:
            return
        if applied > model.last_index:
            ended_uses = model.ended_uses
            self._advance_model(member, applied)
            if model.ended_uses > ended_uses:
                self.run_state.ended_session_used_at = self.world.now
            for id in [] if member.replica.is_applying else list(model.touched):
                self._compare(member, id, applied)
        if type(event) is SnapshotPersisted:
            self._compare_all(member, applied)
            return
        local = (*member.replica.sessions.member_sessions,)
        if local != model.ids_at(applied):
            raise self.violation(
                f"{member.name} has sessions {local} at index {applied}, expected {model.ids_at(applied)}"
            )

    def _advance_model(self, member: SimMember, applied: Index) -> None:
        """Extend the reference model with the log entries that *member* is the first member to apply.

        The entries are read from the member's disk.
        """
        model, storage = self._model, member.storage
        model.touched.clear()
        if member.storage.is_damaged:
            first = model.last_index - storage.base.index
            entries = storage.entries[first : applied - storage.base.index]
        else:
            entries = storage.read_log(Index(model.last_index + 1), applied, UNLIMITED_BYTES)
        for entry in entries:
            model.add(entry)
            self.run_state.cluster_times.append(entry.stamp)
            self.run_state.applied_entries.append(entry)

    def _compare_all(self, member: SimMember, index: Index) -> None:
        assert member.replica is not None
        local, expected = (*member.replica.sessions.member_sessions,), self._model.ids_at(index)
        if local != expected:
            raise self.violation(f"{member.name} has sessions {local} at index {index}, expected {expected}")
        for id in local:
            self._compare(member, id, index)

    def _compare(self, member: SimMember, id: int, index: Index) -> None:
        assert member.replica is not None
        session, record = member.replica.sessions.member_sessions.get(id), self._model.record_at(id, index)
        if session is None:
            local = ENDED
        else:
            local = session.used_at, session.last_sequence, session.acked_below
            unexpected = [number for number in session.results if not record[2] <= number <= record[1]]
            if unexpected:
                raise self.violation(
                    f"{member.name} keeps results {unexpected} in session {id}, although the client has "
                    "acknowledged them"
                )
        if local != record:
            actual_text, expected_text = (_format_difference(local, record), _format_difference(record, local))
            raise self.violation(
                f"after entry {index}, session {id} {actual_text} on {member.name}, but {expected_text} "
                "according to the log"
            )


def _format_difference(record: tuple[int, int, int], other: tuple[int, int, int]) -> str:
    """Describe the fields in which the session *record* differs from *other*."""
    if record == ENDED:
        return "has ended"
    templates = ("was last used at time {}", "has applied {} commands", "keeps results from number {}")
    return " and ".join(
        text.format(value)
        for text, value, other_value in zip(templates, record, other, strict=True)
        if value != other_value
    )
