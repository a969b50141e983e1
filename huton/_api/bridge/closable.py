"""The parts of ``huton.sync`` that work before trio and the API are imported, so that a script that reads is quick."""

from __future__ import annotations

import copyreg
import os
import sys
from collections.abc import Callable, Collection, Mapping
from functools import cache
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from huton._api.bridge.late_modules import SYNC_MODULES
from huton._lmdb.mapped.closed import ClosedState, load_closed_state
from huton._runtime.backend.simulation_hook import simulated_process
from huton._util.declined import DECLINED, Declined
from huton._util.system.imports import import_late, import_soon

if TYPE_CHECKING:
    from huton._api.bridge.forks import Attachment, NodeLoop
    from huton._api.bridge.lifetime import NodeContext
    from huton._api.codecs import Coder
    from huton._api.node import Node
    from huton.core.kv.entry import KeyValue


C = TypeVar("C", bound="Closable")
B = TypeVar("B")

E = TypeVar("E", default="KeyValue")
"""Like ``huton._api.codecs.E``, without importing that module."""

PLAIN_NAME_BYTES_MAX: Final = 64
"""Bucket names and keys of up to this size are valid; see ``huton.core.kv.limits``."""

PLAIN_KEY_BYTES_MAX: Final = 8192


def find_closed_state(path: object, settings: Collection[str]) -> ClosedState | None:
    """Return the state of the directory *path*, if ``open`` can return without a node.

    Any setting might give the node something to do, such as a restore, a backup or serving a port.
    """
    if settings or simulated_process.get() is not None:
        return None
    text = os.fspath(path) if isinstance(path, os.PathLike) else path
    return load_closed_state(text) if type(text) is str and text and text.isprintable() else None


def launch_early(path: Any, settings: Mapping[str, object]) -> None:  # Any: not validated yet
    """Start the node's process if the API is not imported yet, so that both processes import at the same time."""
    if "huton._api.open" not in sys.modules and simulated_process.get() is None:
        import_late("huton._runtime.shared.early_launch")
        from huton._runtime.shared.early_launch import launch_if_absent

        launch_if_absent(path, settings)


def load_coder(codec: object, value_type: object, key_type: object) -> Coder[Any, Any]:
    """Call ``make_coder``, without importing the rest of the API."""
    if value_type is not None:
        import_late("huton._api.typed_codec")
    return _import_make_coder()(codec, value_type, key_type)


@cache
def _import_make_coder() -> Callable[[object, object, object], Coder[Any, Any]]:
    import_late("huton._api.codecs")
    from huton._api.codecs import make_coder

    return make_coder


def pickle_as_calls(*classes: type) -> None:
    """Make the instances of *classes* pickle as the calls that create them; see ``huton._api.pickling``."""

    def reduce(handle: object) -> tuple[Any, ...]:
        import_late("huton._api.pickling")
        from huton._api.pickling import reduce_handle

        return reduce_handle(handle)

    for kind in classes:
        copyreg.pickle(kind, reduce)


def _plain_bytes(value: object, bytes_max: int) -> bytes | None:
    """Return *value* as a name or key, or None if the API must convert or reject it."""
    if type(value) is str and value.isprintable():
        value = value.encode()
    return value if type(value) is bytes and 0 < len(value) <= bytes_max else None


class ClosedNode:
    """What a ``huton.sync.Node`` and its buckets share if their directory was closed when the program opened it."""

    def __init__(self, state: ClosedState) -> None:
        self.state: Final = state
        self.is_released = False
        self._attached: dict[None, tuple[Node, NodeLoop]] = {}

    def attach(self) -> tuple[Node, NodeLoop]:
        """Import the API, and return the trio node and its loop. This does not start the node's process."""
        if not self._attached:
            import_late(*SYNC_MODULES)
            from huton._api.bridge.lifetime import attach_closed

            attach_closed(self.state, lambda attached: self._attached.setdefault(None, attached) is attached)
            if self.is_released:
                self.close()
        return self._attached[None]

    def prepare_start(self) -> None:
        """Call this before a method that needs the node's process."""
        if not (self._attached or self.is_released or self.state.is_lost()):
            launch_early(self.state.directory, {})

    def close(self) -> None:
        self.is_released = True
        if self._attached:
            from huton._api.bridge.lifetime import close_and_release

            close_and_release(self._attached[None][1].attachment)
        self.state.close()

    def bucket(self, facade: type[B], name: object) -> B | None:
        """Return a bucket that reads the closed directory, or None if the API must create the bucket."""
        if self._attached or (encoded := _plain_bytes(name, PLAIN_NAME_BYTES_MAX)) is None:
            return None
        bucket = facade.__new__(facade)
        vars(bucket)["_closed"] = ClosedBucket(self, encoded)
        return bucket


class ClosedBucket:
    """The counterpart of ``ClosedNode`` for the bucket *name*."""

    def __init__(self, node: ClosedNode, name: bytes) -> None:
        self.prepare_start: Final = node.prepare_start
        self._node = node
        self._name = name

    def attach(self) -> tuple[object, NodeLoop]:
        node, loop = self._node.attach()
        return node.bucket(self._name), loop

    def try_get(self, key: object) -> bytes | Declined | None:
        encoded = _plain_bytes(key, PLAIN_KEY_BYTES_MAX)
        return DECLINED if encoded is None else self._node.state.try_get(self._name, encoded)


class OnDemand:
    """The attribute ``_inner`` or ``_loop`` of a node or bucket that has only ``_closed`` so far."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: Any, owner: type) -> Any:  # Any: the classes declare the types
        if instance is None:
            return self
        if (closed := instance._closed) is not None:
            instance._inner, instance._loop = closed.attach()
            instance._closed = None
        if self._name not in vars(instance):
            return getattr(instance._connected(), self._name)  # A client from ``connect``.
        return vars(instance)[self._name]


def open_closed(facade: type[C], state: ClosedState) -> C:
    """Return a node that reads *state* for as long as it can, and only then starts the node's process."""
    node = facade.__new__(facade)
    node._closed = ClosedNode(state)
    import_soon(*SYNC_MODULES)
    return node


class InnerCoder:
    """The attribute ``_coder`` of a bucket without a codec, whose creation must not import the codecs."""

    def __get__(self, instance: Any, owner: type) -> Any:  # Any: the classes declare the types
        return self if instance is None else vars(instance).setdefault("_coder", instance._inner._coder)


class ClosableBucket:
    """The base class of ``huton.sync.Bucket``, which may have been created by ``ClosedNode.bucket``."""

    if not TYPE_CHECKING:
        _inner, _loop = OnDemand(), OnDemand()
    _closed: ClosedBucket | None = None

    # Any: the subclass declares the attributes.

    def _get_closed(self, key: object) -> bytes | Declined | None:
        closed = self._closed  # Another thread may attach the bucket at any time.
        return DECLINED if closed is None else closed.try_get(key)

    def __getstate__(self: Any) -> dict[str, object]:
        return {"_inner": self._inner, "_loop": self._loop, **vars(self)}


class Closable:
    """The base class of ``huton.sync.Node``, which adds ``close`` and ``with``.

    The result of ``connect`` has no connection at first. It opens one on first use, and for each ``with`` block after
    it was closed, so that a program can create it before the cluster is up.
    """

    if TYPE_CHECKING:
        _inner: Node
        _loop: NodeLoop
    else:
        _inner, _loop = OnDemand(), OnDemand()
    _closed: ClosedNode | None = None
    _connect: Callable[[], Closable] | None = None
    _is_closed = False
    _is_finalizing = staticmethod(sys.is_finalizing)  # By then, this module's globals may be gone.

    def close(self) -> None:
        """Close the node and release its locks. Later calls raise ``Closed``. Closing again does nothing.

        If the node has failed, this method raises its error.
        """
        self._is_closed = True
        if self._is_finalizing():  # A destructor is calling. The exit handler has closed all nodes.
            return
        if (closed := self._closed) is not None:
            closed.close()
        elif self._was_opened():
            from huton._api.bridge.lifetime import close_and_release

            close_and_release(self._loop.attachment)

    def __enter__(self) -> Self:
        if self._connect is not None:
            if self._is_closed:
                vars(self).pop("_client", None)
                self._is_closed = False
            self._connected()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    @staticmethod
    def _loop_for(attachment: Attachment) -> NodeLoop:
        """Return the loop of an unpickled node."""
        from huton._api.bridge.forks import NodeLoop

        return NodeLoop(attachment)

    def __getstate__(self) -> dict[str, object]:
        return {"_inner": self._inner, "_loop": self._loop}

    def __copy__(self) -> Self:
        node = object.__new__(type(self))
        vars(node).update(self.__getstate__())
        return node

    def _was_opened(self) -> bool:
        return self._connect is None or "_client" in vars(self)

    def _connected(self) -> Closable:
        if not self._was_opened():
            if self._is_closed:
                from huton._runtime.eventloop.thread_guard import Closed

                raise Closed("this node is closed")
            assert self._connect is not None
            opened = self._connect()
            # Another thread may have connected, or closed this client, in the meantime.
            if vars(self).setdefault("_client", opened) is not opened or vars(self).get("_is_closed"):
                opened.close()
        client: Closable = vars(self)["_client"]
        return client


def lazy_client(facade: type[C], context: Callable[[], NodeContext[C]]) -> C:
    """Return a client that enters a new *context* whenever it needs a connection."""
    client = facade.__new__(facade)
    client._connect = lambda: context().__enter__()
    return client
