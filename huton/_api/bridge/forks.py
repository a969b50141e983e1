"""Route a node's calls to the right event loop after a fork.

A node opened with ``shared=True`` runs in a separate process, to which the program connects. If the program forks, the
child gets its own event loop and connection on its first call. A server may therefore open such a node before it forks
its workers, as ``gunicorn --preload`` and Celery do. Watches, views, transactions and backups have state that cannot be
shared, so only the process that created them can use them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol, cast

from huton._api.bridge.lifecycle import NodeRunner, open_runner
from huton._api.bridge.trio_thread import Loop, LoopCall, ThreadWaiter, TrioLoop
from huton._api.bucket import Bucket
from huton._api.bucket_view import BucketView
from huton._api.bypass import check_forwarded, current_scope
from huton._api.collections.access import ViewAccess
from huton._api.node import Node
from huton._api.open import open_or_connect
from huton._api.views import View
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.rpc.client_config import ClientConfig
from huton._util.system.forks import register_at_fork
from huton.config import Config
from huton.errors import WrongProcess

if TYPE_CHECKING:
    from huton._runtime.backend.remote.backend import RpcBackend


BLOCKING_CLASSES: Final = (Bucket, BucketView, Node, View, ViewAccess)
"""The classes whose synchronous methods block for a round trip if the node is in another process.

These methods then run in the calling thread, so that they do not block the trio event loop.
"""

PINNED_MESSAGE: Final = (
    "this watch, view, transaction or backup was created before this process was forked: create a new one"
)


class Attachment(Protocol):
    """The interface through which a ``NodeLoop`` proxy finds the event loop that currently serves its node.

    ``NodeAttachment`` implements and documents the methods.
    """

    @property
    def is_shared(self) -> bool: ...

    @property
    def is_deferred(self) -> bool: ...

    @property
    def held_leases(self) -> HeldLeases: ...

    def loop(self) -> TrioLoop: ...

    def last_loop(self) -> TrioLoop | None: ...

    def detach(self) -> NodeRunner | None: ...


class NodeAttachment:
    """Tracks which ``NodeRunner`` serves an open node in the current process. The runner changes after a fork.

    Attributes:
        runner: the node's most recent runner. A forked child keeps the parent's runner until the child's first call.
        is_shared: whether the node runs in another process, so that a forked child can connect to it.
        is_deferred: whether ``loop`` must first start the node; see ``huton._api.bridge.deferred_start``.
    """

    is_deferred: Final = False
    _lock = threading.Lock()

    def __init__(self, node: Node, config: Config | ClientConfig, runner: NodeRunner) -> None:
        self.runner = runner
        self.is_shared: Final = config.shared and node._backend.is_remote  # A simulated node runs in this process.
        self._backend: Final = node._backend
        self._config: Final = config
        self._detached = False

    def __reduce__(self) -> tuple[object, ...]:
        # Pickle only the backend. It arrives as a ``ReceivedBackend``, which is also an ``Attachment``.
        return _identity, (self._backend,)

    @property
    def held_leases(self) -> HeldLeases:
        """The leases and background writes of this process."""
        return self._backend.held_leases

    def loop(self) -> TrioLoop:
        """Return the node's event loop. For a shared node in a forked child, first open the child's own connection.

        Raises:
            HutonError: connecting failed; the next call tries again.
        """
        if self.is_shared and not self.runner.loop.guard.is_open and self._must_connect():
            with self._lock:
                if self._detached:
                    raise Closed("this node is closed")
                if self._must_connect():
                    self._connect()
        return self.runner.loop

    def last_loop(self) -> TrioLoop:
        """Return the event loop that last served the node. Unlike ``loop``, do not reconnect after a fork."""
        return self.runner.loop

    def detach(self) -> NodeRunner | None:
        """Hand over the ``NodeRunner`` that keeps the node open. The caller must then close it.

        Return None if an earlier call has already returned the runner, or if the runner belongs to another process.
        """
        detached, self._detached = self._detached, True
        return None if detached or self.runner.loop.guard.is_forked else self.runner

    def _must_connect(self) -> bool:
        """Return whether the caller is a forked child, or an exit handler that runs after huton's own."""
        loop = self.runner.loop
        if loop.guard.is_forked:
            return True
        return loop is TrioLoop.stopped_by_exit and threading.current_thread() is threading.main_thread()

    def _connect(self) -> None:
        """Connect to the node again, and make existing buckets use the new connection."""
        backend = cast("RpcBackend", self._backend)
        backend.connection.client.check_directory()
        runner, new_backend = open_runner(open_or_connect, self._config)
        backend.connection = new_backend.connection
        self.runner = runner

    @classmethod
    def _after_fork(cls) -> None:
        """In a forked child, replace this module's threading lock, because a thread of the parent may have held it."""
        cls._lock = threading.Lock()


def _identity[T](value: T) -> T:
    return value


class NodeLoop:
    """A fork-aware proxy for ``TrioLoop``, used by a node and by its buckets, locks and other objects.

    The node stays open as long as a proxy is referenced.
    """

    def __init__(self, attachment: Attachment) -> None:
        self.attachment: Final = attachment

    def new_waiter(self) -> ThreadWaiter:
        """See ``TrioLoop.new_waiter``. In the trio thread, raise ``WrongThread``."""
        loop = self._loop()
        loop.guard.check_may_wait()
        return loop.new_waiter()

    def submit[T](self, call: LoopCall[T]) -> LoopCall[T]:
        """See ``TrioLoop.submit``. Every call except ``Bucket.get`` first waits for the node's background sets."""
        loop, writes = self._loop(), self.attachment.held_leases.write_behind
        if writes.sets and getattr(getattr(call.function, "func", None), "__func__", None) is not Bucket.get:
            call.wait_first(writes.wait_for_sets)
        return loop.submit(call)

    def run_sync[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run *function* in the trio thread, and wait for its result.

        There is one exception, for a node that runs in another process. The methods of its buckets, views and the node
        itself (``BLOCKING_CLASSES``) block until that process replies, so they run in the calling thread instead.
        """
        if self.attachment.is_shared and isinstance(getattr(function, "__self__", None), BLOCKING_CLASSES):
            self._check_process()
            return function(*args, **kwargs)
        if current_scope.get() is not None:
            check_forwarded(function)
        loop = self._loop()
        loop.guard.check_may_wait()
        return loop.run_sync(function, *args, **kwargs)

    def call_soon(self, function: Callable[[], None]) -> None:
        """Schedule *function* in the trio thread. In a forked child, this does not open a new connection."""
        if (loop := self.attachment.last_loop()) is not None:
            loop.call_soon(function)

    def cancel[T](self, call: LoopCall[T]) -> None:
        """Cancel *call* in the trio thread. In a forked child, this does not open a new connection."""
        if (loop := self.attachment.last_loop()) is not None:
            loop.cancel(call)

    def _loop(self) -> TrioLoop:
        return self.attachment.loop()

    def _check_process(self) -> None:
        """Do nothing, because even a forked child may read from a node that was opened with ``shared=True``.

        The subclass ``_PinnedLoop`` overrides this method to refuse calls from forked children.
        """


class _PinnedLoop(NodeLoop):
    """A ``NodeLoop`` that refuses calls from forked children."""

    def __init__(self, parent: NodeLoop) -> None:
        super().__init__(parent.attachment)
        self._parent: Final = parent  # Keeps the node open.
        self._process_loop: Final = parent._loop()

    def call_soon(self, function: Callable[[], None]) -> None:
        self._process_loop.call_soon(function)

    def _loop(self) -> TrioLoop:
        self._check_process()
        return self._process_loop

    def _check_process(self) -> None:
        if self._process_loop.guard.is_forked:
            raise WrongProcess(PINNED_MESSAGE)


def pin_to_process(loop: Loop) -> Loop:
    """Return a proxy of *loop* that refuses calls from forked children.

    Each watch, view, transaction and backup uses such a proxy. Call this function before creating the object.
    """
    return _PinnedLoop(loop) if isinstance(loop, NodeLoop) and loop.attachment.is_shared else loop


register_at_fork(after_in_child=NodeAttachment._after_fork)
