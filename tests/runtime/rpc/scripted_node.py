"""A ``SharedNodeClient`` whose node the test plays, on streams in memory and on virtual time."""

from __future__ import annotations

import inspect
import math
from functools import wraps
from itertools import count

import trio
from trio.testing import MemoryReceiveStream, MemorySendStream, MockClock, wait_all_tasks_blocked

from huton._runtime.rpc.client import SharedNodeClient
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    RPC_VERSION,
    BeginSession,
    ClientReply,
    ClientWelcome,
    decode_client_frame,
    encode_client_frame,
)
from huton.errors import HutonError

REQUEST_S = 2
"""The client's request timeout."""

WELCOME = ClientWelcome(RPC_VERSION, 12, "a", "a:1", 100, (), "ours", has_positions=True)


def encode(*messages):
    """Return the frames of *messages*. Bytes are left as they are."""
    return b"".join(message if isinstance(message, bytes) else encode_client_frame(message) for message in messages)


class Peer:
    """The node's end of a connection. Each method lets the client do all that takes no time."""

    def __init__(self):
        self.client_end = trio.StapledStream(MemorySendStream(), MemoryReceiveStream())
        self._reader = FrameReader(FRAME_BYTES_MAX)

    async def send(self, *messages):
        if messages:
            self.client_end.receive_stream.put_data(encode(*messages))
        await wait_all_tasks_blocked()

    async def close(self):
        async def count_read():
            assert next(reads) < 10, "the client stops reading at the end of the stream"

        reads, self.client_end.receive_stream.receive_some_hook = count(), count_read
        self.client_end.receive_stream.put_eof()
        await wait_all_tasks_blocked()

    async def receive(self):
        """Return the client's next message, or None if it has closed the connection. Otherwise raise ``WouldBlock``."""
        await wait_all_tasks_blocked()
        while (frame := self._reader.next_frame()) is None:
            if not (data := self.client_end.send_stream.get_data_nowait()):
                return None
            self._reader.feed(data)
        return decode_client_frame(frame.kind, frame.payload)


class Scene:
    """A client, its clock, and the result or the error of each task that the test has started."""

    def __init__(self, nursery, clock):
        self.nursery, self.clock, self.results, self.dial_error = nursery, clock, {}, None
        self._uses = count()
        self._dialed, self._accepted = trio.open_memory_channel(math.inf)
        self.client = SharedNodeClient(self.dial, self, REQUEST_S, lambda: "the node")

    def now(self):
        assert next(self._uses) < 100_000, "the client does not spin"
        return round(self.clock.current_time() * 1e9)

    async def advance(self, seconds):
        """Let *seconds* of virtual time pass."""
        await trio.sleep(seconds)

    async def dial(self):
        assert next(self._uses) < 1000, "the client pauses between its dials"
        if self.dial_error:
            raise self.dial_error
        await self._dialed.send(peer := Peer())
        return peer.client_end

    async def start(self, name, function, *arguments):
        """Call *function* in a task, and return its cancel scope."""

        async def run():
            with scope:
                try:
                    self.results[name] = await function(*arguments)
                except* HutonError as group:
                    (self.results[name],) = group.exceptions

        scope = trio.CancelScope()
        self.nursery.start_soon(run)
        await wait_all_tasks_blocked()
        return scope

    async def accept(self, *messages):
        """Wait for the client's next connection, and answer its hello with *messages*."""
        peer = await self._accepted.receive()
        assert (await peer.receive()).updates
        await peer.send(*messages)
        return peer

    async def connect(self):
        self.running = await self.start("run", self.client.run)
        return await self.accept(WELCOME)

    async def write(self, peer):
        """Start a write that needs a new session, and return its request."""
        await self.start("write", self.client.write, b"command")
        begin = await peer.receive()
        assert isinstance(begin, BeginSession)
        await peer.send(ClientReply(begin.id, (7).to_bytes(8, "big")))
        return await peer.receive()

    def result_types(self):
        return {name: type(result) for name, result in self.results.items()}


def on_virtual_time(test):
    """Run the async *test* with a ``Scene`` as its first argument."""

    async def main(clock, arguments):
        with trio.fail_after(1000):
            async with trio.open_nursery() as nursery:
                await test(Scene(nursery, clock), **arguments)
                nursery.cancel_scope.cancel()

    @wraps(test)
    def run(**arguments):
        clock = MockClock(autojump_threshold=0)
        trio.run(main, clock, arguments, clock=clock)

    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run
