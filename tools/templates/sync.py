# ruff: noqa: D101, TRY300  # the trio classes have the docstrings, and give the reasons
"""The code of ``huton.sync`` that cannot be derived from ``aio.py``, which describes the conventions."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from types import TracebackType
from typing import Any, Generic, Literal, Unpack, cast

from huton._api import arguments
from huton._api import coded_bucket as inner_coded_bucket
from huton._api import mirror as inner_mirror
from huton._api.arguments import Seconds
from huton._api.bridge.closable import E, find_closed_state, launch_early, lazy_client, load_coder, open_closed
from huton._api.bridge.forks import pin_to_process
from huton._api.bridge.lifetime import NodeContext
from huton._api.bridge.queue_threads import work_in_threads
from huton._api.bridge.single_command import begin_in_caller, commit_in_caller
from huton._api.bridge.threads import call
from huton._api.bridge.transaction_loop import TransactionLoop
from huton._api.bridge.trio_thread import enter_block
from huton._api.codecs import Codec, CodecName
from huton._api.collections.access import BlockingAccess
from huton._api.open import make_client_config
from huton._api.subscriptions import Message
from huton._api.transact import call_blocking
from huton._runtime.backend.fencing import FencingToken
from huton._util.declined import DECLINED
from huton._util.security.keys import hide_keys
from huton._util.signatures import MISSING, K, KeyT, S
from huton.config import Address, Config, Settings, Tls, make_directory_config
from huton.errors import Conflict, WrongType
from huton.sync import CodedBucket, D, Job, StoredDeque, StoredDict, StoredRanking, StoredSet, Ts, V, View


def open(path: str | os.PathLike[str], *, timeout: Seconds | None = None, **settings: Unpack[Settings]) -> Node:
    if timeout is None:
        if state := find_closed_state(path, settings):
            return open_closed(Node, state)
        launch_early(path, settings)
    return NodeContext(Node, lambda: make_directory_config(path, settings), timeout).__enter__()


def open_node(config: Config, *, timeout: Seconds | None = None) -> AbstractContextManager[Node]:
    return NodeContext(Node, lambda: config, timeout)


def connect(
    addresses: str | Address | Iterable[str | Address],
    *,
    client_key: str | Sequence[str] | None = None,
    token: str | None = None,
    tls: Tls | None = None,
    request_timeout: Seconds = 5.0,
    timeout: Seconds | None = None,
) -> Node:
    client_key = hide_keys(client_key)
    config = partial(make_client_config, addresses, token, tls, request_timeout, client_key)
    return lazy_client(Node, lambda: NodeContext(Node, config, timeout))


class Prologue:
    """The first statement of each method of a node or bucket that always needs the node's process."""

    def prepare_start(self) -> None:
        if (closed := self._closed) is not None:
            closed.prepare_start()


class Node:
    def __repr__(self) -> str:
        return repr(self._inner) if self._was_opened() else "<huton.sync.Node, not connected>"

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None,
        type: type[Any] | None,
        key_type: type[Any] | None,
    ) -> Bucket | CodedBucket[Any, Any]:
        bucket = None if (closed := self._closed) is None else closed.bucket(Bucket, name)
        if bucket is None:
            bucket = Bucket(self._inner.bucket(name), self._loop)
        if codec is None and type is None and key_type is None:
            return bucket
        return CodedBucket(bucket, load_coder(codec, type, key_type))

    def view(self, *, timeout: Seconds | None) -> View:
        call(self._loop, timeout, self._inner._catch_up)
        return self.view_local()

    def transact(
        self,
        function: Callable[[Transaction, *Ts], V],
        *args: *Ts,
        holding: FencingToken | None,
        finishing: Job[Any] | None,
        timeout: Seconds | None,
    ) -> V:
        retry_policy = self._inner.tries(timeout)
        try:
            while True:
                inner = retry_policy.new_attempt(holding, finishing)
                try:
                    with Transaction(inner, TransactionLoop(inner, self._loop)) as transaction:
                        return cast("V", call_blocking(inner._buffer, function, transaction, *args))
                except Conflict as conflict:
                    call(self._loop, None, retry_policy.wait_before_retry, conflict)
        finally:
            retry_policy.finish(self._loop.call_soon)


class Bucket(Generic[V, K, S, E]):
    def get(self, key: K | S, default: D | None, *, min_revision: int | None, timeout: Seconds | None) -> V | D | None:
        if self._is_coded:
            encoded = self._coder.encode_key(key)
            data = self._get_stored(encoded, min_revision, timeout)
            return default if data is None else self._coder.decode(encoded, data)
        # The rest repeats ``_get_stored``, whose call would add a tenth to the cost.
        value: Any
        if self._closed is None or min_revision is not None or (value := self._get_closed(key)) is DECLINED:
            value = self._inner._try_get(key, min_revision)
        if value is DECLINED:
            value = call(self._loop, timeout, self._inner.get, key, min_revision=min_revision)
        elif timeout is not None:
            arguments.check_timeout(timeout)
        return default if value is None else value

    def _get_stored(self, key: object, min_revision: int | None, timeout: Seconds | None) -> bytes | None:
        if min_revision is not None or (value := self._get_closed(key)) is DECLINED:
            value = self._inner._try_get(key, min_revision)
        if value is DECLINED:
            return call(self._loop, timeout, self._inner.get, key, min_revision=min_revision)
        if timeout is not None:
            arguments.check_timeout(timeout)
        return value

    def mirror(self, *, timeout: Seconds | None, **forwarded: Any) -> Mirror[K, V]:
        loop = pin_to_process(self._loop)
        mirror = Mirror(inner_coded_bucket.CodedBucket(self._inner, self._coder).mirror(**forwarded), loop)
        close = partial(loop.call_soon, mirror._inner.close)
        inner_mirror.close_when_collected(mirror, close)
        try:
            call(loop, timeout, enter_block, mirror._inner)
            return mirror
        except BaseException:
            close()
            raise

    def as_dict(self, key: object, **forwarded: Any) -> StoredDict[V, Any]:
        access = self._inner.as_dict(self._coder.encode_key(key), **forwarded)._access
        return StoredDict(BlockingAccess(access, partial(call, self._loop)), self._coder)

    def as_set(self, key: K | S, **forwarded: Any) -> StoredSet[V]:
        access = self._inner.as_set(self._coder.encode_key(key), **forwarded)._access
        return StoredSet(BlockingAccess(access, partial(call, self._loop)), self._coder)

    def as_deque(self, key: K | S, **forwarded: Any) -> StoredDeque[V]:
        access = self._inner.as_deque(self._coder.encode_key(key), **forwarded)._access
        return StoredDeque(BlockingAccess(access, partial(call, self._loop)), self._coder)

    def as_ranking(self, key: K | S, **forwarded: Any) -> StoredRanking[V]:
        access = self._inner.as_ranking(self._coder.encode_key(key), **forwarded)._access
        return StoredRanking(BlockingAccess(access, partial(call, self._loop)), self._coder)

    # Only this module has the operators, because an operator cannot be awaited.

    def __getitem__(self, key: K | S) -> V:
        value: V = self.get(key, MISSING)
        if value is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: K | S, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: K | S) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: K | S) -> bool:
        try:
            return self._get_stored(self._coder.encode_key(key) if self._is_coded else key, None, None) is not None
        except WrongType:
            return True

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        # Otherwise Python would derive the truth value from ``__len__``, and an empty bucket would be false.
        return True

    def __reversed__(self) -> Iterator[K]:
        return self.keys(reverse=True)


class Transaction:
    def __enter__(self) -> Transaction:
        self._inner._refuse_nesting()
        self._loop.begin_calls()
        if not begin_in_caller(self._loop.node_loop, self._inner):
            call(self._loop.node_loop, None, enter_block, self._inner)
        self._inner._begin_scope()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        try:
            if error is None:
                self._loop.end_calls(self._inner._buffer)
                if not commit_in_caller(self._loop.node_loop, self._inner):
                    call(self._loop.node_loop, None, self._inner._commit, self._inner._buffer.block_number)
        finally:
            self.close()
        return False


class Mirror(Generic[KeyT, V]):
    def __enter__(self) -> Mirror[KeyT, V]:
        return self


class Subscription(Generic[V]):
    def next(self, *, timeout: Seconds | None) -> Message[V]:
        timeouts = self._inner._remaining(arguments.check_timeout(timeout))
        while (message := self._inner._take()) is None:
            call(self._loop, next(timeouts), self._inner._wait_until_ready)
        return message


class Queue(Generic[V]):
    def jobs(self, *, timeout: Seconds | None) -> Iterator[Job[V]]:
        return iter(partial(self.take, timeout=arguments.check_timeout(timeout)), None)

    def work(self, function: Callable[[Job[V]], object], **forwarded: Any) -> None:
        worker, loop = self._inner._new_worker(function, **forwarded, is_async=False), pin_to_process(self._loop)
        work_in_threads(loop, worker, lambda job: function(Job(job, loop)))
