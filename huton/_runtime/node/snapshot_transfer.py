"""Send and receive snapshots, each on a dedicated connection: see ``huton.core.wire.snapshots``.

The Raft core decides when to send a snapshot and whether to install a received one. An error fails only the current
transfer, and the leader retries. Both sides keep their partial data, so that the retry can resume the transfer. A large
snapshot therefore arrives eventually, even if the connection is unreliable or the disk is slow.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NoReturn, Protocol

import attrs
import trio

from huton._runtime.eventloop.env import Env, Offload
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.driver import ReplicaDriver
from huton._runtime.node.logs.errors import format_error
from huton._runtime.node.snapshot_stream import (
    CHUNK_TIMEOUT_S,
    DISK_TIMEOUT_S,
    receive_chunk,
    receive_message,
    receive_verdict,
    send_message,
)
from huton._runtime.node.transport.frames import expect_payload
from huton._util.system.loggers import get_logger
from huton.core.raft.effects import SendSnapshot
from huton.core.raft.types import NodeId, Term
from huton.core.storage.interface import SnapshotReader, SnapshotWriter, Storage
from huton.core.wire.frames import FRAME_BYTES_MAX, Frame, FrameKind, FrameReader, encode_frame
from huton.core.wire.snapshots import (
    SNAPSHOT_FORMAT,
    SnapshotHeader,
    SnapshotOffer,
    SnapshotReply,
    SnapshotRequest,
    decode_snapshot_message,
)
from huton.errors import FrameError, RemoteError, StorageError

# Snapshots of interrupted transfers are kept for a while, so that the next attempt can resume.

RESUME_WINDOW_S: Final = 120.0
"""The minimum time that a partly transferred snapshot is kept on disk. The leader retries within about a minute."""


class Closable(Protocol):
    """An object whose ``close`` releases its disk space."""

    def close(self) -> None: ...


class ResumableSnapshots[T: Closable]:
    """Keeps the snapshots whose transfer was interrupted, at most one per peer, so that the transfer can resume.

    An instance holds either outgoing or incoming snapshots.

    Args:
        offload: worker threads for disk I/O.
    """

    def __init__(self, offload: Offload) -> None:
        self._offload = offload
        self._snapshots: dict[NodeId, T] = {}
        self._stopped = False

    async def run(self) -> NoReturn:
        """Discard expired snapshots periodically. When this task is cancelled, discard all snapshots."""
        try:
            while True:
                before = list(self._snapshots.items())
                await trio.sleep(RESUME_WINDOW_S)
                for peer, snapshot in before:
                    if self._snapshots.get(peer) is snapshot:
                        await self.discard(peer)
        finally:
            self._stopped = True
            await self.clear()

    def get(self, peer: NodeId) -> T | None:
        """Return the snapshot kept for *peer*, or None."""
        return self._snapshots.get(peer)

    def pop(self, peer: NodeId) -> T | None:
        """Remove and return the snapshot kept for *peer*. The caller must close it."""
        return self._snapshots.pop(peer, None)

    async def put(self, peer: NodeId, snapshot: T) -> None:
        """Keep *snapshot* for *peer*, replacing any previous one."""
        await self.discard(peer)
        self._snapshots[peer] = snapshot
        if self._stopped:
            await self.discard(peer)

    async def discard(self, peer: NodeId) -> None:
        """Close and remove the snapshot kept for *peer*, if any."""
        snapshot = self.pop(peer)
        if snapshot is not None:
            with trio.CancelScope(shield=True):
                await self._offload.run_sync(partial(snapshot.close))

    async def clear(self) -> None:
        """Close and remove all snapshots."""
        for peer in list(self._snapshots):
            await self.discard(peer)


log = get_logger("huton.snapshots")

CHUNK_BYTES: Final = 1 << 20
"""The size of the chunks in which a snapshot is sent."""

OFFER_TIMEOUT_S: Final = 5.0
"""The timeout for the reply to a snapshot offer."""

RETRY_DELAY_S: Final = 1.0
"""The delay after a failed transfer. It doubles with each further failure for the same member."""

RETRY_DELAY_S_MAX: Final = 60.0
"""The maximum delay before a failed transfer is retried.

The limit lets a member whose disk was full catch up soon after space is freed.
"""

TRANSFER_ERRORS: Final = (RemoteError, trio.BrokenResourceError, trio.TooSlowError, OSError, StorageError)
"""The errors that are expected during a snapshot transfer. Their messages are clear without the exception's type name.
"""

CONNECTION_ERRORS: Final = (RemoteError, trio.BrokenResourceError, trio.TooSlowError)
"""Errors that break the connection but leave the received data valid, so that the transfer can resume."""


@attrs.frozen
class _PartialSnapshot:
    """A snapshot of which the first *received* bytes have arrived."""

    header: SnapshotHeader
    writer: SnapshotWriter
    received: int

    def close(self) -> None:
        self.writer.close()


class SnapshotTransfers:
    """Manages all snapshot transfers of one node.

    The node runs at most one outgoing transfer per peer, and at most one incoming transfer. Each transfer holds one
    chunk in memory. The same limits apply to the interrupted transfers that are kept so that they can resume.

    Args:
        env: provides the network and worker threads.
        storage: the storage of a bootstrapped node.
        driver: the replica driver.
        connect: opens a connection to a member, including the handshake; returns None on failure.
    """

    def __init__(
        self,
        env: Env,
        storage: Storage,
        driver: ReplicaDriver,
        connect: Callable[[NodeId], Awaitable[trio.abc.Stream | None]],
    ) -> None:
        self._env = env
        self._storage = storage
        self._driver = driver
        self._connect = connect
        self._queued: list[SendSnapshot] = []
        self._wakeup = Wakeup()
        self._sending: dict[NodeId, trio.CancelScope] = {}
        self._retry_delays: dict[NodeId, float] = {}
        self._receiving = False
        self._serving_repair = False
        self._partly_sent = ResumableSnapshots[SnapshotReader](env.offload)
        self._partly_received = ResumableSnapshots[_PartialSnapshot](env.offload)

    async def run(self) -> None:
        """Start the queued outgoing transfers until cancelled."""
        async with ProtectedNursery() as nursery:
            nursery.start_soon(self._partly_sent.run)
            nursery.start_soon(self._partly_received.run)
            while True:
                await self._wakeup.wait()
                queued, self._queued = self._queued, []
                for effect in queued:
                    older = self._sending.get(effect.to)
                    if older is not None:
                        # The running transfer must be from an earlier term: within one term, the Raft core waits for a
                        # transfer to end before it starts another.
                        older.cancel()
                    nursery.start_soon(self._send, effect)

    def send(self, effect: SendSnapshot) -> None:
        """Send a snapshot in the background."""
        self._queued.append(effect)
        self._wakeup.set()

    # ------------------------------------------------------------------ sending

    async def _send(self, effect: SendSnapshot) -> None:
        accepted = False
        with trio.CancelScope() as scope:
            self._sending[effect.to] = scope
            try:
                accepted = await self._transfer(effect.to, effect.term)
                if accepted:
                    self._retry_delays.pop(effect.to, None)
            except Exception as error:
                delay_s = self._retry_delays.get(effect.to, RETRY_DELAY_S)
                self._retry_delays[effect.to] = min(2 * delay_s, RETRY_DELAY_S_MAX)
                reason = (str(error) if isinstance(error, TRANSFER_ERRORS) else "") or format_error(error)
                log.warning("sending a snapshot to %s failed, retrying in %g s: %s", effect.to, delay_s, reason)
                await trio.sleep(delay_s)
            finally:
                if self._sending.get(effect.to) is scope:
                    del self._sending[effect.to]
        self._driver.on_snapshot_sent(effect.to, effect.term, accepted=accepted)

    async def _transfer(self, to: NodeId, term: Term) -> bool:
        """Send a snapshot; return False if the peer is unreachable or declines it, or if *term* has ended.

        Raises:
            Exception: usually one of ``TRANSFER_ERRORS``: the transfer broke, or the peer could not install it.
        """
        self._check_undisputed()
        stream = await self._connect(to)
        if stream is None:
            return False
        async with stream:
            self._env.network.set_send_timeout(stream, CHUNK_TIMEOUT_S)
            reader = FrameReader()
            await send_message(stream, SnapshotOffer(term, SNAPSHOT_FORMAT))
            verdict = await receive_verdict(stream, reader, OFFER_TIMEOUT_S)
            if not verdict.accepted:
                return False
            if verdict.format != SNAPSHOT_FORMAT:
                raise RemoteError(_format_mismatch_message(verdict.format))
            source, start_offset = await self._open_source(to, verdict)
            keep_for_resume = False
            try:
                if not self._driver.replica.raft.may_send_snapshot(term):
                    return False
                log.info(
                    "sending a snapshot at index %d to %s: %d bytes",
                    source.snapshot.index,
                    to,
                    source.size - start_offset,
                )
                await send_message(stream, SnapshotHeader(source.snapshot, source.size, source.digest, start_offset))
                await self._send_chunks(stream, source, start_offset)
                accepted = (await receive_verdict(stream, reader, DISK_TIMEOUT_S)).accepted
            except CONNECTION_ERRORS:
                keep_for_resume = True
                raise
            finally:
                with trio.CancelScope(shield=True):
                    if keep_for_resume:
                        await self._partly_sent.put(to, source)
                    else:
                        await self._env.offload.run_sync(source.close)
            if not accepted:
                raise RemoteError("the peer received the snapshot but did not install it")
            return True

    async def _open_source(self, to: NodeId, verdict: SnapshotReply) -> tuple[SnapshotReader, int]:
        """Return the snapshot to send to the member *to*, and the offset at which to start sending.

        An interrupted transfer to that member is resumed if possible.
        """
        source = self._partly_sent.pop(to)
        if source is not None:
            # Resume only if the log still has the entries that follow the snapshot. Otherwise the peer would need a
            # second snapshot to catch up.
            log_continues = source.snapshot.index >= self._driver.replica.raft.log.base_index
            if log_continues and verdict.digest == source.digest and verdict.received <= source.size:
                self._retry_delays.pop(to, None)
                return source, verdict.received
            await self._env.offload.run_sync(source.close)
        return await self._driver.disk.read_snapshot(), 0

    async def _send_chunks(
        self, stream: trio.abc.Stream, source: SnapshotReader, start_offset: int, *, repairs: NodeId | None = None
    ) -> None:
        for offset in range(start_offset, source.size, CHUNK_BYTES):
            data = await self._env.offload.run_sync(partial(source.read, offset, CHUNK_BYTES))
            self._check_undisputed(repairs)
            with trio.fail_after(CHUNK_TIMEOUT_S):
                await stream.send_all(encode_frame(FrameKind.CHUNK, data))

    def _check_undisputed(self, repairs: NodeId | None = None) -> None:
        """Refuse to copy a state that may be wrong. The copy could give that state a majority."""
        if not self._driver.replica.comparison.may_give_state(repairs):
            raise RemoteError("this member's state differs from another member's, and no majority confirms it")

    async def _serve_repair(self, stream: trio.abc.Stream, to: NodeId, request: SnapshotRequest) -> None:
        """Send the last checkpoint to the member *to*, whose state is corrupt or quarantined.

        Decline if that member is unknown or cannot use the checkpoint, if another repair is being served, or if a
        dispute forbids it.
        """
        replica = self._driver.replica
        is_usable = replica.knows_member(to) and request.format == SNAPSHOT_FORMAT
        if self._serving_repair or not is_usable or not replica.offer_repair(request.index, to):
            await send_message(stream, SnapshotReply(False, SNAPSHOT_FORMAT))
            return
        self._serving_repair = True
        try:
            source = await self._driver.disk.read_snapshot()
            try:
                log.info(
                    "sending a snapshot at index %d to repair %s: %d bytes", source.snapshot.index, to, source.size
                )
                await send_message(stream, SnapshotHeader(source.snapshot, source.size, source.digest))
                await self._send_chunks(stream, source, 0, repairs=to)
            finally:
                with trio.CancelScope(shield=True):
                    await self._env.offload.run_sync(source.close)
        finally:
            self._serving_repair = False

    # ------------------------------------------------------------------ receiving

    async def receive(self, stream: trio.abc.Stream, reader: FrameReader, sender: NodeId, first_frame: Frame) -> None:
        """Handle an incoming snapshot connection, whose *first_frame* is an offer or a repair request.

        Raises:
            RemoteError: the sender violated the protocol.
            trio.BrokenResourceError: the connection broke.
        """
        offer = decode_snapshot_message(expect_payload(first_frame, FrameKind.SNAPSHOT))
        if isinstance(offer, SnapshotRequest):
            await self._serve_repair(stream, sender, offer)
            return
        if not isinstance(offer, SnapshotOffer):
            raise FrameError(f"expected a SnapshotOffer, got a {type(offer).__name__}")
        wanted = not self._receiving and self._driver.wants_snapshot(sender, offer.term)
        if wanted and offer.format != SNAPSHOT_FORMAT:
            raise RemoteError(_format_mismatch_message(offer.format))
        incomplete = self._partly_received.get(sender) if wanted else None
        if incomplete is None:
            await send_message(stream, SnapshotReply(wanted, SNAPSHOT_FORMAT))
        else:
            await send_message(
                stream, SnapshotReply(wanted, SNAPSHOT_FORMAT, incomplete.header.digest, incomplete.received)
            )
        if not wanted:
            return
        self._receiving = True
        try:
            received = await self._receive_snapshot(stream, reader, sender)
            log.info("received a snapshot at index %d from %s", received.snapshot.index, sender)
            accepted = await self._driver.disk.install_snapshot(sender, offer.term, received)
        except trio.TooSlowError:
            raise RemoteError("the snapshot transfer timed out") from None
        except (OSError, StorageError) as error:
            log.error("receiving a snapshot from %s failed: %s", sender, error)
            accepted = False
        finally:
            self._receiving = False
        await send_message(stream, SnapshotReply(accepted, SNAPSHOT_FORMAT))

    async def _receive_snapshot(self, stream: trio.abc.Stream, reader: FrameReader, sender: NodeId) -> SnapshotWriter:
        reader.payload_bytes_max = FRAME_BYTES_MAX
        try:
            header = await receive_message(stream, reader, DISK_TIMEOUT_S)
        except FrameError as error:
            raise FrameError(f"{sender} offered a snapshot but sent none; see its log for the cause: {error}") from None
        if not isinstance(header, SnapshotHeader):
            raise FrameError(f"expected a SnapshotHeader, got a {type(header).__name__}")
        run_sync = self._env.offload.run_sync
        writer, received = await self._open_writer(sender, header)
        try:
            while received < header.size:
                data = await receive_chunk(stream, reader)
                await run_sync(partial(writer.write, data))
                received += len(data)
            await run_sync(writer.finish)
        except BaseException as error:
            with trio.CancelScope(shield=True):
                if isinstance(error, CONNECTION_ERRORS):
                    await self._partly_received.put(sender, _PartialSnapshot(header, writer, received))
                else:
                    await run_sync(writer.close)
            raise
        return writer

    async def _open_writer(self, sender: NodeId, header: SnapshotHeader) -> tuple[SnapshotWriter, int]:
        """Return a writer for the snapshot from *sender*, and the number of bytes already received.

        Raises:
            FrameError: the sender resumes a transfer that this node does not have.
        """
        if header.begin:
            incomplete = self._partly_received.get(sender)
            if incomplete is None or (incomplete.header.digest, incomplete.received) != (header.digest, header.begin):
                raise FrameError("the peer tried to resume an unknown snapshot transfer")
            self._partly_received.pop(sender)
            return incomplete.writer, incomplete.received
        await self._partly_received.clear()
        open_writer = partial(self._storage.write_snapshot, header.snapshot, header.size, header.digest)
        return await self._env.offload.run_sync(open_writer), 0


def _format_mismatch_message(peer_format: int) -> str:
    older = "that member" if peer_format < SNAPSHOT_FORMAT else "this member"
    return f"expected snapshot format {SNAPSHOT_FORMAT}, but the peer uses format {peer_format}: upgrade {older}"
