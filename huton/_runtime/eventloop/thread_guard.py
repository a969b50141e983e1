"""Reject calls from the wrong thread, event loop or process.

A node belongs to one event loop, and therefore to one thread of one process.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import RLock, current_thread, get_ident, main_thread  # noqa: TID251  # starts no thread
from typing import Final, NoReturn

import trio

from huton._util.fork_safety import MULTIPROCESS_HINT, check_fork, release_inherited
from huton._util.public import public
from huton._util.system.forks import ProcessLocalInt, process_local_int
from huton.errors import HutonError, StorageError, WrongProcess, WrongThread

NO_THREAD: Final = 0
"""A thread id that matches no thread. In a forked child, ``ThreadGuard`` holds this value as the loop's thread id."""


@public("huton")
class Closed(HutonError, trio.ClosedResourceError):
    """Your program has already closed this node or view. The call had no effect."""


@public("huton.eventloop.thread_guard")  # Runs store this name as their ``error_type``.
class DirectoryGone(StorageError, Closed):
    """The node's data directory was deleted, moved or replaced. Background tasks end as they do after ``close``."""


class ThreadGuard:
    """Checks that callers run in the node's event loop. Must be created in that loop.

    Attributes:
        thread_id: ``thread_id[0]`` is the id of the loop's thread. It is ``NO_THREAD`` after the node is closed and in
            a forked child, so one comparison with the current thread id detects a wrong thread, a closed node and a
            fork.
        main_read_lock, others_read_lock: the ``read_lock`` of the main thread, and that of all other threads. They are
            separate, because a signal handler can interrupt a read and then wait for a thread that reads too. They
            are reentrant, because the handler itself may read.
    """

    def __init__(self) -> None:
        self.thread_id: Final[ProcessLocalInt] = process_local_int(get_ident())
        self.main_thread_id: Final = main_thread().ident
        self.main_read_lock: Final = RLock()
        self.others_read_lock: Final = RLock()
        self._thread: Final = current_thread()
        self._closed = False
        self._loss: str | None = None

    def close(self, loss: str | None = None) -> None:
        """Mark the node as closed, and wait for reads in other threads to finish.

        If the data directory is gone, *loss* is the message for all later calls.
        """
        self._loss = self._loss or loss
        self._closed = True
        self.thread_id[0] = NO_THREAD
        self.wait_for_reads()

    @property
    def read_lock(self) -> RLock:
        """The lock that the calling thread must hold while it reads the node's data from outside the event loop."""
        return self.main_read_lock if get_ident() == self.main_thread_id else self.others_read_lock

    def wait_for_reads(self) -> None:
        """Wait for the running reads of other threads. After that, none uses data that the caller has replaced."""
        # Take one lock at a time, so that other threads can read while this one waits for a signal handler.
        with self.main_read_lock:
            pass
        with self.others_read_lock:
            pass

    @contextmanager
    def suspend_own_reads(self) -> Iterator[None]:
        """Release ``read_lock`` during the block, if the calling thread holds it.

        A signal handler may close the node while its own thread is in a read, for which ``close`` would wait forever.
        """
        depth = 0
        try:
            with suppress(RuntimeError):  # This thread does not hold the lock.
                while True:
                    self.read_lock.release()
                    depth += 1
            yield
        finally:
            for _ in range(depth):
                self.read_lock.acquire()

    @property
    def in_loop_thread(self) -> bool:
        """Whether the caller runs in the event loop's thread, and the node is open."""
        return get_ident() == self.thread_id[0]

    @property
    def is_open(self) -> bool:
        """Whether the node is open in this process."""
        return bool(self.thread_id[0])

    @property
    def is_closed(self) -> bool:
        """Whether the node has been closed, either in this process or in the parent process before the fork."""
        return self._closed

    @property
    def is_forked(self) -> bool:
        """Whether this process is a forked child of the process that has the node open."""
        return not (self.is_open or self._closed)

    def check_process(self) -> None:
        """Check that the node belongs to this process.

        Raises:
            WrongProcess: this process is a forked child of the node's process.
        """
        if self.is_forked:
            release_inherited()
            raise WrongProcess(
                f"this node belongs to the parent process and cannot be used after a fork. {MULTIPROCESS_HINT}"
            )

    def check_usable(self) -> None:
        """Check that the node is open in this process.

        Raises:
            WrongProcess: the node belongs to another process.
            Closed: the node is closed.
        """
        if not self.is_open:
            self.check_process()
            raise DirectoryGone(self._loss) if self._loss else Closed("this node is closed")

    def raise_wrong_context(self) -> NoReturn:
        """Raise the error that explains why the caller cannot use the node: closed, wrong process or wrong thread."""
        self.check_usable()
        raise WrongThread(f"this node runs in another event loop: {_usage_hint()}")

    def check_task(self) -> None:
        """Check that the caller is a task in the node's own event loop.

        Raises:
            WrongThread, WrongProcess: the caller runs elsewhere.
            Closed: the node is closed.
        """
        if get_ident() != self.thread_id[0] or not _in_task():
            self.raise_wrong_context()

    def check_may_wait(self) -> None:
        """Check that the caller can block until huton's background event loop has done something.

        Raises:
            WrongThread: the caller runs in that loop, for example as a destructor.
        """
        # If the loop has crashed, or its simulated process was killed, a new thread can have its id.
        if get_ident() == self.thread_id[0] and current_thread() is self._thread:
            raise WrongThread(
                "this call runs in huton's own thread, and would wait for that thread forever: "
                "if a destructor or callback makes the call, pass the work to another thread"
            )


@contextmanager
def register_member(guard: ThreadGuard, get_address: Callable[[], str]) -> Iterator[None]:
    """Record that a member runs in the event loop of *guard* during the block."""
    _members[guard] = get_address
    try:
        yield
    finally:
        del _members[guard]


def members_in_this_thread() -> list[str]:
    """Return the addresses of the members that cannot reply while the calling thread blocks."""
    return [get_address() for guard, get_address in _members.copy().items() if guard.in_loop_thread]


_members: Final[dict[ThreadGuard, Callable[[], str]]] = {}


def check_trio(what: str) -> None:
    """Check that the caller runs in a trio task.

    Raises:
        WrongThread: the caller is not in a trio task. The message says that *what* requires trio, and lists the
            alternatives.
        WrongProcess: trio cannot run in this forked process.
    """
    check_fork()
    if not _in_task():
        raise WrongThread(f"{what} requires trio, which is not running here: {_usage_hint()}")


def _in_task() -> bool:
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        return False
    return True


def _usage_hint() -> str:
    """Return advice on what to call instead, depending on whether the caller runs under asyncio."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is not None and asyncio._get_running_loop() is not None:
        return (
            "under asyncio, including notebooks, use huton.aio.open or huton.aio.connect, whose nodes have the same "
            "methods, or run your program with trio.run"
        )
    return (
        "in a thread started by trio.to_thread, use trio.from_thread.run(method, ...); in a program "
        "without trio, use huton.sync.open or huton.sync.connect, whose nodes work from every thread"
    )
