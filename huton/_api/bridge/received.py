"""Connect the nodes and buckets that this process has unpickled; see ``huton._api.pickling``.

All objects with the same ``NodeHandle`` share one connection, which runs in the background trio thread. It opens on
first use and closes when the process exits.
"""

from __future__ import annotations

import os
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import attrs

from huton._api.bridge.foreign_trio import backend_for_caller
from huton._api.bridge.lifecycle import NodeRunner, open_runner
from huton._api.bridge.trio_thread import TrioLoop
from huton._api.node import Node
from huton._api.node_handle import NodeHandle
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.leave import release_directory
from huton._runtime.backend.remote.open import open_cluster, open_shared
from huton._runtime.eventloop.env import Env
from huton._runtime.node.directory_check import check_directory
from huton._runtime.rpc.client_config import ClientConfig, load_key_tls
from huton._util.declined import Declined
from huton._util.security.secret_files import read_secret
from huton._util.system.forks import register_at_fork
from huton._util.version import DATA_VERSION_MIN
from huton.config import Config, DirectoryConfig, Tls, load_tls, make_directory_config, parse_addresses
from huton.errors import ConfigError, WrongCluster

TOKEN_VARIABLE: Final = "HUTON_TOKEN_FILE"  # noqa: S105  # the name of a variable
TLS_VARIABLES: Final = ("HUTON_TLS_CERT", "HUTON_TLS_KEY", "HUTON_TLS_CA")
"""The environment variables that name the files with the credentials. The ``huton`` command reads the same ones."""


class ReceivedBackend:
    """Serves the calls of an unpickled node or bucket, by forwarding them to this process's connection to the cluster.

    This class also implements ``Attachment``, through which the unpickled objects of ``huton.sync`` and ``huton.aio``
    find the event loop that runs the connection. If the backend is pickled again, *unpickle* recreates it.
    """

    is_remote: Final = True
    is_shared: Final = True
    is_deferred: Final = False

    def __init__(self, handle: NodeHandle, unpickle: Callable[[NodeHandle], object]) -> None:
        self._handle = handle
        self._unpickle = unpickle
        self._connection = _Connection.of(handle)

    @property
    def pickled_destination(self) -> str:
        """The data directory or the addresses, for ``Node.__repr__``. Reading this property does not connect."""
        return self._handle.directory or ",".join(self._handle.addresses)

    @property
    def pickled_handle(self) -> NodeHandle:
        return self._handle

    def __reduce__(self) -> tuple[object, ...]:
        return self._unpickle, (self._handle,)

    def __getattr__(self, name: str) -> Any:  # Any: any attribute of RpcBackend
        if name.startswith("_"):
            raise AttributeError(name)  # Do not connect when a library probes for special methods.
        return getattr(self._backend(), name)

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        # Not left to ``__getattr__``: a bucket looks this method up while it is unpickled, and keeps it after a fork.
        return self._backend().try_get(bucket, key, min_revision)

    def _backend(self) -> RpcBackend:
        runner, backend = self._connection.open()
        return backend_for_caller(backend, runner.loop)

    def loop(self) -> TrioLoop:
        """Return the event loop of the connection. Connect first if necessary."""
        return self._connection.open()[0].loop

    def last_loop(self) -> TrioLoop | None:
        """Return the event loop of the connection, or None if there has been no connection yet."""
        opened = self._connection.opened
        return None if opened is None else opened[0].loop

    def detach(self) -> None:
        """Do nothing when an unpickled node is closed. Its connection stays open, because other objects share it."""


class _Connection:
    """This process's connection to the cluster that one unpickled ``NodeHandle`` describes.

    Attributes:
        opened: the ``NodeRunner`` that keeps the connection open, and its backend. A forked child keeps the parent's
            pair until the child makes its first call.
    """

    _by_handle: Final[dict[NodeHandle, _Connection]] = {}

    def __init__(self, handle: NodeHandle) -> None:
        self.opened: tuple[NodeRunner, RpcBackend] | None = None
        self._handle = handle
        self._lock = threading.Lock()

    @classmethod
    def of(cls, handle: NodeHandle) -> _Connection:
        return cls._by_handle.setdefault(handle, cls(handle))

    def open(self) -> tuple[NodeRunner, RpcBackend]:
        """Return the ``NodeRunner`` that keeps the connection open, and its backend. Connect first if necessary.

        Raises:
            HutonError: connecting failed; the next call tries again.
        """
        if self.opened is None or self.opened[0].loop.guard.is_forked:
            with self._lock:
                if self.opened is None or self.opened[0].loop.guard.is_forked:
                    import multiprocessing.util  # Most programs that load this module never unpickle a handle.

                    self.opened = open_runner(_connect, _make_config(self._handle))
                    if multiprocessing.parent_process() is not None:
                        # A forked worker of multiprocessing skips the handlers of atexit.
                        multiprocessing.util.Finalize(None, TrioLoop._at_exit, exitpriority=0)
        return self.opened

    @classmethod
    def _after_fork(cls) -> None:
        """In a forked child, replace the threading locks, because a thread of the parent may have held them."""
        for connection in cls._by_handle.values():
            connection._lock = threading.Lock()


@asynccontextmanager
async def _connect(config: Config | ClientConfig, _env: Env) -> AsyncIterator[Node]:
    """Connect to the cluster or the shared directory of *config* during the block.

    Raises:
        WrongCluster: another cluster is there.
    """
    if isinstance(config, ClientConfig):
        async with open_cluster(config) as backend:
            yield Node(backend)
        return
    assert isinstance(config, DirectoryConfig), "a handle names addresses or a directory"
    check_directory(config)
    if not config.read_only:
        async with open_shared(config, release=True) as (backend, _):
            _check_cluster(config, backend)
            yield Node(backend)
        return
    from huton._runtime.backend.remote.read_only import open_read_only  # Imports the storage.

    try:
        async with open_read_only(config, Node) as backend:
            _check_cluster(config, backend)
            yield Node(backend)
    finally:
        await release_directory(config)


def _check_cluster(config: Config, backend: RpcBackend) -> None:
    if (found := backend.status().cluster_id) != config.cluster_id:
        raise WrongCluster(f"expected cluster {config.cluster_id} in {config.data_dir}, got cluster {found}")


def _make_config(handle: NodeHandle) -> Config | ClientConfig:
    """Return the settings for *handle*, with the credentials from this process's environment.

    Raises:
        ConfigError: a credential is missing or unreadable.
    """
    if handle.directory is not None:
        settings = {**dict(handle.limits), "request_timeout": handle.request_timeout}
        if settings.get("data_version") in range(DATA_VERSION_MIN):  # A stored pickle may have such a setting.
            del settings["data_version"]
        return attrs.evolve(
            make_directory_config(handle.directory, settings), expect=None, cluster_id=handle.cluster_id
        )
    token = read_secret(TOKEN_VARIABLE, _credential_path(TOKEN_VARIABLE)) if handle.needs_token else None
    addresses, tls = parse_addresses(handle.addresses, "addresses"), _load_tls() if handle.needs_tls else None
    return ClientConfig(addresses, token, tls, handle.request_timeout, cluster_id=handle.cluster_id)


def _load_tls() -> Tls:
    if (tls := load_key_tls(None)) is not None:
        return tls
    if not os.environ.get(TLS_VARIABLES[0]):
        raise ConfigError(
            f"HUTON_CLIENT_KEY is not set, and {TLS_VARIABLES[0]} is not set: a pickled node or bucket contains no "
            "credentials, so the process that receives it needs a client key or a certificate in its environment"
        )
    cert, key, ca = map(_credential_path, TLS_VARIABLES)
    return load_tls(cert, key, ca)


def _credential_path(variable: str) -> Path:
    if not (path := os.environ.get(variable)):
        raise ConfigError(
            f"{variable} is not set: a pickled node or bucket contains no credentials, so the process that receives "
            "it reads them from the file that this environment variable names"
        )
    return Path(path)


register_at_fork(after_in_child=_Connection._after_fork)
