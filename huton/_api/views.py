"""Views: read-only snapshots of a node's state.

``huton._runtime.node.read_snapshots`` describes the cost of keeping a view open.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Never, NoReturn, Protocol, TypeVar, overload
from weakref import finalize

from huton._api.arguments import check_error
from huton._api.bucket_view import BucketView
from huton._api.codecs import Codec, CodecName, TypedCodecName, make_coder
from huton._api.coded_bucket import CodedBucketView
from huton._api.interrupt_cleanup import closes_on_interrupt
from huton._runtime.backend.changes import K
from huton._runtime.backend.interface import Snapshot
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton._util.signatures import TupleK
from huton.core.kv.commands import check_bucket_name
from huton.core.kv.queries import BucketsQuery
from huton.core.statemachine import StateReader

__all__ = ["BucketView", "UnopenedView", "View"]

V = TypeVar("V")

VIEW_USAGE: Final = "write `async with node.view() as view`, or `with node.view_local() as view` if stale data will do"


@public("huton")
@closes_on_interrupt
@protected_methods
class View:
    """A read-only snapshot of all data, used as a context manager. Returned by ``Node.view`` and ``view_local``.

    Reads need no await. Later writes do not affect the view, so it stays consistent across many reads. A view that is
    no longer referenced is closed.

    Every read can raise ``InvalidRequest``, ``ViewExpired``, or ``Closed`` once the view or its node is closed. Calls
    raise ``WrongThread`` outside the node's event loop, and ``WrongProcess`` in a forked child process.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        # An interrupt can arrive before the view's ``with`` block begins, so garbage collection closes the view too.
        self._finalizer = finalize(self, snapshot.close_soon)
        self._finalizer.atexit = False
        if simulated_process.get() is not None:  # A simulation must not depend on garbage collection.
            self._finalizer.detach()
        try:
            snapshot.open()
        except BaseException:
            snapshot.close()
            raise

    @property
    def revision(self) -> int:
        """The revision of the last write in the view. No key in the view has a higher ``mod_revision``."""
        return self._snapshot.revision

    @overload
    def bucket(self, name: str | bytes) -> BucketView: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[TupleK]) -> CodedBucketView[bytes, TupleK, Never]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[TupleK]
    ) -> CodedBucketView[V, TupleK, Never]: ...

    @overload
    def bucket(self, name: str | bytes, *, key_type: type[K]) -> CodedBucketView[bytes, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["text"], key_type: type[K] | None = None
    ) -> CodedBucketView[str, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Literal["json", "msgpack", "pickle"], key_type: type[K] | None = None
    ) -> CodedBucketView[Any, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: Codec[V], key_type: type[K] | None = None
    ) -> CodedBucketView[V, K]: ...

    @overload
    def bucket(
        self, name: str | bytes, *, codec: TypedCodecName = "json", type: type[V], key_type: type[K] | None = None
    ) -> CodedBucketView[V, K]: ...

    def bucket(
        self,
        name: str | bytes,
        *,
        codec: CodecName | Codec[Any] | None = None,
        type: type[Any] | None = None,
        key_type: type[Any] | None = None,
    ) -> BucketView | CodedBucketView[Any, Any]:
        """Return the bucket *name* in this view; the arguments are those of ``Node.bucket``."""
        if codec is None and type is None and key_type is None:
            return BucketView(_ViewReader(self), check_bucket_name(name), snapshot=self._snapshot)
        return CodedBucketView(
            _ViewReader(self), check_bucket_name(name), make_coder(codec, type, key_type), self._snapshot
        )

    def buckets(self) -> list[bytes]:
        """Return the names of all buckets, in byte order."""
        return self._snapshot.query_local(BucketsQuery())

    def state(self) -> StateReader:
        """Return a reader for the state machine's raw records in this view."""
        return self._snapshot.state()

    def close(self) -> None:
        """Close the view and release its snapshot. Idempotent.

        Raises:
            WrongThread: the caller is not in the node's event loop.
        """
        self._snapshot.close()
        self._finalizer.detach()

    def end(self, error: Exception) -> None:
        """Close the view, and make every later read raise *error*. Does nothing if the view is closed already.

        Raises:
            InvalidRequest: *error* is not an exception.
        """
        self._snapshot.close(check_error(error))

    def __enter__(self) -> View:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False


class _Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=_Closable)


@closes_on_interrupt
@protected_methods
class UnopenedView(Generic[C]):
    """The result of ``Node.view`` on trio and asyncio. Its block awaits *catch_up*, and then calls *open_local*."""

    def __init__(self, catch_up: Callable[[], Awaitable[object]], open_local: Callable[[], C]) -> None:
        self._catch_up = catch_up
        self._open_local = open_local
        self._view: C | None = None

    def close(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()

    async def __aenter__(self) -> C:
        self.close()
        await self._catch_up()
        self._view = self._open_local()
        return self._view

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False

    if not TYPE_CHECKING:  # Type checkers must still report these mistakes.

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"this view is not open, and has no attribute {name!r}: {VIEW_USAGE}")

        def __enter__(self) -> NoReturn:
            raise TypeError(f"a view must wait for the cluster: {VIEW_USAGE}")

        def __exit__(self, *exc_info: object) -> None:
            """Do nothing. Without this method, a plain ``with`` would fail before ``__enter__`` explains why."""


class _ViewReader:
    """Performs the reads for the buckets that a ``View`` returns.

    A view is closed when it is no longer referenced. This object keeps a reference to the view, so that the view stays
    open while one of its buckets is in use.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self.query_local = view._snapshot.query_local
