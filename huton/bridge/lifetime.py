"""Open and close the nodes of ``huton.sync``. ``asyncio_lifetime`` does the same for ``huton.aio``.

A node is closed by ``close``, at the end of its block, or at interpreter exit. It is also closed once the program has
dropped all references to the context manager, to the node, and to the node's buckets and other objects.

The context managers are classes instead of generators, because a generator could be closed while its node is still in
use. Python closes a generator when it is garbage collected, and asyncio closes asynchronous generators when their event
loop ends.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar

from huton.api.arguments import Seconds, check_timeout
from huton.api.node import Node
from huton.api.open import open_or_connect
from huton.api.unopened import Unopened
from huton.backend.simulation_hook import simulated_process
from huton.bridge import threads as from_threads
from huton.bridge.forks import NodeAttachment, NodeLoop
from huton.bridge.lifecycle import NodeRunner
from huton.bridge.trio_thread import TrioLoop
from huton.config import Config
from huton.errors import ConfigError, InvalidRequest, WrongProcess
from huton.eventloop.thread_guard import Closed
from huton.rpc.client_config import ClientConfig

__all__ = ["BaseContext", "Closable", "NodeContext", "lazy_client", "release_runner"]

N = TypeVar("N")
C = TypeVar("C", bound="Closable")

COLLECT_TIMEOUT_S: Final = 1.0
"""How long garbage collection waits for an unreferenced node to close. Closing then continues in the background."""


class BaseContext(Unopened, Generic[N]):
    """The base class of the blocking and the asyncio context manager.

    Args:
        facade: the class of the node that the block receives.
        config: a function that returns the settings. It is called when the block is entered, so that configuration
            errors are raised at that point.
    """

    def __init__(self, facade: Callable[[Node, NodeLoop], N], config: Callable[[], Config | ClientConfig]) -> None:
        self._facade: Final = facade
        self._config: Final = config
        self._attachment: NodeAttachment | None = None
        self._loop: NodeLoop | None = None

    def _check_unused(self) -> None:
        if self._attachment is not None:
            raise InvalidRequest("this context manager is already entered: create a new one for each block")

    def _attach(self, node: Node, config: Config | ClientConfig, runner: NodeRunner) -> N:
        self._attachment = NodeAttachment(node, config, runner)
        self._loop = NodeLoop(self._attachment)
        # A simulation must not depend on garbage collection; it closes all of its nodes when it ends.
        if simulated_process.get() is None:
            weakref.finalize(self._loop, _close_unreferenced, self._attachment).atexit = False
        return self._facade(node, self._loop)

    def _detach(self) -> NodeRunner | None:
        attachment, self._attachment = self._attachment, None
        return None if attachment is None else attachment.detach()


class NodeContext(BaseContext[N]):
    """The context manager that opens a ``huton.sync`` node. If the node fails, leaving the block raises the error."""

    _usage = "write `with ... as node`"

    def __init__(
        self,
        facade: Callable[[Node, NodeLoop], N],
        config: Callable[[], Config | ClientConfig],
        timeout: Seconds | None,
    ) -> None:
        super().__init__(facade, config)
        self._timeout: Final = timeout

    def __enter__(self) -> N:
        self._check_unused()
        config, timeout = self._config(), check_timeout(self._timeout)
        runner = NodeRunner(open_or_connect, config, TrioLoop.enter())
        try:
            try:
                node = from_threads.call(runner.loop, timeout, runner.open)
            except TimeoutError:
                raise TimeoutError(f"the node did not open within {timeout:g} s; opening was cancelled") from None
            return self._attach(node, config, runner)
        except BaseException as error:
            self._detach()
            release_runner(runner)
            if isinstance(error, ConfigError):
                error.__traceback__ = None  # The caller's argument is wrong, so the node's frames do not help.
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        _close_and_release(self._detach())


class Closable:
    """The base class of ``huton.sync.Node``, which adds ``close`` and ``with``.

    The result of ``connect`` has no connection at first. It opens one on first use, and for each ``with`` block after
    it was closed, so that a program can create it before the cluster is up.
    """

    _inner: Node
    _loop: NodeLoop
    _connect: Callable[[], Closable] | None = None
    _is_closed = False

    def close(self) -> None:
        """Close the node and release its locks. Later calls raise ``Closed``. Closing again does nothing.

        If the node has failed, this method raises its error.
        """
        self._is_closed = True
        if self._was_opened():
            _close_and_release(self._loop.attachment.detach())

    def __enter__(self) -> Self:
        if self._connect is not None:
            if self._is_closed:
                vars(self).pop("_client", None)
                self._is_closed = False
            self._connected()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __getstate__(self) -> dict[str, object]:
        return {"_inner": self._inner, "_loop": self._loop}

    if not TYPE_CHECKING:  # A type checker would accept any attribute.

        def __getattr__(self, name: str) -> object:
            if self._connect is not None and name in ("_inner", "_loop"):
                return getattr(self._connected(), name)
            return object.__getattribute__(self, name)

    def _was_opened(self) -> bool:
        return self._connect is None or "_client" in vars(self)

    def _connected(self) -> Closable:
        if not self._was_opened():
            if self._is_closed:
                raise Closed("this node is closed")
            assert self._connect is not None
            opened = self._connect()
            # Another thread may have connected, or closed this client, in the meantime.
            if vars(self).setdefault("_client", opened) is not opened or vars(self).get("_is_closed"):
                opened.close()
        client: Closable = vars(self)["_client"]
        return client


def lazy_client(facade: type[C], context: Callable[[], NodeContext[C]]) -> C:
    """Return a client that enters a new *context* whenever it needs a connection."""
    client = facade.__new__(facade)
    client._connect = lambda: context().__enter__()
    return client


def _close_and_release(runner: NodeRunner | None) -> None:
    if runner is not None:
        try:
            _close(runner)
        finally:
            release_runner(runner)


def _close(runner: NodeRunner) -> None:
    """Close the node and wait until it is closed. Do nothing if the trio loop has ended, which closes all nodes."""
    if runner.loop.guard.is_open:
        with suppress(Closed, WrongProcess):
            from_threads.call(runner.loop, None, runner.close)


def release_runner(runner: NodeRunner) -> None:
    """Unregister the node from the trio loop, and raise the error that stopped the node, if any."""
    runner.release()
    if runner.failure is not None:
        raise runner.failure


def _close_unreferenced(attachment: NodeAttachment) -> None:
    """Close a node that is no longer referenced.

    The garbage collector may call this function in any thread, even in one that must keep running for the node to
    close. Waiting there would deadlock, so this function starts a new thread that closes the node.
    """
    runner = attachment.detach()
    if runner is None:
        return

    def close() -> None:
        _close(runner)
        runner.release()

    thread = threading.Thread(target=close, name="huton-close", daemon=True)
    with suppress(RuntimeError):  # The interpreter is exiting, which closes all nodes.
        thread.start()
        if not runner.loop.guard.in_loop_thread:
            thread.join(COLLECT_TIMEOUT_S)
