"""A simulated version of the background trio loop in which ``huton.aio`` and ``huton.sync`` run their node.

The loop runs in a cooperative thread, which the simulation's scheduler controls.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Final

import trio

from huton._api.bridge.trio_thread import LoopCall, TrioLoop
from huton._runtime.backend.simulation_hook import SimulationHook, simulated_process
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton.errors import InvalidRequest
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, NotSimulated, current

running_invariant: Final = ContextVar("running_invariant", default="")
"""The name of the invariant that the scheduler is calling. No loop can run meanwhile."""


class CooperativeLock:
    """A lock that yields to the scheduler while a simulated program waits for it."""

    def __init__(self, thread: CooperativeThread) -> None:
        self._thread = thread
        self._locked = False

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock like ``threading.Lock.acquire``, with *timeout* in virtual seconds."""
        thread = self._thread
        deadline = NEVER if timeout < 0 or timeout > NEVER / 1e10 else thread.now + round(timeout * 1e9)
        while self._locked:
            if thread.now >= deadline:
                return False
            thread.wait(deadline)
            if thread.terminating:
                raise Closed("this node is closed")
            thread.run_callbacks()
        self._locked = True
        return True

    def release(self) -> None:
        self._locked = False
        self._thread.send()


class SimulatedLoop(TrioLoop):
    """The background trio loop of one simulated process.

    Args:
        thread: the thread that runs ``serve``, and with it the process's node.
        main: the process's main thread.
        owner: the only process that may use the loop, or None if all processes may.
    """

    def __init__(self, thread: CooperativeThread, main: CooperativeThread, owner: SimulationHook | None) -> None:
        self.thread: Final = thread
        self._main_thread = main
        self._owner = owner
        # Set by ``serve``. Calls that arrive earlier wait in the thread's queue.
        self._ready: trio.Event | None = None

    @property
    def _caller(self) -> CooperativeThread:
        return current.thread or self._main_thread

    async def serve(self) -> None:
        """Execute calls until the process terminates."""
        self.guard = ThreadGuard()
        with suppress(trio.Cancelled):
            async with trio.open_nursery() as self._call_nursery, trio.open_nursery() as self.node_nursery:
                self._ready = trio.Event()
                await trio.sleep_forever()

    def new_waiter(self) -> CooperativeLock:
        return CooperativeLock(self._caller)

    def release(self) -> None:
        """Do nothing: the loop runs as long as its process."""

    def submit[T](self, call: LoopCall[T]) -> LoopCall[T]:
        self._check_process()
        return super().submit(call)

    def run_sync[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        self._check_process()
        caller = self._caller
        results: list[tuple[T | None, Exception | None]] = []

        def run() -> None:
            try:
                results.append((function(*args, **kwargs), None))
            except Exception as error:
                results.append((None, error))
            caller.send()

        self._schedule(run)
        while not results:
            caller.wait(NEVER)
            caller.run_callbacks()
            if caller.terminating:
                raise Closed("this node is closed")
        value, error = results[0]
        if error is not None:
            raise error
        return value  # type: ignore[return-value]  # a T if there is no error

    def cancel[T](self, call: LoopCall[T]) -> None:
        with suppress(Closed):
            self._schedule(call.abandon)

    def _check_process(self) -> None:
        if name := running_invariant.get():
            raise InvalidRequest(f"{name} calls huton, but an invariant cannot wait: check stored data in a program")
        if self._owner is not None and simulated_process.get() is not self._owner:
            raise NotSimulated(
                f"{self._caller.name} uses a node that another simulated process opened ({self._main_thread.name}): "
                "do not keep a node in an object or module that processes share"
            )

    def _schedule(self, function: Callable[[], None]) -> None:
        if self._caller.terminating or self.thread.done or self.thread.terminating:
            raise Closed("this node is closed")
        self.thread.send(function)
