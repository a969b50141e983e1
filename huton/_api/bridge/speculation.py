"""``SpeculativeTransaction``: a transaction of ``huton.tasks`` that predicts what it reads. Its commit checks that.

It needs no request before the commit, which it shares with other speculative transactions
(``huton._runtime.backend.transactions.groups``). If a prediction is wrong, the commit writes nothing. The caller then
uses an ordinary transaction, as it does in any unusual case.

A change that enqueues, starts or ends a run, or saves a step, first runs in such a transaction. The reads come from the
try's last commit or from direct reads. A function that writes nothing, or that exceeds ``KEYS_MAX`` or ``BYTES_MAX``,
also runs again in an ordinary transaction.

The last speculative transaction of a try also acknowledges, retries or fails its job, while its slot takes the next
one. With a backlog of short tasks, it may wait for one more command, so that the slots fall into step and share a take.
A child of the process pool passes that transaction to its parent, which holds the lease.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, Self

from huton._api.bridge import asyncio as asyncio_bridge
from huton._api.bridge.trio_thread import SIGNAL_POLL_S, run_in_task
from huton._api.bypass import is_in_transaction
from huton._api.queues.arguments import QueueOptions, check_priority, check_reason, delay_ns
from huton._api.queues.job import Action
from huton._runtime.backend.fencing import JobToken
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.backend.transactions.groups import CLOSED_MESSAGE, Proposal, propose, propose_and_wait
from huton._runtime.backend.ttl import ttl_ns
from huton._util.declined import DECLINED, Declined
from huton.core.kv.commands import check_bucket_name, check_key
from huton.core.kv.conditions import AtRevision, LeaseHeld, RangeUnchanged, ValueIs
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.queues.commands import Settlement
from huton.core.kv.queues.fields import QUEUES_SINCE
from huton.core.kv.queues.limit_changes import LimitChange
from huton.errors import OutcomeUnknown

__all__ = [
    "KEYS_MAX",
    "CannotSpeculate",
    "Known",
    "LeaseHolder",
    "Proposal",
    "SpeculativeTransaction",
    "commit_proposal",
    "peek",
]


KEYS_MAX: Final = 100
BYTES_MAX: Final = 32 << 10
"""The most keys that one transaction reads, and writes, and its most bytes in all. Its command carries the values."""

type LeaseHolder = Callable[[Proposal], tuple[bool, Exception | None]]
"""Has the process that holds a job commit the proposal that ends it. Returns its ``is_committed`` and ``error``."""

# Any, throughout this module: the nodes of ``huton.sync`` and ``huton.aio``, which are on a higher layer.

_bucket_name: Final = lru_cache(64)(check_bucket_name)
_ttl_ns: Final = lru_cache(64)(ttl_ns)
_queue_options: Final = lru_cache(256)(QueueOptions.parse)


def commit_proposal(node: Any, proposal: Proposal) -> None:
    """Block until *proposal* has an outcome."""
    loop, backend = node._loop, node._inner._backend
    waiter = loop.new_waiter()  # In a forked child, this also connects.
    try:
        # A task costs more, but it waits for the background writes, and a simulation can trace it.
        if simulated_process.get() is not None or backend.held_leases.write_behind.sets or not backend.guard.is_open:
            run_in_task(loop, partial(propose_and_wait, backend, proposal), None, None)
            return
        waiter.acquire()
        proposal.wake = waiter.release
        propose(backend, proposal, loop.call_soon)
        while not waiter.acquire(timeout=SIGNAL_POLL_S):
            if not backend.guard.is_open:
                raise OutcomeUnknown(CLOSED_MESSAGE)
    finally:
        proposal.is_withdrawn = True


def peek(node: Any, bucket: str, key: bytes) -> bytes | None:
    """Return the value of *key* if it exists and needs no request. It is no older than this process's earlier reads."""
    value = node._inner._backend.try_get(_bucket_name(bucket), key, 0)
    return value if isinstance(value, bytes) else None


class CannotSpeculate(Exception):
    """The function needs an ordinary transaction, unless the caller reads *keys*, or all known keys if *needs_scan*."""

    def __init__(self, keys: Sequence[bytes] = (), *, needs_scan: bool = False) -> None:
        self.keys: Final = keys
        self.needs_scan: Final = needs_scan


class _Entry(NamedTuple):
    key: bytes
    value: bytes


class Known:
    """What a caller has last seen of the keys with *prefix*, whose only slash must be its last character.

    Commits check all of it, so threads need no lock, and an error costs only time.

    Attributes:
        is_complete: whether there are probably no other keys with the prefix.
        absent: other keys that hardly ever exist.
    """

    def __init__(self, prefix: str, absent: Iterable[str] = ()) -> None:
        self.prefix: Final = prefix.encode()
        self.values: dict[bytes, bytes] = {}
        self.is_complete = False
        self.absent = tuple(map(str.encode, absent))

    def replace(self, entries: Sequence[KeyValue]) -> None:
        """Take in the result of a scan."""
        self.values, self.is_complete = {entry.key: entry.value for entry in entries}, True

    def forget(self) -> None:
        self.values, self.is_complete, self.absent = {}, False, ()


class SpeculativeTransaction:
    """One transaction on *bucket*. It has the methods of a transaction, bucket and queue that most changes to runs use.

    Args:
        node: a node of ``huton.sync`` or ``huton.aio``.
        holding: commit only while this job is held.
    """

    def __init__(self, node: Any, bucket: str, known: Known, holding: JobToken | None = None) -> None:
        self.name: Final = bucket
        self._node: Final = node
        self._backend: Final[NodeBackend] = node._inner._backend
        self._known: Final = known
        self._holding: Final = holding
        self._fetched: Final[dict[bytes, bytes | None]] = {}
        self._bytes_left = 0
        self._proposal: Proposal
        self._queue: QueueOptions

    def run[T](self, function: Callable[[Self], T]) -> T:
        """Call *function* with this object, and return its result. That is valid only if the commit succeeds.

        Raises:
            CannotSpeculate: also if *function* raises or writes nothing, because only a commit checks what it has read.
        """
        if self._backend.data_version < QUEUES_SINCE or is_in_transaction(self._backend):
            raise CannotSpeculate
        try:
            proposal = self._proposal = Proposal(_bucket_name(self.name), token := self._holding)
            if token is not None:
                proposal.conditions.append(LeaseHeld(token.name, token.id, token.fence))
            self._bytes_left = min(BYTES_MAX, self._backend.value_bytes_max)
            result = function(self)
        except CannotSpeculate:
            raise
        except Exception:
            raise CannotSpeculate from None
        if not 0 < len(proposal.writes) <= KEYS_MAX or len(proposal.reads) > KEYS_MAX or self._bytes_left < 0:
            raise CannotSpeculate
        return result

    def supply(self, keys: Sequence[bytes], entries: Sequence[KeyValue | None]) -> None:
        """Provide the *entries* that ``CannotSpeculate`` has asked for. Then call ``run`` again."""
        for key, entry in zip(keys, entries, strict=True):
            self._fetched[key] = None if entry is None else entry.value

    def end_job(self, action: Action = "ack", reason: str = "", delay: float | None = None) -> None:
        """Let the commit also end the job *holding*, like the method *action* of ``Job``. See ``Proposal.ending``."""
        if (token := self._holding) is not None:
            nanoseconds = None if delay is None else delay_ns(delay)
            self._proposal.ending = Settlement(token.id, token.fence, action, check_reason(reason), nanoseconds)

    def commit(self, lease_holder: LeaseHolder | None = None) -> bool:
        """Commit what ``run`` has prepared. Return False if nothing was written. Raises the errors of a write."""
        if lease_holder is None or self._proposal.ending is None:
            commit_proposal(self._node, self._proposal)
        else:
            self._proposal.is_committed, self._proposal.error = lease_holder(self._proposal)
        return self._conclude()

    async def acommit(self) -> bool:
        """Like ``commit``, on asyncio."""
        try:
            await asyncio_bridge.call(self._node._loop, propose_and_wait, self._backend, self._proposal)
        finally:
            self._proposal.is_withdrawn = True
        return self._conclude()

    def _conclude(self) -> bool:
        proposal, prefix, values = self._proposal, self._known.prefix, self._known.values
        if proposal.error is not None:
            raise copy(proposal.error)  # Each caller of the group adds its own traceback.
        if proposal.is_committed and proposal.token is not None and proposal.ending is None:  # More commits follow.
            for key, write in proposal.writes.items():
                if write is None:
                    values.pop(key, None)
                elif key.startswith(prefix) and (len(values) <= KEYS_MAX or key in values):
                    values[key] = write[0]
        return proposal.is_committed

    # ------------------------------------------------------------------ as a bucket

    def bucket(self, name: str) -> Self:
        if name != self.name:
            raise CannotSpeculate
        return self

    def get_many(self, keys: Iterable[str]) -> list[_Entry | None]:
        encoded, known = list(map(str.encode, keys)), self._known
        reads, writes, missing = self._proposal.reads, self._proposal.writes, []
        for key in encoded:
            if key in reads or key in writes:
                continue
            if key in known.values or key in known.absent or (known.is_complete and key.startswith(known.prefix)):
                self._assume(key, known.values.get(key))
            elif (value := self._fetched[key] if key in self._fetched else self._read(key)) is DECLINED:
                missing.append(key)
            else:
                self._assume(key, value)
                if value is not None and key.startswith(known.prefix):
                    known.values[key] = value
        if missing:
            raise CannotSpeculate(missing)
        return list(map(self._entry, encoded))

    def _read(self, key: bytes) -> bytes | Declined | None:
        backend = self._backend
        if isinstance(backend, RpcBackend) and (reader := backend.connection.mapped_reader) is not None:
            return reader.guess(self._proposal.bucket, check_key(key))
        return backend.try_get(self._proposal.bucket, check_key(key), 0)

    def scan(self, prefix: str) -> list[_Entry]:
        known, proposal, start = self._known, self._proposal, prefix.encode()
        values = known.values.copy()
        if start != known.prefix or len(values) > KEYS_MAX:
            raise CannotSpeculate
        if not known.is_complete:
            raise CannotSpeculate(needs_scan=True)
        for key, value in values.items():
            if key not in proposal.reads:
                self._assume(key, value)
        stored = [key for key, value in proposal.reads.items() if value is not None and key.startswith(start)]
        # Each of these keys has its own condition, so their number proves that there is no other.
        proposal.conditions.append(RangeUnchanged(proposal.bucket, start, prefix_end(start), len(stored), INTEGER_MAX))
        proposal.scanned = start
        keys = sorted({*stored, *[key for key in proposal.writes if key.startswith(start)]})
        return list(filter(None, map(self._entry, keys)))

    def set(self, key: str | bytes, value: bytes, *, ttl: float | None = None) -> None:
        self._bytes_left -= len(value)
        encoded = key.encode() if isinstance(key, str) else key
        self._proposal.writes[encoded] = value, None if ttl is None else _ttl_ns(ttl)

    def expire(self, key: bytes, ttl: float) -> None:
        if (entry := self._entry(key)) is not None:
            self.set(key, entry.value, ttl=ttl)

    def delete(self, key: str) -> None:
        self._proposal.writes[key.encode()] = None

    def _entry(self, key: bytes) -> _Entry | None:
        proposal = self._proposal
        if key in proposal.writes:
            return None if (write := proposal.writes[key]) is None else _Entry(key, write[0])
        return None if (value := proposal.reads[key]) is None else _Entry(key, value)

    def _assume(self, key: bytes, value: bytes | None) -> None:
        proposal = self._proposal
        proposal.reads[key] = value
        if value is None:
            proposal.conditions.append(AtRevision(proposal.bucket, key, (0,)))
        else:
            self._bytes_left -= len(value)
            proposal.conditions.append(ValueIs(proposal.bucket, key, value))

    # ------------------------------------------------------------------ as a queue

    def queue(self, name: str, *, lease: float, tries: int, backoff: tuple[float, ...]) -> Self:
        self._queue = _queue_options(name, None, None, lease, tries, backoff)
        return self

    def put(self, value: bytes, *, delay: float, priority: int) -> None:
        self._bytes_left -= len(value)
        options = self._queue.name, self._queue.settings, delay_ns(delay), check_priority(priority)
        self._proposal.jobs.append((options, value))

    def change_limit(self, name: bytes, change: LimitChange) -> None:
        self._proposal.limit_changes.append((name, change))
