"""A ``PendingCalls`` instance to which a test gives the node's replies."""

from __future__ import annotations

from functools import partial

from huton._runtime.rpc.client_protocol import PendingCalls
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    BeginSession,
    ClientMessage,
    ClientReply,
    NodeRequest,
    QueryRequest,
    WriteRequest,
    decode_client_frame,
)

TIMEOUT = 5_000_000_000


class ClientHarness:
    """A ``PendingCalls`` instance that records the result of each call."""

    def __init__(self) -> None:
        self.calls = PendingCalls(TIMEOUT)
        self.results: dict[bytes, object] = {}
        self.call_ids: dict[bytes, int] = {}

    def write(self, *commands: bytes, now: int = 0, **options: object) -> None:
        for command in commands:
            self.call_ids[command] = self.calls.write(now, command, partial(self.record, command), **options)

    def read(self, query: bytes, now: int = 0, since: int | None = None) -> None:
        request = partial(QueryRequest, query=query, since=since)
        self.call_ids[query] = self.calls.request(now, request, partial(self.record, query))

    def call_node(self, method: bytes) -> None:
        request = partial(NodeRequest, what=method.decode())
        self.call_ids[method] = self.calls.request(0, request, partial(self.record, method))

    def record(self, call: bytes, result: object) -> None:
        assert call not in self.results, "a call ends only once"
        self.results[call] = result

    def result_types(self) -> dict[bytes, type]:
        return {call: type(result) for call, result in self.results.items()}

    def reconnect(self, **options: object) -> None:
        self.calls.on_disconnected()
        self.calls.on_connected(0, **options)

    def sent_calls(self) -> list[bytes | ClientMessage]:
        """Like ``sent_messages``, with the name of each call of the test in place of its message."""
        names = {id: name for name, id in self.call_ids.items()}
        return [names.get(getattr(message, "id", None), message) for message in self.sent_messages()]

    def sent_messages(self) -> list[ClientMessage]:
        reader = FrameReader(FRAME_BYTES_MAX)
        reader.feed(self.calls.take_outgoing())
        frames = []
        while (frame := reader.next_frame()) is not None:
            frames.append(decode_client_frame(frame.kind, frame.payload))
        return frames

    def grant_session(self, session: int = 7, now: int = 0) -> None:
        """Reply to the session request, which must be the only message sent."""
        (begin,) = self.sent_messages()
        assert isinstance(begin, BeginSession)
        self.calls.handle_reply(now, ClientReply(begin.id, session.to_bytes(8, "big")))

    def reply(self, command: bytes, data: bytes = b"", *, now: int = 0, **fields: object) -> None:
        self.calls.handle_reply(now, ClientReply(self.call_ids[command], data, **fields))


def write_ids(sent: list[ClientMessage]) -> list[tuple[int, int, bytes]]:
    assert all(isinstance(message, WriteRequest) for message in sent)
    return [(message.session, message.sequence, message.command) for message in sent]  # type: ignore[union-attr]


def connected_client() -> ClientHarness:
    client = ClientHarness()
    client.calls.on_connected(0)
    return client


def client_with_session(**reply: object) -> ClientHarness:
    """Return a client whose first write, in session 7, has succeeded with the fields *reply*."""
    client = connected_client()
    client.write(b"first")
    client.grant_session()
    client.sent_messages()
    client.reply(b"first", **reply)
    assert client.results.pop(b"first") == b""
    return client
