"""Views: read-only snapshots of a node's local state.

``huton._runtime.node.read_snapshots`` describes the cost of keeping a view open.
"""

from __future__ import annotations

from types import TracebackType
from typing import Any, Literal, TypeVar, overload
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
from huton.core.kv.commands import check_bucket_name
from huton.core.kv.queries import BucketsQuery
from huton.core.statemachine import StateReader

__all__ = ["BucketView", "View"]

V = TypeVar("V")


@public("huton")
@closes_on_interrupt
@protected_methods
class View:
    """A read-only snapshot of this node's local copy, used as a context manager. Returned by ``Node.view``.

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
        self,
        name: str | bytes,
        *,
        codec: TypedCodecName = "json",
        type: type[V],
        key_type: type[K] | None = None,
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
        bucket = BucketView(_ViewReader(self), check_bucket_name(name))
        if codec is None and type is None and key_type is None:
            return bucket
        return CodedBucketView(bucket, make_coder(codec, type, key_type))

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


class _ViewReader:
    """Performs the reads for the buckets that a ``View`` returns.

    A view is closed when it is no longer referenced. This object keeps a reference to the view, so that the view stays
    open while one of its buckets is in use.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self.query_local = view._snapshot.query_local
