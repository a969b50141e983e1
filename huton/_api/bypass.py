"""Refuse the calls that would bypass an open transaction.

A context variable names the caller's transactions, so tasks inherit them, and other threads do not. Each call compares
that variable with None, and does the rest only if it is set.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Final

from huton._util.system.forks import register_at_fork
from huton._util.system.loggers import is_in_log_handler
from huton.errors import InvalidRequest

BYPASS_MESSAGE: Final = (
    "this call would bypass the open transaction: use bucket.within(transaction), transaction.queue(name), "
    "transaction.publish(...) or task.using(transaction=transaction). To make it on purpose, and again in each retry, "
    "put it in `with huton.outside_transaction():`"
)
JOB_MESSAGE: Final = (
    "this would finish the job even if the open transaction fails: pass finishing=job to the transaction, and use "
    "buckets within it. To do it on purpose, put it in `with huton.outside_transaction():`"
)
NESTED_MESSAGE: Final = (
    "transactions cannot be nested, because the inner one would commit by itself, and again in each retry: use the "
    "open transaction with bucket.within(transaction) or task.using(transaction=transaction). To make this call on "
    "purpose, put it in `with huton.outside_transaction():`"
)


class Scope:
    """One block or attempt of a transaction on *backend*.

    Attributes:
        backend: None once the scope has ended. The tasks that outlive it still have this object.
        outer: the enclosing scope, which belongs to another cluster.
    """

    __slots__ = ("backend", "outer")

    def __init__(self, backend: object) -> None:
        outer = current_scope.get()
        while outer is not None and outer.backend is None:
            outer = outer.outer
        self.backend: object = backend
        self.outer: Scope | None = outer

    def end(self) -> None:
        """End the refusals. Any thread may call this method, any number of times."""
        self.backend = None
        if current_scope.get() is self:
            current_scope.set(self.outer)


current_scope: Final[ContextVar[Scope | None]] = ContextVar("huton_transaction", default=None)

register_at_fork(after_in_child=partial(current_scope.set, None))  # A transaction stays with the parent.


@contextmanager
def outside_transaction() -> Iterator[None]:
    """Return a context manager whose block may use ordinary buckets, queues and tasks inside a transaction.

    Its calls are not a part of the transaction. They take effect at once, even if the transaction fails, and again in
    each retry. They neither see its writes, nor make it conflict with later changes of what they read. Use a plain
    ``with`` on every runtime. Tasks that start in the block are outside the transaction too.
    """
    scope = current_scope.get()
    try:
        current_scope.set(None)
        yield
    finally:
        current_scope.set(scope)


def is_in_transaction(backend: object) -> bool:
    """Return whether the caller is inside a transaction on the cluster of *backend*. A log handler never is."""
    scope = current_scope.get()
    while scope is not None:
        if (own := scope.backend) is not None and _is_same_cluster(own, backend):
            return not is_in_log_handler()
        scope = scope.outer
    return False


def _is_same_cluster(own: object, other: object) -> bool:
    """Return whether *other* is a node's backend, and belongs to the cluster of *own*."""
    if other is own:
        return True
    cluster_id = getattr(other, "cluster_id", None)  # A transaction, or a stand-in for one call, has none.
    return cluster_id is not None and cluster_id == getattr(own, "cluster_id", None)


def refuse_bypass(backend: object, message: str = BYPASS_MESSAGE) -> None:
    """Raise ``InvalidRequest`` if a call on *backend* would bypass the caller's transaction."""
    if is_in_transaction(backend):
        raise InvalidRequest(message)


def check_forwarded(method: object) -> None:
    """Make the check of *method* now, because it will run where the caller's context is unknown."""
    if (check := getattr(getattr(method, "__self__", None), "_checked_backend", None)) is not None:
        check()
