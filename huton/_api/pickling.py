"""How nodes and buckets are pickled, so that they can be sent to other processes.

Each object is pickled attribute by attribute, and its backend is replaced by a ``NodeHandle``. The receiving
process connects on first use: see ``huton._api.bridge.received``. A handle contains no token or key, because schedulers
store and log the tasks that they receive.
"""

from __future__ import annotations

import copyreg
import time  # noqa: TID251  # only real nodes are pickled, never simulated ones
from collections.abc import Callable
from importlib import import_module
from typing import Any, Final, NoReturn
from weakref import WeakKeyDictionary

import attrs

from huton._api.bucket import Bucket
from huton._api.bucket_view import BucketView
from huton._api.collections.access import TransactionAccess, ViewAccess
from huton._api.locks import Lock
from huton._api.mirror import Mirror
from huton._api.node_handle import NodeHandle
from huton._api.queues.job import Job
from huton._api.queues.transaction_queue import TransactionQueue
from huton._api.subscriptions import Subscription
from huton._api.transaction_bucket import TransactionBucket
from huton._api.transactions import Transaction
from huton._api.views import View
from huton._api.watch import Watch
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.rpc.client_config import ClientConfig
from huton.config import NO_ADDRESS, Config, DirectoryConfig
from huton.errors import NoLeader

__all__ = ["NodeHandle", "allow_pickling", "receive_backend"]

BOOTSTRAP_POLL_S: Final = 0.02
"""How often pickling checks whether a new node has formed or joined its cluster."""

LIMITS: Final = (
    "election_timeout",
    "heartbeat_interval",
    "view_age_max",
    "pause_time_while_down",
    "max_value_bytes",
    "map_size_bytes",
    "disk_reserve_bytes",
    "checkpoint_bytes",
    "log_entries_kept",
    "log_bytes_kept",
)
"""The settings that travel with a shared node. They apply if the receiver has to start the node's process."""

REFUSALS: Final[dict[type, tuple[str, str]]] = {
    Job: ("a job", "send job.value, and job.token if the other process must write on behalf of the job"),
    Lock: ("a lock", "send the node and the lock's name, and call node.lock(name) in the other process"),
    Mirror: ("a mirror", "send mirror.copy(), or send the bucket and call bucket.mirror() in the other process"),
    Subscription: ("a subscription", "send the node, and call node.subscribe() in the other process"),
    Transaction: ("a transaction", "send the node, and call node.transact() in the other process"),
    TransactionBucket: ("a transaction's bucket", "send the node, and call node.transact() in the other process"),
    TransactionAccess: ("a transaction's collection", "send the node, and call node.transact() in the other process"),
    TransactionQueue: ("a transaction's queue", "send the node, and call node.transact() in the other process"),
    View: ("a view", "send the values that you read, or send the node and call node.view() in the other process"),
    BucketView: ("a view's bucket", "send the values that you read, or send node.bucket(name)"),
    ViewAccess: ("a view's collection", "send the values that you read, or send the handle from node.bucket(name)"),
    Watch: ("a watch", "send the bucket and a revision, and call bucket.watch(since=revision) in the other process"),
}
"""The classes whose state belongs to one process, each with a description and the advice for its error message."""

_configs: Final[WeakKeyDictionary[NodeBackend, Config | ClientConfig]] = WeakKeyDictionary()
"""The settings with which each backend was opened."""


def allow_pickling(backend: NodeBackend, config: Config | ClientConfig) -> None:
    """Let *backend*, which was opened with *config*, be pickled as a ``NodeHandle``."""
    if isinstance(config, Config) and config.shared:
        config = attrs.evolve(config, data_dir=config.data_dir.absolute())
    _configs[backend] = config
    copyreg.pickle(type(backend), _reduce_backend)


def receive_backend(handle: NodeHandle) -> object:
    """Return the backend for an unpickled node or bucket.

    The backend connects only on first use, because a task scheduler may unpickle a task without ever running it.
    """
    # The backend needs the background thread of huton._api.bridge, which is a higher layer.
    return import_module("huton._api.bridge.received").ReceivedBackend(handle, receive_backend)


def _reduce_backend(backend: NodeBackend) -> tuple[Callable[..., Any], tuple[NodeHandle]]:  # Any: a stand-in
    return receive_backend, (_make_handle(backend, _configs[backend]),)


def _reduce_bucket(bucket: Bucket) -> tuple[type[Bucket], tuple[object, bytes]]:
    # The bucket also caches a method of its backend, which must not be pickled.
    return Bucket, (bucket._backend, bucket.name)


def _make_handle(backend: NodeBackend, config: Config | ClientConfig) -> NodeHandle:
    """Return the ``NodeHandle`` with which another process can reach the cluster of *backend*.

    Raises:
        TypeError: no other process can reach the node.
        NoLeader: the node does not belong to a cluster yet.
    """
    if isinstance(config, Config) and not config.shared and backend.address == NO_ADDRESS:
        raise TypeError(
            "cannot pickle a node that runs in this process and listens on no port, or its buckets: "
            "open it with shared=True, or pass bind="
        )
    timeout_s = config.request_timeout
    cluster_id, addresses = _describe_cluster(backend, timeout_s)
    if isinstance(config, ClientConfig):
        # The members' own addresses may be unreachable from here, for example behind a proxy.
        addresses, needs_token = (*map(str, config.addresses), *addresses), config.token is not None
    elif config.shared:
        limits = tuple((name, getattr(config, name)) for name in LIMITS)
        if isinstance(config, DirectoryConfig) and config.read_only:
            limits += (("read_only", True),)
        return NodeHandle(cluster_id, timeout_s, directory=str(config.data_dir), limits=limits)
    else:
        if config.autopilot:  # The receiver may outlive all current members.
            addresses = (*addresses, *[str(peer) for peer in config.peers if peer.needs_lookup])
        needs_token = config.client_token is not None or config.credentials_file is not None
    return NodeHandle(
        cluster_id,
        timeout_s,
        addresses=tuple(dict.fromkeys(addresses)),
        needs_token=needs_token,
        needs_tls=config.tls is not None or (isinstance(config, Config) and config.key_source is not None),
    )


def _describe_cluster(backend: NodeBackend, timeout_s: float) -> tuple[str, tuple[str, ...]]:
    """Return the cluster's id and its members' addresses. Wait up to *timeout_s* for a node that is bootstrapping."""
    from huton._runtime.backend.remote.backend import RpcBackend

    if isinstance(backend, RpcBackend) and (welcome := backend.connection.client.welcome).cluster_id:
        return welcome.cluster_id, welcome.members
    deadline_ns = backend.clock.now() + timeout_s * 1e9
    while not ((status := backend.status()).cluster_id and status.members):
        # Waiting in the node's own event loop would stop the node.
        if backend.guard.in_loop_thread or backend.clock.now() >= deadline_ns:
            raise NoLeader("cannot pickle a node that does not belong to a cluster yet: call wait_ready() first")
        time.sleep(BOOTSTRAP_POLL_S)  # only a real node is pickled, never a simulated one
    return status.cluster_id, tuple(member.address for member in status.members)


def _refuse(unsendable: object) -> NoReturn:
    description, advice = REFUSALS[type(unsendable)]
    raise TypeError(f"cannot pickle {description}, which belongs to this process: {advice}")


copyreg.pickle(Bucket, _reduce_bucket)
for _kind in REFUSALS:
    copyreg.pickle(_kind, _refuse)
