"""Periodic jobs: a background task that enqueues one job for each slot of a schedule.

Any number of processes may run the same schedule, and they need no leader. The cluster stores a *mark* for each
schedule: the last slot that was enqueued, or at first the time at which the schedule started. The command that adds a
job also moves the mark, and has no effect unless its slot is later than the mark. So a slot is enqueued once, however
often it is submitted.

A mark in the future means that a clock is or was wrong. If it still moves, another process is running the schedule by
its own clock. If it has missed its next slot, that clock has been corrected, so the mark is reset. Two further marks
record which future mark was seen and since when, because a process may run only for a moment.
"""

from __future__ import annotations

import hashlib
import logging
from contextlib import suppress
from datetime import UTC, datetime, timedelta  # noqa: TID251  # reads no clock
from types import TracebackType
from typing import Final, Literal

import msgspec
import trio

from huton._api.queues.arguments import check_name
from huton._api.queues.slots import SECOND_NS, AwareDatetime, Slots, format_slot
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.lock_lease import TRANSIENT_ERRORS
from huton._runtime.backend.submit import require_version, submit
from huton._runtime.eventloop.interrupts import protected_methods
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.public import public
from huton._util.system.loggers import get_logger
from huton.core.kv.limits import check_integer, describe_value
from huton.core.kv.queries import MarkQuery
from huton.core.kv.queues.commands import CreateMark, DeleteMark, PutJobs
from huton.core.kv.queues.fields import QUEUE_NAME_BYTES_MAX, QUEUES_SINCE
from huton.core.kv.results import ChangeResult, PutResult
from huton.errors import HutonError, InvalidRequest

log: Final = get_logger("huton.queues")

CATCH_UP_MAX: Final = 1_000
"""The highest number of missed slots that a schedule can enqueue after an outage."""

LATE_NS: Final = 60 * SECOND_NS
"""With ``catch_up=0``, a slot is skipped once it is this late. A mark this far in the future means a wrong clock."""

SLEEP_NS_MAX: Final = 10 * SECOND_NS
"""The task reads the wall clock at least this often, because the clock may be set while the task sleeps."""

RETRY_NS: Final = SECOND_NS


@public("huton")
@protected_methods
class PeriodicJob:
    """Enqueues a job for each slot of a schedule, for the duration of its block. Returned by ``Queue.periodic``.

    Entering the block can raise ``NotUpgraded``, ``PermissionDenied`` or ``Closed``. Outages, and all later errors, are
    logged to the logger ``huton.queues``, and the schedule tries again.
    """

    def __init__(
        self,
        backend: NodeBackend,
        name: str | bytes,
        put: PutJobs,
        slots: Slots,
        catch_up: int,
        *,
        since: datetime | None,
    ) -> None:
        self._backend = backend
        self._put = msgspec.structs.replace(put, schedule=check_name("schedule name", name, QUEUE_NAME_BYTES_MAX))
        self._slots = slots
        self._catch_up = check_integer("catch_up", catch_up, 0, CATCH_UP_MAX)
        self._since = None if since is None else _parse_since(since, backend.clock.utc())
        self._scope: trio.CancelScope | None = None
        self._started_at = 0
        # This process has dealt with all slots up to this wall-clock time. None until it has read the mark.
        self._done_until: int | None = None
        self._is_paused = False

    def __repr__(self) -> str:
        return f"<huton {self._label}>"

    @property
    def _label(self) -> str:
        schedule, queue = (name.decode(errors="backslashreplace") for name in (self._put.schedule, self._put.name))
        return f"periodic job {schedule!r} of the queue {queue!r}"

    async def last_slot(self) -> AwareDatetime | None:
        """Return the last slot that any process has enqueued, in UTC. This also works outside the block.

        Before the first slot, return the time at which the schedule started, or None if it has not.
        """
        mark = await self._read_mark()
        return None if mark is None else datetime.fromisoformat(format_slot(mark))

    async def reset(self) -> bool:
        """Make the cluster forget the last slot that was enqueued, and return whether there was one.

        After a host whose clock was far ahead has enqueued a future slot, this resumes the schedule at once. Otherwise
        the schedule resumes by itself, after one interval and up to a minute.
        """
        return (await submit(self._backend, DeleteMark(self._put.name, self._put.schedule), ChangeResult)).changed

    def close(self) -> None:
        """Stop the schedule in this process, as leaving the block does. Enqueued jobs remain. Idempotent."""
        if self._scope is not None:
            self._scope.cancel()
            self._scope = None

    async def __aenter__(self) -> PeriodicJob:
        self._backend.guard.check_task()
        if self._scope is not None:
            raise InvalidRequest(f"the {self._label} is already running: leave its block first")
        self._scope = scope = trio.CancelScope()
        self._started_at, self._done_until = self._backend.clock.utc(), None
        try:
            with suppress(*TRANSIENT_ERRORS):
                after = await self._resume()
                # A worker with ``burst=True`` must find the due slots. The task retries after an error, and logs it.
                with suppress(HutonError):
                    self._done_until = await self._enqueue_slots(after)
            self._backend.start_soon(self._run, scope)
        except BaseException:
            self._scope = None
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False

    async def _run(self, scope: trio.CancelScope) -> None:
        """Enqueue slots until *scope* is cancelled or the node is closed. A node's background task must not raise."""
        clock, last_error = self._backend.clock, None
        with scope:
            while True:
                try:
                    self._done_until = await self._enqueue_slots(await self._resume())
                    slot, last_error = self._slots.next_after(self._done_until), None
                    delay_ns = SLEEP_NS_MAX if slot is None else min(slot - clock.utc(), SLEEP_NS_MAX)
                    if self._is_paused:
                        delay_ns = RETRY_NS
                except Closed, trio.ClosedResourceError:
                    return
                except Exception as error:
                    if type(error) is not last_error:
                        level = logging.WARNING if isinstance(error, TRANSIENT_ERRORS) else logging.ERROR
                        log.log(level, "cannot enqueue the %s, and will try again: %s", self._label, error)
                    delay_ns, last_error = RETRY_NS, type(error)
                await clock.sleep_until(clock.now() + max(0, delay_ns))

    async def _resume(self) -> int:
        """Return the time after which slots remain to be enqueued."""
        if self._done_until is None:
            await require_version(self._backend, QUEUES_SINCE)
            mark, start = await self._read_mark(), self._started_at if self._since is None else self._since
            if mark is None and self._backend.data_version >= CreateMark.since:
                # Without a mark, a program that never runs at the time of a slot would never enqueue one.
                create = CreateMark(self._put.name, self._put.schedule, start)
                await submit(self._backend, create, ChangeResult)
            self._done_until = start if mark is None else max(mark, self._since or 0)
        return self._done_until

    async def _enqueue_slots(self, after: int) -> int:
        """Enqueue the due slots that are later than *after*. Return the time up to which all slots are dealt with."""
        now = self._backend.clock.utc()
        if not self._catch_up:
            after = max(after, now - LATE_NS)
        if after <= now + LATE_NS and not self._slots.latest(after, now, 1):
            self._is_paused = False
            return now
        # The read only saves writes. The state machine compares each slot with the mark again.
        mark, after = await self._read_mark(), min(after, now)
        if mark is not None and mark > now + LATE_NS:
            if (since := await self._recover(mark, now)) is None:
                return mark
            mark, after = None, min(after, since)
        self._is_paused = False
        if due := self._slots.latest(after, now, max(1, self._catch_up)):
            for slot in due:
                if mark is None or slot > mark:
                    key = self._put.key or b"%s@%s" % (self._put.schedule, format_slot(slot).encode())
                    await submit(self._backend, msgspec.structs.replace(self._put, key=key, slot=slot), PutResult)
        return now

    async def _read_mark(self, schedule: bytes | None = None) -> int | None:
        return await self._backend.query(MarkQuery(self._put.name, schedule or self._put.schedule))

    async def _recover(self, mark: int, now: int) -> int | None:
        """Reset *mark*, which lies in the future, if it has stopped. Then return since when it has paused the slots."""
        if not self._is_paused:
            log.warning(
                "the %s is paused until %s, because that slot has been enqueued already: it resumes by itself, "
                "unless a clock is still wrong on this host or another",
                self._label,
                format_slot(mark),
            )
        self._is_paused = True
        if self._backend.data_version < CreateMark.since:
            return None
        queue, digest = self._put.name, hashlib.sha256(self._put.schedule).hexdigest()[:32].encode()
        seen_name, since_name = b"\0seen " + digest, b"\0since " + digest
        seen, since = await self._read_mark(seen_name), await self._read_mark(since_name)
        if seen != mark or since is None or since > now + LATE_NS:
            for name, value in ((since_name, now), (seen_name, mark)):
                await submit(self._backend, DeleteMark(queue, name), ChangeResult)
                await submit(self._backend, CreateMark(queue, name, value), ChangeResult)
            return None
        interval = (self._slots.next_after(mark) or mark) - mark
        if now - since < interval + min(max(interval, SLEEP_NS_MAX // 2), LATE_NS):
            return None
        # Only the process that deletes this record resets the schedule. Another could repeat the first slot.
        if not (await submit(self._backend, DeleteMark(queue, seen_name), ChangeResult)).changed:
            return None
        await self.reset()
        await submit(self._backend, CreateMark(queue, self._put.schedule, since), ChangeResult)
        await submit(self._backend, DeleteMark(queue, since_name), ChangeResult)
        log.warning("the %s has resumed", self._label)
        return since


def _parse_since(since: object, now: int) -> int:
    """Return the last nanosecond of the microsecond *since*, because ``last_slot`` rounds down."""
    if not isinstance(since, datetime) or since.utcoffset() is None:
        raise InvalidRequest(f"since is {describe_value(since)}: expected a datetime with a time zone")
    time_ns = (since - datetime.fromtimestamp(0, UTC)) // timedelta(microseconds=1) * 1000
    if not 0 <= time_ns <= now + LATE_NS:
        raise InvalidRequest(f"since is {since.isoformat()}: expected a time between 1970 and now")
    return time_ns + 999
