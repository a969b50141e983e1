"""Periodic tasks: ``Queue.periodic`` adds a job for each slot, and that job enqueues a run.

The mark of a schedule belongs to its queue, and a deployment may change that queue. The schedule's record therefore
lists its queues, so that the new one continues from the marks of the others. While old and new workers overlap, both
queues get a job for each slot, so the record also lists the slots that are done.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from math import inf
from typing import Any, Final

import msgspec

import huton
import huton.sync
from huton._api.queues.slots import parse_slots
from huton._runtime.runs.records import Call, busy_key, schedule_key
from huton._runtime.runs.store import RunStore
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.runtimes import BLOCKING, Runtime, complete
from huton.tasks._worker.application import SCHEDULED, Application, Delivery, Outcome, Schedule
from huton.tasks.task import derive_id

BACKLOG_WARNING_S: Final = 60.0
"""The interval between a worker's warnings about one schedule."""

AHEAD_S: Final = 60.0
"""A slot that lies further in the future stems from a wrong clock, as in ``Queue.periodic``."""

QUEUES_MAX: Final = 16
SPANS_MAX: Final = 64
"""How many queues, and spans of slots, a record holds. The oldest one is dropped."""

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class _Record(msgspec.Struct):
    """What is stored about a schedule.

    Attributes:
        run, key: the id of the latest run, and the key that its job has given it.
        queues: the full names of the queues in which workers have run the schedule.
        times: the arguments of ``Queue.periodic`` to which *done* refers.
        done: the first and the last of each span of consecutive slots that are done, in microseconds.
        queue, rule, next_at: for operators: the current queue, the times as text, and the next slot as a timestamp.
    """

    run: str = ""
    key: str = ""
    queues: list[str] = msgspec.field(default_factory=list)
    times: str = ""
    done: list[tuple[int, int]] = msgspec.field(default_factory=list)
    queue: str = ""
    rule: str = ""
    next_at: float | None = None

    @classmethod
    def read(cls, store: RunStore, name: str) -> _Record:
        try:
            return msgspec.json.decode(store.get(schedule_key(name))[0] or b"{}", type=cls)
        except msgspec.DecodeError:  # A damaged record must not stop the schedule.
            return cls()

    def write(self, store: RunStore, name: str) -> None:
        store.bucket.set(schedule_key(name), msgspec.json.encode(self))

    def describe(self, schedule: Schedule, now: float) -> None:
        """Set the fields for operators."""
        every, cron, timezone = map(schedule.times.get, ("every", "cron", "timezone"))
        slot = parse_slots(every, cron, timezone).next_after(int(now * 1e9))
        seconds = every.total_seconds() if isinstance(every, timedelta) else every
        self.rule = f"{cron} {timezone or 'UTC'}" if cron else f"every {seconds:.12g} s"
        self.queue, self.next_at = schedule.queue, slot and slot / 1e9

    def claim(self, slot: int, schedule: Schedule, now: float) -> bool:
        """Record that *slot* is done. Return False if the job of another queue has done it."""
        times = str(sorted(schedule.times.items()))
        spans = [span for span in self.done if span[1] / 1e6 <= now + AHEAD_S]
        if times != self.times:  # The new times may have slots within a span.
            spans = [(last, last) for _, last in spans]
        if any(first <= slot <= last for first, last in spans):
            return len(self.queues) < 2  # One queue repeats a slot only after its mark was reset.
        slots = parse_slots(*map(schedule.times.get, ("every", "cron", "timezone")))
        merged: list[tuple[int, int]] = []
        for first, last in sorted([*spans, (slot, slot)]):
            is_near = merged and slot in (first, merged[-1][1])
            if is_near and (slots.next_after(merged[-1][1] * 1000 + 999) or 0) // 1000 == first:
                merged[-1] = merged[-1][0], last
            else:
                merged.append((first, last))
        self.times, self.done = times, merged[-SPANS_MAX:]
        self.describe(schedule, max(now, (slot + 1) / 1e6))
        return True


class Schedules:
    """The schedules that a worker of *queues* runs.

    Attributes:
        former_queues: the full names of the other queues in which they have run.
    """

    def __init__(self, application: Application, queues: Sequence[str]) -> None:
        self.former_queues: Final[set[str]] = set()
        self._application: Final = application
        self._connection: Final = application.connection
        self._node: Final = self._connection.node()
        self._prefix: Final = f"{self._connection.bucket}/"
        self._started_at: Final = time.time()
        self._waiting: Final = {name: each for name, each in application.schedules().items() if each.queue in queues}
        self._running: Final[list[huton.sync.PeriodicJob]] = []
        self._is_closed = False
        for schedule in self._waiting.values():  # Invalid times must stop the worker, even during an outage.
            parse_slots(*map(schedule.times.get, ("every", "cron", "timezone")))

    def start(self) -> None:
        """Start the schedules that are not running yet. After an error, call it again."""
        for name, schedule in list(self._waiting.items()):
            since = self._join(name, schedule)
            job = _periodic(self._node, self._prefix + schedule.queue, name, schedule, since)
            self._running.append(job.__enter__())
            del self._waiting[name]
            if self._is_closed:
                self.close()
                return

    def close(self) -> None:
        """Stop the schedules, also if another thread is starting them."""
        self._is_closed = True
        for job in self._running:
            job.close()

    def _join(self, name: str, schedule: Schedule) -> datetime:
        """Add the schedule's queue to its record. Return the time up to which its queues have enqueued the slots."""
        own, transact = self._prefix + schedule.queue, partial(self._connection.transact, BLOCKING)
        if not (queues := complete(transact(lambda store: _Record.read(store, name).queues))):
            # Version 0.4 keeps no record, and a queue is listed only once it has had a job.
            queues = [self._prefix + each for each in ("default", *sorted(self._application.queues()))]
            queues += [each for each in self._node.queues() if each.startswith(self._prefix)]
        marks = {
            queue: mark
            for queue in dict.fromkeys([*queues, own])
            if (mark := _periodic(self._node, queue, name, schedule).last_slot()) is not None
        }

        def add(store: RunStore) -> list[str]:
            record = _Record.read(store, name)
            new = [each for each in dict.fromkeys([*marks, own]) if each not in record.queues]
            before = record.queue, record.rule
            record.describe(schedule, store.now)
            if new or before != (record.queue, record.rule):
                record.queues = [*record.queues, *new][-QUEUES_MAX:]
                record.write(store, name)
            return record.queues

        self.former_queues.update(each for each in complete(transact(add)) if each != own)
        valid = [mark for mark in marks.values() if mark.timestamp() <= time.time() + AHEAD_S]
        return max(valid, default=datetime.fromtimestamp(min(self._started_at, time.time()), UTC))


async def enqueue_scheduled(application: Application, delivery: Delivery, runtime: Runtime) -> Outcome:
    """Like ``try_scheduled``, but wait out an outage or a full store."""
    name = delivery.data.removeprefix(SCHEDULED).decode(errors="replace")
    key = derive_id(delivery.key, delivery.token.id)
    attempt = Attempt(application.connection, key, delivery.token, application.log, name=name)
    return await attempt.persist(runtime, partial(try_scheduled, application, delivery, runtime))


async def try_scheduled(application: Application, delivery: Delivery, runtime: Runtime) -> Outcome:
    """Run the job of a slot. This is idempotent. Raises ``LeaseLost``."""
    name = delivery.data.removeprefix(SCHEDULED).decode(errors="replace")
    if (schedule := await runtime.offload(lambda: application.schedules().get(name))) is None:
        return Outcome("postpone", f"this worker does not know the periodic task {name!r}")
    key = derive_id(delivery.key, delivery.token.id)
    slot = await _slot_of(application, delivery, runtime, name, schedule)

    def enqueue(store: RunStore) -> tuple[str, Call]:
        return application.enqueue(store, name, key, None if slot is None else slot / 1e6, spans)

    def change(store: RunStore) -> tuple[tuple[str, Call] | str, bool]:
        """Return the run that this adds or why it adds none, and whether the previous one has yet to start."""
        record = _Record.read(store, name)
        if record.key == key:  # An earlier request has committed without a reply.
            return enqueue(store), False
        if slot is not None and not record.claim(slot, schedule, store.now):
            return "the job of another queue has handled it", False
        previous = store.state(record.run) if record.run else None
        is_unfinished = previous is not None and not previous.is_finished
        if not schedule.overlap and (is_unfinished or store.get(busy_key(record.run)) != [None]):
            record.write(store, name)
            return "its previous run has not finished", False
        added = enqueue(store)
        record.run, record.key = added[0], key
        record.write(store, name)
        return added, is_unfinished and previous is not None and previous.started_at is None

    with ExitStack() as spans:
        added, is_behind = await application.connection.transact(runtime, change, delivery.token)
    if isinstance(added, str):
        application.log.info("the schedule %r skips a slot, because %s", name, added)
        return Outcome("ack")
    if is_behind and (now := time.monotonic()) - application.warned_at.get(name, -inf) > BACKLOG_WARNING_S:
        application.warned_at[name] = now
        advice = "add workers, or set overlap=False to skip such slots"
        application.log.warning("the schedule %r is due again before its last run has started: %s", name, advice)
    application.on_enqueued(*added)
    return Outcome("ack")


async def _slot_of(
    application: Application, delivery: Delivery, runtime: Runtime, name: str, schedule: Schedule
) -> int | None:
    """Return the slot of a job in microseconds, if it has one."""
    slot = None
    if delivery.key == name:  # The queue has skipped later slots for this job, so it stands for the last of them.
        node = await application.connection.node_for(runtime)
        slot = await runtime.call(_periodic(node, delivery.token.name, name, schedule).last_slot)
    else:
        with suppress(ValueError):
            slot = datetime.fromisoformat((delivery.key or "").rpartition("@")[2])
    return None if slot is None or slot.tzinfo is None else (slot - _EPOCH) // timedelta(microseconds=1)


def _periodic(node: Any, queue: str | bytes, name: str, schedule: Schedule, since: datetime | None = None) -> Any:
    # Any: the objects of either ``huton.sync`` or ``huton.aio``
    value, key = SCHEDULED + name.encode(), None if schedule.overlap else name
    return node.queue(queue).periodic(name, value, priority=schedule.priority, key=key, since=since, **schedule.times)
