"""Make the readable records of a corrupt state consistent, so that the log can be applied to them."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from huton.core.kv.keyspace import record_revisions
from huton.core.kv.record_families import RECORD_FAMILIES, NotNeeded
from huton.core.kv.scratch import ScratchState
from huton.core.raft.types import Entry, EntryKind
from huton.core.replica.revisions import revision_record
from huton.core.replica.sessions.encoding import NO_SESSION, decode_commands
from huton.core.replica.sessions.table import CLIENT_SESSION_ID_BASE, Session, encode_session, session_key
from huton.core.statemachine import StateReader, StateWriter


def repair_state(state: StateReader, write: Callable[[Iterable[tuple[bytes, bytes | None]]], object]) -> list[str]:
    """Repair the revision counter and each family of records, and return descriptions of the lost data.

    Args:
        state: a state that may have lost any records.
        write: changes records in *state*. The value None deletes a record.
    """
    losses = []
    for repair in (_repair_revision, *[family.repair for family in RECORD_FAMILIES]):
        if not isinstance(repair, NotNeeded):
            repairs = ScratchState(state)
            losses += repair(repairs)
            write(repairs.changes.items())
    return losses


def lost_session_records(state: StateReader, index: int, entries: Iterable[Entry]) -> list[tuple[bytes, bytes]]:
    """Return a new record for each session that *entries* use and *state*, the checkpoint at *index*, lacks.

    Without its record, a session would count as expired, and all its writes since the checkpoint would be skipped.
    """
    records: dict[bytes, bytes] = {}
    for entry in entries:
        groups = decode_commands(entry.data) if entry.kind is EntryKind.COMMAND else None
        for id, acked_below, _ in groups or ():
            # The id of a member's session is the index of the entry that registers it.
            if id != NO_SESSION and not index < id < CLIENT_SESSION_ID_BASE:
                key = session_key(id)
                if key not in records and state.get(key) is None:
                    records[key] = encode_session(Session(entry.stamp, max(0, acked_below - 1), acked_below))
    return list(records.items())


def _repair_revision(state: StateWriter) -> list[str]:
    """Replace a lost revision counter with the highest revision of any key."""
    if state.get(revision_record(0)[0]) is not None:
        return []
    state.put(*revision_record(max((record_revisions(record)[1] for _, record in state.scan(b"k", b"l")), default=0)))
    return ["the revision counter is missing: recent writes that compared a revision may be lost"]
