"""A shared node that reads its closed directory, and starts the node's process when a call first needs it."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, cast

from huton._api.bridge.forks import NodeAttachment
from huton._api.bridge.lifecycle import NodeRunner, open_runner
from huton._api.bridge.trio_thread import TrioLoop
from huton._api.node import Node
from huton._api.open import open_or_connect
from huton._api.pickling import allow_pickling
from huton._lmdb.mapped.closed import ClosedState
from huton._lmdb.markers import describe_lost_directory
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.eventloop.thread_guard import Closed, DirectoryGone
from huton._util.declined import Declined
from huton._util.system.forks import register_at_fork
from huton.config import NO_ADDRESS, Address, make_directory_config


class _DeferredBackend(RpcBackend):
    """Reads *state* until its connection is replaced with a real one. Any other use of the connection calls *start*."""

    def __init__(self, state: ClosedState, start: Callable[[], RpcConnection]) -> None:
        super().__init__(cast("RpcConnection", _PendingConnection(start)))
        self.state: ClosedState | None = state

    @property
    def name(self) -> str:
        return super().name if (state := self.state) is None else state.name

    @property
    def address(self) -> Address:
        return super().address if self.state is None else NO_ADDRESS

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        if (state := self.state) is None:
            return RpcBackend.try_get(self, bucket, key, min_revision)
        return state.try_get(bucket, key, min_revision)


class _PendingConnection:
    def __init__(self, start: Callable[[], RpcConnection]) -> None:
        self._start = start

    def __getattr__(self, name: str) -> Any:  # Any: any attribute of RpcConnection
        if name.startswith("_"):
            raise AttributeError(name)  # Do not start a node when a library probes for special methods.
        return getattr(self._start(), name)


class DeferredAttachment:
    """The ``Attachment`` of a node whose directory had the *state* when the program opened it.

    Args:
        on_failure: see ``NodeRunner``.

    Attributes:
        node: the trio node.
    """

    is_shared: Final = True

    _instances: Final[weakref.WeakSet[DeferredAttachment]] = weakref.WeakSet()

    def __init__(self, state: ClosedState, on_failure: Callable[[], None] = lambda: None) -> None:
        self.is_deferred = True
        self._state: Final = state
        self._on_failure: Final = on_failure
        self._config: Final = make_directory_config(state.directory, {})
        self._backend: Final = _DeferredBackend(state, self._connection)
        self.node: Final = Node(self._backend)
        self._started: NodeAttachment | None = None
        self._is_detached = False
        self._lock = threading.Lock()
        self._instances.add(self)
        allow_pickling(self._backend, self._config)

    def __reduce__(self) -> tuple[object, ...]:
        return self.start().__reduce__()

    @property
    def held_leases(self) -> HeldLeases:
        """See ``NodeAttachment.held_leases``."""
        return self._backend.held_leases

    def loop(self) -> TrioLoop:
        """Return the node's event loop. Start the node first if necessary.

        Raises:
            HutonError: the node did not open; the next call tries again.
        """
        return (self._started or self.start()).loop()

    def last_loop(self) -> TrioLoop | None:
        """See ``NodeAttachment.last_loop``. Return None if the node has not started."""
        return None if self._started is None else self._started.last_loop()

    def detach(self) -> NodeRunner | None:
        """See ``NodeAttachment.detach``. If another thread is starting the node, that thread closes it."""
        self._is_detached = True
        self._state.close()
        return None if self._started is None else self._started.detach()

    def _connection(self) -> RpcConnection:
        self.start()
        return self._backend.connection

    def start(self, timeout: float | None = None) -> NodeAttachment:
        """Start the node unless it has started. See ``open_runner`` for *timeout*."""
        with self._lock:
            if self._started is None:
                self._started = self._open(timeout)
                self.is_deferred = False
                if self._is_detached and (runner := self._started.detach()) is not None:
                    runner.release()
                    raise Closed("this node is closed")
            return self._started

    def _open(self, timeout: float | None) -> NodeAttachment:
        if self._is_detached:
            raise Closed("this node is closed")
        if self._state.is_lost():  # Opening would create a new database, or silently switch to another one.
            raise DirectoryGone(describe_lost_directory(Path(self._state.directory)))
        runner, backend = open_runner(open_or_connect, self._config, self._on_failure, timeout)
        self._backend.connection, self._backend.state = backend.connection, None
        self._state.close()
        return NodeAttachment(self.node, self._config, runner)

    @classmethod
    def _after_fork(cls) -> None:
        """In a forked child, replace the threading locks, because a thread of the parent may have held them."""
        for attachment in cls._instances:
            attachment._lock = threading.Lock()


register_at_fork(after_in_child=DeferredAttachment._after_fork)
