"""A node's two implementations of the read and write interface in ``huton._runtime.backend.submit``.

One serves trio tasks. The other serves coroutines that run outside trio's scheduler, in the node's own I/O loop (the
reactor).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from huton._runtime.eventloop.coroutines import CallbackFuture, InTask
from huton._runtime.eventloop.thread_guard import Closed
from huton.core.replica import CommandSource
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.errors import NoLeader, RequestError

if TYPE_CHECKING:
    from huton._runtime.node.local_node import LocalNode


class _NodeBackend:
    """The base class of both node backends.

    Attributes:
        value_bytes_max: the maximum value size that this node accepts.
    """

    def __init__(self, node: LocalNode) -> None:
        self.value_bytes_max: Final[int] = node.config.max_value_bytes
        self._node = node

    @property
    def data_version(self) -> int:
        driver = self._node.driver
        return 0 if driver is None else driver.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return (self._node.driver or _raise_no_cluster()).replica.cluster_time


class TaskBackend(_NodeBackend):
    """The backend through which trio tasks in the node's own event loop read and write.

    A caller in another thread or event loop gets an error that names the API to use instead.

    Attributes:
        state: returns this node's local state.
        single_key_reader: returns a reader that can look up one key in the local state. Any thread may call it.
    """

    def __init__(self, node: LocalNode) -> None:
        super().__init__(node)
        self.state: Final[Callable[[], StateReader]] = node.state
        self.single_key_reader: Final[Callable[[], StateReader]] = node.single_key_reader

    @property
    def revision(self) -> int:
        return (self._node.driver or _raise_no_cluster()).replica.revision

    @property
    def watchers(self) -> Watchers:
        self._node.guard.check_task()
        return (self._node.driver or _raise_no_cluster()).replica.watchers

    @property
    def change_history(self) -> ChangeHistory:
        return (self._node.driver or _raise_no_cluster()).replica.history

    async def checkpoint(self) -> None:
        self._node.guard.check_task()
        await trio.lowlevel.checkpoint()

    async def wait_for_cluster(self) -> None:
        await self._node.wait_for_driver()

    async def request_version(self, version: int) -> None:
        await self._node.version_hold.request(version)

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        self._node.guard.check_task()
        return (self._node.driver or _raise_no_cluster()).submit(command)

    def confirm_read(self) -> Awaitable[object]:
        self._node.guard.check_task()
        return (self._node.driver or _raise_no_cluster()).confirm_read()

    async def wait_for_wakeup(self, watcher: Watcher) -> None:
        if watcher.consume_wakeup():
            await trio.lowlevel.checkpoint()
        else:
            # This way of waiting is three times as fast as a trio.Event, which matters because 1,000 watchers may be
            # woken per second.
            watcher.wait(partial(trio.lowlevel.reschedule, trio.lowlevel.current_task()))
            await trio.lowlevel.wait_task_rescheduled(partial(_abort_wait, watcher))
        if self.watchers.closed:
            raise Closed("this node is closed")


class ReactorBackend(_NodeBackend):
    """The backend through which coroutines read and write when the reactor (the node's I/O loop) runs them.

    See ``huton._runtime.eventloop.reactor``.
    """

    def state(self) -> StateReader:
        driver = self._node.driver
        # No thread check is needed: the reactor runs in the node's own thread.
        return driver.replica.state if driver is not None and driver.is_open else self._node.state()

    @property
    def watchers(self) -> Watchers:
        return (self._node.driver or _raise_no_cluster()).replica.watchers

    async def wait_for_cluster(self) -> None:
        await InTask(self._node.wait_for_driver)

    async def request_version(self, version: int) -> None:
        await InTask(partial(self._node.version_hold.request, version))

    def submit(self, command: CommandSource) -> Awaitable[bytes]:
        driver = self._node.driver or _raise_no_cluster()
        driver.check_open()
        return CallbackFuture(partial(driver.start_write, command))

    def submit_all(self, commands: list[bytes]) -> Awaitable[list[bytes | RequestError]]:
        """Submit *commands*, which put no jobs, in order. Return the result or error of each."""
        driver = self._node.driver or _raise_no_cluster()
        driver.check_open()
        return CallbackFuture(partial(driver.start_writes, commands))

    def confirm_read(self) -> Awaitable[object]:
        driver = self._node.driver or _raise_no_cluster()
        driver.check_open()
        return driver.read_barrier

    def wait_for_wakeup(self, watcher: Watcher) -> Awaitable[object]:
        return CallbackFuture(partial(self._start_waiting, watcher))

    def _start_waiting(self, watcher: Watcher, resume: Callable[[Exception | None], None]) -> None:
        watcher.wait(partial(self._node.reactor.call_soon, partial(self._on_wakeup, resume)))

    def _on_wakeup(self, resume: Callable[[Exception | None], None]) -> None:
        resume(Closed("this node is closed") if self.watchers.closed else None)


def _abort_wait(watcher: Watcher, raise_cancel: trio.lowlevel.RaiseCancelT) -> trio.lowlevel.Abort:
    watcher.cancel_wait()
    return trio.lowlevel.Abort.SUCCEEDED


def _raise_no_cluster() -> NoReturn:
    raise NoLeader("this node does not belong to a cluster yet")
