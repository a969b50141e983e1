"""How nodes and their handles are pickled, so that they can be sent to other processes.

A handle pickles as the public call that creates it, so that its pickle survives changes to huton's private code. For
example, a bucket becomes ``node.bucket(name, codec="json")``. No public call creates a node that connects on first use
(see ``huton._api.bridge.received``), so a node becomes a call of ``huton._unpickle`` with the fields of a
``NodeHandle``. Those contain no token or key, because schedulers store and log the tasks that they receive.

Releases up to 0.6 pickled each object attribute by attribute, so the classes must keep their attributes' names.
"""

from __future__ import annotations

import copyreg
import time  # noqa: TID251  # only real nodes are pickled, never simulated ones
from collections.abc import Callable
from functools import partial
from importlib import import_module
from math import inf
from operator import methodcaller
from typing import Any, Final, NoReturn
from weakref import WeakKeyDictionary

import attrs

from huton._api.bucket import Bucket
from huton._api.bucket_view import BucketView
from huton._api.codecs import NO_CODEC, Coder, TupleCoder, UnpickledType, coder_arguments, make_coder
from huton._api.coded_bucket import CodedBucket, CodedBucketView, CodedTransactionBucket
from huton._api.collections.access import TransactionAccess, ViewAccess
from huton._api.collections.deques import StoredDeque
from huton._api.collections.dicts import StoredDict
from huton._api.collections.rankings import StoredRanking
from huton._api.collections.sets import StoredSet
from huton._api.locks import Lock
from huton._api.memoize.decorator import Memoizer
from huton._api.mirror import Mirror
from huton._api.node import Node
from huton._api.node_handle import NodeHandle
from huton._api.queues.job import Job
from huton._api.queues.queue import Queue
from huton._api.queues.transaction_queue import TransactionQueue
from huton._api.subscriptions import Subscription
from huton._api.transaction_bucket import TransactionBucket
from huton._api.transactions import Transaction
from huton._api.views import View
from huton._api.watch import Watch
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.node.port_secrets import connect_token
from huton._runtime.rpc.client_config import ClientConfig
from huton.config import NO_ADDRESS, Config, DirectoryConfig
from huton.core.kv.entry import CollectionEntry
from huton.errors import InvalidRequest, NoLeader

__all__ = ["NodeHandle", "allow_pickling", "receive_backend", "reduce_handle"]

# Any, throughout this module: the three runtimes have separate classes with the same names.
_Call = tuple[Any, ...]

BOOTSTRAP_POLL_S: Final = 0.02
"""How often pickling checks whether a new node has formed or joined its cluster."""

LIMITS: Final = (
    "election_timeout",
    "heartbeat_interval",
    "view_age_max",
    "pause_time_while_down",
    "data_version",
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

REFUSALS.update({CodedBucketView: REFUSALS[BucketView], CodedTransactionBucket: REFUSALS[TransactionBucket]})

OWN_ATTRIBUTES: Final = frozenset(
    ("_access", "_backend", "_backend_try_get", "_closed", "_coder", "_inner", "_loop", "_name", "_options", "_target")
)
"""The attributes that huton sets on handles. The call that creates a handle sets them again, so no pickle has them."""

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


def _reduce_backend(backend: NodeBackend) -> _Call:
    return receive_backend, (_handle_of(backend),)


def _handle_of(backend: Any) -> NodeHandle:
    if backend in _configs:
        return _make_handle(backend, _configs[backend])
    if isinstance(handle := getattr(backend, "pickled_handle", None), NodeHandle):
        return handle
    raise TypeError("cannot pickle a simulated node, or its buckets")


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
        needs_token = connect_token(config) is not None or config.credentials_file is not None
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


def reduce_handle(handle: Any) -> _Call:
    """Return the call that creates *handle*, in the form of ``__reduce__``, with the program's own attributes."""
    state = handle.__getstate__() if hasattr(handle, "__dict__") else {}
    added = {name: value for name, value in state.items() if name not in OWN_ATTRIBUTES}
    return *_REDUCERS[type(handle).__name__](handle), added or None


def _unpickle(kind: str, *arguments: Any) -> object:
    """Restore an object that no public call creates. Pickles contain *kind* and *arguments*, so neither can change."""
    match kind, arguments:
        case "node", (cls, fields):
            backend: Any = receive_backend(NodeHandle(**fields))
            return Node(backend) if cls is Node else cls(Node(backend), cls._loop_for(backend))
        case "coder", (given, is_for_cache):
            coder = make_coder(given["codec"], given["type"], given["key_type"])
            return coder.for_cache() if is_for_cache else coder
        case "type", (value_type,):
            return UnpickledType(value_type)
        case "collection entry", (fields,):
            return CollectionEntry(**fields)
    raise InvalidRequest(f"cannot unpickle a {kind} from a later version of huton: upgrade this process")


_unpickle.__module__ = "huton"


def _node(runtime: str, backend: Any, loop: object) -> Any:
    """Return a node of the public module *runtime*. Buckets and other handles keep only its *backend* and *loop*."""
    return Node(backend) if runtime == "huton" else import_module(runtime).Node(Node(backend), loop)


def _inner(handle: Any) -> Any:
    return getattr(handle, "_inner", handle)


def _node_of(handle: Any) -> Any:
    loop = getattr(handle, "_loop", None)
    return _node("huton" if loop is None else type(handle).__module__, _inner(handle)._backend, loop)


def _bucket(node: Any, name: bytes, coder: Coder[Any, Any] | None) -> Any:
    if coder is None or isinstance(coder, type(NO_CODEC)):
        return node.bucket(name)
    return node.bucket(name, **coder_arguments(coder))


def _seconds(duration_ns: int | None) -> float | None:
    return None if duration_ns is None else duration_ns / 1e9


def _reduce_node(node: Any) -> _Call:
    return _unpickle, ("node", type(node), attrs.asdict(_handle_of(_inner(node)._backend), recurse=False))


def _reduce_bucket(bucket: Any) -> _Call:
    return methodcaller("bucket", bucket.name), (_node_of(bucket),)


def _reduce_coded_bucket(bucket: Any) -> _Call:
    return methodcaller("bucket", bucket.name, **coder_arguments(bucket._coder)), (_node_of(bucket),)


def _reduce_queue(queue: Any) -> _Call:
    options = _inner(queue)._options
    settings, arguments = options.settings, coder_arguments(options.coder)
    del arguments["key_type"]
    backoff = _seconds(settings.backoff_min), _seconds(settings.backoff_max)
    arguments.update(lease=_seconds(settings.lease), tries=settings.tries, backoff=backoff)
    return methodcaller("queue", options.name, **arguments), (_node_of(queue),)


def _reduce_collection(method: str, collection: Any) -> _Call:
    access, target = collection._access, collection._target
    if hasattr(access, "inner"):
        node = _node("huton.sync", access.inner.backend, access.run.args[0])
    elif isinstance(access.run, partial):  # asyncio uses the trio classes, and binds ``run`` to the node's loop.
        node = _node("huton.aio", access.backend, access.run.args[0])
    else:
        node = Node(access.backend)
    arguments = {"ttl": _seconds(target.ttl_ns)} | ({"maxlen": target.maxlen} if method == "as_deque" else {})
    return methodcaller(method, target.key, **arguments), (_bucket(node, target.bucket, collection._coder),)


def _reduce_memoizer(memoizer: Any) -> _Call:
    store, runners = memoizer._store, memoizer._runners
    # Threads and asyncio have the same memoizer.
    node = Node(store.backend) if runners is None else _node("huton.sync", store.backend, runners[0].loop)
    call = methodcaller(
        "memoize",
        ttl=_seconds(store.ttl_ns),
        name=memoizer._name,
        key=memoizer._key,
        lease=_seconds(store.lease_ns),
        timeout=store.timeout,
        write_behind=memoizer._write_behind,
        takeover_after=None if store.takeover_s == inf else store.takeover_s,
        fail_open=store.fail_open,
        max_staleness=_seconds(store.staleness_ns),
    )
    return call, (_bucket(node, store.bucket, memoizer._coder),)


def _reduce_coder(coder: Coder[Any, Any]) -> _Call:
    is_for_cache = coder.is_builtin and getattr(coder.codec[1], "__name__", "") == "decode_valid"
    return _unpickle, ("coder", coder_arguments(coder), is_for_cache)


def _reduce_type(argument: UnpickledType) -> _Call:
    return _unpickle, ("type", argument.value_type)


def _reduce_collection_entry(entry: CollectionEntry) -> _Call:
    fields = {field.name: getattr(entry, field.name) for field in attrs.fields(CollectionEntry) if field.init}
    return _unpickle, ("collection entry", fields)


_REDUCERS: Final[dict[str, Callable[[Any], _Call]]] = {
    "Node": _reduce_node,
    "Bucket": _reduce_bucket,
    "CodedBucket": _reduce_coded_bucket,
    "Queue": _reduce_queue,
    "StoredDeque": partial(_reduce_collection, "as_deque"),
    "StoredDict": partial(_reduce_collection, "as_dict"),
    "StoredRanking": partial(_reduce_collection, "as_ranking"),
    "StoredSet": partial(_reduce_collection, "as_set"),
    "Memoizer": _reduce_memoizer,
}

for _class in (Node, Bucket, CodedBucket, Queue, StoredDeque, StoredDict, StoredRanking, StoredSet, Memoizer):
    copyreg.pickle(_class, reduce_handle)
copyreg.pickle(Coder, _reduce_coder)
copyreg.pickle(TupleCoder, _reduce_coder)
copyreg.pickle(UnpickledType, _reduce_type)
copyreg.pickle(CollectionEntry, _reduce_collection_entry)
for _kind in REFUSALS:
    copyreg.pickle(_kind, _refuse)
