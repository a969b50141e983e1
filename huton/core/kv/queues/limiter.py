"""The limits of a work queue: a *limiter* that a job passes on each move to READY.

Slots belong to a *holder*, which outlives its jobs and has at most one at a time. The limiter gives it the slots that
it lacks in the order below. If a *pool* of slots is full, the job is BLOCKED in that pool's *wait queue*.

    stage       pools                   order of the wait queue     a slot is freed
    admission   one, without slots      position                    -
    key         one for each key        position                    by ``Release``
    total       one                     priority, position          by ``Release``
    rate        either                  priority, position          a cool-down after ``Start``

A holder's *position* is the time at which its first job was due, made unique within the limit. Jobs wait in the
admission queue only while the limit is *closed*, so that a client can add them in any order.

Closing or tightening a limit begins a new *epoch*. A holder that has started keeps its slots. Any other is refused at
``Start``, and waits again at its position. So does one whose pool a ``Hold`` has overfilled.

From data version 12, a slot of the total or the rate is *revocable* until a ``Start`` or a ``Hold`` uses it. If a job
of a higher priority waits for that pool, the holder that ranks last loses the slot, and those of later stages. It waits
again at its position. If its job is leased, it first gets a refusal at ``Start``. Slots from earlier versions may stay.

    state key, after the queue's prefix     state value
    "g" limit                               a ``Limit``
    "h" name                                a ``Holder``
    "s" pool                                a ``Pool``, unless it is unused
    "c" limit time u64                      the pool of a start that is cooling down, from which a repair restores it
    "a" has-not-started u8 limit key name   empty: the holder has a slot of a key or of the total

A limit and a key appear as digests, and a pool as its limit, stage and key. The index BLOCKED holds all wait queues.
The index TIMERS holds the next due time of each limit, followed by the starts whose slots are cooling down.
The index REVOCABLE holds the revocable slots of each pool, in the order of its wait queue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import msgspec

from huton.core.kv.queues.fields import PRIORITY_MAX, TIME_BIAS
from huton.core.kv.queues.limit_changes import Rules
from huton.core.kv.trees.tree import Tree
from huton.core.statemachine import StateWriter

BLOCKED: Final = 5
TIMERS: Final = 6
"""The numbers of the indexes that only a queue with limits has. The first is also a job's state."""

REVOCABLE: Final = 7
"""The number of the index that such a queue gains from ``REVOCATION_SINCE`` on."""

REVOCATION_SINCE: Final = 12
"""The first data version in which an urgent job takes a slot that another has yet to use."""

ADMISSION: Final = 0
KEY: Final = 1
TOTAL: Final = 2
RATE: Final = 3

ID_BYTES: Final = 8
_ALL_KEYS: Final = bytes(12)
POOL_BYTES: Final = ID_BYTES + 1 + len(_ALL_KEYS)

_DUE: Final = b"\0"
_COOLING: Final = b"\1"

ADVANCE_STEPS_MAX: int = 256
"""A command advances the wait queues by this many steps at most, and revokes as many slots. Sweeps do the rest."""


class Limit(msgspec.Struct, array_like=True):
    """The stored state of a limit. Times are cluster time.

    Attributes:
        is_declared: False if the rules come from a put.
        closed_until: when the limit opens by itself, or 0 if it is open.
        cursor: the wait queues from this pool on may have free slots; b"" if none has.
        due: the time of the limit's entry in TIMERS, or 0.
    """

    name: str
    rules: Rules
    is_declared: bool = False
    closed_until: int = 0
    epoch: int = 0
    last_position: int = 0
    cursor: bytes = b""
    due: int = 0

    def size(self, stage: int) -> int:
        """Return the number of slots in a pool of *stage*, or 0 if there is no bound."""
        rules = self.rules
        return rules.burst if stage == RATE else (0, rules.per_key, rules.total)[stage]


class Holder(msgspec.Struct, array_like=True):
    """The stored state of a holder.

    Attributes:
        slots: for each stage, the pool of its slot, or b"".
        job, priority: those of its job, if it has one.
        wait_queue: the pool for which that job is blocked, or b"".
    """

    name: str
    limit: bytes
    key: str
    slots: list[bytes]
    position: int | None = None
    has_started: bool = False
    epoch: int = 0
    job: int = 0
    priority: int = 0
    wait_queue: bytes = b""

    def wait_queue_key(self) -> bytes:
        """Return the key of the blocked job in the index BLOCKED."""
        band = PRIORITY_MAX - self.priority if self.wait_queue[ID_BYTES] >= TOTAL else 0
        return self.wait_queue + band.to_bytes(2) + _pack_time(self.position or 0) + self.job.to_bytes(8)

    def revocable_keys(self) -> list[bytes]:
        """Return the holder's keys in the index REVOCABLE."""
        pools = filter(None, self.slots[RATE if self.has_started else TOTAL :])
        band = (PRIORITY_MAX - self.priority).to_bytes(2)
        return [pool + band + _pack_time(self.position or 0) + self.name.encode() for pool in pools]

    def listing(self) -> bytes:
        """Return the key that lists the holder of a slot, or b"" if it has none."""
        if not (self.slots[KEY] or self.slots[TOTAL]):
            return b""
        return b"a%c%b%b%b" % (not self.has_started, self.limit, key_digest(self.key), self.name.encode())


class Pool(msgspec.Struct, array_like=True):
    """The number of a pool's slots that are in use, of its waiting jobs, and of the used slots that cool down."""

    used: int = 0
    waiting: int = 0
    cooling: int = 0


@lru_cache(256)
def limit_id(name: str) -> bytes:
    return blake2b(name.encode(), digest_size=ID_BYTES).digest()


@lru_cache(256)
def key_digest(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=len(_ALL_KEYS)).digest()


def _pack_time(time: int) -> bytes:
    return (time + TIME_BIAS).to_bytes(8)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_limit: Final = msgspec.msgpack.Decoder(Limit).decode
_decode_holder: Final = msgspec.msgpack.Decoder(Holder).decode
_decode_pool: Final = msgspec.msgpack.Decoder(Pool).decode


class _Records[T](dict[bytes, T | None]):
    """The records with *prefix* that a command has read. It changes them in place, and deletes one with None."""

    def __init__(self, state: StateWriter, prefix: bytes, decode: Callable[[bytes], T]) -> None:
        self._state, self._prefix, self._decode = state, prefix, decode
        self._stored: dict[bytes, bytes | None] = {}

    def __missing__(self, key: bytes) -> T | None:
        data = self._stored[key] = self._state.get(self._prefix + key)
        record = self[key] = None if data is None else self._decode(data)
        return record

    def stored(self) -> Iterator[T]:
        """Yield all records as they are stored."""
        for _, data in self._state.scan(self._prefix, self._prefix + b"\xff" * 32):
            yield self._decode(data)

    def save(self) -> None:
        for key, record in self.items():
            if record is None:
                if self._stored[key] is not None:
                    self._state.delete(self._prefix + key)
            elif (data := _encode(record)) != self._stored[key]:
                self._state.put(self._prefix + key, data)


class Limiter:
    """The limits of the queue with *prefix*, as one command sees them. End a change with ``advance`` and ``save``.

    Args:
        index: returns an index of the queue for reading.
        index_to_change: likewise, for changing.
    """

    def __init__(
        self, state: StateWriter, prefix: bytes, index: Callable[[int], Tree], index_to_change: Callable[[int], Tree]
    ) -> None:
        self.limits = _Records(state, prefix + b"g", _decode_limit)
        self.holders = _Records(state, prefix + b"h", _decode_holder)
        self.pools = _Records(state, prefix + b"s", _decode_pool)
        self._state, self._prefix = state, prefix
        self._index, self._index_to_change = index, index_to_change
        self._listings: dict[bytes, bytes] = {}  # The stored listings of the holders whose slots have changed.
        self._revocable_keys: dict[bytes, list[bytes]] = {}  # Likewise, their keys in the index REVOCABLE.
        self._pools_to_advance: dict[bytes, None] = {}
        self._contested_pools: dict[bytes, None] = {}  # In these, a waiter may outrank a holder.
        self._changed_timers: dict[bytes, None] = {}
        self._steps_left = self._revocations_left = ADVANCE_STEPS_MAX

    # ------------------------------------------------------------------ limits

    def limit(self, id: bytes) -> Limit:
        limit = self.limits[id]
        assert limit is not None, "the record of a limit is missing"
        return limit

    def is_in_use(self) -> bool:
        """Return whether a job is blocked, a timer is set, or a holder has started."""
        started = self._state.scan(self._prefix + b"a\0", self._prefix + b"a\1")
        return bool(len(self._index(BLOCKED)) or len(self._index(TIMERS)) or any(started))

    def declare(self, name: str, rules: Rules | None, closed_until: int) -> None:
        """Apply a ``Declare``."""
        if rules is not None:
            self._create_limit(name, rules)
        if (limit := self.limits[id := limit_id(name)]) is None:
            return
        before = msgspec.structs.replace(limit)
        limit.closed_until = closed_until
        if rules is not None:
            limit.rules, limit.is_declared = rules, True
        if (limit.rules, closed_until) != (before.rules, before.closed_until):
            limit.epoch += _is_tighter(limit, before)
            limit.cursor, self._changed_timers[id] = b"" if closed_until else id, None

    def restore_limit(self, name: str, rules: Rules, *, is_declared: bool) -> None:
        """Add a limit that is closed until the next sweep, so that its jobs can be restored in any order."""
        self.declare(name, rules, 1)
        self.limit(limit_id(name)).is_declared = is_declared

    def restore_holder(self, name: str, limit: Limit, key: str, position: int | None, *, has_started: bool) -> Holder:
        """Add a holder without a job. Unless it *has_started*, the caller must give it one."""
        holder = self.assign(name, limit.name, key, limit.rules)
        holder.position = position
        if has_started:
            self.hold(holder)
        return holder

    def _create_limit(self, name: str, rules: Rules) -> bytes:
        if self.limits[id := limit_id(name)] is None:
            self.limits[id] = Limit(name, rules)
        return id

    # ------------------------------------------------------------------ holders

    def holder(self, name: str) -> Holder:
        holder = self.holders[name.encode()]
        assert holder is not None, "the record of a holder is missing"
        return holder

    def assign(self, name: str, limit: str, key: str, rules: Rules) -> Holder:
        """Create the holder *name* or move it to *limit* and *key*, and return it. It must be in no wait queue."""
        id = self._create_limit(limit, rules)
        if (holder := self.holders[name.encode()]) is None:
            holder = self.holders[name.encode()] = Holder(name, id, key, [b""] * 4, epoch=self.limit(id).epoch)
        elif (holder.limit, holder.key) != (id, key):
            self.free(holder, KEY, TOTAL, RATE)
            holder.limit, holder.key = id, key
            if holder.has_started:
                self.hold(holder)
        return holder

    def set_job(self, holder: Holder, job: int, priority: int) -> None:
        """Give *holder* its job. It must be in no wait queue."""
        if priority != holder.priority:
            self._note_listing(holder)
            self._contested_pools.update(dict.fromkeys(filter(None, holder.slots)))
        holder.job, holder.priority = job, priority

    def hold(self, holder: Holder) -> None:
        """Mark *holder* as started. It counts in unbounded pools too, because they can get a bound later."""
        self._note_listing(holder)
        holder.has_started = True
        for stage in (KEY, TOTAL):
            if not holder.slots[stage]:
                holder.slots[stage] = pool = self._pool_of(holder, stage)
                self._pool(pool).used += 1

    def may_start(self, holder: Holder) -> bool:
        """Return whether *holder* has all the slots that its limit requires now."""
        limit = self.limit(holder.limit)
        for stage in (KEY, TOTAL, RATE):
            if not holder.slots[stage] and limit.size(stage):
                return False
        return (holder.has_started and not holder.slots[RATE]) or not self._is_outdated(holder, limit)

    def start(self, holder: Holder, now: int) -> None:
        """Apply a ``Start``."""
        self.hold(holder)
        self.spend_rate(holder, now)

    def spend_rate(self, holder: Holder, started_at: int) -> None:
        """If *holder* has a slot of the rate, let that cool down."""
        if pool := holder.slots[RATE]:
            self.free(holder, RATE)
            self.cool(pool, started_at)

    def free(self, holder: Holder, *stages: int) -> None:
        """Free the slots that *holder* has of *stages*."""
        for stage in stages:
            if pool := holder.slots[stage]:
                self._note_listing(holder)
                holder.slots[stage] = b""
                self._free_slot(pool)

    def release(self, holder: Holder) -> None:
        """Delete *holder*, which must be in no wait queue."""
        self.free(holder, KEY, TOTAL, RATE)
        self.holders[holder.name.encode()] = None

    def _is_outdated(self, holder: Holder, limit: Limit) -> bool:
        """Return whether a ``Declare`` or a ``Hold`` has cost *holder* the slots that it has yet to use."""
        for stage in () if holder.has_started else (KEY, TOTAL):
            if (pool := holder.slots[stage]) and 0 < limit.size(stage) < self._pool(pool).used:
                return True
        return holder.epoch != limit.epoch

    def _note_listing(self, holder: Holder) -> None:
        if (name := holder.name.encode()) not in self._listings:
            self._listings[name] = holder.listing()
        if name not in self._revocable_keys:
            self._revocable_keys[name] = holder.revocable_keys()

    # ------------------------------------------------------------------ wait queues

    def arrive(self, holder: Holder, due: int) -> bool:
        """Return whether the job of *holder*, which became *due*, is admitted. Otherwise it is in a wait queue."""
        limit = self.limit(holder.limit)
        if holder.position is None:
            holder.position = limit.last_position = max(due, limit.last_position + 1)
        return self._admit(holder, limit, b"")

    def is_in_wait_queue(self, holder: Holder) -> bool:
        """Return whether *holder* is blocked, unless it lacks only the rate and either has a slot or starts next."""
        if not (wait_queue := holder.wait_queue) or wait_queue[ID_BYTES] != RATE:
            return bool(wait_queue)
        counts = self._pool(wait_queue)
        is_next = counts.used == counts.cooling and self._first_from(BLOCKED, wait_queue)[0] == holder.wait_queue_key()
        return not (is_next or any(holder.slots))

    def leave_wait_queue(self, holder: Holder) -> None:
        self._index_to_change(BLOCKED).remove(holder.wait_queue_key())
        self._pool(holder.wait_queue).waiting -= 1
        holder.wait_queue = b""

    def advance(self) -> list[int]:
        """Give free slots to the heads of their wait queues, and return the jobs that are no longer blocked."""
        admitted: list[int] = []
        for id in list(self._changed_timers):
            self._review_wait_queues(id, admitted)
        while self._pools_to_advance:
            pools, self._pools_to_advance = self._pools_to_advance, {}
            for pool in sorted(pools, key=lambda each: each[ID_BYTES]):
                if not self._advance_wait_queue(self.limit(pool[:ID_BYTES]), pool, admitted):
                    self._review_later(pool)
        return admitted

    def revoke(self) -> Holder | None:
        """Free one slot for a more urgent job, and return its former holder. Repeat ``advance`` and this until None."""
        self._update_revocable()
        while self._contested_pools:
            pool, _ = self._contested_pools.popitem()
            if (holder := self._outranked_holder(pool)) is None:
                continue
            if self._revocations_left > 0:
                self._revocations_left -= 1
                self.free(holder, *range(pool[ID_BYTES], RATE + 1))
                return holder
            self._review_later(pool)
        return None

    def _outranked_holder(self, pool: bytes) -> Holder | None:
        """Return the last holder of a revocable slot, if *pool* is full and its first waiter has a higher priority."""
        stage, counts, limit = pool[ID_BYTES], self._pool(pool), self.limit(pool[:ID_BYTES])
        if stage < TOTAL or not counts.waiting or limit.closed_until or not 0 < limit.size(stage) <= counts.used:
            return None
        index, band = self._index(REVOCABLE), slice(POOL_BYTES, POOL_BYTES + 2)
        last = index.at(end - 1)[0] if (end := index.rank(pool + b"\xff")) else b""
        if last.startswith(pool) and last[band] > self._first_from(BLOCKED, pool)[0][band]:
            return self.holders[last[band.stop + 8 :]]
        return None

    def _update_revocable(self) -> None:
        for name, before in self._revocable_keys.items():
            after = [] if (holder := self.holders[name]) is None else holder.revocable_keys()
            if before != after:
                index = self._index_to_change(REVOCABLE)
                for key in before:
                    index.remove(key)
                for key in after:
                    index.put(key)
        self._revocable_keys.clear()

    def _review_later(self, pool: bytes) -> None:
        """Leave the wait queue of *pool* to a sweep."""
        limit = self.limit(id := pool[:ID_BYTES])
        limit.cursor, self._changed_timers[id] = min(limit.cursor or pool, pool), None

    def _review_wait_queues(self, id: bytes, admitted: list[int]) -> None:
        """Advance the wait queues of a limit from its cursor on."""
        limit = self.limit(id)
        while limit.cursor and self._steps_left > 0:
            pool = self._first_from(BLOCKED, limit.cursor)[0][:POOL_BYTES]
            if not pool.startswith(id):
                limit.cursor = b""
            elif self._advance_wait_queue(limit, pool, admitted):
                limit.cursor = pool + b"\xff"
                self._steps_left -= 1

    def _advance_wait_queue(self, limit: Limit, pool: bytes, admitted: list[int]) -> bool:
        """Return False if the command has no steps left to complete this."""
        counts, size = self._pool(pool), limit.size(pool[ID_BYTES])
        while counts.waiting and not limit.closed_until and not 0 < size <= counts.used:
            if self._steps_left <= 0:
                return False
            self._steps_left -= 1
            self.leave_wait_queue(holder := self.holder(self._first_from(BLOCKED, pool)[1].decode()))
            if self._admit(holder, limit, pool):
                admitted.append(holder.job)
        self._contested_pools[pool] = None
        return True

    def _admit(self, holder: Holder, limit: Limit, head_of: bytes) -> bool:
        """Give *holder* its missing slots, or put it in a wait queue. It has just left that of *head_of*, if any."""
        if self._is_outdated(holder, limit):
            self.free(holder, *((RATE,) if holder.has_started else (KEY, TOTAL, RATE)))
            holder.epoch = limit.epoch
        is_entering = (limit.closed_until or limit.cursor) and not head_of and not any(holder.slots)
        for stage in range(ADMISSION if is_entering else KEY, RATE + 1):
            if holder.slots[stage] or not ((size := limit.size(stage)) or stage == ADMISSION):
                continue
            counts = self._pool(pool := self._pool_of(holder, stage))
            if limit.closed_until or 0 < size <= counts.used or (counts.waiting and pool != head_of):
                holder.wait_queue, self._contested_pools[pool] = pool, None
                counts.waiting += 1
                self._index_to_change(BLOCKED).put(holder.wait_queue_key(), holder.name.encode())
                return False
            if stage != ADMISSION:
                self._note_listing(holder)
                holder.slots[stage] = pool
                counts.used += 1
        return True

    def _pool_of(self, holder: Holder, stage: int) -> bytes:
        is_per_key = stage == KEY or (stage == RATE and self.limit(holder.limit).rules.is_rate_per_key)
        return b"%b%c%b" % (holder.limit, stage, key_digest(holder.key) if is_per_key else _ALL_KEYS)

    def _pool(self, pool: bytes) -> Pool:
        if (counts := self.pools[pool]) is None:
            counts = self.pools[pool] = Pool()
        return counts

    def _free_slot(self, pool: bytes) -> None:
        counts = self._pool(pool)
        counts.used -= 1
        if counts.waiting:
            self._pools_to_advance[pool] = None

    def _first_from(self, index: int, start: bytes) -> tuple[bytes, bytes]:
        tree = self._index(index)
        return tree.at(rank) if (rank := tree.rank(start)) < len(tree) else (b"", b"")

    # ------------------------------------------------------------------ timers

    def cool(self, pool: bytes, started_at: int) -> None:
        """Occupy a slot of *pool* until a cool-down after *started_at*, by the rules that apply then."""
        timers, id = self._index_to_change(TIMERS), pool[:ID_BYTES]
        key = _COOLING + id + _pack_time(started_at)
        if self._first_from(TIMERS, key)[0] == key:  # Each start needs a time of its own.
            started_at = next(self.cooling(id, reverse=True))[0] + 1
        timers.put(_COOLING + id + _pack_time(started_at), pool)
        self._state.put(self.start_key(id, started_at), pool)
        self._pool(pool).used += 1
        self._pool(pool).cooling += 1
        self._changed_timers[id] = None

    def start_key(self, id: bytes, started_at: int) -> bytes:
        return self._prefix + b"c" + id + _pack_time(started_at)

    def cooling(self, id: bytes, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        """Yield the time and the pool of each start of a limit whose slot is cooling down, the oldest first."""
        timers, prefix = self._index(TIMERS), _COOLING + id
        for key, pool in timers.items(timers.rank(prefix), timers.rank(prefix + b"\xff"), reverse=reverse):
            yield int.from_bytes(key[-8:]) - TIME_BIAS, pool

    def fire_timers(self, now: int, count: int) -> None:
        """Open the limits that are due, and end up to *count* cool-downs."""
        timers = self._index_to_change(TIMERS)
        for key in list(timers.keys(0, min(count, timers.rank(_DUE + _pack_time(now + 1))))):
            limit = self.limit(id := key[-ID_BYTES:])
            self._changed_timers[id] = None
            if 0 < limit.closed_until <= now:
                limit.closed_until, limit.cursor = 0, id
            while count and (first := next(self.cooling(id), None)) and first[0] + limit.rules.cool_down <= now:
                timers.remove(_COOLING + id + _pack_time(first[0]))
                self._state.delete(self.start_key(id, first[0]))
                self._pool(first[1]).cooling -= 1
                self._free_slot(first[1])
                count -= 1

    def next_due(self, id: bytes, now: int) -> int:
        """Return when the limit needs ``fire_timers`` and ``advance``, but no earlier than *now*; or 0."""
        limit = self.limit(id)
        times = [now] if limit.cursor else [limit.closed_until] if limit.closed_until else []
        if first := next(self.cooling(id), None):
            times.append(first[0] + limit.rules.cool_down)
        return max(min(times), now, 1) if times else 0

    def save_timers(self, now: int) -> None:
        for id in self._changed_timers:
            limit, due = self.limit(id), self.next_due(id, now)
            if due != limit.due:
                timers = self._index_to_change(TIMERS)
                timers.remove(_DUE + _pack_time(limit.due) + id)
                if due:
                    timers.put(_DUE + _pack_time(due) + id)
                limit.due = due

    def save(self, now: int) -> None:
        """Write the changes, apart from the indexes."""
        self.save_timers(now)
        for name, before in self._listings.items():
            after = b"" if (holder := self.holders[name]) is None else holder.listing()
            if before and before != after:
                self._state.delete(self._prefix + before)
            if after and before != after:
                self._state.put(self._prefix + after, b"")
        for pool, counts in self.pools.items():
            if counts is not None and not counts.used and not counts.waiting:
                self.pools[pool] = None
        for records in (self.limits, self.holders, self.pools):
            records.save()


def _is_tighter(limit: Limit, before: Limit) -> bool:
    """Return whether *limit* may refuse a holder that it has admitted as *before*."""
    return (
        any(limit.size(stage) and not 0 < before.size(stage) <= limit.size(stage) for stage in (KEY, TOTAL, RATE))
        or limit.rules.is_rate_per_key != before.rules.is_rate_per_key
        or bool(limit.closed_until and not before.closed_until)
    )
