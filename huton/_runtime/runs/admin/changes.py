"""Change runs with ``RunStore``, as ``huton.tasks`` does, but without the Python API."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import attrs
import msgspec
from trio.to_thread import run_sync  # noqa: TID251  # a remote client has no Env, and is never simulated

from huton._runtime.backend.interface import NodeBackend, TransactionBackend
from huton._runtime.backend.submit import submit
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.backend.ttl import ttl_ns
from huton._runtime.runs import trees
from huton._runtime.runs.store import RunStore
from huton.core.kv.commands import COMMAND_DECODER, check_bucket_name, check_key, encode_command
from huton.core.kv.entry import KeyValue
from huton.core.kv.queries import HoldersQuery, LimitsQuery, QueueCountsQuery, UnblockedJobsQuery
from huton.core.kv.queues.commands import ChangeLimits, DeleteJobs, PurgeQueue, PutJobs
from huton.core.kv.queues.fields import BATCH_JOBS_MAX, JobSettings
from huton.core.kv.queues.limit_changes import LIMITS_SINCE, LimitChange
from huton.core.kv.results import DeleteResult, JobsResult
from huton.errors import Conflict, HutonError, InvalidRequest, PermissionDenied, RequestError, WrongType

if TYPE_CHECKING:  # Clients load this module too.
    from huton._runtime.backend.replica_backend import ReplicaBackend


DAMAGE_ERRORS: Final = (
    ValueError,
    TypeError,
    AttributeError,
    LookupError,
    OverflowError,
    RecursionError,
    msgspec.DecodeError,
)
"""What ``RunStore`` raises for a record whose fields have unexpected types or values."""

PURGE_JOBS_MAX: int = 10_000
"""While a queue's limits are in use, ``PurgeQueue`` deletes its jobs one by one. A larger purge uses batches."""

TRIES: Final = 20
"""How often a change is tried before its ``Conflict`` with the runs' workers is raised."""


async def purge_queue(backend: NodeBackend | ReplicaBackend, name: bytes, now: float) -> int:
    """Delete the unblocked jobs of the queue *name*, and return their number. If they belong to runs, fail those."""
    queue, found = name.decode(errors="replace"), []
    for runs in [Runs(backend, queue[:end], now) for end, character in enumerate(queue) if character == "/"]:
        with suppress(InvalidRequest, PermissionDenied):  # Workers find such runs too, once the queue is empty.
            found.append((runs, await trees.runs_with_jobs(runs, queue)))
    if found and await _needs_batches(backend, name):
        count = await _purge_in_batches(backend, name)
    else:
        count = (await submit(backend, PurgeQueue(name), DeleteResult)).count
    for runs, ids in found:
        with suppress(RequestError):
            await trees.fail_purged(runs, await _without_job(backend, name, ids))
    return count


async def _needs_batches(backend: TransactionBackend, name: bytes) -> bool:
    """Return whether one ``PurgeQueue`` for the queue *name* might delay other writes for too long."""
    if not await _has_limits(backend, name):
        return False
    counts = await backend.query(QueueCountsQuery(name))
    return counts.ready + counts.delayed + counts.leased + counts.dead - counts.blocked > PURGE_JOBS_MAX


async def _purge_in_batches(backend: TransactionBackend, name: bytes) -> int:
    """List all jobs before deleting any, because each deletion can admit a blocked job, which must remain."""
    ids, before = await backend.query(UnblockedJobsQuery(name))
    while before:
        page, before = await backend.query(UnblockedJobsQuery(name, before))
        ids += page
    ids.reverse()  # Workers take the oldest jobs next.
    count = 0
    for start in range(0, len(ids), BATCH_JOBS_MAX):
        batch = tuple(ids[start : start + BATCH_JOBS_MAX])
        count += (await submit(backend, DeleteJobs(name, batch), JobsResult)).count
    return count


async def _has_limits(backend: TransactionBackend, name: bytes) -> bool:
    return backend.data_version >= LIMITS_SINCE and bool((await backend.query(LimitsQuery(name)))[0])


async def _without_job(backend: TransactionBackend, name: bytes, runs: list[tuple[str, int]]) -> list[tuple[str, int]]:
    """Return *runs* without those whose job has survived the purge of the queue *name*, because it was blocked."""
    if not runs or not await _has_limits(backend, name):
        return runs
    found = []
    for start in range(0, len(runs), BATCH_JOBS_MAX):
        page = runs[start : start + BATCH_JOBS_MAX]
        holders = await backend.query(HoldersQuery(name, tuple([id for id, _ in page])))
        found += [run for run, holder in zip(page, holders, strict=True) if holder is None or not holder.job]
    return found


class Runs:
    """The runs in *bucket* at the time *now*. See ``huton._runtime.runs.trees.Access``."""

    def __init__(self, backend: NodeBackend | ReplicaBackend, bucket: str, now: float) -> None:
        self._backend: Final = backend
        self._bucket: Final = bucket
        self._now: Final = now

    async def transact[T](self, change: Callable[[RunStore], T]) -> T:
        for _ in range(TRIES - 1):
            with suppress(Conflict):
                return await self._transact_once(change)
        return await self._transact_once(change)

    async def delete_job(self, queue: str, job_id: int) -> None:
        with _reporting_damage():
            command = _checked(DeleteJobs(queue.encode(), (job_id,)))
        await submit(self._backend, command, JobsResult)

    async def _transact_once[T](self, change: Callable[[RunStore], T]) -> T:
        buffer = TransactionBuffer(self._backend, None)
        await buffer.begin()
        if not self._backend.is_remote:
            result = self._apply(change, buffer)
        else:  # Remote reads block, and the event loop may have to renew leases or even run the node meanwhile.
            result = await run_sync(self._apply, change, buffer, abandon_on_cancel=True)
        await buffer.commit()
        return result

    def _apply[T](self, change: Callable[[RunStore], T], buffer: TransactionBuffer) -> T:
        with _reporting_damage():
            return change(RunStore(_Transaction(buffer), self._bucket, self._now, _Transaction.change_limit))


@contextmanager
def _reporting_damage() -> Iterator[None]:
    try:
        yield
    except WrongType as error:
        raise InvalidRequest(f"a record is damaged: {error}") from error
    except HutonError:
        raise
    except DAMAGE_ERRORS as error:
        raise InvalidRequest(f"a record is damaged: {error!a:.300}") from error


def _checked[C: (PutJobs, DeleteJobs, ChangeLimits)](command: C) -> C:
    """Check the bounds of a command whose fields come from a stored record."""
    COMMAND_DECODER.decode(encode_command(command))
    return command


@attrs.frozen
class _Transaction:
    """The part of ``huton.Transaction`` that ``RunStore`` uses."""

    buffer: TransactionBuffer

    def bucket(self, name: str) -> _Bucket:
        return _Bucket(self.buffer, check_bucket_name(name.encode()))

    def change_limit(self, queue: str, change: LimitChange) -> None:
        self.buffer.change_limit(_checked(ChangeLimits(queue.encode(), (change,))).name, change)

    def queue(self, name: str, *, lease: float, tries: int, backoff: tuple[float, float]) -> _Queue:
        shortest, longest = (ttl_ns(seconds, allow_zero=True, name="backoff") for seconds in backoff)
        return _Queue(self.buffer, name.encode(), JobSettings(ttl_ns(lease, name="lease"), tries, shortest, longest))


@attrs.frozen
class _Bucket:
    buffer: TransactionBuffer
    name: bytes

    def get_many(self, keys: Sequence[str]) -> list[KeyValue | None]:
        return self.buffer.run(self.buffer.get(self.name, [_key(key) for key in keys]))

    def scan(self, prefix: str, *, start: bytes | None = None, limit: int | None = None) -> list[KeyValue]:
        steps = self.buffer.scan(self.name, _key(prefix), start=start, stop=None, limit=limit, reverse=False)
        return self.buffer.run(steps)

    def set(self, key: str | bytes, value: bytes, *, ttl: float | None = None) -> None:
        self.buffer.set(self.name, _key(key), value, None if ttl is None else ttl_ns(ttl), keep_ttl=False)

    def set_many(self, items: Mapping[bytes, bytes], *, ttl: float | None = None) -> None:
        for key, value in items.items():
            self.set(key, value, ttl=ttl)

    def delete(self, *keys: str | bytes) -> None:
        for key in keys:
            self.buffer.delete(self.name, _key(key))

    def expire(self, key: bytes, ttl: float) -> None:
        self.buffer.expire(self.name, key, ttl_ns(ttl))

    def persist(self, key: bytes) -> None:
        self.buffer.expire(self.name, key, None)


@attrs.frozen
class _Queue:
    buffer: TransactionBuffer
    name: bytes
    settings: JobSettings

    def put(self, value: bytes, *, delay: float, priority: int) -> None:
        command = PutJobs(self.name, (value,), self.settings, ttl_ns(delay, allow_zero=True), priority)
        self.buffer.add_jobs(_checked(command))


def _key(key: str | bytes) -> bytes:
    return check_key(key.encode() if isinstance(key, str) else key)
