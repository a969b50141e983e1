"""The node processes' side of the handover of a shared node; see ``huton._runtime.shared.handover``."""

from __future__ import annotations

import socket  # noqa: TID251  # runs outside the node
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import attrs
import trio

from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.system import accept_with_retry
from huton._runtime.shared.deployments import Deployment
from huton._runtime.shared.directory import HANDOVER_FILE, LOG_FILE, SharedDirectory
from huton._runtime.shared.handover import MessageReader, Notice, Offer, encode_message
from huton._util.system.lock_files import receive_locks, send_locks

SEND_TIMEOUT_S: Final = 0.1
"""A program that has stopped reading misses its notice after this time."""


@attrs.frozen
class Successor:
    """The owner's connection to a process that is ready to open the node.

    Attributes:
        done: set when the owner no longer needs the connection.
    """

    deployment: Deployment
    stream: trio.SocketStream
    done: trio.Event = attrs.field(factory=trio.Event)

    async def hand_over(self, locks: Sequence[int]) -> str:
        """Let the successor open the node. Return its error, or "" if it is the owner now."""
        notice = None
        with suppress(OSError):
            await send_locks(self.stream, locks)
            notice = await MessageReader(self.stream).receive(Notice)
        self.done.set()
        return f"the new node process exited or timed out: see {LOG_FILE}" if notice is None else notice.error


class AttachedPrograms:
    """The connections on which programs state their deployments and process ids, which this class records."""

    def __init__(
        self,
        programs: dict[trio.SocketStream, Deployment],
        process_ids: dict[trio.SocketStream, int],
        on_successor: Callable[[Successor], Awaitable[None]],
    ) -> None:
        self._on_successor = on_successor
        self._programs, self._process_ids = programs, process_ids
        self._sending = trio.Lock()

    async def serve(self, listening: trio.socket.SocketType) -> None:
        """Accept the connections of programs and successors."""
        async with ProtectedNursery() as nursery:
            while True:
                nursery.start_soon(self._serve, trio.SocketStream(await accept_with_retry(listening)))

    async def _serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            reader = MessageReader(stream)
            offer = await reader.receive(Offer)
            if offer is None:
                return
            if offer.is_successor:
                await self._on_successor(Successor(offer.deployment, stream))
                return
            self._programs[stream], self._process_ids[stream] = offer.deployment, offer.process
            await reader.receive(Offer)  # Returns when the program leaves.
            del self._programs[stream], self._process_ids[stream]

    async def notify(self, deployments: Sequence[Deployment], notice: Notice) -> None:
        """Send *notice* to the programs that have one of the *deployments*."""
        async with self._sending:
            for stream in [stream for stream, offered in self._programs.items() if offered in deployments]:
                with trio.move_on_after(SEND_TIMEOUT_S), suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await stream.send_all(encode_message(notice))


@attrs.frozen
class Predecessor:
    """A successor's connection to the owner, which has closed the node and shared its file locks."""

    connection: socket.socket
    owner_lock: int
    standby_lock: int

    def report(self, error: str = "") -> None:
        """Tell the owner to exit or, after an *error*, to open the node again."""
        with self.connection, suppress(OSError):
            self.connection.sendall(encode_message(Notice(error.encode(errors="replace").decode())))


def wait_for_handover(directory: SharedDirectory, deployment: Deployment) -> Predecessor | None:
    """Block until the owner has closed the node. Return None if it has exited, or no longer wants *deployment*."""
    connection = directory.connect(HANDOVER_FILE)
    if connection is not None:
        with suppress(OSError):
            connection.settimeout(None)
            connection.sendall(encode_message(Offer(deployment, is_successor=True)))
            if locks := receive_locks(connection, 2):
                return Predecessor(connection, *locks)
        connection.close()
    return None
