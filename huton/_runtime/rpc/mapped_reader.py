"""Look up keys and evaluate small queries directly on the files of a node that runs in another process.

The reader combines the node's LMDB file with a second file, in which the node publishes its recent changes.

A query is a pure function of the state, so ``try_query`` runs the same ``Query.evaluate`` as the node.
"""

from __future__ import annotations

import mmap
import os
import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from threading import Lock, current_thread, main_thread  # noqa: TID251  # starts no thread; the callers may be threads
from typing import Final, NoReturn
from zlib import crc32

import msgspec

from huton._lmdb.mapped.layout import (
    CHANGES_FILE,
    DATA_VERSION_MAX,
    HEADER_BYTES,
    LEASE_BYTES,
    RECORD_BYTES_MAX,
    RECORDS_OFFSET,
    VALUES_FILE,
    Header,
    decode_header,
    decode_lease,
    decode_records,
)
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton._util.declined import DECLINED, Declined
from huton._util.system import files
from huton._util.system.boot_clock import boot_clock_ns
from huton._util.system.forks import process_local_int, register_at_fork
from huton._util.system.locks import HAS_PROCESS_LOCKS, process_lock_probe
from huton.core.kv.keyspace import get_value, is_expired
from huton.core.kv.queries import DirectQueryState, NeedsNode, Query, QueryTooLarge, ReadContext
from huton.core.storage.sorted_keys import KeyChange, SortedKeys, merge_changes
from huton.errors import RequestError, WrongType

ATTEMPTS: Final = range(3)
"""A read is repeated if another thread copies newer changes meanwhile. After these attempts, the node must answer."""

CATCH_UP_WAIT_S: Final = 0.02
"""How long ``guess`` waits for a thread that is reading new changes."""

CACHED_KEYS_MAX: Final = 1024
"""The maximum number of bucket records that are cached for one state."""

SKIPPED_QUERIES: Final = 64
"""After a query has exceeded a limit, this many attempts with the same ``Query.direct_shape`` are declined at once.

If the query mostly passed deleted keys, the next checkpoint ends this early.
"""

LARGE_SHAPES_MAX: Final = 256
"""How many such shapes a reader remembers. At the limit, it forgets all of them."""

Records = dict[bytes, bytes | list[int] | None]

_decode_changes: Final[Callable[[bytes], Records]] = msgspec.msgpack.Decoder().decode


class _Superseded(Unreadable):
    """Another thread has copied newer changes into the state that is being read."""


class MappedReader:
    """Reads keys of the node that runs in the data directory *directory*, without contacting that node.

    Any thread may use a reader, and so may a forked child. A reader takes no lock that another process needs, and
    writes nothing that another process sees. A stopped or killed reader therefore cannot affect the node.

    The reader follows a restarted node only if *is_same_directory* confirms that the directory has not been replaced.

    Attributes:
        revision: the highest revision that this reader has seen. If the client later reads from the node through a
            socket, that read must not return an older state.
    """

    def __init__(self, directory: Path, is_same_directory: Callable[[], bool] = lambda: True) -> None:
        self.revision = 0
        self._is_same_directory = is_same_directory
        self._directory = directory
        # By shape: the number of attempts to skip, and the ``first_sequence`` of the deletions that caused it, or 0.
        self._skips_left: dict[Hashable, tuple[int, int]] = {}
        self._is_closed = not HAS_PROCESS_LOCKS
        self._reset()
        _readers.add(self)

    def _reset(self) -> None:
        """Discard this reader's state.

        A forked child must do this, because a thread of the parent may have been changing the state during the fork.
        """
        self._lock = Lock()
        self._state: _PublishedState | None = None
        self._subscription: _Subscription | None = None
        self._fork_marker = process_local_int(1)

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        """Return the value of *key*, or None if there is no such key. The caller must have validated *key*.

        Return ``DECLINED`` if the node's files cannot give a reliable answer. The caller must then ask the node.

        The read is linearizable if *min_revision* is None. Otherwise the result may be stale, but it is never older
        than *min_revision*, or than the result of an earlier call.
        """
        return self._read(min_revision, get_value, bucket, key)

    def try_query[R](self, query: Query[R], min_revision: int | None) -> R | Declined:
        """Like ``try_get``, for the result of *query*."""
        if (shape := query.direct_shape()) is None:
            return DECLINED
        if self._skips_left and self._skip(shape):
            return DECLINED
        return self._read(min_revision, self._evaluate, query, shape)

    def _skip(self, shape: Hashable) -> bool:
        """Return whether to skip this attempt at a query of *shape*."""
        skips, first_sequence = self._skips_left.pop(shape, (0, 0))
        subscription = self._subscription
        if not skips or (first_sequence and subscription is not None and subscription.has_rewritten(first_sequence)):
            return False
        self._skips_left[shape] = skips - 1, first_sequence
        return True

    def _evaluate[R](self, state: _PublishedState, query: Query[R], shape: Hashable) -> R:
        reader = _QueryState(state, self._lock, query.direct_records())
        try:
            return query.evaluate(ReadContext(reader, reader.now, state.revision))
        except QueryTooLarge:
            if len(self._skips_left) >= LARGE_SHAPES_MAX:
                self._skips_left.clear()
            self._skips_left[shape] = SKIPPED_QUERIES, state.first_sequence if reader.passed_deletions else 0
            raise

    def _read[A, B, R](
        self, min_revision: int | None, read: Callable[[_PublishedState, A, B], R], first: A, second: B
    ) -> R | Declined:
        """Return ``read(state, first, second)`` for the latest state, if that state satisfies *min_revision*.

        The read takes effect when it finds the header current. Later writes of the node do not disturb it, so a busy
        writer cannot starve it.
        """
        if not self._fork_marker[0]:
            self._reset()
        for _ in ATTEMPTS:
            try:
                state = self._state
                if state is None or not state.is_publisher_alive() or state.mapped_header[:] != state.encoded_header:
                    state = self._catch_up()
                if min_revision is None:
                    if not (state.is_linearizable or state.is_leased()):
                        break
                elif state.revision < min_revision:
                    break
                return read(state, first, second)
            except _Superseded:
                continue
            except Unreadable, NeedsNode, OSError, RequestError:
                break  # The node reports errors itself, such as a wrong type.
        return DECLINED

    def guess(self, bucket: bytes, key: bytes) -> bytes | Declined | None:
        """Like ``try_get``, but the value may be wrong. This mostly needs no system call, so it keeps the GIL."""
        if not self._fork_marker[0]:
            self._reset()
        # Threads that have just got their jobs all need the same changes, so they wait for the first one to read them.
        if self._lock.locked():
            self._wait_for_catch_up()
        state = self._state
        if state is None or state.mapped_header[:] != state.encoded_header:
            return self.try_get(bucket, key, 0)
        try:
            return get_value(state, bucket, key)
        except Unreadable, OSError, WrongType:
            return DECLINED

    def prefetch(self) -> None:
        """Read the node's latest changes now, so that the next reads need not."""
        for _ in ATTEMPTS if self._fork_marker[0] else ():  # Each attempt reads a limited amount.
            with suppress(Unreadable, OSError):
                self._catch_up()
                return

    def release_replaced(self) -> None:
        """Close the files if the node has replaced them, so that their disk space is freed. Call this regularly."""
        subscription = self._subscription
        with suppress(OSError):
            if subscription is not None and subscription.is_replaced():
                self._state = self._subscription = None

    def close(self) -> None:
        """Make all further reads return ``DECLINED``. The files are closed once no thread is reading them."""
        self._is_closed = True
        self._state = self._subscription = None

    def _wait_for_catch_up(self) -> None:
        # An interrupt between these two calls would leave the lock held, and only the main thread can get one.
        if current_thread() is not main_thread() and self._lock.acquire(timeout=CATCH_UP_WAIT_S):
            self._lock.release()

    def _catch_up(self) -> _PublishedState:
        """Return the latest state that the node has published in its file of recent changes.

        If the node's process has died, switch to the file of the process that has replaced it.

        Raises:
            Unreadable, OSError: the latest state cannot be read at the moment.
        """
        # Do not wait for the lock: the caller may be a signal handler that has interrupted the lock's holder.
        if self._lock.locked():
            raise Unreadable
        with self._lock:
            self._state = None
            subscription = self._subscription
            if subscription is None or not subscription.is_publisher_alive():
                self._subscription = None
                if self._is_closed:
                    raise Unreadable
                subscription = _Subscription(self._directory)
                if not self._is_same_directory():
                    raise Unreadable
                self._subscription = subscription
            state = subscription.latest_state()
            # A restarted node publishes older states until it has replayed its log.
            if state.revision < self.revision:
                raise Unreadable
            self.revision, self._state = state.revision, state
            return state


_readers: Final[weakref.WeakSet[MappedReader]] = weakref.WeakSet()


def _release_inherited_files() -> None:
    """Keep a child that never reads from holding the disk space of files that the node replaces later."""
    for reader in _readers:
        reader._state = reader._subscription = None


register_at_fork(after_in_child=_release_inherited_files)


class _Changes:
    """This process's copy of the changes since the node's last checkpoint. The methods need the reader's lock.

    Attributes:
        version: increases before each change to ``records``.
    """

    def __init__(self) -> None:
        self.records: Final[Records] = {}
        self.version = 0
        self._sorted: SortedKeys | None = None

    def add(self, payload: bytes) -> None:
        self.version += 1
        self.records.update(_decode_changes(payload))

    def first_keys(self, start: bytes, stop: bytes | None, reverse: bool, count: int) -> list[bytes]:
        """Return the first *count* keys of a range."""
        keys, self._sorted = self._sorted or SortedKeys(), None  # An interrupt discards a partial update.
        if new_count := len(self.records) - len(keys):
            keys.add(list(islice(reversed(self.records), new_count)))
        self._sorted = keys
        return list(islice(keys.between(start, stop, reverse), count))


class _Subscription:
    """The file in which one node process publishes its recent changes, and this process's copy of those changes.

    Raises:
        Unreadable, OSError: no running node has published a state in *directory*.
    """

    def __init__(self, directory: Path) -> None:
        # Both files must come from the same directory, even if that directory is moved or replaced.
        self._directory_fd = self._open(directory, None)
        self._fd = self._open(CHANGES_FILE, self._directory_fd)
        self._values_fd = self._open(VALUES_FILE, self._directory_fd)
        # While the publisher holds its lock, no other node can have opened the directory and acknowledged a write.
        self.is_publisher_alive: Final = process_lock_probe(self._fd)
        if not self.is_publisher_alive() or os.fstat(self._fd).st_size < HEADER_BYTES:
            raise Unreadable
        self.mapped_header: Final = mmap.mmap(self._fd, HEADER_BYTES, access=mmap.ACCESS_READ)
        self._tree: tuple[tuple[int, int], MappedTree] | None = None
        # The run of records that is being read, its changes so far, and the number and offset of its next record. One
        # assignment updates them all, so an interrupt cannot leave them inconsistent.
        self._position = (0, _Changes(), 0, RECORDS_OFFSET)

    def _open(self, path: Path | str, directory_fd: int | None) -> int:
        fd = files.open_file(path, os.O_RDONLY, dir_fd=directory_fd)
        weakref.finalize(self, os.close, fd).atexit = False
        return fd

    def latest_state(self) -> _PublishedState:
        """Read the changes that the node has published since the last call, and return the node's latest state.

        One call reads at most ``RECORD_BYTES_MAX`` bytes of changes. Reading that much takes about as long as sending a
        request to the node.

        Raises:
            Unreadable: more changes remain than one call may read, or the node is writing to the file.
            OSError: the LMDB file cannot be opened.
        """
        encoded = self.mapped_header[:]
        header = decode_header(encoded)
        if header is None or header.data_version > DATA_VERSION_MAX:
            raise Unreadable
        if header.first_sequence != self._position[0]:
            self._position = header.first_sequence, _Changes(), header.first_sequence, RECORDS_OFFSET
        _, changes, sequence, offset = self._position
        if offset < header.end:
            data = files.pread(self._fd, min(header.end - offset, RECORD_BYTES_MAX), offset)
            payloads, size = decode_records(data, sequence)
            for payload in payloads:
                changes.add(payload)
            offset += size
            self._position = header.first_sequence, changes, sequence + len(payloads), offset
        if offset != header.end:
            raise Unreadable
        return _PublishedState(self, encoded, header, changes, self._tree_for(header))

    def read_lease(self, number: int) -> int:
        return decode_lease(files.pread(self._fd, LEASE_BYTES, HEADER_BYTES), number)

    def has_rewritten(self, first_sequence: int) -> bool:
        """Return whether the node may have begun to replace the run of records that starts at *first_sequence*."""
        header = decode_header(self.mapped_header[:])
        return header is None or header.first_sequence != first_sequence

    def is_replaced(self) -> bool:
        """Return whether the node has stopped publishing, or has switched to another LMDB file."""
        if not self.is_publisher_alive():
            return True
        header, tree = decode_header(self.mapped_header[:]), self._tree
        return header is not None and tree is not None and tree[0][0] != header.generation

    def read_value(self, offset: int, size: int, checksum: int) -> bytes:
        """Return the large value that a record refers to.

        Raises:
            Unreadable: the value is only partly visible, or the node has overwritten it.
        """
        value = files.pread(self._values_fd, size, offset)
        if len(value) != size or crc32(value) != checksum:
            raise Unreadable
        return value

    def _tree_for(self, header: Header) -> MappedTree:
        version = header.generation, header.transaction
        if self._tree is None or self._tree[0] != version:
            self._tree = None
            fd = files.open_file(f"state.{header.generation}/data.mdb", os.O_RDONLY, dir_fd=self._directory_fd)
            try:
                self._tree = version, MappedTree(fd, header.transaction, header.checksum_seed)
            except ValueError:
                raise Unreadable from None  # The file is empty.
            finally:
                os.close(fd)
        return self._tree[1]


class _PublishedState:
    """A ``StateReader`` that reads single keys from one state that the node has published in a file.

    *encoded* is the file's header at the time of that state. A read never mixes states: it raises ``Unreadable``
    if *changes* or *tree* has changed.
    """

    __slots__ = (
        "_cache",
        "_lease_ends_at",
        "_number",
        "_subscription",
        "_version",
        "changes",
        "clock_offset",
        "cluster_time",
        "encoded_header",
        "first_sequence",
        "is_linearizable",
        "is_publisher_alive",
        "mapped_header",
        "revision",
        "tree",
    )

    def __init__(
        self, subscription: _Subscription, encoded: bytes, header: Header, changes: _Changes, tree: MappedTree
    ) -> None:
        self.is_publisher_alive = subscription.is_publisher_alive
        self.mapped_header, self.encoded_header = subscription.mapped_header, encoded
        self.is_linearizable, self.revision = header.is_linearizable, header.revision
        self.cluster_time, self.clock_offset = header.cluster_time, header.clock_offset
        self.changes, self.tree, self._subscription = changes, tree, subscription
        self._version, self.first_sequence = changes.version, header.first_sequence
        self._cache: dict[bytes, bytes | None] = {}
        self._number, self._lease_ends_at = header.number, 0

    def is_leased(self) -> bool:
        """Return whether the node's lease makes this state linearizable now."""
        now = boot_clock_ns()
        if now >= self._lease_ends_at:
            self._lease_ends_at = self._subscription.read_lease(self._number)
        return now < self._lease_ends_at

    def get(self, key: bytes) -> bytes | None:
        """Return the record of a user's key."""
        record = self.read(key)
        if (
            record is not None
            and self.clock_offset
            and is_expired(record, boot_clock_ns() + self.clock_offset)
            and not is_expired(record, self.cluster_time)
        ):
            raise Unreadable  # The node has yet to record the time, for example after a suspend.
        return record

    def read(self, key: bytes) -> bytes | None:
        """Return any record, without checking its expiry."""
        changes = self.changes
        if key not in changes.records:  # Keys are only added, so it was not there earlier either.
            return self.tree.get(key)
        value = changes.records[key]
        if changes.version != self._version:
            raise _Superseded
        if isinstance(value, list):
            return self._read_value(*value)
        return value

    def _read_value(self, offset: int, size: int, checksum: int) -> bytes:
        value = self._subscription.read_value(offset, size, checksum)
        # The checksum alone cannot tell values apart: it is equal for all that end with their own CRC-32.
        if self.mapped_header[:] != self.encoded_header and self._subscription.has_rewritten(self.first_sequence):
            raise Unreadable
        return value

    def get_cached(self, key: bytes) -> bytes | None:
        try:
            return self._cache[key]
        except KeyError:
            value = self.read(key)
        if len(self._cache) < CACHED_KEYS_MAX:
            self._cache[key] = value
        return value

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> NoReturn:
        raise Unreadable


class _QueryState(DirectQueryState):
    """The ``StateReader`` of one query on *state*. It adds scans. *lock* is the reader's lock."""

    def __init__(self, state: _PublishedState, lock: Lock, records_max: int) -> None:
        now = boot_clock_ns() + state.clock_offset if state.clock_offset else 0
        super().__init__(state.cluster_time, now, records_max)
        self._state, self._lock = state, lock
        self._deletions = 0

    @property
    def passed_deletions(self) -> bool:
        """Whether most records so far were deletions, which the next checkpoint removes."""
        return 2 * self._deletions > self._records

    def get(self, key: bytes) -> bytes | None:
        return self._checked(key, self._state.read(key))

    def get_cached(self, key: bytes) -> bytes | None:
        return self._state.get_cached(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        state = self._state
        if self._lock.locked():  # See ``MappedReader._catch_up``.
            raise Unreadable
        with self._lock:
            keys = state.changes.first_keys(start, stop, reverse, self._records_max + 1)  # More than it may read.
        batches = state.tree.batches(start, stop, reverse)
        if not keys:
            return chain.from_iterable(map(self._checked_batch, batches))
        changes = zip(keys, map(state.read, keys), strict=True)
        return self._checked_changes(merge_changes(changes, chain.from_iterable(batches), reverse))

    def _checked_batch(self, items: list[tuple[bytes, bytes]]) -> Iterable[tuple[bytes, bytes]]:
        return items if self._count_plain([record for _, record in items]) else self._checked_changes(items)

    def _checked_changes(self, found: Iterable[KeyChange]) -> Iterator[tuple[bytes, bytes]]:
        check = self._checked
        for key, stored in found:
            if (record := check(key, stored)) is not None:
                yield key, record
            else:
                self._deletions += 1
