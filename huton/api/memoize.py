"""The decorator that ``Bucket.memoize`` returns. The decorated function runs in its caller's thread or task."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, update_wrapper
from typing import Any, Concatenate, Final, ParamSpec, Protocol, Self, TypeVar, cast, overload

import attrs
import trio

from huton.api.arguments import Key
from huton.api.codecs import Coder
from huton.api.memoize_keys import CallKeys
from huton.api.memoize_store import Computation, ResultStore
from huton.errors import InvalidRequest
from huton.kv.limits import describe_value

__all__ = ["AsyncMemoized", "AsyncRunner", "BlockingRunner", "Memoized", "Memoizer"]

P = ParamSpec("P")
Q = ParamSpec("Q")
T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)


class Memoized(Protocol[P, R_co]):
    """A plain function that was decorated with ``Bucket.memoize``. ``__wrapped__`` is the original function."""

    __name__: str

    @property
    def __wrapped__(self) -> Callable[P, R_co]: ...

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...

    @overload
    def __get__(self: Memoized[Concatenate[Any, Q], T], instance: object, owner: type, /) -> Callable[Q, T]: ...

    def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Delete the result for these arguments. A call that is computing it right now does not store its result."""
        ...

    def invalidate_all(self) -> None:
        """Invalidate the results for all arguments. Large caches take several writes, so this is not atomic."""
        ...


class AsyncMemoized(Protocol[P, R_co]):
    """An async function that was decorated with ``Bucket.memoize``. Like ``Memoized``, but its methods are async."""

    __name__: str

    @property
    def __wrapped__(self) -> Callable[P, Coroutine[Any, Any, R_co]]: ...

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...

    @overload
    def __get__(
        self: AsyncMemoized[Concatenate[Any, Q], T], instance: object, owner: type, /
    ) -> Callable[Q, Coroutine[Any, Any, T]]: ...

    async def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """See ``Memoized.invalidate``."""
        ...

    async def invalidate_all(self) -> None:
        """See ``Memoized.invalidate_all``."""
        ...


class _Runner(Protocol):
    def caller(self) -> object:
        """Return the current thread or task."""
        ...

    def call_soon(self, function: Callable[[], None]) -> None:
        """Call *function* in the node's event loop, without waiting."""
        ...


class BlockingRunner(_Runner, Protocol):
    """How a plain function reaches the node's event loop."""

    def run(self, function: Callable[[], Awaitable[T]]) -> T: ...


class AsyncRunner(_Runner, Protocol):
    """How an async function reaches the node's event loop."""

    async def run(self, function: Callable[[], Awaitable[T]]) -> T: ...

    async def checkpoint(self) -> None: ...


class _TrioRunner:
    """The ``AsyncRunner`` for callers that run in the node's own event loop."""

    def __init__(self, store: ResultStore) -> None:
        self._backend: Final = store.backend

    async def checkpoint(self) -> None:
        await self._backend.checkpoint()

    def caller(self) -> object:
        self._backend.guard.check_task()
        return trio.lowlevel.current_task()

    def call_soon(self, function: Callable[[], None]) -> None:
        function()

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        return await function()


@attrs.frozen(repr=False)
class Memoizer:
    """A decorator for plain and async functions. Returned by ``Bucket.memoize``."""

    _store: ResultStore
    _name: Key | None
    _key: Callable[..., object] | None
    _coder: Coder[Any, Any] | None = None
    _runners: tuple[BlockingRunner, AsyncRunner] | None = None

    def __attrs_post_init__(self) -> None:
        if self._key is not None and not callable(self._key):
            raise InvalidRequest(f"key is {describe_value(self._key)}: expected a function; did you mean name=?")

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]]) -> AsyncMemoized[P, T]: ...  # type: ignore[overload-overlap]

    @overload
    def __call__(self, function: Callable[P, T]) -> Memoized[P, T]: ...

    def __call__(self, function: Callable[..., Any]) -> object:
        if isinstance(function, staticmethod) or not callable(cast("object", function)):
            raise InvalidRequest(
                f"cannot memoize {describe_value(function)}: expected a function. "
                "Put @classmethod, @staticmethod or @property above the memoize decorator"
            )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise InvalidRequest("cannot memoize a generator function: return a list instead")
        keys = CallKeys(function, self._name, self._key)
        if any(map(inspect.iscoroutinefunction, (function, type(function).__call__))):
            return self._wrap_async(function, keys, self._runners[1] if self._runners else _TrioRunner(self._store))
        if self._runners is None:
            raise InvalidRequest(
                f"cannot memoize {keys.name} with a trio bucket, because a plain function cannot wait for the cluster: "
                "make it async, or use a bucket of huton.sync"
            )
        return self._wrap_plain(function, keys, self._runners[0])

    def _with_coder(self, coder: Coder[Any, Any]) -> Memoizer:
        return attrs.evolve(self, coder=coder)

    def _with_runners(self, runners: tuple[BlockingRunner, AsyncRunner]) -> Memoizer:
        return attrs.evolve(self, runners=runners)

    def _wrap_plain(self, function: Callable[..., object], keys: CallKeys, runner: BlockingRunner) -> object:
        store = self._store

        def memoized(*args: object, **kwargs: object) -> object:
            key = keys.key(args, kwargs)
            data: object = store.backend.try_get(store.bucket, key, None)
            if not isinstance(data, bytes):
                computation = Computation(store, key, runner.caller())
                try:
                    data = runner.run(computation.begin)
                    if not isinstance(data, bytes):
                        data = self._encode(keys, function(*args, **kwargs))
                        runner.run(partial(computation.save, data))
                finally:
                    runner.call_soon(computation.end)
            return self._decode(key, data)

        def invalidate(*args: object, **kwargs: object) -> None:
            runner.run(partial(store.invalidate, keys.key(args, kwargs)))

        def invalidate_all() -> None:
            runner.run(partial(store.invalidate_all, keys.prefix))

        return _finish(memoized, function, invalidate=invalidate, invalidate_all=invalidate_all)

    def _wrap_async(self, function: Callable[..., Awaitable[object]], keys: CallKeys, runner: AsyncRunner) -> object:
        store = self._store

        async def memoized(*args: object, **kwargs: object) -> object:
            key = keys.key(args, kwargs)
            data: object = store.backend.try_get(store.bucket, key, None)
            if isinstance(data, bytes):
                await runner.checkpoint()
            else:
                computation = Computation(store, key, runner.caller())
                try:
                    data = await runner.run(computation.begin)
                    if not isinstance(data, bytes):
                        data = self._encode(keys, await function(*args, **kwargs))
                        await runner.run(partial(computation.save, data))
                finally:
                    runner.call_soon(computation.end)
            return self._decode(key, data)

        async def invalidate(*args: object, **kwargs: object) -> None:
            await runner.run(partial(store.invalidate, keys.key(args, kwargs)))

        async def invalidate_all() -> None:
            await runner.run(partial(store.invalidate_all, keys.prefix))

        return _finish(memoized, function, invalidate=invalidate, invalidate_all=invalidate_all)

    def _encode(self, keys: CallKeys, result: object) -> bytes:
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidRequest(f"{keys.name} returned a coroutine: define it with `async def`, and await the result")
        if self._coder is not None:
            return self._coder.encode(result)
        if not isinstance(result, bytes):
            raise InvalidRequest(
                f"{keys.name} returned {describe_value(result)}, but its bucket stores only bytes: "
                'give the bucket a codec, as in node.bucket(name, codec="json")'
            )
        return result

    def _decode(self, key: bytes, data: bytes) -> object:
        return data if self._coder is None else self._coder.decode(key, data)


def _finish(wrapper: Callable[..., object], function: Callable[..., object], **methods: object) -> object:
    """Give *wrapper* the name, docstring and signature of *function*, and add *methods*.

    The wrapper stays a real function, so that frameworks can inspect it, and so that it works as a method.
    """
    update_wrapper(wrapper, function)
    vars(wrapper).update(methods)
    return wrapper
