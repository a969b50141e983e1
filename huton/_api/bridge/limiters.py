"""The requests of ``huton.tasks`` to the limits of queues, which have no public API. All of them block."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, TypeVar

import msgspec

from huton._api.bridge.speculation import SpeculativeTransaction
from huton._api.bridge.trio_thread import run_in_task
from huton._api.transactions import Transaction
from huton._runtime.backend.submit import prefer_version
from huton._runtime.runs.limiters import declaration_key
from huton._runtime.runs.records import index_prefix
from huton.core.kv.queries import HoldersQuery, LimitsQuery, Query, ScanQuery, SlotHoldersQuery
from huton.core.kv.queues.limit_changes import LIMITS_SINCE, LimitChange
from huton.core.kv.queues.limit_reads import HolderInfo, HoldersPage, LimitInfo

R = TypeVar("R")

# Any, throughout this module: the nodes and transactions of ``huton.sync`` and ``huton.aio``, on a higher layer.


def add_change(transaction: Any, queue: str, change: LimitChange) -> None:
    """Make *change* a part of a *transaction* of any API, or of a ``SpeculativeTransaction``."""
    if isinstance(transaction, SpeculativeTransaction):
        transaction.change_limit(queue.encode(), change)
    elif isinstance(transaction, Transaction):
        transaction._buffer.change_limit(queue.encode(), change)
    else:
        transaction._loop.run_sync(add_change, transaction._inner, queue, change)


def get_holders(node: Any, queue: str, names: Sequence[str]) -> list[HolderInfo | None]:
    return _query(node, HoldersQuery(queue.encode(), tuple(names)))


def list_holders(node: Any, queue: str, after: bytes, count: int) -> HoldersPage:
    return _query(node, SlotHoldersQuery(queue.encode(), after, count))


def list_limits(node: Any, queue: str) -> tuple[list[LimitInfo], int]:
    return _query(node, LimitsQuery(queue.encode()))


def _query(node: Any, query: Query[R]) -> R:
    result: R = run_in_task(node._loop, partial(node._inner._backend.query, query), None, None)
    return result


def backend_of(source: Any) -> Any:
    """Return the backend of a node, a transaction or a ``SpeculativeTransaction``."""
    inner = source if isinstance(source, SpeculativeTransaction | Transaction) else source._inner
    return (inner._buffer if isinstance(inner, Transaction) else inner)._backend


def may_use_limiters(source: Any, bucket: str, *, is_needed: bool = False) -> bool | None:
    """Return whether the members, and the workers of *bucket*, know the limits of queues; or None if that is unknown.

    If *source* is a transaction, these reads are not a part of it, so they cause no conflict.

    Args:
        is_needed: whether the caller has no other way, so that a held data version must rise.
    """
    backend = backend_of(source)
    if not isinstance(source, Transaction):
        loop = (source._node if isinstance(source, SpeculativeTransaction) else source)._loop
        return run_in_task(loop, partial(_may_use_limiters, backend, bucket, is_needed=is_needed), None, None)
    if backend.data_version < LIMITS_SINCE:
        return None if is_needed else False  # The commit asks for the version.
    # On trio, the caller cannot wait for the list of workers. A bucket that none has served has no old ones.
    is_declared, is_served = (
        backend.query_at(_first_key(bucket, each), 0) for each in (declaration_key(""), index_prefix("successful"))
    )
    return True if is_declared or not is_served else None


async def _may_use_limiters(backend: Any, bucket: str, *, is_needed: bool) -> bool | None:
    if backend.data_version < LIMITS_SINCE:
        await (prefer_version(backend, LIMITS_SINCE) if is_needed else backend.wait_for_cluster())
    if backend.data_version < LIMITS_SINCE:
        return False
    if await backend.query(_first_key(bucket, declaration_key(""))):
        return True
    if backend.is_remote:
        has_old = msgspec.msgpack.decode(await backend.connection.call("old_workers", bucket.encode()))
    else:
        from huton._runtime.backend.subscriber_counts import has_old_workers  # slow to import

        has_old = await has_old_workers(backend.replica, bucket)
    return None if has_old is None else not has_old


def _first_key(bucket: str, prefix: str) -> ScanQuery:
    return ScanQuery(bucket.encode(), prefix.encode(), None, None, 1, False)
