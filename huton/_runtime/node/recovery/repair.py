"""Repair a member's corrupt or quarantined state by fetching a snapshot from another member.

The member's own log and vote must be intact. The member asks each peer in turn, not only the leader: a snapshot
contains only committed entries, so a follower's snapshot is valid too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from huton._runtime.eventloop.env import Env
from huton._runtime.node.snapshot_stream import DISK_TIMEOUT_S, receive_chunk, receive_message, send_message
from huton._util.system.loggers import get_logger
from huton.core.raft.types import Index, Member, NodeId
from huton.core.replica import Checkpoint
from huton.core.replica.disk_queue import checkpoint_fits
from huton.core.storage.interface import SnapshotWriter, Storage
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.snapshots import (
    SNAPSHOT_FORMAT,
    SnapshotHeader,
    SnapshotReply,
    SnapshotRequest,
)
from huton.errors import FrameError, NoSpace, RemoteError, StorageError

log = get_logger("huton.snapshots")

RETRY_DELAY_NS: Final = 1_000_000_000
"""The delay before the member asks all peers again, after none of them provided a snapshot."""

TRANSFER_ERRORS: Final = (RemoteError, trio.BrokenResourceError, trio.TooSlowError, OSError, StorageError)


def quarantine_state(storage: Storage, index: Index, checkpoint: Checkpoint | None) -> None:
    """Quarantine the state as of *index*. If there is space, add the last *checkpoint* to it as evidence.

    Raises:
        StorageError: the disk failed.
    """
    try:
        storage.quarantine(index)
        with suppress(NoSpace):
            if checkpoint is not None and checkpoint_fits(checkpoint, storage.free_space()):
                storage.checkpoint(checkpoint.changes, checkpoint.snapshot)
    except OSError as error:
        raise StorageError(f"the disk failed: {error}") from error


async def repair_from_peers(
    env: Env,
    storage: Storage,
    peers: Callable[[], tuple[Member, ...]],
    connect: Callable[[NodeId], Awaitable[trio.abc.Stream | None]],
) -> None:
    """Replace the state in *storage* with a snapshot from one of *peers*, retrying until that succeeds.

    Args:
        connect: opens a connection to a member, including the handshake; returns None on failure.
    """
    while True:
        for peer in peers():
            try:
                received = await _fetch_snapshot(env, storage, peer.id, connect)
            except TRANSFER_ERRORS as error:
                log.warning("fetching the state from %s failed: %s", peer.id, str(error) or type(error).__name__)
                continue
            if received is not None:
                await env.offload.run_sync(partial(storage.repair, received))
                log.info("repaired the state with a snapshot from %s at index %d", peer.id, received.snapshot.index)
                return
        await env.clock.sleep_until(env.clock.now() + RETRY_DELAY_NS)


async def _fetch_snapshot(
    env: Env, storage: Storage, peer: NodeId, connect: Callable[[NodeId], Awaitable[trio.abc.Stream | None]]
) -> SnapshotWriter | None:
    """Fetch a snapshot from *peer*; return None if the peer cannot provide one now.

    Raises:
        Exception: one of ``TRANSFER_ERRORS``, if the transfer fails.
    """
    stream = await connect(peer)
    if stream is None:
        return None
    async with stream:
        reader = FrameReader()
        reader.payload_bytes_max = FRAME_BYTES_MAX
        # Replaying the entries that led to a quarantine could produce the same wrong state again.
        index = max(storage.log_base, storage.quarantined_at or storage.log_base)
        await send_message(stream, SnapshotRequest(index, SNAPSHOT_FORMAT))
        header = await receive_message(stream, reader, DISK_TIMEOUT_S)
        if isinstance(header, SnapshotReply):
            return None
        if not isinstance(header, SnapshotHeader) or header.snapshot.index < index:
            raise FrameError(f"expected the header of a snapshot at index {index} or later")
        run_sync = env.offload.run_sync
        writer = await run_sync(partial(storage.write_snapshot, header.snapshot, header.size, header.digest))
        try:
            remaining = header.size
            while remaining > 0:
                data = await receive_chunk(stream, reader)
                remaining -= len(data)
                await run_sync(partial(writer.write, data))
            await run_sync(writer.finish)
        except BaseException:
            with trio.CancelScope(shield=True):
                await run_sync(writer.close)
            raise
        return writer
