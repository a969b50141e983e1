"""The log summary: a cache that lets a node start without reading its whole log.

The log retains tens of thousands of entries for lagging members. These entries are committed and never change, so the
metadata that Raft needs about them is saved periodically in a file next to the state. The file is not synced: if it is
missing, corrupt or stale, startup only has to read more entries. docs/internals/formats.md specifies its format.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from huton._lmdb.log import LmdbLog
from huton._lmdb.permissions import inherit_access
from huton._util.system import files
from huton.core.raft.configurations import decode_configuration, encode_configuration
from huton.core.raft.types import Index, LogSummary, SizeMark, Term, TermRun
from huton.core.storage.invariants import LogScan, entry_configuration
from huton.errors import CorruptRecord

SUMMARY_FILE: Final = "outline"

READ_BYTES: Final = 1 << 20

_IntPair = tuple[int, int]
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(tuple[int, int, list[_IntPair], list[_IntPair], list[tuple[int, bytes]]])


def write_summary(directory: Path, salt: int, summary: LogSummary) -> None:
    """Write *summary* to *directory*, checksummed with *salt*. Disk errors, such as a full disk, are ignored."""
    runs = [(run.first_index, run.term) for run in summary.term_runs]
    sizes = [(mark.index, mark.bytes) for mark in summary.sizes]
    configurations = [(index, encode_configuration(configuration)) for index, configuration in summary.configurations]
    data = _encoder.encode((summary.index, summary.stamp, runs, sizes, configurations))
    temp_path = directory / f"{SUMMARY_FILE}.new"
    with suppress(OSError):
        temp_path.write_bytes(crc32(data, salt).to_bytes(4, "big") + data)
        inherit_access(temp_path)
        files.replace(temp_path, directory / SUMMARY_FILE)


def read_summary(directory: Path, salt: int) -> LogSummary | None:
    """Return the log summary saved in *directory*, or None if it is missing or invalid."""
    try:
        record = (directory / SUMMARY_FILE).read_bytes()
        if crc32(record[4:], salt).to_bytes(4, "big") != record[:4]:
            return None
        index, cluster_time, runs, sizes, configurations = _decoder.decode(record[4:])
        return LogSummary(
            Index(index),
            cluster_time,
            tuple([TermRun(Index(first), Term(term)) for first, term in runs]),
            tuple([SizeMark(Index(at), size) for at, size in sizes]),
            tuple([(Index(at), decode_configuration(data)) for at, data in configurations]),
        )
    except OSError, ValueError, msgspec.DecodeError:
        return None


class SummarizedLog(LmdbLog):
    """A log that uses a saved summary to skip entries at startup."""

    def scan_after(self, summary: LogSummary | None) -> LogScan:
        """Sync the log and scan the entries that *summary* does not cover.

        Raises:
            CorruptRecord: a scanned entry is missing or corrupt.
        """
        scan = LogScan(self.bounds.base, summary)
        if scan.last_index == self.bounds.base.index or scan.last_index > self.bounds.last_index:
            return self.scan()
        self._sync_and_verify(Index(scan.last_index + 1))
        while scan.last_index < self.bounds.last_index:
            try:
                entries = self.read(Index(scan.last_index + 1), self.bounds.last_index, READ_BYTES)
            except LookupError as error:
                raise CorruptRecord(f"log: {error}") from error
            for entry in entries:
                scan.add(entry.term, entry.stamp, len(entry.data), entry_configuration(entry))
        return scan
