"""``BlockingClient``: its retries, timeouts and reconnects. Sockets follow a script, and time is virtual."""

from __future__ import annotations

import asyncio
import math
import os
import sys
from functools import partial
from types import SimpleNamespace

import attrs
import pytest
import trio

from huton._runtime.rpc import blocking_client
from huton._runtime.rpc.blocking_client import LINK_TIMEOUT_S, PINNED_METHODS, BlockingClient
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    ClientChallenge,
    ClientHello,
    ClientKeepAlive,
    ClientProof,
    ClientRefusal,
    ClientReply,
    NodeRequest,
    decode_client_frame,
)
from huton.errors import NoLeader, Overloaded, ViewExpired
from tests.runtime.rpc.scripted_node import WELCOME, encode

REQUEST_S = 4.0
SILENCE = math.inf
FRAME = encode(ClientReply(1))


def reply(data=b"done", **fields):
    """Return the step that answers the latest request."""
    return lambda sock: ClientReply(sock.received[-1].id, data, **fields)


class ScriptedSocket:
    """Each ``recv`` takes *steps*: a delay in seconds, and then a message, bytes, an exception or a function."""

    def __init__(self, node, steps):
        self.node, self.steps, self.received, self.is_closed, self.timeout_s = node, list(steps), [], False, None

    def fileno(self):
        return -1

    def settimeout(self, seconds):
        assert seconds > 0
        self.timeout_s = seconds

    def sendall(self, data):
        assert not self.is_closed
        reader = FrameReader(FRAME_BYTES_MAX)
        reader.feed(data)
        frame = reader.next_frame()
        self.received.append(decode_client_frame(frame.kind, frame.payload))

    def recv(self, _):
        step = self.steps.pop(0)
        if isinstance(step, float):
            self.node.now += min(step, self.timeout_s)
            if step > self.timeout_s:
                raise TimeoutError
            step = self.steps.pop(0)
        if isinstance(step, BaseException):
            raise step
        return encode(step(self) if callable(step) else step)

    def close(self):
        self.is_closed = True


class ScriptedNode:
    """The clock and the connections of a client. After the last script, the node is not available."""

    def __init__(self, monkeypatch, *scripts, **options):
        self.now, self.sockets, self.attempts, self._scripts = 0.0, [], 0, list(scripts)
        monkeypatch.setattr(blocking_client, "steady_clock_s", lambda: 1000 + self.now)
        monkeypatch.setattr(blocking_client, "time", SimpleNamespace(sleep=self.sleep))
        self.client = BlockingClient(self.connect, REQUEST_S, lambda: "the node", **options)

    def sleep(self, seconds):
        self.now += seconds

    def connect(self):
        self.attempts += 1
        assert self.attempts < 1000, "the client pauses between its attempts"
        if not self._scripts:
            return None
        self.sockets.append(ScriptedSocket(self, self._scripts.pop(0)))
        return self.sockets[-1]

    def closed(self):
        return [sock.is_closed for sock in self.sockets]


@pytest.fixture
def script(monkeypatch):
    return partial(ScriptedNode, monkeypatch)


def test_local_reads_never_go_back_behind_an_earlier_reply(script):
    node = script([WELCOME, reply(revision=5), reply(revision=3), reply(), reply(), reply(error="Overloaded")])

    assert [node.client.query(b"q", since) for since in (0, None, 2, 9)] == [b"done"] * 4
    with pytest.raises(Overloaded):
        node.client.call_node("status")

    hello, *queries, call = node.sockets[0].received
    assert ([query.since for query in queries], call) == ([0, None, 5, 9], NodeRequest(call.id, "status"))
    assert (hello.updates, node.closed()) == (False, [False])


def test_the_handshake_proves_the_token_and_identifies_no_older_node_unless_asked(script):
    node = script([ClientChallenge(bytes(16)), attrs.evolve(WELCOME, cluster_id=None), reply()], token="secret")
    assert node.client.call_node("status") == b"done"
    assert [type(message) for message in node.sockets[0].received] == [ClientHello, ClientProof, NodeRequest]


def stale_reply(sock):
    return ClientReply(sock.received[-2].id, b"stale")


@pytest.mark.parametrize("failure", [b"", b"\xff" * 64, ConnectionResetError(), WELCOME, stale_reply], ids=range(5))
def test_a_read_is_repeated_on_a_new_connection(script, failure):
    node = script([WELCOME, reply(), failure], [b""], [WELCOME, reply(b"second")])
    node.client.query(b"q", None)

    assert node.client.query(b"q", None) == b"second"
    assert node.closed() == [True, True, False]


@pytest.mark.parametrize(
    "scripts",
    [[], [[SILENCE]], [[1.0, WELCOME, SILENCE]], [[1.0, b""], [SILENCE]], [[WELCOME, 2.0, FRAME[:1], 2.0, FRAME[1:2]]]],
    ids=["no node", "no handshake", "no reply", "second attempt", "trickle"],
)
def test_a_request_fails_at_its_deadline(script, scripts):
    node = script(*scripts)

    with pytest.raises(NoLeader, match="the node"):
        node.client.query(b"q", None)

    assert (node.now, node.closed()) == (pytest.approx(REQUEST_S, abs=0.01), [True] * len(scripts))


def test_keep_alives_extend_the_deadline(script):
    node = script([WELCOME, *[3.0, ClientKeepAlive(0)] * 3, 3.0, reply()])
    assert (node.client.query(b"q", None), node.now) == (b"done", 12)


def test_a_refusal_is_reported_at_once(script):
    node = script([ClientRefusal("StorageError", "the disk is broken")])
    with pytest.raises(NoLeader, match="the disk is broken"):
        node.client.query(b"q", None)
    assert (node.now, node.closed()) == (0, [True])


@pytest.mark.parametrize(
    ("node_timeout_s", "took_s", "error", "is_retried"),
    [
        (2, 1.875, "NoLeader", True),
        (2, 1.5, "NoLeader", False),
        (2, 2.0, "Overloaded", False),
        (0, 2.0, "NoLeader", False),
    ],
)
def test_a_read_outlasts_the_shorter_timeout_of_the_node(script, node_timeout_s, took_s, error, is_retried):
    node = script([WELCOME, took_s, reply(error=error), reply()])
    if node_timeout_s:
        node.client.node_timeout_s = node_timeout_s

    if is_retried:
        assert node.client.query(b"q", None) == b"done"
    else:
        with pytest.raises((NoLeader, Overloaded)):
            node.client.query(b"q", None)


@pytest.mark.parametrize("method", ["look", "leave"])
def test_a_view_does_not_move_to_another_connection(script, method):
    assert PINNED_METHODS == ("look", "leave")
    node = script([WELCOME, reply(), reply(), b""], [WELCOME, reply()])
    node.client.call_node("view")
    assert node.client.call_node(method) == b"done"

    with pytest.raises(ViewExpired):
        node.client.call_node(method)

    assert node.closed() == [True]


def test_a_subclass_can_give_up_a_slow_node_except_for_a_view(script):
    node, events = script([WELCOME, SILENCE], [WELCOME, reply(), 3.0, reply()]), []

    class Impatient(BlockingClient):
        def _open(self, deadline):
            return self.open_link()

        def _before_request(self, *, pinned):
            events.append("view" if pinned else "request")

        def _attempt_timeout_s(self, *, connecting):
            return REQUEST_S if connecting else 1.0

        def _on_failure(self, error):
            events.append(type(error))

    client = Impatient(node.connect, REQUEST_S, str)

    assert (client.query(b"q", None), node.now) == (b"done", pytest.approx(1, abs=0.01))
    assert client.call_node("look") == b"done"
    assert (events, node.closed()) == (["request", TimeoutError, "view"], [True, False])


@pytest.mark.parametrize("steps", [[], [WELCOME]], ids=["handshake", "request"])
def test_an_interrupted_read_leaves_no_reply_for_the_next(script, steps):
    node = script([*steps, KeyboardInterrupt()], [WELCOME, reply()])
    with pytest.raises(KeyboardInterrupt):
        node.client.query(b"q", None)

    assert (node.client.query(b"q", None), node.closed()) == (b"done", [True, False])


def test_a_closed_client_reconnects(script):
    node = script(*[[WELCOME, reply()]] * 2)
    for _ in range(2):
        node.client.query(b"q", None)
        node.client.close()

    assert node.closed() == [True, True]


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform == "win32", reason="cannot fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_the_connection_to_its_parent(script):
    node = script([WELCOME, reply(b"parent"), reply(b"parent")], [WELCOME, reply(b"child")])
    assert node.client.query(b"q", None) == b"parent"

    if not (pid := os.fork()):
        try:
            os._exit(node.client.query(b"q", None) != b"child")
        finally:
            os._exit(2)

    assert (os.waitpid(pid, 0)[1], node.client.query(b"q", None)) == (0, b"parent")


def test_a_read_takes_another_route_only_while_the_client_is_busy(script):
    def read_meanwhile(sock):
        assert node.client.query(b"inner", 3) == b"other route"
        return reply()(sock)

    node, calls = script([WELCOME, reply(revision=5), read_meanwhile]), []
    node.client.when_busy = lambda *arguments: calls.append(arguments) or b"other route"

    assert [node.client.query(b"outer", None) for _ in range(2)] == [b"done"] * 2
    assert calls == [(b"inner", 5)]


def test_a_link_is_a_separate_connection_with_a_short_timeout(script):
    node = script([WELCOME], [SILENCE])

    link = node.client.open_link()
    with pytest.raises(TimeoutError):
        node.client.open_link()
    node.client.close()

    assert (link.socket, link.welcome, node.client.open_link()) == (node.sockets[0], WELCOME, None)
    assert (node.now, node.closed()) == (LINK_TIMEOUT_S, [False, True])


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])
def test_the_first_slow_read_in_an_event_loop_is_logged(script, monkeypatch, caplog, run):
    async def read():
        node.client.query(b"q", None)

    monkeypatch.setattr(blocking_client, "SLOW_READ_S", 0.25)
    node = script([WELCOME, 0.25, reply(), 0.25, reply(), 0.125, reply(), 0.25, reply(), 0.25, reply()])
    node.client.query(b"q", None)
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "trio")
        node.client.query(b"q", None)
    run(read)
    assert caplog.messages == []

    run(read)
    run(read)

    assert ["250 ms" in message for message in caplog.messages] == [True]
    assert "context.transact cannot await" in caplog.text
