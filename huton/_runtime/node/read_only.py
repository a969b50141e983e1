"""A node that serves the files of a closed directory, and changes none of them.

Read-only programs start no node process. If none is running, a thread replays the log in memory, and serves the
program's ordinary RPC client (``huton._runtime.backend.remote.file_server``). It holds a shared lock on the directory
until a writer asks for it (``huton._lmdb.borrowing``).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from threading import RLock  # noqa: TID251  # starts no thread; the callers may be threads
from typing import Final

import attrs
import msgspec
import trio

from huton._lmdb.directory import DataDirectory
from huton._lmdb.storage import LmdbStorage
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.recovery.startup import verify_state
from huton._runtime.node.stopped_member import StoppedMember
from huton.config import NO_ADDRESS, Config
from huton.core.kv.machine import KeyValueMachine
from huton.core.peers import AddressBook
from huton.core.replica.clock_record import restore_clock
from huton.core.statemachine import ApplyContext
from huton.core.storage.interface import ClockRecord
from huton.errors import StorageError

SWEEP_NS_MAX: Final = 50_000_000
"""A sweep leaves the remaining keys to the next one after this time."""


@asynccontextmanager
async def load_read_only_node(config: Config, env: Env) -> AsyncIterator[ReadOnlyNode]:
    """Yield the node of the directory in *config*, which the caller must then run.

    Raises:
        DirectoryLocked: a program is writing to the directory.
        StorageError, OSError: the directory cannot be read, or may lack committed writes.
    """
    path = config.data_dir
    directory = DataDirectory(path, lambda: None, is_read_only=True)
    with closing(directory), closing(LmdbStorage(directory, None, config.map_size_bytes, 0, bytes)) as storage:
        if storage.cluster_info is None:
            raise StorageError(f"{path} belongs to no cluster yet and contains no data")
        await verify_state(env, storage)
        log = storage.recover()
        configuration = log.configurations[-1][1] if log.configurations else log.snapshot.configuration
        members = configuration.members + AddressBook.decode(storage.peers).members()
        if storage.quarantined_at is not None or any(each.id != storage.identity.node_id for each in members):
            raise StorageError(
                f"{path} belongs to a stopped member of a larger cluster, so its data may be stale: start the "
                "member, use connect(), or restore a backup to a new directory"
            )
        config = attrs.evolve(config, name=storage.identity.name, pause_time_while_down=not storage.clock)
        yield ReadOnlyNode(config, env, storage)


class ReadOnlyNode(StoppedMember):
    """The only member of a stopped cluster. Its next start will commit its whole log, so its reads are linearizable."""

    def __init__(self, config: Config, env: Env, storage: LmdbStorage) -> None:
        super().__init__(config, env, storage, NO_ADDRESS)
        self._time_lock: Final = RLock()

    async def run(
        self,
        listeners: list[trio.abc.Listener[trio.abc.Stream]],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        async with ProtectedNursery() as nursery:
            await nursery.start(super().run, listeners)
            assert self.driver is not None
            replica, clock = self.driver.replica, self.env.clock
            if self._storage.clock:
                record = msgspec.msgpack.decode(self._storage.clock, type=ClockRecord)
                restore_clock(replica.raft, record, clock.utc(), clock.now(), self.env.boot_id)
            replica.contact.is_always_in_contact = True
            replica.watchers.dispatch(clock.now())
            self.driver.ticker.slow_down()
            self.driver.before_offline_read = self.sweep
            self.sweep()
            nursery.start_soon(self.reactor.run)
            task_status.started()

    def not_ready_reason(self) -> None:
        """Return None, because this node needs no leader."""

    def sweep(self) -> None:
        """Delete expired keys in memory, so that counts and new mirrors omit them. This uses no revision."""
        assert self.driver is not None
        self.advance_time()
        replica, machine, clock = self.driver.replica, KeyValueMachine(), self.env.clock
        overlay, until = replica.overlay, clock.now() + SWEEP_NS_MAX
        while (due := machine.next_maintenance(overlay)) is not None and due[0] <= (now := overlay.cluster_time):
            context = ApplyContext(replica.raft.applied, now, replica.revision, replica.revisions.version)
            transaction = overlay.begin()
            machine.apply(context, due[1], transaction)
            transaction.commit()
            if clock.now() >= until:
                break

    def advance_time(self) -> None:
        """Hide the keys that have expired by now. Thread-safe."""
        assert self.driver is not None
        replica = self.driver.replica
        overlay = replica.overlay
        now = max(replica.cluster_time, replica.raft.clock.estimate(self.env.clock.now()))
        # Call nothing under this lock: a signal handler that ran here would block the reads of all other threads.
        with self._time_lock:
            if now > overlay.cluster_time:
                overlay.cluster_time = now
