"""Stores memoized results, and decides which caller computes a missing one.

The caller that computes a result holds a lock, and first writes a *marker* key next to the result's key. It stores the
result in a transaction that requires both the lock and the unchanged marker. Invalidation deletes the marker together
with the result, so a computation that began before an invalidation cannot store its result afterwards.

An uncontended miss takes two writes. One acquires the lock and writes the marker, and the other stores the result and
releases the lock. Before data version 11, these are four writes.

If the function fails or its result does not fit, the callers that waited for it stop waiting for each other. Otherwise
the last of them would wait for as many failures as there are callers.

A computation may hang while its lock is still renewed, so it *steps aside* after a while: it releases the lock, and
continues. The next caller keeps its marker, so whichever of them finishes first stores the result. A marker is older
than every computation that relies on it, which is all that invalidation needs.

Except for ``ResultStore.try_get``, everything in this module runs in the node's event loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Final
from weakref import WeakValueDictionary

import attrs
import trio

from huton._api.codecs import NO_CODEC
from huton._api.iteration import AsyncPageIterator, page_query, read_page
from huton._api.locks import Lock, LockAcquisition
from huton._runtime.backend.fencing import fencing_condition
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.lock_lease import LockLease
from huton._runtime.backend.parts import check_fits, read_value, write_parts
from huton._runtime.backend.submit import put, submit, submit_transaction
from huton._runtime.backend.write_behind import PENDING_MAX, VALUE_BYTES_MAX
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._util.text import quote_bytes
from huton.core.kv.commands import (
    ChangeResult,
    Delete,
    DeleteResult,
    Expire,
    SetWithOptions,
    TransactionCommand,
    check_value,
)
from huton.core.kv.conditions import AtRevision, Condition
from huton.core.kv.queries import EntryQuery, ValueQuery
from huton.errors import (
    CommandFailed,
    HutonError,
    InvalidRequest,
    LockLost,
    LockTaken,
    NoLeader,
    NotUpgraded,
    OutcomeUnknown,
    Overloaded,
    ReadOnly,
    RequestError,
    StorageFull,
    WrongType,
)

MARKER_SUFFIX: Final = b":computing"

UNLOCKED: Final = b"0"
"""The value of the marker of a caller that computes without the lock. Other markers are empty."""

MARKER_TTL_NS: Final = 24 * 3600 * 10**9
"""When the marker of a crashed caller expires. A computation that takes longer does not store its result."""

DELETE_BATCH: Final = 2000
"""How many keys ``ResultStore.invalidate`` deletes in one write."""

TAKEOVERS_MAX: Final = 2
"""A caller without a timeout waits for this many times ``takeover_after``, and then computes the result itself."""

OUTAGE_ERRORS: Final = (NoLeader, OutcomeUnknown)

PROBE_INTERVAL_S: Final = 0.5
"""The pause between the background reads that detect the end of an outage."""

_running: Final[WeakValueDictionary[tuple[ThreadGuard, bytes], Computation]] = WeakValueDictionary()
"""The computations that hold or wait for a lock, by their node's guard and the lock's name.

Other callers in the same process wait here, so that each process takes only one place in the lock's queue.
"""


@attrs.frozen
class ResultStore:
    """The results in the bucket named *bucket*. The later attributes are validated arguments of ``memoize``."""

    backend: NodeBackend
    bucket: bytes
    ttl_ns: int | None
    lease_ns: int
    timeout: float | None
    takeover_s: float
    fail_open: bool
    staleness_ns: int = 0

    @property
    def is_bypassed(self) -> bool:
        """Whether calls compute at once. Otherwise, each of them would first wait for a request to time out."""
        return self.fail_open and self.backend.held_leases.is_cache_down

    def note_outage(self, key: bytes) -> None:
        """With ``fail_open``, bypass the cache until *key* can be read."""
        if self.fail_open and not self.is_bypassed:
            self.backend.held_leases.is_cache_down = True
            self.backend.start_soon(self._probe, key)

    async def _probe(self, key: bytes) -> None:
        try:
            with suppress(HutonError, trio.ClosedResourceError):
                while True:
                    with suppress(*OUTAGE_ERRORS):
                        await self.backend.query(ValueQuery(self.bucket, key))
                        return
                    await trio.sleep(PROBE_INTERVAL_S)
        finally:
            self.backend.held_leases.is_cache_down = False

    def try_get(self, key: bytes) -> object:
        """Return the result at *key* as bytes, if it exists and can be read without waiting."""
        try:
            if self.staleness_ns:
                return self.backend.try_get_recent(self.bucket, key, self.staleness_ns)
            return self.backend.try_get(self.bucket, key, None)
        except WrongType:  # The result is stored in parts.
            return None

    async def invalidate(self, prefix: bytes, key_length: int) -> None:
        """Delete the results whose keys have *prefix* and *key_length*, and keep running computations from storing."""
        batch: list[bytes] = []
        query = page_query(self.bucket, NO_CODEC, prefix, start=None, stop=None, reverse=False, keys_only=True)
        async for found in AsyncPageIterator(partial(read_page, self.backend), query, itemgetter(0)):
            key = found.removesuffix(MARKER_SUFFIX)
            # A marker may be replaced by its result before the batch is written, so always delete both.
            if len(key) == key_length:
                batch += (key, key + MARKER_SUFFIX)
            if len(batch) >= DELETE_BATCH:
                await self._delete(batch)
                batch = []
        if batch:
            await self._delete(batch)

    async def _delete(self, keys: list[bytes]) -> None:
        await submit(self.backend, Delete(self.bucket, tuple(keys)), DeleteResult)


class Computation:
    """One attempt by *caller*, a thread or task, to get the result at *key*.

    The caller runs ``begin``, then ``save`` if it had to compute the result, and in every case ``end``.

    Args:
        unreadable: a stored result that the caller cannot decode, and that therefore counts as missing.

    Attributes:
        has_failed: set by the caller if the attempt raised an exception, as opposed to being cancelled.
        refusal: why the result is not stored, for example if it is too large or the cache is bypassed.
    """

    def __init__(self, store: ResultStore, key: bytes, caller: object, unreadable: bytes | None) -> None:
        self.has_failed = False
        self.refusal: RequestError | None = None
        self._unreadable: Final = unreadable
        self._is_unlocked = self._has_unlocked_marker = False
        self._has_timed_out = False
        self._store: Final = store
        self._bucket: Final = store.bucket
        self._backend: Final = store.backend
        self._key: Final = key
        self._marker: Final = key + MARKER_SUFFIX
        self._caller = caller
        self._is_saving_behind = False
        self._save_error: Exception | None = None
        self._lock_name: Final = b"memoize/%b/%b" % (store.bucket, key)
        self._lock: Lock | None = None
        self._lease: LockLease | None = None
        self._guard: ThreadGuard | None = None
        self._marker_revision = 0
        self._marker_written: trio.Event | None = None
        self._has_result = False
        self._has_ended = self._is_saving = False
        self._stepped_aside: Final = trio.Event()

    async def begin(self) -> bytes | None:
        """Return the stored result, possibly after waiting for another caller. Return None if the caller must compute.

        Raises:
            LockTaken: another caller is still computing at the end of the timeout.
            InvalidRequest: the caller would wait for itself.
            RequestError: the cluster does not reply.
        """
        try:
            return await self._get_or_claim()
        except OUTAGE_ERRORS as error:
            if not self._store.fail_open:
                raise
            self._store.note_outage(self._marker)
            self.refusal = error.with_traceback(None)
            self._step_aside()
            return None

    async def _get_or_claim(self) -> bytes | None:
        self._check_bypass()
        started = self._backend.clock.now()
        data = await self._read()
        failed: Computation | None = None
        while data is None and (other := _running.get((self._backend.guard, self._lock_name))) is not None:
            if other._caller is self._caller:
                raise InvalidRequest(
                    f"the memoized call {quote_bytes(self._key)} calls itself with the same arguments, "
                    "and would wait for its own result"
                )
            if failed is not None:
                self.refusal = failed.refusal
                return None
            with trio.move_on_after(self._remaining_s(started)):
                await other._stepped_aside.wait()
            if not other._stepped_aside.is_set():
                if self._store.timeout is not None:
                    raise self._timeout_error()
                return await self._read()
            self._check_bypass()
            if (other.has_failed and not other._has_timed_out) or other.refusal is not None:
                failed = other
            if other._has_result:
                data = await self._read()
        if data is not None or self._has_ended:
            return data
        try:
            return await self._claim(started, follows_failure=failed is not None)
        except (StorageFull, CommandFailed) as error:
            await self._skip(error)
        except LockLost, Overloaded, ReadOnly:
            pass  # The caller computes a result only for itself.
        return None

    async def _claim(self, started: int, *, follows_failure: bool) -> bytes | None:
        """Become this process's computing caller and write the marker. Return the result instead if it now exists."""
        self._guard = self._backend.guard
        _running[self._guard, self._lock_name] = self
        self._lock = Lock(self._backend, self._lock_name, ttl_ns=self._store.lease_ns, label="memoize", timeout=None)
        try:
            has_waited, is_tired = not follows_failure and await self._acquire(self._lock, started), False
        except LockTaken:
            if self._store.timeout is not None:
                self._has_timed_out = True
                raise self._timeout_error() from None
            has_waited = is_tired = True
        if self._marker_revision:
            self._backend.start_soon(self._step_aside_if_slow, self._lock)
            return None
        data = await self._read()
        self._has_result = data is not None
        if data is not None:
            return data
        # A holder that crashed or stepped aside leaves its empty marker. Any other that left no result may have failed.
        [marker] = await self._backend.query(EntryQuery(self._bucket, (self._marker,)))
        left_revision = marker.mod_revision if marker is not None and marker.value == b"" else 0
        self._is_unlocked = follows_failure or is_tired or (has_waited and not left_revision)
        if left_revision and not follows_failure:
            self._marker_revision = left_revision
        else:
            self._has_unlocked_marker = self._is_unlocked
            await self._write_marker(self._put_marker)
        if self._is_unlocked:
            await self._lock.release()
        self._backend.start_soon(self._step_aside_if_slow, self._lock)
        return None

    async def _step_aside_if_slow(self, lock: Lock) -> None:
        with trio.move_on_after(self._store.takeover_s):
            await self._stepped_aside.wait()
        if not (self._stepped_aside.is_set() or self._is_saving):
            self._is_unlocked = True
            self._step_aside()
            with suppress(trio.ClosedResourceError):
                await lock.release()

    def _step_aside(self) -> None:
        """Let the other callers in this process proceed."""
        if not self._stepped_aside.is_set():
            self._stepped_aside.set()
            if self._guard is not None:
                del _running[self._guard, self._lock_name]

    def _check_bypass(self) -> None:
        if self._store.is_bypassed:
            raise NoLeader("the cluster has no quorum, so the cache is bypassed")

    async def _acquire(self, lock: Lock, started: int) -> bool:
        """Acquire *lock*, and return whether another caller was holding it. Raises ``LockTaken`` after the wait.

        The first request also writes the marker, if neither a result nor a marker exists.
        """
        with suppress(LockTaken):
            await self._write_marker(partial(self._acquire_and_mark, lock))
            return False
        self._lease = await lock._acquire_in_task(
            LockAcquisition(trio.lowlevel.current_task(), self._remaining_s(started))
        )
        return True

    async def _acquire_and_mark(self, lock: Lock) -> None:
        bucket = self._bucket
        both_absent = AtRevision(bucket, self._key, (0,)), AtRevision(bucket, self._marker, (0,))
        mark = TransactionCommand(both_absent, (SetWithOptions(bucket, ((self._marker, b""),), MARKER_TTL_NS),))
        self._lease = await lock._acquire_in_task(LockAcquisition(trio.lowlevel.current_task(), 0, mark))
        if self._lease.transaction_revision == lock.fence:
            self._marker_revision = lock.fence

    async def _put_marker(self) -> None:
        value, lock = (UNLOCKED, None) if self._is_unlocked else (b"", self._lock)
        items = {self._marker: value}
        self._marker_revision = await put(self._backend, self._bucket, items, MARKER_TTL_NS, holding=lock)

    async def _write_marker(self, write: Callable[[], Awaitable[None]]) -> None:
        """Run *write* in the background, so that ``_release`` learns of the marker even if the caller is cancelled."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._has_ended:
            return
        self._backend.guard.check_task()
        self._backend.held_leases.check_open()
        written = trio.Event()
        errors: list[Exception] = [Closed("this node is closed")]

        async def run() -> None:
            try:
                await write()
                errors.clear()
            except Exception as error:
                errors.append(error)
            finally:
                written.set()

        self._backend.start_soon(run)
        self._marker_written = written
        await written.wait()
        if errors:
            raise errors.pop()

    async def save(self, data: bytes) -> None:
        """Store the result *data*, unless the lock was lost, the key was invalidated, or the cluster cannot take it."""
        if self._lock is None or not self._marker_revision:
            return
        unchanged = AtRevision(self._bucket, self._marker, (self._marker_revision,))
        self._is_saving = True
        try:
            self._check_bypass()
            conditions = (unchanged,) if self._is_unlocked else (fencing_condition(self._lock), unchanged)
            self._has_result = await self._write(data, conditions)
            if self._is_unlocked and not self._has_result:
                # Another caller has replaced the marker, so the write did not show whether the result fits.
                with suppress(NotUpgraded):
                    await check_fits(self._backend, self._bucket, len(self._key) + len(data))
        except (NoLeader, Overloaded, OutcomeUnknown) as error:
            self._save_error = error
            if isinstance(error, OUTAGE_ERRORS):
                self._store.note_outage(self._marker)
        except (InvalidRequest, StorageFull, CommandFailed) as error:
            await self._skip(error)

    async def save_behind(self, data: bytes, report: Callable[[Exception | None], None]) -> None:
        """Like ``save``, but in the background if the limits allow it. *report* receives the error, or None.

        The computation ends only after the write, so the other callers wait for the result as usual.
        """

        async def save() -> None:
            try:
                await self.save(data)
            except (HutonError, trio.ClosedResourceError) as error:
                self._save_error = error
            report(self.refusal or self._save_error)

        async def save_and_end() -> None:
            try:
                await save()
            finally:
                self._end()

        writes = self._backend.held_leases.write_behind
        is_over_limit = len(writes.tasks) >= PENDING_MAX or len(data) > VALUE_BYTES_MAX
        if is_over_limit or self._is_unlocked or self._stepped_aside.is_set():
            await save()
        else:
            writes.start_task(self._backend, save_and_end)
            self._is_saving_behind, self._caller = True, None

    async def _write(self, data: bytes, conditions: tuple[Condition, ...]) -> bool:
        """Replace the marker with the result *data* if the *conditions* hold, and return whether they did."""
        backend, name, ttl_ns = self._backend, self._bucket, self._store.ttl_ns
        unmark = Delete(name, (self._marker,))
        with suppress(InvalidRequest):  # The result is too large for one write.
            write = SetWithOptions(name, ((self._key, check_value(data, backend.value_bytes_max)),), ttl_ns)
            transaction = TransactionCommand(conditions, (unmark, write))
            if self._lease is not None and not self._is_unlocked:
                return await self._lease.finish_with(transaction)
            return (await submit_transaction(backend, transaction)).unmet is None
        return await write_parts(backend, name, self._key, data, ttl_ns, conditions=conditions, operations=(unmark,))

    async def _skip(self, error: RequestError) -> None:
        self.refusal = error
        if self._lock is not None and not self._marker_revision:
            await self._lock.release()  # Other processes would wait for a result that will not be stored.
        if self._unreadable is not None:
            with suppress(RequestError):
                await self._store._delete([self._key])

    def end(self) -> None:
        """Let the next caller proceed. The lock is released in the background."""
        if not self._is_saving_behind:
            self._end()

    def _end(self) -> None:
        if self._guard is not None and self._guard.is_forked:
            return
        self._has_ended = True
        self._step_aside()
        if self._lock is None:
            return
        may_leave_marker = not self._has_result and (self._marker_revision or self._marker_written is not None)
        if may_leave_marker and self._backend.guard.is_open and not self._store.is_bypassed:
            # Closing the node waits for this task, so that the marker does not outlive the program.
            self._backend.held_leases.write_behind.start_task(self._backend, partial(self._release, self._lock))
        else:
            self._backend.start_soon(self._release, self._lock)

    async def _release(self, lock: Lock) -> None:
        if self._marker_written is not None:
            await self._marker_written.wait()
        with suppress(trio.ClosedResourceError):
            if self._marker_revision and not self._has_result:
                with suppress(RequestError):
                    if not (self.has_failed or self.refusal or self._has_unlocked_marker):
                        await self._confirm_no_successor(lock)
                    delete_marker = Expire(self._bucket, self._marker, 0, None, self._marker_revision)
                    await submit(self._backend, delete_marker, ChangeResult)
            await lock.release()

    async def _confirm_no_successor(self, lock: Lock) -> None:
        """Raise ``LockTaken`` if another caller has taken over, and so relies on this computation's marker."""
        try:
            lock.check()
        except LockLost:
            await lock.release()
            await lock.acquire(timeout=0)

    async def _read(self) -> bytes | None:
        data = await read_value(self._backend, self._bucket, self._key)
        return None if data == self._unreadable else data

    def _remaining_s(self, started: int) -> float:
        timeout = TAKEOVERS_MAX * self._store.takeover_s if self._store.timeout is None else self._store.timeout
        return max(0, timeout - (self._backend.clock.now() - started) / 1e9)

    def _timeout_error(self) -> LockTaken:
        return LockTaken(
            f"another caller is still computing {quote_bytes(self._key)} after {self._store.timeout:g} s of waiting"
        )
