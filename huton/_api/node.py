"""``Node``: the public object that ``open`` and ``connect`` return."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, TypeVarTuple, overload

import trio

from huton._api.arguments import (
    Seconds,
    check_address,
    check_flag,
    check_member_name,
    check_timeout,
    item_bytes,
    keys_bytes,
)
from huton._api.bucket import Bucket
from huton._api.bypass import refuse_bypass
from huton._api.codecs import Codec, CodecName, Coder, TypedCodecName, make_coder
from huton._api.coded_bucket import CodedBucket
from huton._api.collections.arguments import element_words, pair_list
from huton._api.locks import Lock, as_leadership_term, leadership_terms
from huton._api.publishing import Patterns, check_subscription, encode_message, publish_command
from huton._api.queues.arguments import Backoff, QueueOptions
from huton._api.queues.job import Job
from huton._api.queues.queue import Queue, list_queues
from huton._api.rate_limits import RateLimitResult, hit_command, submit_hit
from huton._api.retries import RetryPolicy, run_with_retries
from huton._api.subscriptions import Subscription
from huton._api.transactions import Transaction
from huton._api.views import UnopenedView, View
from huton._runtime.backend.changes import K
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.monitoring.status import MemberReport, MemberStatus, NodeStatus
from huton._runtime.backend.submit import submit
from huton._runtime.backend.ttl import ttl_ns
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton._util.signatures import TupleK
from huton.config import Address
from huton.core.kv.commands import check_bucket_name
from huton.core.kv.coordination.semaphores import PERMITS_MAX
from huton.core.kv.limits import check_integer, check_label, check_lock_name
from huton.core.kv.queries import BucketsQuery, TransactionQuery
from huton.core.kv.queues.reads import QueueCounts
from huton.core.kv.results import CallResult

if TYPE_CHECKING:
    from huton._runtime.backend.local import LocalBackend
    from huton._runtime.backend.server_context import ServerContext
    from huton._runtime.shared.directory import SharedDirectory
from huton.config import NO_ADDRESS

V = TypeVar("V")
Ts = TypeVarTuple("Ts")

# These run the program's iterators and encoders before a request is sent, so Ctrl-C may end them. Their own modules
# must not import trio. A decoder stays protected, because an interrupt there could lose a popped element.
trio.lowlevel.disable_ki_protection(Coder.encode)
trio.lowlevel.disable_ki_protection(QueueOptions.put_many_command)
trio.lowlevel.disable_ki_protection(element_words)
trio.lowlevel.disable_ki_protection(pair_list)
trio.lowlevel.disable_ki_protection(keys_bytes)
trio.lowlevel.disable_ki_protection(item_bytes)
trio.lowlevel.disable_ki_protection(check_subscription)


@public("huton")
@protected_methods
class Node:
    """A cluster member, which runs in this process or in another one. It belongs to one trio run.

    ``open`` and ``connect`` return this class.

    Other threads may use ``name``, ``address``, ``status()``, ``members()`` and some local reads (see ``Bucket``).
    Their other calls raise ``WrongThread`` and do not affect the node. Reads and writes raise ``Closed`` once the node
    is closed.

    A forked child can use a shared node or a client of ``huton.sync`` or ``huton.aio``, with its buckets and the locks
    that were not held at the fork. It reconnects on its first call. Held locks, watches, views, transactions and
    backups stay with the parent: they raise ``WrongProcess`` in the child, and closing them there has no effect. A trio
    node, or one with ``shared=False``, also raises ``WrongProcess`` there.

    A node, and its buckets, collections and queues, can be pickled. The receiving process reaches a shared node through
    its directory. For a client, or a node with ``shared=False`` and ``bind``, it connects to the members' addresses. It
    takes its credentials from ``HUTON_CLIENT_KEY`` or ``HUTON_CLIENT_KEY_FILE``, from ``HUTON_TOKEN_FILE``, and from
    ``HUTON_TLS_CERT``, ``HUTON_TLS_KEY`` and ``HUTON_TLS_CA``. Its first call blocks the thread while it connects, and
    raises ``WrongCluster`` if it finds another cluster. The process keeps that connection, and a shared directory, open
    until it exits; closing a received node does nothing. A custom codec must consist of functions that can be pickled.
    All of huton's exceptions can be pickled too.
    """

    def __init__(self, backend: NodeBackend) -> None:
        self._backend = backend

    def __copy__(self) -> Node:
        node = object.__new__(type(self))
        vars(node).update(vars(self))
        return node

    def __repr__(self) -> str:
        # Schedulers log their tasks' arguments, so describing an unpickled node must not connect it.
        if (destination := getattr(self._backend, "pickled_destination", None)) is not None:
            return f"<huton node at {destination}, unpickled>"
        address = "" if self.address == NO_ADDRESS else f" at {self.address}"
        where = ", in another process" if self._backend.is_remote else ""
        return f"<huton node {self.name!r}{address}{where}>"

    @property
    def name(self) -> str:
        """This member's name."""
        return self._backend.name

    @property
    def address(self) -> Address:
        """The address at which peers reach this member."""
        return self._backend.address

    @overload
    def bucket(self, name: str | bytes) -> Bucket: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[TupleK]) -> CodedBucket[bytes, TupleK, Never]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[TupleK]
    ) -> CodedBucket[V, TupleK, Never]: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[K]) -> CodedBucket[bytes, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["text"], key_type: type[K] | None = None
    ) -> CodedBucket[str, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["json", "msgpack", "pickle"], key_type: type[K] | None = None
    ) -> CodedBucket[Any, K]: ...

    @overload
    def bucket(self, name: str | bytes, *, codec: Codec[V], key_type: type[K] | None = None) -> CodedBucket[V, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[K] | None = None
    ) -> CodedBucket[V, K]: ...

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> Bucket | CodedBucket[Any, Any]:
        """Return the bucket *name*. This does not write anything.

        With *type*, a value is read back equal, or its write raises ``InvalidRequest`` with the path of the part at
        fault. The "plain-" codecs only check that it decodes. docs/reference/python/buckets.md describes the codecs,
        their patches, and what they do with excluded, private and redacted fields.

        A MessagePack value without a map, as with ``type=datetime`` or ``type=list[Any]``, has no patch, and is refused
        unless its plain encoding is equal. A ``datetime`` then keeps its instant, but not its ``ZoneInfo``. JSON has no
        NaN or infinity, so use "msgpack" for floats that can have these values.

        Models need pydantic 2.11 or later. huton refuses a ``SecretStr`` that pydantic would mask; give that field a
        serializer. For bytes that are not UTF-8, set the model's ``ser_json_bytes`` and ``val_json_bytes`` to "base64".
        Only "plain-json" writes and reads aliases, so keep that codec for a model with ``serialize_by_alias``.

        Args:
            name: 1 to 64 bytes; a str is encoded as UTF-8. The bucket need not exist yet.
            codec: how to convert values to and from bytes: "text" (UTF-8), "json", "msgpack", "pickle" (protocol 5),
                or a pair of functions ``(encode, decode)``. By default values are bytes. With "pickle", anyone who can
                write to the bucket can run code in the processes that read it.
            type: the type of the values: a dataclass, an attrs class, a ``msgspec.Struct``, a pydantic model, or a type
                such as ``list[int]``. Values are checked against it. *codec* is then "json" (the default) or "msgpack",
                optionally with the prefix "plain-" or "exact-".
            key_type: ``str`` to get keys back as text. By default they are bytes. Bytes that are not UTF-8 become
                surrogate escapes, as in ``os.fsdecode``, and you can pass such a key back to the same object.
                With ``int``, ``UUID``, or a tuple such as ``tuple[str, int]``, keys have that type, and sort by value.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        bucket = Bucket(self._backend, check_bucket_name(name))
        if codec is None and type is None and key_type is None:
            return bucket
        return CodedBucket(bucket, make_coder(codec, type, key_type))

    async def buckets(self) -> list[bytes]:
        """Return the names of all buckets, in byte order. This is a linearizable read.

        Raises:
            NoLeader, Overloaded: the read can't be served.
            Closed: the node is closed.
        """
        return await self._backend.query(BucketsQuery())

    def view(self) -> AbstractAsyncContextManager[View]:
        """Return a read-only snapshot of all data. Enter it with ``async with``.

        Opening the view is a linearizable read, so it includes every write that returned, on any node, before that.

        Raises:
            NoLeader, Overloaded: the read can't be served, or 64 views are already open on this node.
            Closed: the node is closed.
        """
        return UnopenedView(self._catch_up, self.view_local)

    def view_local(self) -> View:
        """Like ``view``, but take the snapshot at once, of this node's local copy, which may be stale.

        Use it in a plain ``with`` block.

        Raises:
            NoLeader: this node does not belong to a cluster yet.
            Overloaded: 64 views are already open on this node.
            Closed: the node is closed.
        """
        return View(self._backend.new_snapshot())

    async def _catch_up(self) -> None:
        """Complete a linearizable read, so that later local reads have all writes from before this call."""
        await self._backend.query(TransactionQuery())

    def backup(self, *, local: bool = False) -> AsyncGenerator[bytes]:
        """Yield a consistent backup of all data in blocks of bytes, to be written to a file.

        The backup is as current as a linearizable read. It is streamed, so only one block is in memory at a time. To
        start a new cluster from it, see ``Config.restore``.

        Args:
            local: back up this node's local copy, which may be stale, without contacting the leader.

        Raises:
            NoLeader, Overloaded: the read can't be served, or 64 views and backups are already open. These errors are
                raised when you request the first block.
            ViewExpired: the caller requested no block for ``Config.view_age_max`` seconds. The partial backup is
                unusable.
            Closed: the node is closed.
        """
        return self._backend.backup(local=check_flag("local", local))

    def lock(self, name: str | bytes, *, ttl: Seconds = 10.0, label: str = "", timeout: Seconds | None = None) -> Lock:
        """Return the lock *name*, for use as a context manager. Only one caller in the cluster holds it at a time.

        An uncontended lock costs two writes, plus one for each renewal. Waiting costs one more, however long it lasts,
        and so does giving up after a timeout. A waiter that crashes delays the others by 1 second; all waiters of a
        crashed node count as one. Closing the node releases the locks that were acquired through it.

        Args:
            name: 1 to 400 bytes; a str is encoded as UTF-8. Lock names are independent of buckets and keys.
            ttl: how long the lock stays held after its holder crashes, in seconds or as a ``timedelta``. A running
                holder renews the lock three times per TTL. Choose a TTL longer than a leader failover, which usually
                takes under a second and at worst a few seconds.
            label: a description of the holder. Lock listings show it together with the name of this node.
            timeout: how many seconds to wait for the lock before raising ``LockTaken``; 0 does not wait.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        return Lock(
            self._backend,
            check_lock_name(name),
            ttl_ns=ttl_ns(ttl),
            label=check_label(label),
            timeout=check_timeout(timeout),
        )

    def lead(self, name: str | bytes, *, ttl: Seconds = 10.0, label: str = "") -> AsyncGenerator[Lock]:
        """Take part in the leader election *name*, and yield the election's lock each time this caller wins it.

        Iterate with ``async for term in node.lead("scheduler")``, and do the leader's work inside ``async with term``.
        That block is cancelled if leadership is lost. Once the block ends, another caller can lead, and the loop waits
        to be elected again. The arguments are those of ``lock``.
        """
        return leadership_terms(lambda: as_leadership_term(self.lock(name, ttl=ttl, label=label)))

    def semaphore(
        self, name: str | bytes, n: int, *, ttl: Seconds = 10.0, label: str = "", timeout: Seconds | None = None
    ) -> Lock:
        """Return a permit of the semaphore *name*, for use as a context manager. At most *n* are held at a time.

        The permit behaves like a lock: callers wait in order of arrival, a lost permit raises ``LockLost``, and writes
        accept it as ``holding``. Each holder needs its own permit, so call this method in each thread or task.

        A caller that holds all permits in its blocks, and requests another one without a timeout, gets
        ``InvalidRequest``. Two callers that each hold a permit and wait for another can still deadlock. Acquiring
        another permit does not make a lost one valid again.

        Lowering *n* takes no permit from its holder. A crashed waiter's *n* counts until it has missed its turn. A
        permit costs as many writes as a lock, and the CPU time of each write grows with the number of holders and
        waiters.

        Args:
            name: 1 to 400 bytes; a str is encoded as UTF-8. Semaphore names are independent of locks and keys.
            n: the number of permits in the cluster, from 1 to 1,000. If callers pass different numbers, the smallest
                number among the current holders and waiters applies.
            ttl, label, timeout: see ``lock``.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        return Lock(
            self._backend,
            check_lock_name(name, "semaphore"),
            ttl_ns=ttl_ns(ttl),
            label=check_label(label),
            timeout=check_timeout(timeout),
            permits=check_integer("n", n, 1, PERMITS_MAX),
        )

    async def rate_limit(
        self, name: str | bytes, limit: int, *, per: Seconds = 1.0, burst: int | None = None, cost: int = 1
    ) -> RateLimitResult:
        """Count a hit against the cluster-wide rate limit *name*, and return whether it is allowed and when to retry.

        The limiter is a token bucket, which starts full and refills continuously. An allowed hit takes *cost* tokens,
        and a denied hit takes none. The call is one write, and never waits for tokens. Calls share a limiter if they
        pass the same *name*, *limit*, *per* and *burst*.

        One name can therefore have both a limit per second and a limit per day, and changing a number starts a full
        limiter. One period can admit ``burst + limit`` hits. A caller with a high *cost* can lose repeatedly to callers
        with a low one. The cluster deletes a limiter within about 5 seconds after it is full again.

        Args:
            name: 1 to 400 bytes; a str is encoded as UTF-8. Limiter names are independent of locks and keys.
            limit: the number of tokens that the limiter gains in the time *per*.
            per: seconds, or a ``timedelta``.
            burst: the number of tokens in a full limiter; *limit* by default.
            cost: the number of tokens to take, at most *burst*. With 0, the call only reports the limiter's state.

        Raises:
            InvalidRequest: an argument is invalid.
            NoLeader, Overloaded, StorageFull: the hit was not counted.
            OutcomeUnknown: the hit may have taken its tokens.
        """
        return await submit_hit(self._backend, hit_command(name, limit, per, burst, cost))

    async def publish(
        self,
        channel: str | bytes,
        value: object,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
    ) -> int:
        """Send *value* to the current subscribers of *channel* on all nodes, and return the revision of the message.

        The message is one write, so it is ordered with all other writes. It is not kept for later subscribers. Redis
        clients use the same channels.

        Args:
            channel: 1 to 400 bytes; a str is encoded as UTF-8. Channels are independent of buckets and keys.
            value: bytes, or a value that the codec converts. The size limit is that of a stored value.
            codec, type: see ``bucket``.

        Raises:
            InvalidRequest: an argument is invalid, or the caller is in a transaction; see ``Transaction.publish``.
            NoLeader, Overloaded, StorageFull: the message was not published.
            OutcomeUnknown: the message may have been published.
        """
        refuse_bypass(self._backend)
        command = publish_command(channel, encode_message(value, codec, type), self._backend.value_bytes_max)
        return (await submit(self._backend, command, CallResult)).revision

    @overload
    def subscribe(self, *channels: str | bytes, patterns: Patterns = ()) -> Subscription[bytes]: ...

    @overload
    def subscribe(
        self, *channels: str | bytes, patterns: Patterns = (), codec: Literal["text"]
    ) -> Subscription[str]: ...

    @overload
    def subscribe(
        self, *channels: str | bytes, patterns: Patterns = (), codec: Literal["json", "msgpack", "pickle"]
    ) -> Subscription[Any]: ...

    @overload
    def subscribe(self, *channels: str | bytes, patterns: Patterns = (), codec: Codec[V]) -> Subscription[V]: ...

    @overload
    def subscribe(
        self, *channels: str | bytes, patterns: Patterns = (), codec: TypedCodecName = "json", type: type[V]
    ) -> Subscription[V]: ...

    def subscribe(
        self,
        *channels: str | bytes,
        patterns: Patterns = (),
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
    ) -> Subscription[Any]:
        """Return a subscription to the messages of *channels* and *patterns*. Use it as a context manager.

        Args:
            channels: up to 1,000 names; see ``publish``.
            patterns: one glob pattern such as ``"room:*"``, or up to 1,000. A message arrives once, even if several
                channels and patterns match it.
            codec, type: how to decode ``Message.value``; see ``bucket``.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        return Subscription(self._backend, *check_subscription(channels, patterns), make_coder(codec, type))

    @overload
    def queue(
        self, name: str | bytes, *, lease: Seconds = 30.0, tries: int = 5, backoff: Backoff = (1.0, 600.0)
    ) -> Queue[bytes]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Literal["text"],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[str]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Literal["json", "msgpack", "pickle"],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[Any]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Codec[V],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[V]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: TypedCodecName = "json",
        type: type[V],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[V]: ...

    def queue(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> Queue[Any]:
        """Return the work queue *name*. This does not write anything.

        Each job keeps the *lease*, *tries* and *backoff* of the object that put it, so workers need not repeat them.

        Args:
            name: 1 to 200 bytes; a str is encoded as UTF-8. Queue names are independent of buckets and keys.
            codec, type: how to convert the values of jobs; see ``bucket``.
            lease: how long a job stays with a worker that has crashed, in seconds or as a ``timedelta``. A running
                worker renews the lease three times in that period, so it does not limit how long a job may run. Choose
                a lease longer than a leader failover.
            tries: after how many failed tries a job moves to the dead-letter list. An expired lease counts as one.
            backoff: the delay after the first failed try, and the limit up to which it doubles. A single number is a
                constant delay.

        Raises:
            InvalidRequest: an argument is invalid.
        """
        return Queue(self._backend, QueueOptions.parse(name, codec, type, lease, tries, backoff))

    async def queues(self) -> dict[str, QueueCounts]:
        """Return the counts of every queue, by name.

        A queue exists from its first job until it is purged. While there are more than 100 queues, a queue that has
        been empty for 10 minutes is deleted with its totals.

        Raises:
            NoLeader, Overloaded: the read can't be served.
        """
        return await list_queues(self._backend)

    def transaction(self, *, holding: FencingToken | None = None, finishing: Job[Any] | None = None) -> Transaction:
        """Return a transaction that can span all buckets. Use it as a context manager.

        If other clients may write the same keys, use ``transact``, which retries on conflict.

        Args:
            holding: commit only if this lock is still held; otherwise the end of the block raises ``LockLost``.
            finishing: acknowledge this job in the same command as the writes. If its lease is lost, nothing is written,
                and the block raises ``LeaseLost``.
        """
        return Transaction(self._backend, holding, finishing=finishing, has_scope=True)

    @overload
    async def transact(
        self,
        function: Callable[[Transaction, *Ts], Awaitable[V]],
        *args: *Ts,
        holding: FencingToken | None = None,
        finishing: Job[Any] | None = None,
    ) -> V: ...

    @overload
    async def transact(
        self,
        function: Callable[[Transaction, *Ts], V],
        *args: *Ts,
        holding: FencingToken | None = None,
        finishing: Job[Any] | None = None,
    ) -> V: ...

    async def transact(
        self,
        function: Callable[[Transaction, *Ts], Any],
        *args: *Ts,
        holding: FencingToken | None = None,
        finishing: Job[Any] | None = None,
    ) -> Any:
        """Call *function* with a new transaction and *args*, commit the transaction, and return the function's result.

        On a conflict the function is called again, up to 50 times in all. So it should have no side effects outside the
        transaction. An attempt is repeated even if the function has caught the ``Conflict``, or has raised another
        ``Exception`` since. Callers that keep conflicting on a key take turns, across all processes.

        The function can use buckets, queues and tasks of this cluster only through the transaction; see
        ``Transaction``.

        A caller starts to take turns after its second conflict, and others that read and write the key then join it, so
        their functions usually run twice. A turn lasts about a second, or twice as long as the caller's previous
        attempt, up to 10 seconds. Writes that do not read the key, ``transaction``, and Redis and HTTP clients never
        wait for a turn, so they can still cause a conflict. Callers that scan a range and write into it take turns too.
        If the quorum is lost, a waiting caller gets ``NoLeader`` after about twice ``request_timeout``.

        Args:
            function: may be async.
            args: further arguments for *function*.
            holding: commit only if this lock is still held.
            finishing: acknowledge this job in the same command as the writes, so that they happen exactly once.

        Raises:
            Conflict: every attempt conflicted with another write. Its ``attempts`` says how many there were.
            InvalidRequest: the call is nested in another transaction, or *function* is a generator function.
            LockLost, LeaseLost: the lock, or the job's lease, is no longer held.
            OutcomeUnknown: the transaction may have committed; it is not retried.
        """
        return await run_with_retries(self.tries(), holding, finishing, function, *args)

    def tries(self, timeout: Seconds | None = None) -> RetryPolicy:
        """Return the retry policy for ``transact``. It gives up after *timeout* seconds."""
        return RetryPolicy(self._backend, timeout)

    async def wait_ready(self) -> None:
        """Wait until the node belongs to a cluster that has a leader, and has caught up with that leader.

        This completes one linearizable read. It waits indefinitely unless you wrap it in ``trio.fail_after``. The node
        logs what it is waiting for.

        With autopilot, a node that has just started also waits until a rolling deployment may stop the next member.

        Raises:
            Fenced: a later instance with restore on start has fenced the node.
            Closed: the node is closed.
        """
        await self._backend.wait_ready()

    def members(self) -> tuple[MemberStatus, ...]:
        """Return all members of the cluster, sorted by name; empty until the cluster is bootstrapped."""
        return self.status().members

    async def behind(self) -> dict[str, int]:
        """Return each member's replication lag, by member name.

        The lag is the number of committed entries that the member lacks, according to the leader.

        Raises:
            NoLeader, OutcomeUnknown: the leader does not reply.
            Closed: the node is closed.
        """
        return {name: report.behind for name, report in (await self.report()).items()}

    async def report(self) -> dict[str, MemberReport]:
        """Return each member's replication progress and health as the leader sees them, by member name.

        Raises:
            NoLeader, OutcomeUnknown: the leader does not reply.
            Closed: the node is closed.
        """
        return await self._backend.report()

    async def add_member(self, address: str | Address, *, learner: bool = False) -> str:
        """Add the node at the peer address *address* to the cluster, and return the new member's name.

        The new node must have been started with ``Config.join``. It becomes a voter once it has caught up. A node with
        ``Config.join`` also joins by itself, without this call, if it can reach a member.

        Args:
            learner: add the node as a non-voting member.

        Raises:
            AdminRequestRefused: the new node is unreachable, or cannot be added now.
            NoLeader, OutcomeUnknown: there is no leader, or the reply was lost (as for all membership changes).
            NotUpgraded: a member runs a version that is too old (as for all membership changes).
            Closed: this node is closed (as for all membership changes).
        """
        address, learner = check_address(address), check_flag("learner", learner)
        return await (await self._backend.membership()).add(address, learner=learner)

    async def remove_member(self, name: str) -> None:
        """Remove the member *name*. Its node stops, and its data directory cannot be used again.

        Raises:
            InvalidRequest: there is no such member.
            AdminRequestRefused: the remaining members would have no reachable quorum, or another change is in progress.
        """
        await (await self._backend.membership()).remove(check_member_name(name))

    async def replace_member(self, name: str, by: str) -> None:
        """Remove the member *name* and make the member *by* a voter in its place, atomically.

        Raises:
            InvalidRequest: there is no such member.
            AdminRequestRefused: as for ``remove_member``, or *by* has not caught up yet.
        """
        await (await self._backend.membership()).replace(check_member_name(name), check_member_name(by))

    async def promote_member(self, name: str) -> None:
        """Make the learner *name* a voter as soon as it has caught up.

        Raises:
            InvalidRequest: there is no such member.
            AdminRequestRefused: another change is in progress.
        """
        await (await self._backend.membership()).promote(check_member_name(name))

    async def transfer_leadership(self, to: str | None = None) -> None:
        """Transfer leadership to the member *to* (default: the most up-to-date member), and wait until it leads.

        Raises:
            InvalidRequest: there is no such member, or no member is eligible.
            AdminRequestRefused: the target did not take over in time.
        """
        await (await self._backend.membership()).transfer(None if to is None else check_member_name(to))

    def status(self) -> NodeStatus:
        """Return this node's current status."""
        return self._backend.status()

    async def metrics(self) -> Metrics:
        """Return this node's counters since it started, and its disk usage.

        This reads no values and contacts no other member.

        Raises:
            Closed: the node is closed.
        """
        return await self._backend.metrics()


# The following functions import the node's modules on demand, so that clients do not load Raft and the storage.


def make_server_context(node: Node) -> ServerContext:
    """Return the interface to *node* that the Redis and HTTP servers use."""
    return _local_backend(node).server_context(node)


async def serve_shared_directory(node: Node, directory: SharedDirectory) -> None:
    """Serve *node* to other processes that open its data *directory* with ``shared=True``, until the node stops."""
    from huton._runtime.backend.remote.handlers import serve_unix_socket
    from huton._runtime.node.transport.handshake_policy import rpc_clients_max
    from huton._runtime.shared.directory import SOCKET_FILE

    backend = _local_backend(node)
    backend.core.direct_reads.publish_in(directory.path)
    await serve_unix_socket(backend, node, directory, SOCKET_FILE, rpc_clients_max())


async def serve_shared_stream(node: Node, connection: trio.socket.SocketType, stream: trio.abc.Stream) -> None:
    """Serve a client of the shared directory's socket until the connection ends; see ``serve_local_client``."""
    from huton._runtime.backend.remote.handlers import serve_local_client

    backend = _local_backend(node)
    backend.core.direct_reads.publish_in(backend.core.config.data_dir)
    await serve_local_client(backend, node, connection, stream)


def _local_backend(node: Node) -> LocalBackend:
    from huton._runtime.backend.local import LocalBackend

    assert isinstance(node._backend, LocalBackend), "only a node that runs in this process can serve clients"
    return node._backend
