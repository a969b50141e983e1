"""One simulated machine: its disk, and the successive processes that run a real node on it."""

from __future__ import annotations

import fcntl
import os
import pkgutil
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, cast

import attrs
import trio

from huton import sync
from huton._api.embedded import open_embedded
from huton._lmdb.storage import LmdbStorage
from huton._runtime.backend.local import LocalBackend
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.system import system_env
from huton._runtime.node.thread_writes import WriteInbox
from huton._util.system.locks import _pack_lock
from huton.config import Config
from huton.core.raft import Raft
from huton.core.storage.interface import Storage
from huton.errors import StorageError
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.blocking_socket import BlockingSocket
from huton.testing.real_nodes.disk import Disk, Image, as_new_files
from huton.testing.real_nodes.durability import CheckedStorage, DurableLog
from huton.testing.real_nodes.network import ProcessNetwork
from huton.testing.real_nodes.scheduler import Process, Scheduler, calling_process, run_trio
from huton.testing.runtime.cooperative_thread import current
from huton.testing.simulated_bridge import SimulatedLoop

APPLY_WAIT_NS: Final = SECOND
LAG_NS: Final = 10 * SECOND
"""A node that has waited ``APPLY_WAIT_NS`` in vain to apply a write may acknowledge writes early for this long."""

DiskCopy = tuple[Image, list[DurableLog]]
"""The contents of a disk, and the logs that a recovery may find in them."""


@attrs.define(eq=False)
class Host:
    """Starts a node, and restarts it whenever it ends.

    Attributes:
        listening: see ``ProcessNetwork``.
        on_open: called with each process whose node has opened.
        on_moment: see ``Process``.
        durable_logs: see ``CheckedStorage``.
    """

    scheduler: Scheduler
    config: Config
    disk: Disk
    listening: dict[str, ProcessNetwork]
    on_open: Callable[[NodeProcess], None]
    on_moment: Callable[[Host, str], None]
    durable_logs: list[DurableLog] = attrs.Factory(list)
    process: NodeProcess | None = None

    @property
    def raft(self) -> Raft | None:
        """The Raft core of the running node, once it has one."""
        node = None if self.process is None else self.process.local_node
        return None if node is None or node.driver is None else node.driver.replica.raft

    def start(self) -> None:
        if self.process is None:
            self.scheduler.record(f"{self.config.name} starts")
            self.process = NodeProcess(self)

    def copy_disk(self, *, loses_power: bool = True) -> DiskCopy:
        """Return a snapshot of the volume. A node cannot tell it from the original."""
        return self.disk.image(loses_power=loses_power), list(self.durable_logs)

    def copy_files(self) -> DiskCopy:
        """Return a copy of the data directory, whose files have new ids."""
        image, logs = self.copy_disk(loses_power=False)
        return as_new_files(image), logs

    def restore(self, copy: DiskCopy) -> None:
        """Replace the disk's contents with *copy*, while the node is down."""
        image, self.durable_logs[:] = copy
        self.disk.restore(image)

    def crash(self, down_ns: int, *, loses_power: bool, copy: DiskCopy | None = None) -> None:
        """Kill the node's process, if there is one, and restart it after *down_ns*, from *copy* if that is given."""
        if self.process is not None:
            copy = copy or self.copy_disk(loses_power=loses_power)
            self.process.kill()
            self.process = None
            self.restore(copy)
            self.scheduler.call_at(self.scheduler.now + down_ns, self.start)


class NodeProcess(Process):
    """A process that embeds a node as ``huton.sync`` does, and publishes its changes for worker processes."""

    def __init__(self, host: Host) -> None:
        super().__init__(host.scheduler, host.config.name, lambda moment: host.on_moment(host, moment))
        self.host: Final = host
        self.main: Final = self.start_thread(lambda: run_trio(self._main))
        self.network: Final = ProcessNetwork(self, self.main, host.config.bind.host, host.listening)
        self.node: sync.Node
        self.storage: LmdbStorage
        self.local_node: LocalNode | None = None
        self.inbox: WriteInbox | None = None
        self._loop = SimulatedLoop(self.main, self.main, None)
        self._stop = trio.Event()
        self._handles = ExitStack()
        self._writes_started_at: list[int] = []
        self._may_lag_until = -1

    @property
    def is_stopping(self) -> bool:
        driver = None if self.local_node is None else self.local_node.driver
        has_stopped = driver is not None and not driver.is_open  # The main thread raises the reason.
        return has_stopped or self.is_dead or self._stop.is_set() or self.host.disk.has_failed

    @property
    def is_at_rest(self) -> bool:
        """Whether the node is open, has handled an event, and all its threads wait for input or for a timer."""
        if not self.is_loop_idle or self.paused_count or self.inbox is None or self.is_stopping:
            return False
        driver = None if self.local_node is None else self.local_node.driver
        has_started = driver is not None and driver.replica.raft.stepped_at is not None
        return has_started and not any(thread.is_runnable for thread in self.threads)

    @contextmanager
    def timing_write(self) -> Iterator[None]:
        """Record that a client of this process waits for a write during the block."""
        self._writes_started_at.append(started_at := self.scheduler.now)
        try:
            yield
        finally:
            self._writes_started_at.remove(started_at)
            if self.scheduler.now - started_at >= APPLY_WAIT_NS:
                self._may_lag_until = self.scheduler.now + LAG_NS

    def has_applied_write(self, started_at: int) -> bool:
        """Return False if the node may have acknowledged a write from *started_at* before it applied that write.

        A node may do so if it is stopping. It may also report that it lags, but only after a client has had to wait.
        """
        if self.local_node is None or self.local_node.driver is None or self.is_stopping:
            return False
        is_waiting = any(self.scheduler.now - each >= APPLY_WAIT_NS for each in self._writes_started_at)
        may_lag = is_waiting or started_at <= self._may_lag_until
        return not (may_lag and self.local_node.driver.replica.lags_acknowledged_writes)

    def stop(self) -> None:
        """Close the node cleanly."""
        self.main.send(self._stop.set)

    def kill(self) -> None:
        self.network.break_links()
        super().kill()
        self._handles.close()

    def check(self) -> None:
        """Check that the node sleeps on no thread's write, and that Raft relies on no unfinished disk write."""
        # The next write would wake the node, and hide a lost wakeup.
        is_asleep = self.is_loop_idle and not self.main.callbacks and not self.preempted_count
        if is_asleep and self.inbox is not None and not self.inbox._queue.empty():
            raise Violation("node-progress", f"{self.name} sleeps although a thread's write is waiting")
        if (raft := self.host.raft) is not None:
            written = self.host.durable_logs[0].last_index
            if raft.state.durability.index > written and not raft.is_restoring:
                raise Violation(
                    "ack-durable", f"{self.name} relies on entry {raft.state.durability.index}, but wrote {written}"
                )

    async def _main(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._loop.serve)
            try:
                await self._run_node()
            except* StorageError, OSError:
                if not self.host.disk.has_failed:
                    raise
            # The process outlives its node for a moment, in which its threads must not read.
            await trio.sleep(0.05)
            self.scheduler.call_at(0, self._exit)

    def _exit(self) -> None:
        if not self.is_dead:
            self.host.crash(10 * MS, loses_power=False)

    async def _run_node(self) -> None:
        config = self.host.config
        real = system_env(config, may_block=self.scheduler.random.random() < 0.5)

        def open_storage(path: Path, name: str, incarnation: bytes) -> Storage:
            storage = self.storage = cast("LmdbStorage", real.open_storage(path, name, incarnation))
            self._handles.callback(storage._close_files)
            return cast("Storage", CheckedStorage(storage, self.host.disk, self.host.durable_logs))

        def prepare(local_node: LocalNode) -> None:
            self.local_node = local_node
            self._handles.callback(local_node.direct_reads.close)
            local_node.direct_reads.publish_in(config.data_dir)

        env = attrs.evolve(real, network=self.network, open_storage=open_storage, boot_id=b"simulated")
        async with open_embedded(config, env, prepare) as node:
            self.node = sync.Node(node, cast("Any", self._loop))
            self.inbox = cast("LocalBackend", node._backend).thread_writer
            self.host.on_open(self)
            await self._stop.wait()


# ------------------------------------------------------------------ what a node uses besides its ``Env``


def _on_disk(method: Callable[..., object]) -> Callable[..., object]:
    return lambda *args, **kwargs: method(cast("NodeProcess", calling_process()).host.disk, *args, **kwargs)


def _connect(real: object, address: tuple[str, int], timeout_s: float) -> BlockingSocket:
    return BlockingSocket(cast("NodeProcess", calling_process()).network, address[0])


def _wake_trio(real: Callable[..., None], *args: object, **kwargs: object) -> None:
    real(*args, **kwargs)
    cast("NodeProcess", calling_process()).main.send()


async def _skip_task(*args: object) -> None:
    pass


def _fcntl(real: Callable[..., object], fd: int, command: int, *args: object) -> object:
    if command == getattr(fcntl, "F_FULLFSYNC", None):
        os.fsync(fd)
        return 0
    if command != fcntl.F_GETLK:
        return real(fd, command, *args)
    with suppress(BlockingIOError):
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(fd, fcntl.LOCK_UN)
        return _pack_lock(fcntl.F_UNLCK)
    return _pack_lock(fcntl.F_WRLCK)


REPLACEMENTS: Final[Mapping[str, Callable[..., object]]] = {
    **{f"os.{name}": _on_disk(Disk.sync) for name in ("fsync", "fdatasync") if hasattr(os, name)},
    "huton._util.system.files.pwrite": _on_disk(Disk.pwrite),
    "huton._util.system.files.file_id": _on_disk(Disk.file_id),
    "os.statvfs": _on_disk(Disk.statvfs),
    "lmdb.open": _on_disk(Disk.open_lmdb),
    # All simulated processes share one real process, within which only ``flock`` locks conflict.
    "fcntl.lockf": lambda real, fd, operation: fcntl.flock(fd, operation),
    "fcntl.fcntl": _fcntl,
    "socket.create_connection": _connect,
    "huton._runtime.rpc.thread_writes.SocketWaiter": lambda real, socket: socket,
    "trio.lowlevel.TrioToken.run_sync_soon": _wake_trio,
    "huton._api.embedded.serve_inspection_socket": _skip_task,
    "huton._runtime.eventloop.slices.thread_time": lambda real: time.monotonic(),
    **{
        f"huton.{module}.boot_clock_ns": lambda real: time.monotonic_ns()
        for module in ("_runtime.node.system", "_runtime.node.direct_reads", "_runtime.rpc.mapped_reader")
    },
}
"""What simulated threads call instead of each function. A replacement takes the original as its first argument."""


@contextmanager
def patch_system() -> Iterator[None]:
    """Apply ``REPLACEMENTS`` inside the block."""

    def choose(real: Callable[..., object], virtual: Callable[..., object]) -> Callable[..., object]:
        return lambda *args, **kwargs: virtual(real, *args, **kwargs) if current.thread else real(*args, **kwargs)

    with ExitStack() as undo:
        for target, virtual in REPLACEMENTS.items():
            owner_name, _, name = target.rpartition(".")
            owner = pkgutil.resolve_name(owner_name)
            undo.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, choose(getattr(owner, name), virtual))
        yield
