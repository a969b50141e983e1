"""When a thread's direct link opens, waits, gives up and closes. The test plays the node, and time is virtual."""

from __future__ import annotations

import math
import socket
import ssl
from contextlib import ExitStack, suppress

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from huton._runtime.eventloop.thread_guard import DirectoryGone
from huton._runtime.rpc.blocking_client import Connection
from huton._runtime.rpc.client import GRACE_S
from huton._runtime.rpc.thread_writes import CROWD_WRITES, IDLE_S, OPEN_AFTER_WRITES, DirectLink, ThreadWriter
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import BeginSession, ClientKeepAlive, ClientReply, QueryRequest, WriteRequest
from huton.errors import CompareFailed, NoLeader, OutcomeUnknown
from tests.runtime.rpc.scripted_node import REQUEST_S, WELCOME, encode, on_virtual_time

pytestmark = pytest.mark.real_time

WAIT_S = REQUEST_S + GRACE_S
DONE = ClientReply(2, b"done")


class LinkSocket(socket.socket):
    """Fails a caller that spins. With ``has_partial_record``, its first ``recv`` would block, as with TLS."""

    calls, reads, has_partial_record = 0, 0, False

    def send(self, *arguments):
        self.calls += 1
        assert self.calls < 10_000
        return super().send(*arguments)

    def recv(self, size):
        self.reads += 1
        assert self.reads < 10_000
        if self.reads == 1 and self.has_partial_record:
            raise ssl.SSLWantReadError
        return super().recv(size)


@pytest.fixture
def sockets():
    """Return a function that returns the client's connection and the node's socket."""

    def connect(*, is_tcp=False):
        if is_tcp:
            with socket.create_server(("127.0.0.1", 0)) as server:
                pair = socket.create_connection(server.getsockname()), server.accept()[0]
        else:
            pair = socket.socketpair()
        ours, theirs = stack.enter_context(LinkSocket(fileno=pair[0].detach())), stack.enter_context(pair[1])
        theirs.setblocking(False)
        return Connection(ours, FrameReader(FRAME_BYTES_MAX), WELCOME), theirs

    with ExitStack() as stack:
        yield connect


async def open_link(scene, sockets, **options):
    """Return a link whose next write has the number 2 in session 7. ``scene.node`` is its other end."""
    scene.peer = await scene.connect()
    await scene.peer.send(ClientReply((await scene.write(scene.peer)).id))
    await scene.advance(10)
    connection, scene.node = sockets(**options)
    link = DirectLink(scene.client, connection, scene.client.connection_token, scene)
    assert not connection.socket.getblocking()
    scene.socket, link.loan = connection.socket, scene.client.calls.lend_session()
    return link


async def write(scene, link, *steps, command=b"w"):
    """Write on *link* in a thread. Before each poll of the thread, take the next of the *steps*, all of which are used.

    A step is a number of seconds to skip, an async function to call, or something to send on the link.
    """

    async def take_step():
        await wait_all_tasks_blocked()
        step = remaining.pop(0)
        if isinstance(step, float):
            scene.clock.jump(step)
        elif callable(step):
            await step()
        else:
            scene.node.sendall(encode(step))
        return 0

    remaining, scene.clock.autojump_threshold = list(steps), math.inf
    try:
        return await trio.to_thread.run_sync(link.write, command, lambda _: trio.from_thread.run(take_step))
    finally:
        scene.clock.autojump_threshold = 0
        assert not remaining


@on_virtual_time
async def test_writes_continue_the_session_and_record_what_they_have_seen(scene, sockets):
    link = await open_link(scene, sockets)
    loan, sent_at = link.loan, scene.now()

    assert await write(scene, link, 1.0, ClientReply(2, b"done", revision=9, position=(5, 6))) == b"done"
    error = await write(scene, link, ClientReply(3, error="CommandFailed", code="compare-failed", revision=8))

    assert scene.node.recv(1000) == encode(WriteRequest(2, 7, 2, 2, b"w"), WriteRequest(3, 7, 3, 3, b"w"))
    assert (type(error), loan.revision, loan.position, loan.session.used_at) == (CompareFailed, 9, (5, 6), sent_at)


@pytest.mark.parametrize("progress", ["keep-alive", "part of the reply", "update"])
@on_virtual_time
async def test_only_progress_restarts_the_timeout(scene, sockets, progress):
    link = await open_link(scene, sockets)
    sign = {"keep-alive": ClientKeepAlive(0), "part of the reply": encode(DONE)[:-1], "update": WELCOME}[progress]
    more = [] if progress == "update" else [1.0]

    with pytest.raises(OutcomeUnknown):
        await write(scene, link, 1.0, sign, WAIT_S - 1, *more)


@on_virtual_time
async def test_a_reply_may_arrive_in_parts_and_behind_other_messages(scene, sockets):
    link, data = await open_link(scene, sockets), encode(WELCOME, ClientKeepAlive(0), DONE)
    scene.socket.has_partial_record = True
    assert await write(scene, link, data[:2], data[2:5], data[5:-1], data[-1:]) == b"done"


@on_virtual_time
async def test_a_large_write_may_take_long_while_the_node_reads_it(scene, sockets):
    link, command, received = await open_link(scene, sockets), bytes(range(256)) * 4096, bytearray()
    request = encode(WriteRequest(2, 7, 2, 2, command))

    def read_slowly(_):
        """Let a poll time out, and read during the next one."""
        polls.append(None)
        scene.clock.jump(WAIT_S / 4)
        assert len(polls) < 10_000
        if len(polls) % 2 == 0:
            with suppress(BlockingIOError):
                while True:
                    received.extend(scene.node.recv(1 << 20))
            assert request.startswith(received)
            if received == request:
                scene.node.sendall(encode(DONE))
        return 0

    polls = []
    assert link.write(command, read_slowly) == b"done"
    assert len(polls) > 4, "the write has outlasted the timeout"


@pytest.mark.parametrize("failure", ["closed", "reset", "malformed", "main connection lost"])
@on_virtual_time
async def test_a_write_whose_reply_is_lost_continues_under_its_number(scene, sockets, failure):
    async def fail():
        if failure == "main connection lost":
            await scene.peer.close()
            scene.peer = await scene.accept(WELCOME)
        elif failure == "closed":
            scene.node.shutdown(socket.SHUT_WR)
        else:
            scene.node.close()

    link = await open_link(scene, sockets)
    assert await write(scene, link, b"\xff" * 64 if failure == "malformed" else fail) is None

    await scene.start("resumed", link.resume, b"w")
    resent = await scene.peer.receive()
    await scene.peer.send(ClientReply(resent.id, b"done"))

    assert (resent.session, resent.sequence, scene.results["resumed"]) == (7, 2, b"done")
    assert scene.client.calls.session is link.loan.session


@on_virtual_time
async def test_a_link_sends_nothing_after_the_client_has_reconnected(scene, sockets):
    link = await open_link(scene, sockets)
    await scene.peer.close()
    peer = await scene.accept(WELCOME)

    assert await write(scene, link) is None
    await scene.start("resumed", link.resume, b"w")

    assert ((await peer.receive()).sequence, scene.node.recv(1)) == (2, b"")


@on_virtual_time
async def test_the_callers_errors_pass_through(scene, sockets):
    async def time_out():
        raise TimeoutError("the caller's timeout")

    def check_directory():
        raise DirectoryGone

    link = await open_link(scene, sockets)
    with pytest.raises(TimeoutError, match="caller"):
        await write(scene, link, time_out)
    scene.client.check_directory = check_directory
    with pytest.raises(DirectoryGone):
        await write(scene, link)


@on_virtual_time
async def test_the_reply_of_a_lagging_node_reaches_the_client(scene, sockets):
    """Its next read must be linearizable."""
    link = await open_link(scene, sockets)

    assert await write(scene, link, ClientReply(2, b"done", behind=True)) is None

    assert (await link.resume(b"w"), scene.client.calls.min_read_revision()) == (b"done", None)


@pytest.mark.parametrize(
    ("error", "node_timeout_ns", "next_request"),
    [
        ("Overtaken", 0, BeginSession),
        ("SessionOver", 0, BeginSession),
        ("NoLeader", 10**9, QueryRequest),
        ("OutcomeUnknown", 10**9, WriteRequest),
        ("NoLeader", 0, None),
        ("Overloaded", 10**9, None),
    ],
)
@on_virtual_time
async def test_a_write_is_retried_as_on_the_main_connection(scene, sockets, error, node_timeout_ns, next_request):
    async def reply_late():
        scene.clock.jump(1)
        scene.node.sendall(encode(ClientReply(2, error=error)))

    link = await open_link(scene, sockets)
    scene.client.calls.node_timeout_ns = node_timeout_ns

    result = await write(scene, link, reply_late)

    if next_request is None:
        assert type(result).__name__ == error
    else:
        assert result is None
        await scene.start("resumed", link.resume, b"w")
        assert (type(await scene.peer.receive()), "resumed" in scene.results) == (next_request, False)


@pytest.mark.parametrize(("is_tcp", "error"), [(True, ""), (True, "NoLeader"), (False, "")])
@on_virtual_time
async def test_a_silent_tcp_link_is_given_up_if_the_main_connection_works(scene, sockets, is_tcp, error):
    """One probe at a time is pending. The second is sent after half of the timeout."""

    async def answer_probe():
        await scene.peer.send(ClientReply((await scene.peer.receive()).id, error=error))
        with pytest.raises(trio.WouldBlock):
            await scene.peer.receive()

    link = await open_link(scene, sockets, is_tcp=is_tcp)
    steps = [WAIT_S / 2 - 0.125, 0.125, answer_probe, answer_probe]

    if is_tcp and not error:
        assert await write(scene, link, *steps) is None
    else:
        with pytest.raises(OutcomeUnknown):
            await write(scene, link, *steps, WAIT_S / 2)


@on_virtual_time
async def test_a_link_is_retired_after_a_whole_period_without_use(scene, sockets):
    link = await open_link(scene, sockets)
    await scene.start("retired", link.wait_until_retired)
    await write(scene, link, DONE)
    await scene.advance(1.5 * IDLE_S)
    assert (link.claim("thread"), link.claim("other thread")) == (True, False)
    await scene.advance(IDLE_S)
    link.release()
    assert "retired" not in scene.results

    await scene.advance(IDLE_S)

    assert ("retired" in scene.results, link.claim("thread")) == (True, False)
    assert scene.client.calls.session is link.loan.session


@on_virtual_time
async def test_closing_wakes_the_thread_that_uses_the_link(scene, sockets):
    async def close():
        link.close()

    link = await open_link(scene, sockets)
    assert link.claim("thread")

    assert await write(scene, link, close) is None
    assert scene.client.calls.session is None, "the thread has yet to resume its write"


class Writer:
    """A ``ThreadWriter`` whose attempts to connect return or raise the *outcomes*."""

    def __init__(self, scene, monkeypatch, *outcomes):
        async def run_inline(function):
            return function()

        monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
        self.scene, self.outcomes = scene, list(outcomes)
        self.writer = ThreadWriter(scene.client, self.connect, scene.nursery, scene)

    def connect(self):
        if isinstance(outcome := self.outcomes.pop(0), Exception):
            raise outcome
        return outcome

    async def write(self, count=1):
        """Make *count* concurrent writes."""
        for _ in range(count):
            await self.scene.start("write", self.writer.write, b"w")
        with suppress(trio.WouldBlock):
            while request := await self.scene.peer.receive():
                await self.scene.peer.send(ClientReply(request.id, (7).to_bytes(8, "big")))
        assert not self.scene.client.calls

    async def writes_until_attempt(self):
        left = len(self.outcomes)
        for count in range(1, 100):
            await self.write()
            if len(self.outcomes) < left:
                return count
        return None


@pytest.mark.parametrize("failure", [None, OSError(), NoLeader(), RuntimeError()], ids=repr)
@on_virtual_time
async def test_attempts_to_open_a_link_back_off_until_one_succeeds(scene, sockets, monkeypatch, failure):
    monkeypatch.setattr("huton._runtime.rpc.thread_writes.OPEN_AFTER_WRITES", 2)
    scene.peer, (connection, _) = await scene.connect(), sockets()
    writes = Writer(scene, monkeypatch, failure, failure, connection, None)

    assert [await writes.writes_until_attempt() for _ in range(3)] == [2, 4, 8]
    assert writes.writer.link is None
    await writes.write()
    link = writes.writer.link
    await writes.write()
    assert (writes.writer.link, link.loan.session.last_sequence) == (link, 15)

    scene.client.calls.forget_cluster()
    link.retire()
    await wait_all_tasks_blocked()
    assert (writes.writer.link, await writes.writes_until_attempt()) == (None, 2)


@on_virtual_time
async def test_the_link_ends_with_its_task(scene, sockets, monkeypatch):
    scene.peer, (connection, node) = await scene.connect(), sockets()
    async with trio.open_nursery() as scene.nursery:
        writes = Writer(scene, monkeypatch, connection)
        assert await writes.writes_until_attempt() == OPEN_AFTER_WRITES
        await writes.write()
        link = writes.writer.link
        scene.nursery.cancel_scope.cancel()

    assert (connection.socket.fileno(), node.recv(1)) == (-1, b"")
    assert (writes.writer.link, scene.client.calls.session) == (None, link.loan.session)


@on_virtual_time
async def test_only_concurrent_writes_crowd_the_link(scene, monkeypatch):
    scene.peer, writes = await scene.connect(), Writer(scene, monkeypatch)
    for _ in range(3):
        await writes.write(CROWD_WRITES - 1)
    assert not writes.writer.crowding

    await writes.write(CROWD_WRITES)

    assert writes.writer.crowding
