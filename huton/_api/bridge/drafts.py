"""Await the reads that ``huton.tasks`` makes in a caller's transaction.

The code that stores a run is plain, because threads use it too. Here it runs in a ``Draft``, which only knows the
results that have been fetched so far. If it needs another one, that is awaited, and the code begins a new draft. This
suits only huton's own functions, which have no other effects and make few reads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import attrs

from huton._api.bridge.asyncio import await_on_asyncio
from huton._api.transactions import Transaction
from huton._runtime.backend.interface import TransactionBackend
from huton._runtime.backend.transactions.transaction_buffer import Steps
from huton.core.kv.queries import Query, TransactionQuery

# Any, throughout this module: the results of queries, and the transactions of ``huton.aio``, on a higher layer.


async def change_in[T](transaction: Any, change: Callable[[Transaction], T]) -> T:
    """Apply *change* to a trio or asyncio *transaction* on a remote node. If this is cancelled, it writes nothing."""
    if not isinstance(transaction, Transaction):
        await_on_asyncio(transaction._inner, transaction._loop)
        transaction = transaction._inner
    outcome: tuple[T] | Exception = await transaction._as_awaited().run(_run_drafts, transaction, change)
    if isinstance(outcome, Exception):
        raise outcome
    return outcome[0]


def _run_drafts[T](parent: Transaction, change: Callable[[Transaction], T]) -> Steps[tuple[T] | Exception]:
    """Return the error of *change* instead of raising it, which would pass for an interrupt of the transaction."""
    results: dict[Query[Any], Any] = {}
    while True:
        draft = Draft(parent, results)
        try:
            value = change(draft)
        except _NotFetched as error:
            query = error.query
        except Exception as error:
            return error
        else:
            parent._buffer.add_writes(draft._buffer)
            return (value,)
        results[query] = yield from parent._buffer.evaluate_untracked(query)


class Draft(Transaction):
    """A transaction on top of *parent*, which has given these *results* for its queries."""

    def __init__(self, parent: Transaction, results: dict[Query[Any], Any]) -> None:
        super().__init__(cast("TransactionBackend", _Fetched(results, parent._buffer.value_bytes_max)))
        self.parent = parent
        self._buffer.is_open, self._buffer.tracks_ttls = True, False


class _NotFetched(Exception):
    def __init__(self, query: Query[Any]) -> None:
        self.query = query


@attrs.frozen
class _Fetched:
    """The backend of a draft. Its read point never moves, because the parent validates the reads."""

    results: dict[Query[Any], Any]
    value_bytes_max: int

    def query_at(self, outer: TransactionQuery, revision: int) -> Any:
        assert outer.query is not None
        if outer.query not in self.results:
            raise _NotFetched(outer.query)
        return (0, 0), None, self.results[outer.query]
