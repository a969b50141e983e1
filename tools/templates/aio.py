# ruff: noqa: ASYNC109, D101, TRY300  # the trio classes have the docstrings, and give the reasons
"""The code of ``huton.aio`` that does more than delegate to trio. ``tools/facades.py`` copies it; nothing imports it.

A method takes its docstring and its full signature from the trio class, so it lists only the parameters that it uses.
``**forwarded`` stands for all parameters of the trio method. ``self._inner`` is the trio object, and ``self._loop`` is
the node's event loop. mypy checks the copies.

``huton.sync`` gets the same methods without ``await``, unless ``sync.py`` has its own version.

The inner bucket has no codec, because a codec must run in the caller's thread. ``self._coder`` converts instead. The
buckets of views and transactions have the same methods on every runtime, so all runtimes share trio's classes.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Generic, Literal, Self, Unpack, cast

from huton._api import arguments
from huton._api import coded_bucket as inner_coded_bucket
from huton._api import subscriptions as inner_subscriptions
from huton._api import transactions as inner_transactions
from huton._api import watch as inner_watch
from huton._api.arguments import Key, Prefix, Seconds
from huton._api.bridge.asyncio import (
    TaskBlock,
    call,
    checkpoint,
    current_task,
    exit_lock_block,
    iterate,
    join,
    leadership_terms,
    wait_started,
)
from huton._api.bridge.asyncio_lifetime import AsyncNodeContext
from huton._api.bridge.closable import E
from huton._api.bridge.forks import pin_to_process
from huton._api.bridge.queue_tasks import TaskJobBlock, work_in_tasks
from huton._api.bridge.transaction_loop import TransactionLoop
from huton._api.bridge.trio_thread import enter_block
from huton._api.bucket_view import BucketView
from huton._api.bypass import refuse_bypass
from huton._api.codecs import Codec, CodecName, make_coder
from huton._api.coded_bucket import CodedBucketView, CodedTransactionBucket
from huton._api.indexes import Index, check_codec, find_query, found_page
from huton._api.interrupt_cleanup import current_guard
from huton._api.iteration import AsyncPageIterator, item_of, key_of, page_query, scan_query, value_of
from huton._api.locks import as_leadership_term
from huton._api.open import make_client_config
from huton._api.paging import Page
from huton._api.publishing import encode_message
from huton._api.queues import queue as inner_queue
from huton._api.queues import transaction_queue as inner_transaction_queue
from huton._api.ranges import clear_query, count_query
from huton._api.subscriptions import Message
from huton._api.transact import call_async
from huton._api.transaction_bucket import TransactionBucket
from huton._api.views import UnopenedView
from huton._runtime.backend.changes import Batch
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.declined import DECLINED
from huton._util.security.keys import hide_keys
from huton._util.signatures import MISSING, K, KeyT, S
from huton.aio import (
    CodedBucket,
    D,
    Memoizer,
    StoredDeque,
    StoredDict,
    StoredRanking,
    StoredSet,
    Ts,
    V,
)
from huton.config import Address, Config, Settings, Tls, make_directory_config
from huton.errors import Conflict, WrongProcess


def open(path: str | os.PathLike[str], **settings: Unpack[Settings]) -> AsyncNodeContext[Node]:
    return AsyncNodeContext(Node, lambda: make_directory_config(path, settings))


def open_node(config: Config) -> AbstractAsyncContextManager[Node]:
    return AsyncNodeContext(Node, lambda: config)


def connect(
    addresses: str | Address | Iterable[str | Address],
    *,
    client_key: str | Sequence[str] | None = None,
    token: str | None = None,
    tls: Tls | None = None,
    request_timeout: Seconds = 5.0,
) -> AsyncNodeContext[Node]:
    client_key = hide_keys(client_key)
    return AsyncNodeContext(Node, lambda: make_client_config(addresses, token, tls, request_timeout, client_key))


class SameRepr:
    """An object that prints like its trio object."""

    def __repr__(self) -> str:
        return repr(self._inner)


class Resource:
    """An object that can be closed even after its node has closed, or in a forked child."""

    def close(self) -> None:
        with suppress(Closed, WrongProcess):
            self._loop.run_sync(self._inner.close)


class Block(Resource):
    """A resource that is open during a ``with`` block."""

    async def __aenter__(self) -> Self:
        await call(self._loop, enter_block, self._inner)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False


class Stream(Block):
    """An iterator that stops when its block has ended."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        try:
            return await self.next()
        except Closed:
            if not self._inner.is_finished:
                raise
            raise StopAsyncIteration from None


class Node(SameRepr):
    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None,
        type: type[Any] | None,
        key_type: type[Any] | None,
    ) -> Bucket | CodedBucket[Any, Any]:
        bucket = Bucket(self._inner.bucket(name), self._loop)
        if codec is None and type is None and key_type is None:
            return bucket
        return CodedBucket(bucket, make_coder(codec, type, key_type))

    def view(self) -> AbstractAsyncContextManager[View]:
        return UnopenedView(partial(call, self._loop, self._inner._catch_up), self.view_local)

    def view_local(self) -> View:
        loop = pin_to_process(self._loop)
        return View(loop.run_sync(self._inner.view_local), loop)

    def backup(self, *, local: bool) -> AsyncGenerator[bytes]:
        return iterate(pin_to_process(self._loop), self._inner.backup(local=local))

    def lock(self, **forwarded: Any) -> Lock:
        return Lock(self._inner.lock(**forwarded), self._loop)

    def lead(self, name: str | bytes, *, ttl: Seconds, label: str) -> AsyncGenerator[Lock]:
        return leadership_terms(
            lambda: Lock(as_leadership_term(self._inner.lock(name, ttl=ttl, label=label)), self._loop)
        )

    def semaphore(self, **forwarded: Any) -> Lock:
        return Lock(self._inner.semaphore(**forwarded), self._loop)

    async def publish(
        self, channel: str | bytes, value: object, *, codec: CodecName | Codec[Any] | None, type: type[Any] | None
    ) -> int:
        refuse_bypass(self._inner._backend)
        return await call(self._loop, self._inner.publish, channel, encode_message(value, codec, type))

    def subscribe(self, **forwarded: Any) -> Subscription[Any]:
        loop = pin_to_process(self._loop)
        subscribe: Callable[..., inner_subscriptions.Subscription[Any]] = self._inner.subscribe
        return Subscription(subscribe(**forwarded), loop)

    def queue(self, **forwarded: Any) -> Queue[Any]:
        queue: Callable[..., inner_queue.Queue[Any]] = self._inner.queue
        return Queue(queue(**forwarded), self._loop)

    def transaction(self, *, holding: FencingToken | None, finishing: Job[Any] | None) -> Transaction:
        inner = inner_transactions.Transaction(self._inner._backend, holding, finishing=finishing, has_scope=True)
        return Transaction(inner, TransactionLoop(inner, self._loop))

    async def transact(
        self,
        function: Callable[[Transaction, *Ts], Any],
        *args: *Ts,
        holding: FencingToken | None,
        finishing: Job[Any] | None,
    ) -> Any:
        await wait_started(self._loop)
        retry_policy = self._inner.tries()
        try:
            while True:
                inner = retry_policy.new_attempt(holding, finishing)
                try:
                    async with Transaction(inner, TransactionLoop(inner, self._loop)) as transaction:
                        return await call_async(inner._buffer, function, transaction, *args)
                except Conflict as conflict:
                    await call(self._loop, retry_policy.wait_before_retry, conflict)
        finally:
            retry_policy.finish(self._loop.call_soon)


class Bucket(SameRepr, Generic[V, K, S, E]):
    async def get(self, key: K | S, default: D | None, *, min_revision: int | None) -> V | D | None:
        if self._is_coded:
            key = cast("Any", self._coder.encode_key(key))
        value: Any = self._inner._try_get(key, min_revision)
        if value is DECLINED:
            value = await call(self._loop, self._inner.get, key, min_revision=min_revision)
        else:
            await checkpoint()
        if value is None:
            return default
        return self._coder.decode(cast("bytes", key), value) if self._is_coded else value

    async def set(self, key: K | S, value: V, **forwarded: Any) -> int:
        if self._is_coded:
            return await call(
                self._loop, self._inner.set, self._coder.encode_key(key), self._coder.encode(value), **forwarded
            )
        return await call(self._loop, self._inner.set, key, value, **forwarded)

    def get_local(self, key: K | S, default: D | None) -> V | D | None:
        if not self._is_coded:
            return self._inner.get_local(key, default)
        encoded = self._coder.encode_key(key)
        data = self._inner.get_local(encoded)
        return default if data is None else self._coder.decode(encoded, data)

    async def scan(self, *, min_revision: int | None, **forwarded: Any) -> Page[E]:
        query = scan_query(self.name, self._coder, **forwarded)
        return self._coder.decode_page(await call(self._loop, self._inner._scan, query, min_revision))

    async def create_index(self, index: Index[V]) -> None:
        await call(self._loop, self._inner.create_index, check_codec(index, self._coder))

    async def find(self, index: Index[V], *values: object, min_revision: int | None, **forwarded: Any) -> Page[E]:
        query = find_query(self.name, self._coder, index, **forwarded)
        found = await call(self._loop, self._inner._query, query, min_revision)
        return self._coder.decode_page(found_page(index, found))

    def scan_local(self, **forwarded: Any) -> Page[E]:
        query = scan_query(self.name, self._coder, **forwarded)
        return self._coder.decode_page(self._loop.run_sync(self._inner._scan_local, query))

    async def count(self, prefix: Prefix, *, min_revision: int | None) -> int:
        return await call(self._loop, self._inner._count, count_query(self.name, self._coder, prefix), min_revision)

    async def clear(self, prefix: Prefix, *, holding: FencingToken | None) -> int:
        if prefix is MISSING:
            return await call(self._loop, self._inner.clear, holding=holding)
        return await call(self._loop, self._inner._clear_prefix, clear_query(self.name, self._coder, prefix), holding)

    def keys(self, **forwarded: Any) -> AsyncIterator[K]:
        query = page_query(self.name, self._coder, **forwarded, keys_only=True)
        select = partial(key_of, self._coder)
        return AsyncPageIterator(lambda page: call(self._loop, self._inner._read_page, page), query, select)

    def values(self, **forwarded: Any) -> AsyncIterator[V]:
        query = page_query(self.name, self._coder, **forwarded, keys_only=False)
        select = partial(value_of, self._coder)
        return AsyncPageIterator(lambda page: call(self._loop, self._inner._read_page, page), query, select)

    def items(self, **forwarded: Any) -> AsyncIterator[tuple[K, V]]:
        query = page_query(self.name, self._coder, **forwarded, keys_only=False)
        select = partial(item_of, self._coder)
        return AsyncPageIterator(lambda page: call(self._loop, self._inner._read_page, page), query, select)

    def __aiter__(self) -> AsyncIterator[K]:
        return self.keys()

    def as_dict(self, key: object, **forwarded: Any) -> StoredDict[V, Any]:
        access = self._inner.as_dict(self._coder.encode_key(key), **forwarded)._access
        return StoredDict(access.through(partial(call, self._loop)), self._coder)

    def as_set(self, key: K | S, **forwarded: Any) -> StoredSet[V]:
        access = self._inner.as_set(self._coder.encode_key(key), **forwarded)._access
        return StoredSet(access.through(partial(call, self._loop)), self._coder)

    def as_deque(self, key: K | S, **forwarded: Any) -> StoredDeque[V]:
        access = self._inner.as_deque(self._coder.encode_key(key), **forwarded)._access
        return StoredDeque(access.through(partial(call, self._loop)), self._coder)

    def as_ranking(self, key: K | S, **forwarded: Any) -> StoredRanking[V]:
        access = self._inner.as_ranking(self._coder.encode_key(key), **forwarded)._access
        return StoredRanking(access.through(partial(call, self._loop)), self._coder)

    def within(self, transaction: Transaction) -> Self:
        if not isinstance(transaction, Transaction):
            raise arguments.not_a_transaction(transaction)
        bucket: Bucket = Bucket(join(self._inner, transaction._inner, transaction._loop), transaction._loop)
        return cast("Self", CodedBucket(bucket, self._coder) if self._is_coded else bucket)

    def watch(self, **forwarded: Any) -> Watch[V, K]:
        loop = pin_to_process(self._loop)
        return Watch(inner_coded_bucket.CodedBucket(self._inner, self._coder).watch(**forwarded), loop)

    def mirror(self, **forwarded: Any) -> Mirror[K, V]:
        loop = pin_to_process(self._loop)
        return Mirror(inner_coded_bucket.CodedBucket(self._inner, self._coder).mirror(**forwarded), loop)

    def memoize(self, **forwarded: Any) -> Memoizer:
        from huton._api.bridge.memoize import runners

        memoizer = self._inner.memoize(**forwarded)._with_runners(runners(self._loop))
        return memoizer._with_coder(self._coder) if self._is_coded else memoizer


class View(Resource):
    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None,
        type: type[Any] | None,
        key_type: type[Any] | None,
    ) -> BucketView | CodedBucketView[Any, Any]:
        make: Callable[..., BucketView | CodedBucketView[Any, Any]] = self._inner.bucket
        return make(name, codec=codec, type=type, key_type=key_type)._through(self._loop.run_sync)

    def __enter__(self) -> View:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False


class Transaction:
    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None,
        type: type[Any] | None,
        key_type: type[Any] | None,
    ) -> TransactionBucket | CodedTransactionBucket[Any, Any]:
        make: Callable[..., TransactionBucket | CodedTransactionBucket[Any, Any]] = self._inner.bucket
        return make(name, codec=codec, type=type, key_type=key_type)._through(self._loop.run_sync)

    def publish(
        self, channel: str | bytes, value: object, *, codec: CodecName | Codec[Any] | None, type: type[Any] | None
    ) -> None:
        self._loop.run_sync(self._inner.publish, channel, encode_message(value, codec, type))

    def queue(self, **forwarded: Any) -> TransactionQueue[Any]:
        queue: Callable[..., inner_transaction_queue.TransactionQueue[Any]] = self._inner.queue
        return TransactionQueue(queue(**forwarded), self._loop)

    def close(self) -> None:
        self._inner.close()

    async def __aenter__(self) -> Transaction:
        self._inner._refuse_nesting()
        self._loop.begin_calls()
        await call(self._loop.node_loop, enter_block, self._inner)
        self._inner._begin_scope()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        try:
            if error is None:
                self._loop.end_calls(self._inner._buffer)
                await call(self._loop.node_loop, self._inner._commit, self._inner._buffer.block_number)
        finally:
            self.close()
        return False


class Lock(SameRepr):
    async def acquire(self, *, timeout: Seconds | None) -> bool:
        acquisition = self._inner._new_acquisition(current_task(), timeout)
        try:
            return await call(self._loop, self._inner._acquire, acquisition)
        except BaseException:
            self._loop.call_soon(partial(self._inner._abandon, acquisition))
            raise

    async def release(self) -> None:
        await call(self._loop, self._inner._release_for, current_task())

    async def __aenter__(self) -> Lock:
        guard, block = current_guard(self), TaskBlock(self._inner, self._loop)
        try:
            guard.cleanup = block.abort
            await block.enter()
            return self
        except BaseException:
            guard.fire()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await exit_lock_block(self._inner, error)


class Watch(Stream, Generic[V, K]):
    async def next(self) -> Batch[V, K]:
        consumer = inner_watch.ThreadConsumer()
        try:
            batch = await call(self._loop, self._inner._next_for, consumer)
            consumer.received = True
        finally:
            consumer.finish(self._loop.call_soon)
        return self._inner._coder.decode_batch(batch)


class Mirror(Block, SameRepr, Generic[KeyT, V]):
    def __getitem__(self, key: KeyT | Key) -> V:
        return self._inner[key]

    def __contains__(self, key: object) -> bool:
        return key in self._inner

    def __iter__(self) -> Iterator[KeyT]:
        return iter(self._inner)

    def __len__(self) -> int:
        return len(self._inner)


class Subscription(Stream, Generic[V]):
    async def next(self) -> Message[V]:
        await checkpoint()
        while (message := self._inner._take()) is None:
            await call(self._loop, self._inner._wait_until_ready)
        return message


class Queue(SameRepr, Generic[V]):
    async def put(self, **forwarded: Any) -> int:
        await wait_started(self._loop)
        return await call(self._loop, self._inner._put, self._inner._put_command(**forwarded))

    async def put_many(self, **forwarded: Any) -> list[int]:
        await wait_started(self._loop)
        return await call(self._loop, self._inner._put_many, self._inner._put_many_command(**forwarded))

    async def take(self, *, timeout: Seconds | None) -> Job[V] | None:
        self._inner._checked_backend()
        job = await call(self._loop, partial(self._inner.take, timeout=timeout))
        return None if job is None else Job(job, self._loop)

    def jobs(self, *, timeout: Seconds | None) -> AsyncIterator[Job[V]]:
        return inner_queue.JobIterator(partial(self.take, timeout=arguments.check_timeout(timeout)))

    async def work(self, function: Callable[[Job[V]], object], **forwarded: Any) -> None:
        await wait_started(self._loop)
        worker, loop = self._inner._new_worker(function, **forwarded, is_async=True), pin_to_process(self._loop)
        await work_in_tasks(loop, worker, lambda job: function(Job(job, loop)))

    def periodic(self, **forwarded: Any) -> PeriodicJob:
        return PeriodicJob(self._inner.periodic(**forwarded), self._loop)


class Job(SameRepr, Generic[V]):
    async def __aenter__(self) -> Job[V]:
        guard, block = current_guard(self), TaskJobBlock(self._inner, self._loop)
        try:
            guard.cleanup = block.abort
            block.enter()
            return self
        except BaseException:
            guard.fire()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await TaskJobBlock.exit_block(self._inner, error)


class PeriodicJob(Block, SameRepr):
    pass


class TransactionQueue(Generic[V]):
    def put(self, **forwarded: Any) -> None:
        self._loop.run_sync(self._inner._add, self._inner._put_command(**forwarded))

    def put_many(self, **forwarded: Any) -> None:
        self._loop.run_sync(self._inner._add, self._inner._put_many_command(**forwarded))
