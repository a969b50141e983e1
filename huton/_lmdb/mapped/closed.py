"""Read single keys from a data directory that no node has open; see docs/reference/reads.md.

A sole member that stops cleanly leaves ``CLOSED_FILE``. Integers are big-endian.

    header      ``HEADER``, then the node's name, then crc32 u32 of both
    table       for each group: offset u64, size u32, crc32 u32 seeded with the header's crc32 plus the group's number
    groups      the changes that the latest checkpoint lacks. A key's group is its crc32 modulo the number of groups
    change      key size u32, value size i32 (-1 for a deletion), key, value

Each script that reads loads this module, so it imports little.
"""
# ruff: noqa: PTH116, PTH123, PTH208  # pathlib is slow to import

from __future__ import annotations

import mmap
import os
import time  # noqa: TID251  # only real directories are read, never simulated ones
from collections.abc import Iterator, Mapping
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple
from zlib import crc32

from huton._lmdb.mapped.layout import DATA_VERSION_MAX
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton._util.declined import DECLINED, Declined
from huton._util.system.mappings import map_for_random_reads
from huton._util.system.name import IS_WINDOWS
from huton.errors import CorruptRecord

CLOSED_FILE: Final = "shared.closed"

MAGIC: Final = b"huton-c1"
"""A reader ignores a file that starts with other bytes, so a new format needs a new value."""

HEADER: Final = Struct(">8sQIIHHIIQQQQq")
"""``MAGIC``, the two parts of the fingerprint, the number of groups, the size of the name, and the ``Summary``."""

GROUP: Final = Struct(">QII")
CHANGE: Final = Struct(">Ii")
CHANGES_PER_GROUP: Final = 4

CLOCK_MARGIN_NS: Final = 1_000_000_000
"""A node that started now might estimate a slightly later cluster time than a reader does."""

META_BYTES: Final = 256
"""How much of a page holds LMDB's description of a transaction. The first two pages take turns."""

CACHED_BUCKETS_MAX: Final = 1024

# See ``huton._lmdb.directory``, ``huton._runtime.shared.directory`` and ``huton.core.kv.keyspace``, which are slow to
# import.
LOG_FILE: Final = "log/data.mdb"
NEEDS_NODE: Final = ("successor", "shared.agent")
BUCKET_COUNT_BYTES: Final = 8
STRING_HEAD: Final = bytes((26, 0))
EXPIRING_STRING_HEAD: Final = bytes((34, 0))

_DOUBTS: Final = (OSError, ValueError, struct_error, CorruptRecord, Unreadable)


class Summary(NamedTuple):
    """Describes the state with which a node has stopped. ``huton._lmdb.mapped.layout.Header`` has most fields.

    Attributes:
        log_page_bytes: the page size of the log's LMDB file.
        wall_offset: an upper bound for cluster time minus the wall clock.
    """

    data_version: int
    checksum_seed: int
    log_page_bytes: int
    generation: int
    transaction: int
    revision: int
    cluster_time: int
    wall_offset: int


def encode_closed_state(
    directory: str, name: str, summary: Summary, changes: Mapping[bytes, bytes | None]
) -> Iterator[bytes]:
    """Yield the contents of ``CLOSED_FILE``. The caller has closed the files of *directory*, but still locks it.

    Raises:
        OSError: a file cannot be read.
    """
    parts: list[list[bytes]] = [[] for _ in range(len(changes) // CHANGES_PER_GROUP + 1)]
    for key, value in changes.items():
        head = CHANGE.pack(len(key), -1 if value is None else len(value))
        parts[crc32(key) % len(parts)] += head, key, value or b""
    groups = [b"".join(group) for group in parts]
    fingerprint = _fingerprint(directory, summary)
    header = HEADER.pack(MAGIC, *fingerprint, len(groups), len(name.encode()), *summary) + name.encode()
    seed = crc32(header)
    yield header + seed.to_bytes(4, "big")
    offset = len(header) + 4 + GROUP.size * len(groups)
    for number, group in enumerate(groups):
        yield GROUP.pack(offset, len(group), crc32(group, seed + number))
        offset += len(group)
    yield from groups


def _fingerprint(directory: str, summary: Summary) -> tuple[int, int]:
    """Return the inode of the log, and a checksum that changes if any node has run or a file was touched.

    File times can be coarse, so the checksum also covers the parts that every write changes.
    """
    state = f"state.{summary.generation}"
    heads = {
        "format": -1,
        "journal": -1,
        LOG_FILE: summary.log_page_bytes + META_BYTES,
        f"{state}/data.mdb": META_BYTES,
    }
    checksum = crc32(repr(sorted(os.listdir(f"{directory}/{state}"))).encode())
    for name, size in heads.items():
        with open(f"{directory}/{name}", "rb") as file:
            checksum = crc32(file.read(size), crc32(repr(_identify(file.fileno())).encode(), checksum))
    return os.stat(f"{directory}/{LOG_FILE}").st_ino, checksum


def _identify(file: str | int) -> tuple[int, int, int, int]:
    found = os.stat(file)
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _may_run_node(directory: str, summary: Summary) -> bool:
    """Return whether this process could start a node with default settings, which would have this state."""
    if any(os.path.lexists(f"{directory}/{name}") for name in NEEDS_NODE):
        return False
    for parent in (directory, f"{directory}/log", f"{directory}/state.{summary.generation}"):
        paths = [parent, *[f"{parent}/{name}" for name in os.listdir(parent)]]
        if not all(os.access(path, os.R_OK | os.W_OK, effective_ids=True) for path in paths):
            return False
    return True


def _map(path: str) -> mmap.mmap:
    with open(path, "rb") as file:
        return map_for_random_reads(file.fileno())


def load_closed_state(path: str | os.PathLike[str]) -> ClosedState | None:
    """Return the state of the data directory *path*, or None unless it is certain without a node."""
    if IS_WINDOWS:  # An open file there would keep a node from replacing it.
        return None
    try:
        return ClosedState(os.path.realpath(path, strict=True))
    except _DOUBTS:
        return None


class ClosedState:
    """The state of a closed *directory*. Create it with ``load_closed_state``. Threads and forked children may use it.

    Attributes:
        name: the node's name.
    """

    def __init__(self, directory: str) -> None:
        self.directory: Final = directory
        data = _map(f"{directory}/{CLOSED_FILE}")
        magic, inode, checksum, self._group_count, name_bytes, *fields = HEADER.unpack_from(data)
        summary = self._summary = Summary(*fields)
        end = HEADER.size + name_bytes
        self._seed, self._table_offset = crc32(data[:end]), end + 4
        is_intact = data[end : end + 4] == self._seed.to_bytes(4, "big")
        if magic != MAGIC or not is_intact or summary.data_version > DATA_VERSION_MAX:
            raise Unreadable
        self.name: Final = data[HEADER.size : end].decode()
        # The fingerprint comes last, so that it vouches for everything that is opened or remembered here.
        self._log_path = f"{directory}/{LOG_FILE}"
        self._log_identity = _identify(self._log_path)
        log = _map(self._log_path)
        self._log_head = log[: summary.log_page_bytes + META_BYTES]
        with open(f"{directory}/state.{summary.generation}/data.mdb", "rb") as file:
            tree = MappedTree(file.fileno(), summary.transaction, summary.checksum_seed)
        if not _may_run_node(directory, summary) or _fingerprint(directory, summary) != (inode, checksum):
            raise Unreadable
        # The map of the log also keeps a new database from getting the same inode.
        self._log: mmap.mmap | None = log
        self._sources: tuple[mmap.mmap, mmap.mmap, MappedTree] | None = data, log, tree
        self._buckets: dict[bytes, bytes | None] = {}

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None = None) -> bytes | Declined | None:
        """Return the value of *key*, None if there is no such key, or ``DECLINED`` if only a node can tell.

        The read is linearizable. Before a node of any release accepts a write, it stores a new term in the log's LMDB
        file, so the state is current for as long as that file has no new transaction.
        """
        sources = self._sources
        if sources is None or (min_revision or 0) > self._summary.revision:
            return DECLINED
        data, log, tree = sources
        try:
            if _identify(self._log_path) != self._log_identity or log[: len(self._log_head)] != self._log_head:
                raise Unreadable  # like the other doubts
            bucket_record = self._buckets.get(bucket) or self._read(data, tree, b"b" + bucket)
            if bucket_record is None:
                return None
            if len(self._buckets) < CACHED_BUCKETS_MAX:
                self._buckets[bucket] = bucket_record
            if not (prefix := bucket_record[BUCKET_COUNT_BYTES:]):
                return DECLINED  # The bucket has the layout of data version 1.
            record = self._read(data, tree, prefix + key)
        except _DOUBTS:
            self._sources = None
            return DECLINED
        return None if record is None else self._value_of(record)

    def _value_of(self, record: bytes) -> bytes | Declined | None:
        if record.startswith(STRING_HEAD):
            return record[STRING_HEAD[0] :]
        if record.startswith(EXPIRING_STRING_HEAD):
            expiry = int.from_bytes(record[STRING_HEAD[0] : EXPIRING_STRING_HEAD[0]], "big")
            if 0 < expiry <= self._summary.cluster_time:
                return None
            # A node must record a later expiry, or the key would reappear if the clock were set back.
            if expiry > time.time_ns() + self._summary.wall_offset + CLOCK_MARGIN_NS:
                return record[EXPIRING_STRING_HEAD[0] :]
        return DECLINED

    def _read(self, data: mmap.mmap, tree: MappedTree, key: bytes) -> bytes | None:
        number = crc32(key) % self._group_count
        offset, size, checksum = GROUP.unpack_from(data, self._table_offset + number * GROUP.size)
        group = data[offset : offset + size]
        if crc32(group, self._seed + number) != checksum:
            raise Unreadable
        position = 0
        while position < len(group):
            key_bytes, value_bytes = CHANGE.unpack_from(group, position)
            value_at = position + CHANGE.size + key_bytes
            position = value_at + max(value_bytes, 0)
            if group[value_at - key_bytes : value_at] == key:
                return None if value_bytes < 0 else group[value_at:position]
        return tree.get(key)

    def is_lost(self) -> bool:
        """Return whether the directory was deleted, moved or replaced."""
        try:
            return _identify(self._log_path)[0] != self._log_identity[0]
        except OSError as error:
            return isinstance(error, FileNotFoundError | NotADirectoryError)

    def close(self) -> None:
        """Make all further reads return ``DECLINED``. The files are closed once no thread is reading them."""
        self._sources = self._log = None
