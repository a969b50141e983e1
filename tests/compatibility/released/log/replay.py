"""The format of a recorded log, and its replay.

A log is a ZIP file with an ``index`` and one member for each *section*, all in MessagePack. A section is a list of log
entries that starts from an empty state. Each entry comes with the effect that it had in the release that recorded it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from zipfile import ZipFile
from zlib import crc32

import attrs
import msgspec

from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.driver_interface import ReplicaConfig
from huton.core.replica.revisions import Revisions
from huton.core.replica.sessions.table import SessionTable
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import WriteOutcome

FILLER = b"~"
"""Long values consist of this byte. The file stores only the length of a long run of it."""


class Effect(msgspec.Struct, array_like=True):
    """What all members must agree on after an entry.

    Attributes:
        summary: the start of the last result or error, to make a difference readable.
        results, events, state: checksums of all results, of the events for watchers, and of the whole state.
        work: the units spent and the limit, for each work meter.
        entry_work: the work that counts towards the limit of the entry.
        next_sweep: the time from which the leader would propose a ``Sweep``.
    """

    summary: bytes
    results: int
    events: int
    state: int
    work: list[tuple[int, int]]
    entry_work: int
    next_sweep: int | None


class Entry(msgspec.Struct, array_like=True):
    """A log entry, *elapsed_ns* of cluster time after the previous one."""

    elapsed_ns: int
    pieces: list[bytes | int]
    effect: Effect

    @property
    def data(self) -> bytes:
        return b"".join([FILLER * piece if isinstance(piece, int) else piece for piece in self.pieces])


class Section(msgspec.Struct):
    """The data version at which a section runs, and the constants that it meets, as ``module.NAME``."""

    version: int
    constants: list[str]


class Index(msgspec.Struct):
    """The commit that recorded a log, its data version, its integer constants, and the sections."""

    commit: str
    version: int
    constants: list[str]
    sections: dict[str, Section]


def to_pieces(data: bytes) -> list[bytes | int]:
    parts = re.split(b"(%b+)" % (FILLER * 64), data)
    return [len(part) if position % 2 else part for position, part in enumerate(parts)]


def read_index(log: Path) -> Index:
    with ZipFile(log) as archive:
        return msgspec.msgpack.decode(archive.read("index"), type=Index)


def read_section(log: Path, name: str) -> list[Entry]:
    with ZipFile(log) as archive:
        return msgspec.msgpack.decode(archive.read(name), type=list[Entry])


def first_difference(log: Path, name: str) -> str | None:
    """Replay the section *name*, and describe the first entry whose effect is not the recorded one."""
    member = Member(read_index(log).sections[name].version)
    for entry in read_section(log, name):
        _, effect = member.apply(entry.elapsed_ns, entry.data)
        if effect != entry.effect:
            return (
                f"entry {member.index} of {name}: {entry.pieces!r:.600}\nrecorded: {entry.effect}\nreplayed: {effect}"
            )
    return None


class Member:
    """The session table and the state machine of a member whose cluster uses the data *version*."""

    def __init__(self, version: int) -> None:
        self.index = 0
        self.machine = KeyValueMachine()
        self.state = Overlay(EmptyState())
        self.revisions = Revisions()
        self.revisions.restore(self.state, 0, version)
        config = attrs.fields(ReplicaConfig)
        self._history = ChangeHistory(config.history_bytes_max.default)
        self._sessions = SessionTable(
            self.machine,
            self.revisions,
            self._history,
            self.state,
            idle_ns=config.session_idle_ns.default,
            sessions_max=config.sessions_max.default,
            clients_idle_ns=config.clients_idle_ns.default,
            clients_max=config.clients_max.default,
        )
        self._checksums: dict[bytes, int] = {}
        self._digest = 0

    def apply(self, elapsed_ns: int, data: bytes) -> tuple[list[WriteOutcome], Effect]:
        self.index += 1
        self.state.cluster_time += elapsed_ns
        self.state.recorded = {}
        self._history.restore(self.revisions.last)
        outcomes, work = self._apply_metered(data)
        changed = [
            *self.state.recorded.items(),
            *self._sessions.pop_dirty_records(),
            *self.revisions.pop_dirty_records(),
        ]
        for key, value in changed:
            self._digest -= self._checksums.get(key, 0)
            self._checksums[key] = 0 if value is None else crc32(value, checksum(key))
            self._digest += self._checksums[key]
        due = self.machine.next_maintenance(self.state)
        return outcomes, Effect(
            summary=(outcomes[-1].data or outcomes[-1].message.encode())[:32],
            results=checksum([(each.status, each.data, each.code, each.message) for each in outcomes]),
            events=checksum([self._history.get(number) for number in range(self._history.first, self._history.end)]),
            state=self._digest % (1 << 32),
            work=work,
            entry_work=self._sessions.entry_work,
            next_sweep=None if due is None else due[0],
        )

    def _apply_metered(self, data: bytes) -> tuple[list[WriteOutcome], list[tuple[int, int]]]:
        # ``WorkMeter`` may be compiled, so intercept its use instead of its constructor.
        original, meters = Call.environment, {}

        def environment(*arguments: Any, **options: Any) -> Any:
            made = original(*arguments, **options)
            meters[made.meter] = None
            return made

        Call.environment = environment
        try:
            outcomes = self._sessions.apply(self.index, self.state.cluster_time, data, self.state)
        finally:
            Call.environment = original
        return outcomes, [(meter.spent, meter.limit) for meter in meters]


class EmptyState:
    """The checkpoint of a new cluster."""

    cluster_time = 0

    def get(self, _key: bytes) -> None:
        return None

    def scan(self, *_bounds: bytes | None, **_options: bool) -> Iterator[tuple[bytes, bytes]]:
        return iter(())


def checksum(value: object) -> int:
    return crc32(msgspec.msgpack.encode(value))
