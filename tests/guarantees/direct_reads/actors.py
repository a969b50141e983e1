"""Processes that run a node or a worker, and make one call at a time when a scenario tells them to.

An ``Actor`` is the scenario's handle of such a process. A ``Program`` runs inside it, and injects the pauses and faults
by patching huton in that process only.
"""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from multiprocessing.connection import Connection, Pipe
from typing import Any, NamedTuple, NoReturn

import attrs

import huton
import huton.sync
from huton._api.node import serve_shared_directory
from huton._lmdb.mapped.layout import DATA_VERSION_MAX
from huton._lmdb.mapped.publisher import ChangePublisher
from huton._lmdb.mapped.tree import MappedTree
from huton._lmdb.state import LmdbState
from huton._lmdb.storage import LmdbStorage
from huton._runtime.node.direct_reads import DirectReads
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.system import _ThreadOffload
from huton._runtime.rpc.mapped_reader import MappedReader, _PublishedState, _Subscription
from huton._runtime.shared.directory import AGENT_FILE, SharedDirectory
from huton._util.declined import DECLINED
from huton.core.raft.core import Raft
from huton.core.replica.applier import AppliedState
from huton.core.replica.maintenance import LeaderMaintenance
from huton.core.storage.overlay import Overlay
from huton.errors import HutonError, NameTaken
from tests.support.waiting import DEADLINE_S, wait_until


class PausePoint(NamedTuple):
    """A thread stops before, or after, the first call of a method whose arguments satisfy *condition*."""

    owner: type
    method: str
    condition: Callable[..., object] = lambda *_: True
    is_after: bool = False


PAUSE_POINTS = {
    "next batch of events": PausePoint(ReplicaDriver, "_step_batch"),
    "first event processed": PausePoint(ReplicaDriver, "_step", is_after=True),
    "log write": PausePoint(LmdbStorage, "persist", lambda _, batch: any(write.entries for write in batch)),
    "checkpoint write": PausePoint(LmdbState, "write"),
    "checkpoint written": PausePoint(LmdbState, "write", is_after=True),
    "change applied": PausePoint(Overlay, "_commit", is_after=True),
    "change publication": PausePoint(ChangePublisher, "publish", lambda self, *_: self._overlay.recorded),
    "file locked": PausePoint(ChangePublisher, "_create_file", is_after=True),
    "failure noticed": PausePoint(LocalNode, "_fail", is_after=True),
    "thread has permission": PausePoint(DirectReads, "_find_prefix", is_after=True),
    "query wants the lock": PausePoint(DirectReads, "look_up"),
    "query reads the last key": PausePoint(Overlay, "get", lambda _, key: key.endswith(b"last")),
    "worker has header": PausePoint(_PublishedState, "get_cached"),
    "worker copies changes": PausePoint(_Subscription, "latest_state"),
    "worker searches checkpoint": PausePoint(MappedTree, "get"),
}


class Reply(NamedTuple):
    """The outcome of a call, whether a direct read answered it, and the time of its end."""

    value: Any
    error: str | None
    is_direct: bool
    returned: int


class Program:
    """The methods that a scenario can call in one process. Each call runs in a new thread."""

    def __init__(self, spare_connection: Connection) -> None:
        self._spare_connection = spare_connection
        self._scenario_pid = os.getppid()
        self._stack = ExitStack()
        self._pauses: dict[str, tuple[threading.Event, threading.Event]] = {}
        self._thread = threading.local()
        for reader, method in ((MappedReader, "try_get"), (DirectReads, "try_get"), (DirectReads, "try_query")):
            self._observe_answers(reader, method)
        # A paused disk must not block the node's event loop.
        _ThreadOffload.may_run_inline = False

    def serve(self, connection: Connection) -> NoReturn:
        """Run the calls from *connection* until this process is killed, or the scenario's process has ended."""
        lock = threading.Lock()

        def run(number: int, method: str, arguments: tuple[object, ...]) -> None:
            self._thread.is_direct, value, error = False, None, None
            try:
                value = getattr(self, method)(*arguments)
            except HutonError as expected:
                error = repr(expected)
            except Exception:
                error = traceback.format_exc()
            reply = Reply(value, error, self._thread.is_direct, time.monotonic_ns())
            with lock:
                connection.send((number, reply))

        try:
            while True:
                os.kill(self._scenario_pid, 0)
                if connection.poll(0.5):
                    threading.Thread(target=run, args=connection.recv(), daemon=True).start()
        finally:
            os._exit(1)

    def _observe_answers(self, reader: type, method: str) -> None:
        read = getattr(reader, method)

        def observed(*arguments: object, **options: object) -> object:
            value = read(*arguments, **options)
            self._thread.is_direct = value is not DECLINED
            return value

        setattr(reader, method, observed)

    # ------------------------------------------------------------------ the public API

    def open_worker(self, config: huton.Config) -> None:
        self._node = self._stack.enter_context(huton.sync.open_node(attrs.evolve(config, shared=True)))
        self._bucket = self._node.bucket("b")

    def open_node(self, config: huton.Config) -> None:
        """Run a node for this process's threads and, as `huton agent --shared` does, for workers."""
        self._node = self._stack.enter_context(huton.sync.open_node(config))
        self._bucket, self._core = self._node.bucket("b"), self._node._inner._backend.core
        (config.data_dir / AGENT_FILE).touch()
        directory = SharedDirectory(config.data_dir)
        self._node._loop.call_soon(lambda: self._core.start_soon(serve_shared_directory, self._node._inner, directory))

    def close(self) -> None:
        self._stack.close()

    def wait_ready(self) -> None:
        self._node.wait_ready()

    def wait_for_voters(self, voters: int) -> None:
        wait_until(lambda: sum(member.role == "voter" for member in self._node.members()) == voters, "the voters")

    def set(self, key: bytes, value: bytes, ttl: float | None = None) -> int:
        return self._bucket.set(key, value, ttl=ttl)

    def set_many(self, items: dict[bytes, bytes]) -> None:
        self._bucket.set_many(items)

    def get(self, key: bytes) -> bytes | None:
        return self._bucket.get(key)

    def get_entry(self, key: bytes, min_revision: int | None = None) -> bytes | None:
        entry = self._bucket.get_entry(key, min_revision=min_revision)
        return entry and entry.value

    def get_many(self, *keys: bytes) -> list[bytes | None]:
        return [entry and entry.value for entry in self._bucket.get_many(keys)]

    def get_local(self, key: bytes) -> bytes | None:
        return self._bucket.get_local(key)

    def run(self, function: Callable[..., Any], *arguments: object) -> Any:
        return function(self._node, *arguments)

    def fork(self) -> int:
        """Fork, and return the id of the child, which runs the calls from the spare connection."""
        return os.fork() or self.serve(self._spare_connection)

    def start_child(self) -> None:
        """Start a child process that inherits the file of changes, and lives as long as the scenario."""
        fd = self._core.direct_reads._publisher._fd
        subprocess.Popen(["cat"], stdin=self._spare_connection, stdout=subprocess.DEVNULL, pass_fds=[fd])

    # ------------------------------------------------------------------ pauses

    def pause_at(self, name: str) -> None:
        point, is_first = PAUSE_POINTS[name], threading.Lock()
        reached, resumed = self._pauses[name] = threading.Event(), threading.Event()
        original = getattr(point.owner, point.method)

        def pause(*arguments: object) -> None:
            if point.condition(*arguments) and is_first.acquire(blocking=False):
                reached.set()
                resumed.wait()

        def paused(*arguments: object, **options: object) -> object:
            if not point.is_after:
                pause(*arguments)
            result = original(*arguments, **options)
            if point.is_after:
                pause(*arguments)
            return result

        setattr(point.owner, point.method, paused)

    def wait_for_pause(self, name: str) -> None:
        wait_until(self._pauses[name][0].is_set, f"the pause at {name!r}")

    def resume(self, *names: str) -> None:
        """End the pauses *names*, or all pauses."""
        for name in names or self._pauses:
            self._pauses[name][1].set()

    # ------------------------------------------------------------------ the node's internals

    def checkpoint(self) -> None:
        """Write all applied changes to LMDB."""
        driver = self._core.driver
        overlay, is_due = driver.replica.overlay, AppliedState.is_checkpoint_due

        def start() -> int:
            AppliedState.is_checkpoint_due = lambda applied, disk_full: applied.checkpointing is None
            driver.replica._checkpoint_if_due()
            AppliedState.is_checkpoint_due = is_due
            driver.on_peer_reachable(driver.replica.config.raft.id)  # Any event makes the driver execute the effect.
            return overlay.base_count

        base_count = self._node._loop.run_sync(start)
        wait_until(lambda: self._node._loop.run_sync(lambda: overlay.base_count > base_count), "the checkpoint")

    def wait_for_uncommitted(self, entries: int) -> None:
        raft = self._core.driver.replica.raft
        wait_until(lambda: raft.log.last_index - raft.commit_index >= entries, "the entries to be appended")

    def reader_processes(self) -> frozenset[int]:
        """Return the ids of the processes in LMDB's reader table."""
        rows = self._core.driver.replica.overlay.base.environment.lmdb.readers().splitlines()[1:]
        return frozenset(int(row.split()[0]) for row in rows)

    def checkpoint_bytes_used(self) -> int:
        environment = self._core.driver.replica.overlay.base.environment.lmdb
        return environment.info()["last_pgno"] * environment.stat()["psize"]

    def publish_nothing(self) -> None:
        """Behave like huton 0.2, which neither writes nor removes the file of changes."""
        DirectReads.publish_in = lambda *_: None

    def publish_early(self, config: huton.Config) -> None:
        """Publish from the first event on, as a node does that a worker has connected to during its start."""
        initialize = DirectReads.__init__

        def initialize_and_publish(direct_reads: DirectReads, *arguments: Any) -> None:
            initialize(direct_reads, *arguments)
            direct_reads.publish_in(config.data_dir)

        DirectReads.__init__ = initialize_and_publish

    def read_before_first_timer(self) -> None:
        """Make a read the replica's first event, as if a client's request had won the race against the timers."""
        run = ReplicaDriver.run

        async def read_and_run(driver: ReplicaDriver) -> None:
            driver.start_read(lambda _: None)
            driver._step_batch()
            await run(driver)

        ReplicaDriver.run = read_and_run

    def publish_newer_data_version(self) -> None:
        publish, version = ChangePublisher.publish, DATA_VERSION_MAX + 1
        ChangePublisher.publish = lambda self, revision, _, **options: publish(self, revision, version, **options)

    def fail_next_publication(self) -> None:
        write = ChangePublisher._write

        def fail(*_: object) -> NoReturn:
            ChangePublisher._write = write
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        ChangePublisher._write = fail

    def keep_expired_keys(self) -> None:
        """Behave like a leader that has a long backlog of expired keys to remove."""
        LeaderMaintenance._next_due = lambda _: None

    def distrust_clock(self) -> None:
        """Behave like a node whose own clock cannot tell that a key has expired."""
        Raft.trusted_clock_offset = None

    def refuse_requests(self, reason: str | None) -> None:
        self._node._loop.run_sync(self._core._set_refusal, reason)

    def fail(self) -> None:
        self._node._loop.call_soon(lambda: self._core._fail(NameTaken("another node has this name")))


class Call:
    """A call that has been sent to an actor. The reply is None until it has been received."""

    def __init__(self, actor: Actor, method: str, arguments: tuple[Any, ...]) -> None:
        self.actor, self.method, self.arguments = actor, method, arguments
        self.sent_at = time.monotonic_ns()
        self.reply: Reply | None = None

    def poll(self, seconds: float) -> Reply | None:
        """Wait up to *seconds* for the reply."""
        deadline = time.monotonic() + seconds
        while self.reply is None and self.actor.receive(max(0, deadline - time.monotonic())):
            pass
        return self.reply

    def wait(self) -> Reply:
        if (reply := self.poll(DEADLINE_S)) is None:
            raise TimeoutError(f"timed out waiting for {self.method} in {self.actor.name}")
        return reply

    def result(self) -> Any:
        if (reply := self.wait()).error is not None:
            raise RuntimeError(f"{self.method} failed in {self.actor.name}: {reply.error}")
        return reply.value


class Actor:
    """A process that runs a ``Program``: a new one, or a forked child of *parent*.

    ``actor.method(...)`` calls a method of the program and returns its result. ``start`` does not wait for the result.
    """

    def __init__(self, name: str, parent: Actor | None = None) -> None:
        self.name, self.calls, self.is_alive = name, {}, True
        self._numbers, self._is_own_child = count(), parent is None
        if parent is not None:
            self._connection, self.pid = parent._spare_connection, parent.start("fork").result()
            return
        (self._connection, connection), (self._spare_connection, spare_connection) = Pipe(), Pipe()
        # A fork is much faster than a new interpreter, and this process has no threads.
        self.pid = os.fork() or Program(spare_connection).serve(connection)
        connection.close()
        spare_connection.close()

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return lambda *arguments: self.start(method, *arguments).result()

    def start(self, method: str, *arguments: object) -> Call:
        number = next(self._numbers)
        call = self.calls[number] = Call(self, method, arguments)
        self._connection.send((number, method, arguments))
        return call

    def start_until(self, point: str, method: str, *arguments: object) -> Call:
        """Start a call, and wait until a thread of this process has stopped at the pause point *point*."""
        self.pause_at(point)
        call = self.start(method, *arguments)
        self.wait_for_pause(point)
        return call

    def receive(self, seconds: float) -> bool:
        """Wait up to *seconds* for one reply, and return whether it has arrived."""
        if not self._connection.poll(seconds):
            return False
        number, reply = self._connection.recv()
        self.calls[number].reply = reply
        return True

    def suspend(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)
        os.waitpid(self.pid, os.WUNTRACED)

    def proceed(self) -> None:
        """Undo ``suspend``, and end all pauses."""
        os.kill(self.pid, signal.SIGCONT)
        self.resume()

    def kill(self) -> None:
        if self.is_alive:
            self.is_alive = False
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
            if self._is_own_child:
                os.waitpid(self.pid, 0)
