"""The command that gives a cluster its place among the backups under one prefix; see ``huton.core.archive.history``.

    state key       state value
    "T"             the cluster's ``BeginTimeline`` command

The record is replicated, so that any member can store the history. A recovered cluster has the lost one's at first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec

from huton.core.kv.backup_schedule import BackupCommand
from huton.core.kv.declarations import LogCommand, declared
from huton.core.kv.queues.state import LAST_JOB_ID_KEY
from huton.core.kv.results import ChangeResult
from huton.core.statemachine import ApplyContext, StateReader, StateWriter
from huton.errors import CommandFailed

TIMELINES_SINCE: Final = 11
"""The first data version with timelines, and with a replicated revision of the last write."""

TIMELINE_KEY: Final = b"T"

FLOOR_MAX: Final = 10**18


class BeginTimeline(LogCommand, frozen=True, tag=80):
    """Record the cluster's timeline, and raise its revisions and job ids to *floor*.

    The command fails if the cluster *cluster_id* already has a timeline. The session table raises the revisions.
    """

    cluster_id: bytes
    floor: Annotated[int, msgspec.Meta(ge=0, le=FLOOR_MAX)]
    history: bytes

    since = TIMELINES_SINCE
    frees_space = True

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        current = read_timeline(state)
        if current is not None and current.cluster_id == self.cluster_id:
            raise CommandFailed("has-timeline", "the cluster already has a timeline")
        state.put(*self.record())
        if self.floor > context.revision:
            state.put(LAST_JOB_ID_KEY, max(state.get(LAST_JOB_ID_KEY) or b"", self.floor.to_bytes(8, "big")))
        return ChangeResult(True)

    def record(self) -> tuple[bytes, bytes]:
        return TIMELINE_KEY, msgspec.msgpack.encode(self)


def _prefix(command: type[LogCommand]) -> bytes:
    """Return the first bytes of each encoded *command*: the length of its array, and its tag."""
    return msgspec.msgpack.encode([command.__struct_config__.tag, *command.__struct_fields__])[:2]


_BEGIN_PREFIX: Final = _prefix(BeginTimeline)
_DECODER: Final = msgspec.msgpack.Decoder(BeginTimeline)

BOOKKEEPING_PREFIXES: Final = (_BEGIN_PREFIX, *map(_prefix, declared(BackupCommand)))
"""The commands that only concern backups begin with one of these. They do not count as writes."""


def floor_of(command: bytes) -> int:
    """Return the floor of *command* if it is a ``BeginTimeline``, and otherwise 0."""
    try:
        return _DECODER.decode(command).floor if command.startswith(_BEGIN_PREFIX) else 0
    except msgspec.DecodeError:
        return 0  # The command of another state machine can begin with the same bytes.


def read_timeline(reader: StateReader) -> BeginTimeline | None:
    record = reader.get(TIMELINE_KEY)
    return None if record is None else _DECODER.decode(record)


def raise_job_ids(records: Iterable[tuple[bytes, bytes]], floor: int, unused: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """Yield the state *records*, with a last job id of at least *floor*. The last *unused* ids were never issued."""
    for key, value in records:
        if key == LAST_JOB_ID_KEY:
            floor = max(floor, int.from_bytes(value, "big") - unused)
        else:
            yield key, value
    if floor:
        yield LAST_JOB_ID_KEY, floor.to_bytes(8, "big")
