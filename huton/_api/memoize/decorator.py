"""The decorator that ``Bucket.memoize`` returns. The decorated function runs in its caller's thread or task."""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from enum import Enum
from functools import partial, update_wrapper
from typing import Any, Concatenate, Final, Protocol, Self, cast, overload

import attrs
import trio

from huton._api.arguments import Key
from huton._api.bypass import outside_transaction
from huton._api.codecs import Coder
from huton._api.memoize.keys import CallKeys, Uncacheable
from huton._api.memoize.methods import MemoizedMethod
from huton._api.memoize.store import Computation, ResultStore
from huton._api.values.classes import HiddenField
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton._util.system.loggers import get_logger
from huton.core.kv.limits import describe_value
from huton.errors import InvalidRequest

log: Final = get_logger("huton.memoize")

LOGGED_MAX: Final = 100
LOG_INTERVAL: Final = 1000
"""A process logs a function's first ``LOGGED_MAX`` skipped writes, and then one in ``LOG_INTERVAL``."""


class _Miss(Enum):
    """cloudpickle copies the globals of a wrapper. Unlike an ``object()``, a member of an enum keeps its identity."""

    MISS = "miss"


_MISS: Final = _Miss.MISS


@public("huton")
class Memoized[**P, R_co](Protocol):
    """A plain function that was decorated with ``Bucket.memoize``. ``__wrapped__`` is the original function.

    A result's key is the function's name, a colon and a digest, and is the same in every process. These arguments have
    a stable key:

    - None, bool, int, float, str, bytes, ``Decimal``, ``UUID``, paths, enums, dates, times and ``timedelta``.
    - Tuples, lists, dicts, sets and frozen sets.
    - Dataclasses, attrs classes, pydantic models, ``msgspec.Struct`` and named tuples.
    - numpy's scalars, arrays and dtypes, and pandas' frames, series, indexes, arrays and scalars. Each call reads all
      of their data.

    It does not matter whether an argument is passed by position, by keyword or as a default, unless the function has
    another decorator below ``memoize``. The key covers the order of a dict and of ``**kwargs``, an argument's exact
    type, and its attributes that are not fields. If such an attribute has no stable key, the call runs uncached, and
    the function issues one ``RuntimeWarning``.

    Without *name*, the key also covers what sets the function apart from others of the same name:

    - For a function in a script or a notebook, it covers the script's file name and the function's bytecode.
    - For a function that is nested, defined again, wrapped after its definition or wrapped without ``functools.wraps``,
      it covers the defaults and the current values of captured variables, including other functions. It also covers the
      bytecode if the name does not identify the code.

    Python versions do not share results whose key covers bytecode. A captured variable does not count if it is used
    only as in ``calls.append(...)`` or ``calls += 1``. A function that changes a captured value that it also reads runs
    uncached, with a warning. With *key*, only captured functions and plain scalars count. Global variables and context
    variables never count.

    The function runs in its caller's thread or task. That caller holds a lock, and keeps a second key that ends in
    ``:computing``. A stored result that no longer decodes is a miss. A computation can fail in these ways:

    - The function raises an exception, or its result is too large or has a hidden field that the codec refuses. The
      call returns such a result uncached, and the waiting callers run the function concurrently.
    - The computation is cancelled or invalidated. One waiting caller in each process then computes. If other writes
      fill the bucket's whole size limit meanwhile, they evict the second key, which counts as an invalidation.
    - The caller loses its lease, or computes for more than 24 hours. It still returns its result.
    - The quorum is lost. The call returns its result after at most ``request_timeout``, and may have stored it.
    - The function calls itself with the same arguments, which raises ``InvalidRequest``.

    A result above ``max_value_bytes`` is stored in parts, which add about 0.1% to its size and count toward the
    bucket's size limit while they are written. The write is skipped if they are evicted, and they expire after 60
    seconds if the writer dies. The previous value stays readable meanwhile, unless the new one exceeds both the
    bucket's free space and a quarter of its limit. A reader starts again if the value is replaced, and reports a miss
    after three tries.
    """

    __name__: str

    @property
    def __wrapped__(self) -> Callable[P, R_co]: ...

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...

    @overload
    def __get__[**Q, T](self: Memoized[Concatenate[Any, Q], T], instance: object, owner: type, /) -> Memoized[Q, T]: ...

    def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Delete the result for these arguments. A call that is computing it right now does not store its result.

        Invalidation can delete more than you name. It applies to all functions of the same name, and ignores details
        such as an argument's subclass or the order of a dict. If a method has another decorator above ``memoize``, this
        call may not receive the instance, and then deletes all results of the method.
        """
        ...

    def invalidate_all(self) -> None:
        """Invalidate the results for all arguments. Large caches take several writes, so this is not atomic."""
        ...

    def skipped_writes(self) -> int:
        """Return how many results this process did not store. Those that were too large or met a full store count.

        So do those whose excluded, private or redacted fields the codec has refused, and with ``fail_open``, those that
        were computed during an outage.

        Failed background writes are counted as well. The logger ``huton.memoize`` reports the first 100 skipped
        results, and then every 1,000th.
        """
        ...


@public("huton")
class AsyncMemoized[**P, R_co](Protocol):
    """An async function that was decorated with ``Bucket.memoize``. Like ``Memoized``, but invalidation is async."""

    __name__: str

    @property
    def __wrapped__(self) -> Callable[P, Coroutine[Any, Any, R_co]]: ...

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...

    @overload
    def __get__[**Q, T](
        self: AsyncMemoized[Concatenate[Any, Q], T], instance: object, owner: type, /
    ) -> AsyncMemoized[Q, T]: ...

    async def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """See ``Memoized.invalidate``."""
        ...

    async def invalidate_all(self) -> None:
        """See ``Memoized.invalidate_all``."""
        ...

    def skipped_writes(self) -> int:
        """See ``Memoized.skipped_writes``."""
        ...


class _Runner(Protocol):
    def caller(self) -> object:
        """Return the current thread or task."""
        ...

    def call_soon(self, function: Callable[[], None]) -> None:
        """Call *function* in the node's event loop, without waiting."""
        ...

    def finish_at_exit(self) -> None:
        """Make the process wait for the node's background writes when it exits."""
        ...


class BlockingRunner(_Runner, Protocol):
    """How a plain function reaches the node's event loop."""

    def run[T](self, function: Callable[[], Awaitable[T]]) -> T: ...


class AsyncRunner(_Runner, Protocol):
    """How an async function reaches the node's event loop."""

    async def run[T](self, function: Callable[[], Awaitable[T]]) -> T: ...

    async def checkpoint(self) -> None: ...


@protected_methods
class _TrioRunner:
    """The ``AsyncRunner`` for callers that run in the node's own event loop."""

    def __init__(self, store: ResultStore) -> None:
        self._backend: Final = store.backend

    async def checkpoint(self) -> None:
        await self._backend.checkpoint()

    def caller(self) -> object:
        self._backend.guard.check_task()
        return trio.lowlevel.current_task()

    @trio.lowlevel.enable_ki_protection
    def call_soon(self, function: Callable[[], None]) -> None:
        function()

    def finish_at_exit(self) -> None:
        """Do nothing: a trio program closes its node, which waits."""

    async def run[T](self, function: Callable[[], Awaitable[T]]) -> T:
        return await function()


@public("huton")
@attrs.frozen(repr=False)
class Memoizer:
    """A decorator for plain and async functions. Returned by ``Bucket.memoize``.

    A bucket of ``huton.sync`` or ``huton.aio`` accepts plain functions and asyncio functions. A trio bucket accepts
    only async functions.
    """

    _store: ResultStore
    _name: Key | None
    _key: Callable[..., object] | None
    _coder: Coder[Any, Any] | None = None
    _runners: tuple[BlockingRunner, AsyncRunner] | None = None
    _write_behind: bool = False

    def __attrs_post_init__(self) -> None:
        if self._key is not None and not callable(self._key):
            raise InvalidRequest(f"key is {describe_value(self._key)}: expected a function; did you mean name=?")

    @overload
    def __call__[**P, T](self, function: Callable[P, Coroutine[Any, Any, T]]) -> AsyncMemoized[P, T]: ...  # type: ignore[overload-overlap]

    @overload
    def __call__[**P, T](self, function: Callable[P, T]) -> Memoized[P, T]: ...

    def __call__(self, function: Callable[..., Any]) -> object:
        if isinstance(function, staticmethod) or not callable(cast("object", function)):
            raise InvalidRequest(
                f"cannot memoize {describe_value(function)}: expected a function. "
                "Put @classmethod, @staticmethod or @property above the memoize decorator"
            )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise InvalidRequest("cannot memoize a generator function: return a list instead")
        keys = CallKeys(function, self._name, self._key)
        results = _Results(self._store, keys, self._coder and self._coder.for_cache(), self._write_behind)
        if any(map(inspect.iscoroutinefunction, (function, type(function).__call__))):
            wrapper = _wrap_async(function, results, self._runners[1] if self._runners else _TrioRunner(self._store))
        elif self._runners is not None:
            wrapper = _wrap_plain(function, results, self._runners[0])
        else:
            raise InvalidRequest(
                f"cannot memoize {keys.name} with a trio bucket, because a plain function cannot wait for the cluster: "
                "make it async, or use a bucket of huton.sync"
            )
        vars(wrapper).update(skipped_writes=lambda: results.skipped_writes, __memoize_keys__=keys)
        caller = sys._getframe(1)
        is_in_class = not caller.f_code.co_flags & inspect.CO_OPTIMIZED and "__qualname__" in caller.f_locals
        return MemoizedMethod(wrapper) if is_in_class or keys.takes_receiver else wrapper

    def _with_coder(self, coder: Coder[Any, Any] | None) -> Memoizer:
        if coder is not None and coder.key_type not in (str, bytes):
            raise InvalidRequest("memoize chooses its own keys: use a bucket without key_type")
        return attrs.evolve(self, coder=coder)

    def _with_runners(self, runners: tuple[BlockingRunner, AsyncRunner]) -> Memoizer:
        return attrs.evolve(self, runners=runners)


def _wrap_plain(function: Callable[..., object], results: _Results, runner: BlockingRunner) -> object:
    store, keys = results.store, results.keys

    def memoized(*args: object, **kwargs: object) -> object:
        key, identity = results.key(args, kwargs)
        if key is None:
            with outside_transaction():
                return results.round_trip(keys.prefix, function(*args, **kwargs))[1]
        data: object = store.try_get(key)
        while (result := results.decode(key, data)) is _MISS:
            computation = Computation(store, key, runner.caller(), data if isinstance(data, bytes) else None)
            try:
                data = runner.run(computation.begin)
                if data is None:
                    with outside_transaction():
                        data, result = results.round_trip(key, function(*args, **kwargs))
                    if isinstance(data, InvalidRequest):
                        computation.refusal = data
                    elif results.is_unchanged(identity):
                        if results.write_behind:
                            runner.finish_at_exit()
                            runner.run(partial(computation.save_behind, data, results.report))
                            break
                        runner.run(partial(computation.save, data))
                    results.report(computation.refusal)
                    break
            except Exception:
                computation.has_failed = True
                raise
            finally:
                runner.call_soon(computation.end)
        return result

    def invalidate(*args: object, **kwargs: object) -> None:
        for prefix in keys.prefixes(args, kwargs):
            runner.run(partial(store.invalidate, prefix, keys.key_length))

    def invalidate_all() -> None:
        runner.run(partial(store.invalidate, keys.prefix, keys.key_length))

    return _finish(memoized, function, invalidate=invalidate, invalidate_all=invalidate_all)


def _wrap_async(function: Callable[..., Awaitable[object]], results: _Results, runner: AsyncRunner) -> object:
    store, keys = results.store, results.keys

    async def memoized(*args: object, **kwargs: object) -> object:
        key, identity = results.key(args, kwargs)
        if key is None:
            with outside_transaction():
                return results.round_trip(keys.prefix, await function(*args, **kwargs))[1]
        data: object = store.try_get(key)
        if isinstance(data, bytes):
            await runner.checkpoint()
        while (result := results.decode(key, data)) is _MISS:
            computation = Computation(store, key, runner.caller(), data if isinstance(data, bytes) else None)
            try:
                data = await runner.run(computation.begin)
                if data is None:
                    with outside_transaction():
                        data, result = results.round_trip(key, await function(*args, **kwargs))
                    if isinstance(data, InvalidRequest):
                        computation.refusal = data
                    elif results.is_unchanged(identity):
                        if results.write_behind:
                            runner.finish_at_exit()
                            await runner.run(partial(computation.save_behind, data, results.report))
                            break
                        await runner.run(partial(computation.save, data))
                    results.report(computation.refusal)
                    break
            except Exception:
                computation.has_failed = True
                raise
            finally:
                runner.call_soon(computation.end)
        return result

    async def invalidate(*args: object, **kwargs: object) -> None:
        for prefix in keys.prefixes(args, kwargs):
            await runner.run(partial(store.invalidate, prefix, keys.key_length))

    async def invalidate_all() -> None:
        await runner.run(partial(store.invalidate, keys.prefix, keys.key_length))

    return _finish(memoized, function, invalidate=invalidate, invalidate_all=invalidate_all)


@attrs.define
class _Results:
    """The steps of a memoized function's calls that do not wait, and so are the same for plain and async functions."""

    store: ResultStore
    keys: CallKeys
    _coder: Coder[Any, Any] | None
    write_behind: bool
    skipped_writes: int = 0
    _has_warned: bool = False

    def key(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> tuple[bytes | None, bytes]:
        """Return the key of a call, which is None if the call must run uncached, and the function's identity."""
        try:
            identity = self.keys.identity()
            return self.keys.key(args, kwargs, identity), identity
        except Uncacheable as error:
            self._warn(str(error))
            return None, b""

    def is_unchanged(self, identity: bytes) -> bool:
        """Return whether the function still has *identity*. If not, its result may belong to another key."""
        with suppress(Uncacheable):
            if self.keys.identity() == identity:
                return True
        self._warn("a variable that it captures has changed. Give memoize a name= that is unique to this function")
        return False

    def decode(self, key: bytes, data: object) -> object:
        """Return the result that *data* holds, or ``_MISS``."""
        if not isinstance(data, bytes):
            return _MISS
        try:
            return data if self._coder is None else self._coder.decode(key, data)
        except InvalidRequest as error:
            log.info("computing a result of %s again: %s", self.keys.name, error)
            return _MISS

    def round_trip(self, key: bytes, result: object) -> tuple[bytes | InvalidRequest, object]:
        """Return the encoded *result* and the copy that a hit would return, or else a refusal and *result* itself."""
        try:
            data = self._encode(result)
        except InvalidRequest as error:
            if not isinstance(error.__cause__, HiddenField):
                raise
            return error.with_traceback(None), result
        return data, data if self._coder is None else self._coder.decode(key, data)

    def report(self, refusal: Exception | None) -> None:
        """Count and log a skipped write, if there is a *refusal*."""
        if refusal is not None:
            count = self.skipped_writes = self.skipped_writes + 1
            if count <= LOGGED_MAX or count % LOG_INTERVAL == 0:
                log.warning("cannot store a result of %s (%d so far): %s", self.keys.name, count, refusal)

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            warnings.warn(f"this call to {self.keys.name} is not cached: {reason}", RuntimeWarning, stacklevel=4)

    def _encode(self, result: object) -> bytes:
        name = self.keys.name
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidRequest(f"{name} returned a coroutine: define it with `async def`, and await the result")
        if self._coder is not None:
            return self._coder.encode(result)
        if not isinstance(result, bytes):
            raise InvalidRequest(
                f"{name} returned {describe_value(result)}, but its bucket stores only bytes: "
                'give the bucket a codec, as in node.bucket(name, codec="json")'
            )
        return result


def _finish(wrapper: Callable[..., object], function: Callable[..., object], **methods: object) -> object:
    """Give *wrapper* the name, docstring and signature of *function*, and add *methods*.

    The wrapper stays a real function, so that frameworks can inspect it.
    """
    update_wrapper(wrapper, function)
    vars(wrapper).update(methods)
    return wrapper
