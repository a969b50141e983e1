"""Serializable, optimistic transactions over many keys."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, overload

from huton._api.arguments import Seconds
from huton._api.bucket import Bucket
from huton._api.bypass import NESTED_MESSAGE, Scope, current_scope, refuse_bypass
from huton._api.codecs import Codec, CodecName, Coder, TypedCodecName, make_coder
from huton._api.coded_bucket import CodedTransactionBucket
from huton._api.interrupt_cleanup import closes_on_interrupt
from huton._api.publishing import encode_message, publish_command
from huton._api.queues.arguments import Backoff, QueueOptions
from huton._api.queues.job import unwrap_job
from huton._api.queues.transaction_queue import TransactionQueue
from huton._api.transaction_bucket import TransactionBucket
from huton._runtime.backend.changes import K
from huton._runtime.backend.fencing import Fence, FencingToken, fencing_condition
from huton._runtime.backend.interface import TransactionBackend
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton._util.signatures import TupleK
from huton.core.kv.commands import (
    check_bucket_name,
)

if TYPE_CHECKING:
    from huton._api.within import AwaitedTransaction

__all__ = ["Transaction", "TransactionBucket"]

V = TypeVar("V")


@public("huton")
@closes_on_interrupt
@protected_methods
class Transaction:
    """An atomic group of reads and writes within one ``async with`` block. Returned by ``Node.transaction``.

    Reads and writes go through ``Bucket.within``, or through ``bucket``, whose plain reads block the caller's thread.

    Reads see a consistent state, no older than the start of the block, plus the transaction's own writes. Writes are
    buffered, and commit atomically at the end of the block. If anything that the transaction read has changed, the
    commit or an earlier read raises ``Conflict``, and nothing is written. A block that raises an exception writes
    nothing. Once the block has ended, calls from other tasks raise ``Closed``. Entering it again starts afresh.

    In the block, and in the tasks that it starts, a call through an ordinary bucket, collection, queue or task of the
    same cluster raises ``InvalidRequest``. So do ``Node.publish``, finishing a job and a further transaction. To make
    such a call on purpose, use ``outside_transaction``. Locks, rate limits, views, watches, mirrors, memoized
    functions, log handlers and Django's cache work as usual, and are not a part of the transaction.

    Entering the block can raise the errors of a linearizable read. Leaving it can raise the errors of a write.
    """

    def __init__(
        self,
        backend: TransactionBackend,
        holding: FencingToken | None = None,
        new_buffer: Callable[[TransactionBackend, Fence | None], TransactionBuffer] = TransactionBuffer,
        finishing: object = None,
        *,
        has_scope: bool = False,  # The coroutines of the simulator all share one context, so they have none.
    ) -> None:
        self._has_scope = has_scope
        self._scope: Scope | None = None
        self._buffer = new_buffer(backend, None if holding is None else fencing_condition(holding))
        self._awaited: AwaitedTransaction | None = None
        self._job = None if finishing is None else unwrap_job(finishing)
        if self._job is not None:
            self._buffer.finish_job(self._job._lease)

    @property
    def revision(self) -> int | None:
        """The revision at which the transaction committed; None until then, or if it wrote nothing."""
        return self._buffer.revision

    @overload
    def bucket(self, name: str | bytes) -> TransactionBucket: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[TupleK]) -> CodedTransactionBucket[bytes, TupleK, Never]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[TupleK]
    ) -> CodedTransactionBucket[V, TupleK, Never]: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[K]) -> CodedTransactionBucket[bytes, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["text"], key_type: type[K] | None = None
    ) -> CodedTransactionBucket[str, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["json", "msgpack", "pickle"], key_type: type[K] | None = None
    ) -> CodedTransactionBucket[Any, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Codec[V], key_type: type[K] | None = None
    ) -> CodedTransactionBucket[V, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[K] | None = None
    ) -> CodedTransactionBucket[V, K]: ...

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> TransactionBucket | CodedTransactionBucket[Any, Any]:
        """Return the bucket *name* within this transaction; the arguments are those of ``Node.bucket``."""
        if codec is None and type is None and key_type is None:
            return TransactionBucket(self._buffer, check_bucket_name(name))
        return CodedTransactionBucket(self._buffer, check_bucket_name(name), make_coder(codec, type, key_type))

    def _join(self, backend: object, name: bytes, coder: Coder[Any, Any]) -> Bucket[Any, Any, Any, Any]:
        """Implement ``within`` for the bucket *name* on *backend*."""
        return self._as_awaited().join(backend, name, coder)

    def _as_awaited(self) -> AwaitedTransaction:
        if self._awaited is None:
            # Imported here, because the simulator uses transactions without trio.
            from huton._api.within import AwaitedTransaction

            self._awaited = AwaitedTransaction.on_trio(self._buffer)
        return self._awaited

    def publish(
        self,
        channel: str | bytes,
        value: object,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
    ) -> None:
        """Publish a message if and when the transaction commits. The arguments are those of ``Node.publish``."""
        command = publish_command(channel, encode_message(value, codec, type), self._buffer.value_bytes_max)
        self._buffer.add_operations((command,))

    @overload
    def queue(
        self, name: str | bytes, *, lease: Seconds = 30.0, tries: int = 5, backoff: Backoff = (1.0, 600.0)
    ) -> TransactionQueue[bytes]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Literal["text"],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> TransactionQueue[str]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Literal["json", "msgpack", "pickle"],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> TransactionQueue[Any]: ...

    @overload
    def queue(
        self,
        name: str | bytes,
        *,
        codec: Codec[V],
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> TransactionQueue[V]: ...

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
    ) -> TransactionQueue[V]: ...

    def queue(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        lease: Seconds = 30.0,
        tries: int = 5,
        backoff: Backoff = (1.0, 600.0),
    ) -> TransactionQueue[Any]:
        """Return the queue *name* within this transaction; the arguments are those of ``Node.queue``."""
        return TransactionQueue(self._buffer, QueueOptions.parse(name, codec, type, lease, tries, backoff))

    def _refuse_nesting(self) -> None:
        if current_scope.get() is not None:
            refuse_bypass(self._buffer._backend, NESTED_MESSAGE)

    def _begin_scope(self) -> None:
        """Refuse the calls with which the current thread or task would bypass this transaction."""
        self._end_scope()
        if self._has_scope:
            self._scope = Scope(self._buffer._backend)
            current_scope.set(self._scope)

    def _end_scope(self) -> None:
        if self._scope is not None:
            self._scope.end()

    async def _commit(self, block_number: int) -> None:
        """Commit for another thread, unless that has stopped waiting and has begun a further block."""
        if self._buffer.block_number == block_number:
            await self._buffer.commit()

    def close(self) -> None:
        """End the transaction without writing anything. Idempotent."""
        self._end_scope()
        self._buffer.close()

    async def __aenter__(self) -> Transaction:
        self._refuse_nesting()
        if self._job is not None:
            self._job.check()
            self._job._guard.check_task()
        await self._buffer.begin()
        self._begin_scope()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        try:
            if error is None:
                await self._buffer.commit()
        finally:
            self.close()
        return False
