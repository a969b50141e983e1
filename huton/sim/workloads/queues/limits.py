"""Random commands on a queue with limits, and the promises that each one must keep."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from huton.core.kv.queries import HoldersQuery, LimitsQuery, ReadContext, SlotHoldersQuery, UnblockedJobsQuery
from huton.core.kv.queues.audit import audit_queues
from huton.core.kv.queues.commands import (
    ChangeLimits,
    DeleteJobs,
    PurgeQueue,
    QueueCommand,
    ReviveDeadJobs,
    SettleJobs,
    Settlement,
    TakeJobs,
)
from huton.core.kv.queues.limit_changes import Cool, Declare, Hold, JobSettings, LimitChange, Put, Release, Rules, Start
from huton.core.kv.queues.limiter import ID_BYTES, KEY, RATE, REVOCATION_SINCE, TOTAL, Holder
from huton.core.kv.queues.state import DEAD, DELAYED, LEASED, READY, JobRecord, read_queue
from huton.core.statemachine import StateReader
from huton.sim.options import MS

LIMITED_QUEUE: Final = b"limited"
HOLDERS: Final = 12


def random_limit_command(state: StateReader, draw: Callable[[int], int]) -> QueueCommand:
    """Return a command that is likely to have an effect on *state*. *draw* returns a number below its argument."""

    def pick[T](*options: T) -> T:
        return options[draw(len(options))]

    def change() -> LimitChange:
        holder, limit, key = f"h{draw(HOLDERS)}", pick("a", "a", "a", "a", "b"), pick("x", "x", "y")
        rules, kind = Rules(pick(0, 1, 2), pick(0, 1, 3), pick(0, 0, 1, 2, 20), 600 * MS, not draw(2)), draw(24)
        if kind < 2:
            return Declare(limit, pick(rules, rules, None), pick(0, 0, 0, 200 * MS))
        if kind == 23:
            return Cool(holder, pick(0, 50 * MS, 900 * MS))
        if kind < 10:
            return Hold(holder, limit, key, rules) if kind == 2 else Release(pick(holder, *started), not draw(5))
        settings = JobSettings(400 * MS, pick(1, 3), 0, 50 * MS)
        return Put(holder, limit, key, rules, holder.encode(), settings, pick(0, 0, 1, 80 * MS), pick(0, 0, 2, 5))

    started = [holder.name for holder in _holders(state).values() if holder.has_started]
    leased, choice = _jobs(state, LEASED), draw(200)
    if leased and choice < 90:
        job = pick(*leased)
        if job.holder and choice < 60:
            return ChangeLimits(LIMITED_QUEUE, (Start(job.holder, job.id),))
        action: Any = pick("ack", "retry", "retry", "release", "fail")
        settle = SettleJobs(LIMITED_QUEUE, (Settlement(job.id, job.fence, action),))
        return settle if draw(6) else DeleteJobs(LIMITED_QUEUE, (job.id + draw(3),))
    if choice >= 194:
        return PurgeQueue(LIMITED_QUEUE) if choice == 199 else ReviveDeadJobs(LIMITED_QUEUE)
    if choice % 3 == 0:
        return TakeJobs(LIMITED_QUEUE, 4)
    return ChangeLimits(LIMITED_QUEUE, tuple([change() for _ in range(pick(1, 3, 6))]))


class LimitPromises:
    """Follows the commands on ``LIMITED_QUEUE`` from *state* on. It counts slots and starts itself."""

    def __init__(self, state: StateReader) -> None:
        queue = read_queue(state, LIMITED_QUEUE)
        self._holders = _holders(state)
        self._rules = {} if queue is None else {limit.name: limit.rules for limit in queue.limiter.limits.stored()}
        self._places: dict[str, tuple[str, str]] = (
            {}
            if queue is None
            else {name: (queue.limiter.limit(holder.limit).name, holder.key) for name, holder in self._holders.items()}
        )
        self._started = {name: None for name, holder in self._holders.items() if holder.has_started}
        self._early_slots = _unused_slots(self._holders)  # These may date from before ``REVOCATION_SINCE``.
        self._ready = [job.id for job in _jobs(state, READY)]
        self._closed_until: dict[str, int] = {}
        self._starts: dict[str, list[tuple[int, str]]] = {}

    def follow(self, command: object, state: StateReader, now: int, version: int) -> list[str]:
        """Return the promises that *command* has broken. It has succeeded at the time *now*, and has left *state*."""
        if isinstance(command, PurgeQueue) and read_queue(state, LIMITED_QUEUE) is None:
            self._rules, self._closed_until, self._starts = {}, {}, {}
        changes = command.changes if isinstance(command, ChangeLimits) else ()
        problems = [*audit_queues(state), *[problem for change in changes for problem in self._apply(change, now)]]
        before, self._holders = self._holders, _holders(state)
        if sorted(self._started) != [name for name, holder in self._holders.items() if holder.has_started]:
            problems.append(f"expected the started holders {sorted(self._started)}, got {self._holders}")
        problems += self._check_revocations(command, changes, state, version)
        return [*problems, *self._check_order(before, changes, state), *self._check_queries(ReadContext(state, now))]

    def _check_queries(self, context: ReadContext) -> Iterator[str]:
        holders = self._holders.values()
        limits, _ = LimitsQuery(LIMITED_QUEUE).evaluate(context)
        if sum(each.blocked for each in limits) != sum(bool(each.wait_queue) for each in holders):
            yield f"the limits {limits} miscount their blocked jobs"
        listed, _ = SlotHoldersQuery(LIMITED_QUEUE).evaluate(context)
        names = tuple([each.name for each in holders if each.slots[KEY] or each.slots[TOTAL]])
        if sorted(listed, key=lambda each: each.name) != HoldersQuery(LIMITED_QUEUE, names).evaluate(context):
            yield f"expected the holders {names}, got {listed}"
        ids, _ = UnblockedJobsQuery(LIMITED_QUEUE).evaluate(context)
        expected = [job.id for each in (READY, DELAYED, LEASED, DEAD) for job in _jobs(context.state, each)]
        if ids != sorted(expected, reverse=True):
            yield f"expected the unblocked jobs {expected}, got {ids}"

    def _apply(self, change: LimitChange, now: int) -> Iterator[str]:
        if isinstance(change, Declare):
            if change.rules is not None and change.rules != self._rules.get(change.limit):
                self._rules[change.limit], self._starts[change.limit] = change.rules, []
            if change.limit in self._rules:
                self._closed_until[change.limit] = now + change.closed_for
        elif isinstance(change, Release):
            self._started.pop(change.holder, None)
        elif isinstance(change, Start):
            if self._is_ignored(change):
                return
            yield from self._check_start(change.holder, now)
        elif not isinstance(change, Cool):
            self._rules.setdefault(change.limit, change.rules)
            self._places[change.holder] = change.limit, change.key
        if isinstance(change, Start | Hold):
            self._started[change.holder] = None

    def _is_ignored(self, start: Start) -> bool:
        """Return whether *start* comes late, for a job that is blocked again. A limit without slots accepts that."""
        rules, holder = self._rules[self._places[start.holder][0]], self._holders.get(start.holder)
        return holder is not None and bool(holder.wait_queue) and not (rules.per_key or rules.total or rules.starts)

    def _check_start(self, holder: str, now: int) -> Iterator[str]:
        limit, key = self._places[holder]
        rules, starts = self._rules[limit], self._starts.setdefault(limit, [])
        keys = [self._places[each][1] for each in self._started if self._places[each][0] == limit]
        is_full = 0 < rules.total <= len(keys) or 0 < rules.per_key <= keys.count(key)
        if holder not in self._started and (is_full or now < self._closed_until.get(limit, 0)):
            yield f"{holder} starts although its limit is closed or full: {rules}, with the keys {keys}"
        recent = [at for at, other in starts if at > now - rules.period and (other == key or not rules.is_rate_per_key)]
        if 0 < rules.starts <= len(recent):
            yield f"{holder} exceeds the rate of {rules}, after starts at {recent}"
        starts.append((now, key))

    def _check_order(
        self, before: dict[str, Holder], changes: Sequence[LimitChange], state: StateReader
    ) -> Iterator[str]:
        changed = [change.holder for change in changes if not isinstance(change, Declare)]
        released = [change.holder for change in changes if isinstance(change, Release)]
        waiting = [each for name, each in self._holders.items() if each.wait_queue and each == before.get(name)]
        # Such a holder returns to an earlier stage when its turn comes, and may be back by the end of the command.
        waiting = [each for each in waiting if not self._is_in_overfull_pool(each, before)]
        delayed = [job.at for job in _jobs(state, DELAYED) if job.holder and self._holders[job.holder].position is None]
        for name, holder in self._holders.items():
            old = before.get(name)
            if old is not None and old.position is not None:
                if holder.position != old.position and name not in released:
                    yield f"{name} has lost its position"
            elif holder.position is not None and delayed and _due_time(holder, state) > min(delayed) + MS:
                may_be_replaced = holder.position <= MS and name in changed  # ``_due_time`` then reads a newer job.
                if not may_be_replaced:
                    yield f"{name} has a position ahead of an overdue job"
            for other in () if name in changed and (holder.has_started or changed.count(name) > 1) else waiting:
                has_gained = other.wait_queue in holder.slots and (old is None or other.wait_queue not in old.slots)
                if has_gained and _rank(other, other.wait_queue) < _rank(holder, other.wait_queue):
                    yield f"{holder} has overtaken {other}"

    def _is_in_overfull_pool(self, holder: Holder, before: dict[str, Holder]) -> bool:
        """Return whether a ``Hold``, in this command or an earlier one, may have taken an unused slot of *holder*."""
        rules = self._rules[self._places[holder.name][0]]
        for stage, size in () if holder.has_started else ((KEY, rules.per_key), (TOTAL, rules.total)):
            if (pool := holder.slots[stage]) and size:
                earlier = {name for name, each in before.items() if pool in each.slots}
                started = {name for name, each in self._holders.items() if each.has_started and pool in each.slots}
                if len(earlier) > size or started - earlier:
                    return True
        return False

    def _check_revocations(
        self, command: object, changes: Sequence[LimitChange], state: StateReader, version: int
    ) -> Iterator[str]:
        """An unused slot goes to a more urgent job, but to no other, and only from ``REVOCATION_SINCE`` on."""
        if (queue := read_queue(state, LIMITED_QUEUE)) is None:
            return
        unused = _unused_slots(self._holders)
        changed = [each.holder for each in changes if not isinstance(each, Declare)]
        self._early_slots = [each for each in unused if version < REVOCATION_SINCE or each in self._early_slots]
        for name, pool in unused:
            holder, limit = self._holders[name], queue.limiter.limit(pool[:ID_BYTES])
            if (name, pool) not in self._early_slots and not (limit.closed_until or limit.cursor):
                for other in self._holders.values():
                    if other.wait_queue == pool and other.priority > holder.priority:
                        yield f"{holder} holds up {other}"
        top_priority = max([each.priority for each in self._holders.values()], default=0)
        was_ready, self._ready = self._ready, [job.id for job in _jobs(state, READY)]
        if isinstance(command, SettleJobs):  # A late settlement sends a ready job through the limiter again.
            return
        for name, holder in self._holders.items():
            is_blocked_again = holder.wait_queue and holder.job in was_ready and name not in changed
            if is_blocked_again and (version < REVOCATION_SINCE or holder.priority >= top_priority):
                yield f"{holder} has lost a slot"


def _unused_slots(holders: dict[str, Holder]) -> list[tuple[str, bytes]]:
    """Return the name of the holder and the pool of each slot of a total or a rate that no start has used."""
    return [
        (name, holder.slots[stage])
        for name, holder in holders.items()
        for stage in (TOTAL, RATE)
        if holder.slots[stage] and not (stage == TOTAL and holder.has_started)
    ]


def _due_time(holder: Holder, state: StateReader) -> int:
    """Return the time that the new position of *holder* stands for.

    New positions start at 1, even for the jobs of a restored backup that were due before time 0.
    """
    queue, position = read_queue(state, LIMITED_QUEUE), holder.position or 0
    job = None if queue is None or position > MS else queue.get(holder.job)
    return position if job is None else job.at


def _rank(holder: Holder, pool: bytes) -> tuple[int, int]:
    return 0 if pool[ID_BYTES] == KEY else -holder.priority, holder.position or 0


def _holders(state: StateReader) -> dict[str, Holder]:
    queue = read_queue(state, LIMITED_QUEUE)
    return {} if queue is None else {holder.name: holder for holder in queue.limiter.holders.stored()}


def _jobs(state: StateReader, job_state: int) -> list[JobRecord]:
    queue = read_queue(state, LIMITED_QUEUE)
    return [] if queue is None else list(map(queue.get_indexed, queue.index(job_state).keys()))
