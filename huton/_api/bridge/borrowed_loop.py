"""Let threads use a node that runs in the program's own ``trio.run``, through the classes of ``huton.sync``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

import trio

from huton._api.bridge.call_queue import CallQueue
from huton._api.bridge.forks import NodeLoop
from huton._api.bridge.trio_thread import LoopCall, ThreadWaiter, TrioLoop
from huton._api.node import Node
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._util.system.isolated_loop import is_isolated
from huton.errors import WrongThread


def borrow_loop(node: Node) -> NodeLoop:
    """Return the loop for a ``huton.sync.Node`` around *node*. Call this in its trio run, or in a thread of that."""
    guard = node._backend.guard
    if guard.in_loop_thread:
        return NodeLoop(_BorrowedLoop(node))
    guard.check_usable()
    try:
        loop = trio.from_thread.run_sync(_BorrowedLoop, node)
    except RuntimeError:
        guard.raise_wrong_context()
    return NodeLoop(loop)


class _BorrowedLoop(TrioLoop):
    """Runs calls as background tasks of *node*. This is also its ``Attachment``, which never closes it."""

    is_deferred: Final = False

    def __init__(self, node: Node) -> None:
        self._backend: Final = node._backend
        self.guard, self.token = cast("ThreadGuard", _Guard(self._backend.guard)), trio.lowlevel.current_trio_token()
        if not self.guard.in_loop_thread:
            self.guard.raise_wrong_context()
        self._calls = CallQueue(self.token.run_sync_soon)

    @property
    def is_shared(self) -> bool:
        return self._backend.is_remote

    @property
    def held_leases(self) -> HeldLeases:
        return self._backend.held_leases

    def loop(self) -> TrioLoop:
        return self

    def last_loop(self) -> TrioLoop:
        return self

    def detach(self) -> None:
        pass

    def new_waiter(self) -> ThreadWaiter:
        if self.guard.in_loop_thread:
            raise WrongThread(
                "this call would block the event loop of its own trio node: await the method with the prefix 'a', "
                "such as aenqueue or aresult, or use the trio node itself"
            )
        return super().new_waiter()

    def run_sync[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return function(*args, **kwargs) if self.guard.in_loop_thread else super().run_sync(function, *args, **kwargs)

    def _start_call[T](self, call: LoopCall[T]) -> None:
        try:
            self.guard.check_usable()
            self._backend.start_soon(call.run)
        except Closed, RuntimeError:  # The node's nursery has closed.
            call.finish()


class _Guard:
    """Leaves the calls in the loop's own thread to ``_BorrowedLoop``, because the program's tasks run there too."""

    def __init__(self, guard: ThreadGuard) -> None:
        self._guard: Final = guard

    def __getattr__(self, name: str) -> object:
        return getattr(self._guard, name)

    def check_may_wait(self) -> None:
        if is_isolated():  # The worker's event loop, which may be the node's, is blocked meanwhile.
            raise WrongThread("the body of an async workflow cannot wait for a trio node: use aenqueue, or a step")
