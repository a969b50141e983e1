"""Send and receive the messages of a snapshot transfer, with timeouts."""

from __future__ import annotations

from typing import Final

import trio

from huton._runtime.node.transport.frames import expect_payload, next_frame
from huton.core.wire.frames import FrameKind, FrameReader, encode_frame
from huton.core.wire.snapshots import SnapshotMessage, SnapshotReply, decode_snapshot_message, encode_snapshot_message
from huton.errors import FrameError

CHUNK_TIMEOUT_S: Final = 60.0
"""The timeout for transferring one chunk of a snapshot.

The receiver syncs its disk every few chunks, so the timeout must allow for a disk stall.
"""

DISK_TIMEOUT_S: Final = 600.0
"""The timeout for the peer to create or install a snapshot on its disk."""


async def send_message(stream: trio.abc.Stream, message: SnapshotMessage) -> None:
    with trio.fail_after(CHUNK_TIMEOUT_S):
        await stream.send_all(encode_frame(FrameKind.SNAPSHOT, encode_snapshot_message(message)))


async def receive_message(stream: trio.abc.Stream, reader: FrameReader, timeout_s: float) -> SnapshotMessage:
    with trio.fail_after(timeout_s):
        frame = await next_frame(stream, reader)
    if frame is None:
        raise FrameError("the peer closed the connection during a snapshot transfer")
    return decode_snapshot_message(expect_payload(frame, FrameKind.SNAPSHOT))


async def receive_chunk(stream: trio.abc.Stream, reader: FrameReader) -> bytes:
    with trio.fail_after(CHUNK_TIMEOUT_S):
        frame = await next_frame(stream, reader)
    if frame is None:
        raise FrameError("the peer closed the connection in the middle of a snapshot")
    data = expect_payload(frame, FrameKind.CHUNK)
    if not data:
        raise FrameError("received an empty snapshot chunk")
    return data


async def receive_verdict(stream: trio.abc.Stream, reader: FrameReader, timeout_s: float) -> SnapshotReply:
    message = await receive_message(stream, reader, timeout_s)
    if not isinstance(message, SnapshotReply):
        raise FrameError(f"expected a SnapshotReply, got a {type(message).__name__}")
    return message
