"""One process's connection to a node in another process, and the definitions that both ends of a long poll use."""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import msgspec

from huton._runtime.backend.changes import Batch
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.system import system_random
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.client import RpcClient
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.rpc.thread_writes import ThreadWriter
from huton.core.kv.field_types import Revision

WAIT_NS_MAX: Final = 60_000_000_000
"""The longest time that a client may ask a node to wait for a lock or for changes."""

WatchPosition = tuple[Revision, Annotated[int, msgspec.Meta(ge=0)]]
"""The position of a watch, as the pair (revision, pages).

*revision* is that of the last batch of changes delivered. *pages* counts the pages delivered while the watch is sending
the bucket's full contents, and is 0 at all other times.
"""


def position_after(position: WatchPosition, batch: Batch[bytes]) -> WatchPosition:
    """Return a watch's new position in its stream of changes, after it has delivered *batch* from *position*."""
    return (batch.revision, 0) if batch.complete else (0, position[1] + 1)


@attrs.frozen(eq=False)
class RpcConnection:
    """The connections and other per-process state that an ``RpcBackend`` uses to reach a node in another process.

    Attributes:
        client: the connection for calls from trio tasks.
        blocking_client: the connection for calls that block the calling thread.
        nursery: runs background tasks until the connection is closed.
        mapped_reader: reads the node's files directly. None if the node's data directory is not shared with this
            process, which then cannot make local reads.
        thread_writer: sends the writes of other threads.
        held_leases: the locks, turns and jobs that this process holds or waits for.
    """

    client: RpcClient
    blocking_client: BlockingClient
    nursery: ProtectedNursery
    mapped_reader: MappedReader | None
    thread_writer: ThreadWriter
    held_leases: HeldLeases = attrs.field(factory=HeldLeases)

    @property
    def long_poll_ns(self) -> int:
        """The longest time that the node may delay its reply to a long poll; shorter than the client's timeout."""
        return min(round(self.client.timeout_s * 1e9) // 2, WAIT_NS_MAX)

    def new_handle(self) -> bytes:
        """Return a random id for a new watch, view or backup; see ``huton._runtime.backend.remote.handlers``."""
        return system_random().randbytes(16)

    def close_handle(self, handle: bytes) -> None:
        """Ask the node to close the watch, view or backup *handle*, without waiting for a reply."""
        self.client.notify_node("leave", msgspec.msgpack.encode((handle,)))

    async def call(self, method: str, *arguments: object) -> bytes:
        """Call the handler *method* on the node (see ``RpcConnectionState``), and return its reply."""
        return await self.client.call_node(method, msgspec.msgpack.encode(arguments))

    def call_blocking(self, method: str, *arguments: object) -> bytes:
        """Like ``call``, but block the calling thread."""
        return self.checked_blocking_client().call_node(method, msgspec.msgpack.encode(arguments))

    def query_blocking(self, query: bytes, since: int | None) -> bytes:
        """Run the encoded *query* on the node, and block the calling thread; see ``BlockingClient.query``."""
        return self.checked_blocking_client().query(query, since)

    def checked_blocking_client(self) -> BlockingClient:
        """Return the blocking client, or raise ``Closed`` if this connection is closed.

        Without this check, a call after closing would make the client reconnect. For a shared data directory,
        reconnecting could even restart the background process that runs the node.
        """
        self.client.check_directory()
        if self.client.guard.is_closed:
            raise Closed("this node is closed")
        return self.blocking_client
