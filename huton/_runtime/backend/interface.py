"""``Backend``: the interface below ``Node``, ``Bucket``, ``View``, ``Watch``, ``Lock`` and ``Transaction``.

Those classes validate their arguments, build a command (``huton.core.kv.commands``) or a query
(``huton.core.kv.queries``), and pass it to a backend. They do not know where the data is.

    protocol            implementation                              runs against
    NodeBackend         local.LocalBackend                          a node in this process
                        remote.backend.RpcBackend                   a node in another process
                        huton.testing.simulated_node                a simulated member
    Backend             replica_backend.ReplicaBackend              any replica in this process
    Reader              each ``Snapshot``                           a view
                        transactions.transaction_buffer             a transaction, with its uncommitted writes
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from math import inf
from random import Random  # noqa: TID251  # used only as a type
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from huton._runtime.backend.submit import WriteBackend
from huton._util.declined import Declined
from huton.core.kv.queries import Query

if TYPE_CHECKING:
    from huton._runtime.backend.changes import Batch
    from huton._runtime.backend.leases.lock_lease import LockLease
    from huton._runtime.backend.leases.lock_tasks import HeldLeases
    from huton._runtime.backend.monitoring.metrics import Metrics
    from huton._runtime.backend.monitoring.status import MemberReport, NodeStatus
    from huton._runtime.eventloop.env import Clock
    from huton._runtime.eventloop.thread_guard import ThreadGuard
    from huton._util.address import Address
    from huton.core.kv.commands import Acquire
    from huton.core.replica.channels import Publication
    from huton.core.statemachine import StateReader


NAMES_MAX: Final = 1_000
"""The maximum number of channels, and of patterns, in one subscription."""

MessagePosition = tuple[int, int]
"""The revision and the ordinal (see ``Publication``) from which a subscription continues. It is valid on any member."""


class Reader(Protocol):
    """A source of data that can be queried without await: a node's local copy, a view or a transaction."""

    def query_local[R](self, query: Query[R]) -> R:
        """Evaluate *query* without contacting the leader, and return its result, which may be stale."""
        ...


class TransactionReader(Protocol):
    """Answers the queries of a transaction's plain calls."""

    def query_at[R](self, query: Query[R], revision: int) -> R:
        """Evaluate *query* without await, on a state that includes all writes up to *revision*.

        The caller must have obtained *revision* from an earlier query.
        """
        ...


class TransactionBackend(WriteBackend, TransactionReader, Protocol):
    """The part of a ``Backend`` that a transaction needs: queries, and the submission of commands.

    To execute a command, pass this object to ``huton._runtime.backend.submit.submit``.
    """

    def query[R](self, query: Query[R], min_revision: int | None = None) -> Awaitable[R]:
        """Evaluate *query* linearizably, and return its result.

        If *min_revision* is given, the query may instead read any state at that revision or later.

        Raises:
            InvalidRequest: *min_revision* is invalid, or the result is too large.
            NoLeader, Overloaded: the read can't be served.
        """
        ...


class Backend(TransactionBackend, Reader, Protocol):
    """Executes the commands, queries and watches of buckets."""

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        """Read the value of *key* if that is possible without waiting. Otherwise, return ``DECLINED``.

        The result is the same as that of ``query`` with a ``ValueQuery``. With a *min_revision* of 0, the value may be
        stale, so the call can also serve ``get_local``.

        Any thread may call this method. The arguments must already be validated. See docs/reference/reads.md.
        """
        ...

    def get_local(self, bucket: bytes, key: bytes) -> bytes | None:
        """Like ``query_local`` with a ``ValueQuery``, but faster. Any thread may call this method."""
        ...

    def checkpoint(self) -> Awaitable[object]:
        """Yield to other tasks and check for cancellation. Async methods call this if they have nothing to wait for."""
        ...

    def new_cursor(self, bucket: bytes, prefix: bytes, since: int, *, previous: bool, cluster_id: str | None) -> Cursor:
        """Return the object from which a new ``Watch`` gets its changes. The watch starts with ``Cursor.open``.

        The arguments are those of ``Bucket.watch``, already validated.
        """
        ...


class NodeBackend(Backend, Protocol):
    """The backend of a whole node. For methods and attributes that ``Node`` also has, see the documentation there."""

    @property
    def name(self) -> str: ...

    @property
    def address(self) -> Address: ...

    @property
    def cluster_id(self) -> str | None:
        """The id of the node's cluster, if it has one. Any thread may read it, and it rarely needs a request."""
        ...

    @property
    def is_remote(self) -> bool:
        """Whether the node runs in another process."""
        ...

    @property
    def has_direct_queries(self) -> bool:
        """Whether the backend has a method ``try_query``, which is like ``try_get`` and may answer a small query."""
        ...

    @property
    def guard(self) -> ThreadGuard:
        """The check that rejects calls from outside the backend's event loop, and calls on a closed backend."""
        ...

    @property
    def clock(self) -> Clock: ...

    @property
    def random(self) -> Random: ...

    @property
    def held_leases(self) -> HeldLeases:
        """The locks that this process holds or waits for through this backend."""
        ...

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        """Run *work* in a background task that ends when the backend is closed. *work* must not raise."""
        ...

    def try_get_recent(self, bucket: bytes, key: bytes, staleness_ns: int) -> bytes | Declined | None:
        """Like ``try_get``, but the result may lack what others have written in the last *staleness_ns*.

        Each linearizable ``query`` allows such reads for that long.
        """
        ...

    def was_delayed_since(self, time: int) -> bool:
        """Return whether a long command has delayed requests at or after *time* on ``clock``."""
        ...

    def new_lease(self, command: Acquire, on_lost: Callable[[], object]) -> LockLease:
        """Return an object that acquires a lock with *command*, renews it, and calls *on_lost* if the lock is lost."""
        ...

    def new_waiter(self, bucket: bytes, keys: Sequence[bytes], kind: int) -> PopWaiter:
        """Join the node's queues for *keys*, whose type has the tag *kind*. The node must belong to a cluster."""
        ...

    def new_job_waiter(self, name: bytes) -> PopWaiter:
        """Join the consumers that wait on the node for a job of the queue *name*, like ``new_waiter``."""
        ...

    def new_message_source(self, channels: tuple[bytes, ...], patterns: tuple[bytes, ...]) -> MessageSource:
        """Return the object from which a new ``Subscription`` gets its messages. The arguments are validated."""
        ...

    def new_snapshot(self) -> Snapshot:
        """Return an empty ``Snapshot`` for a new ``View``, the public object for reads at one point in time.

        The snapshot captures the node's data only when its ``open`` method is called.
        """
        ...

    def backup(self, *, local: bool) -> AsyncGenerator[bytes]: ...

    async def wait_ready(self) -> None: ...

    def status(self) -> NodeStatus: ...

    async def metrics(self) -> Metrics: ...

    async def report(self) -> dict[str, MemberReport]: ...

    async def membership(self) -> Membership:
        """Return the object that changes the cluster's members and leader."""
        ...


class Confirmation(NamedTuple):
    """What a linearizable read has shown: a state at *revision* has every write that completed before *started_at*.

    Each linearizable query leaves one in its process, which allows ``NodeBackend.try_get_recent`` to read directly; see
    "Local cache hits" in docs/reference/reads.md.

    The reader takes the time from its own clock before the request, so that a late reply cannot extend the bound.
    """

    started_at: float = -inf
    revision: int = 0

    def min_revision(self, oldest_time: int) -> int | None:
        """Return a revision that has every write from before *oldest_time*, or None if the leader must be asked."""
        return self.revision if self.started_at >= oldest_time else None


class PopWaiter(Protocol):
    """A caller's place in the queue for a blocking pop. See ``huton._runtime.backend.waiting.waiters.Waiter``."""

    is_expired: bool

    async def wait_for_turn(self) -> bool: ...

    def expire(self) -> None: ...

    def close(self) -> None: ...


class Membership(Protocol):
    """Changes the members and the leader of a cluster; see ``Node.add_member`` and the methods that follow it."""

    async def add(self, address: str, *, learner: bool) -> str: ...

    async def remove(self, name: str) -> None: ...

    async def replace(self, name: str, by: str) -> None: ...

    async def promote(self, name: str) -> None: ...

    async def transfer(self, to: str | None) -> None: ...


class Snapshot(Reader, Protocol):
    """The state that a ``View`` reads.

    Attributes:
        revision: the revision of the last write in the snapshot. Set by ``open``.
        is_remote: whether another process holds the snapshot.
    """

    revision: int
    is_remote: bool

    def try_current[R](self, query: Query[R]) -> R | Declined:
        """If the snapshot is open, try a direct read of the node's state at ``revision`` or later. Thread-safe."""
        ...

    def open(self) -> None:
        """Capture the node's current state. Raises the errors of ``Node.view_local``."""
        ...

    def state(self) -> StateReader:
        """Return a reader for the snapshot's raw records."""
        ...

    def close(self, error: Exception | None = None) -> None:
        """Release the snapshot; later reads raise *error*, by default ``Closed``. Idempotent."""
        ...

    def close_soon(self) -> None:
        """Release the snapshot in the background. The garbage collector may call this method in any thread."""
        ...


class MessageSource(Protocol):
    """The position of a ``Subscription`` in the stream of published messages."""

    @property
    def in_contact(self) -> bool:
        """Whether messages can arrive. Safe to read from any thread."""
        ...

    async def open(self) -> None:
        """Start with the messages that are published from now on. Raises the errors of a linearizable read."""
        ...

    async def fetch(self) -> Sequence[Publication]:
        """Return the next messages, or wait for a while and return none. A cancelled call loses no message.

        Raises:
            MessagesLost: the next message may be missing.
        """
        ...

    def close(self) -> None:
        """End the subscription, and make a waiting ``fetch`` return. Idempotent."""
        ...


class Cursor(Protocol):
    """The position of a ``Watch`` in the stream of a bucket's changes.

    Attributes:
        cluster_id: the cluster that the revision of the last batch belongs to.
    """

    cluster_id: str | None

    @property
    def in_contact(self) -> bool:
        """Whether changes can arrive; see ``Watch.in_contact``. Safe to read from any thread."""
        ...

    @property
    def has_more(self) -> bool:
        """Whether ``next_batch`` would probably return changes now."""
        ...

    async def open(self) -> None:
        """Start or resume the watch. Raises the errors of a linearizable read."""
        ...

    def next_batch(self) -> Batch[bytes] | None:
        """Return the next batch of changes, or None if there is none yet."""
        ...

    def wait(self) -> Awaitable[object]:
        """Wait until ``next_batch`` may have a batch, or until the cursor is closed."""
        ...

    def close(self) -> None:
        """Stop the watch. Idempotent."""
        ...


async def await_query_at[R](backend: NodeBackend, query: Query[R], revision: int) -> R:
    """Like ``TransactionReader.query_at``, for a task in the node's event loop."""
    return await backend.query(query, revision) if backend.is_remote else backend.query_at(query, revision)
