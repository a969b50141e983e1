"""The fast path for GET, SET and additions to collections behaves like the regular path."""

from __future__ import annotations

from collections import deque
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine, gather_in_order
from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES
from huton._server.redis import handler
from huton.core.kv.limits import V9_KEY_BYTES_MAX
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.core.kv.results import DeleteResult, encode_result
from huton.errors import Overloaded, RemoteError, RequestError
from tests.server.redis.packing import packed
from tests.server.redis.single_node import connect, exchange, run_to_completion

KEYS = st.sampled_from([b"a", b"a", b"", b"a\r\n", b"k" * V9_KEY_BYTES_MAX, b"k" * (V9_KEY_BYTES_MAX + 1)])
VALUES = st.sampled_from([b"", b"1", b"\r\n", b"1\r\n$1\r\n2", b"v" * 2_000, b"v" * 2_001])
COMMANDS = st.one_of(
    st.tuples(st.sampled_from([b"GET", b"get", b"Get", b"SET", b"DEL"]), KEYS),
    st.tuples(st.sampled_from([b"SET", b"set", b"GET"]), KEYS, VALUES),
    st.tuples(st.sampled_from([b"LPUSH", b"rpush", b"SADD", b"HSET"]), KEYS, VALUES),
    st.tuples(st.sampled_from([b"HSET", b"zadd"]), KEYS, VALUES, VALUES),
    st.sampled_from([(b"LPUSH", b"a"), (b"ZADD", b"z", b"INCR", b"0.5", b"m"), (b"ZADD", b"z", b"XX", b"1", b"n")]),
    st.sampled_from([(b"MULTI",), (b"EXEC",), (b"SELECT", b"1"), (b"GET",), (b"SET", b"a", b"2", b"NX")]),
).map(packed)
GET, SET = packed([b"GET", b"a"]), packed([b"SET", b"a", b"1"])
LPUSH = packed([b"LPUSH", b"list", b"1"])


@st.composite
def pieces(draw) -> list[bytes]:
    """Generate client input: usually one command, otherwise two, a split one, or one with a corrupt byte."""
    data = draw(COMMANDS)
    at = draw(st.integers(1, len(data) - 1))
    wrong = data[:at] + draw(st.sampled_from([b"", b"7", b"\n"])) + data[at + 1 :]
    return draw(st.sampled_from([[data]] * 5 + [[data + draw(COMMANDS)], [data[:at], data[at:]], [wrong]]))


class Client:
    """A fake transport that drives a connection handler on a single-node cluster.

    Attributes:
        send_bytes_max: how many bytes of a reply the transport accepts without blocking.
        fast_path_replies: the number of replies sent through the fast path.
    """

    def __init__(self, send_bytes_max: int = 1 << 30, version: int = CALLS_SINCE) -> None:
        self.node, connection = connect(version)
        self.session = connection.session
        self.send_bytes_max, self.fast_path_replies, self.received = send_bytes_max, 0, b""
        self.receiver = None
        self.ends = []
        self.requests = deque()
        submit, confirm_read = self.node.submit, self.node.confirm_read
        self.node.submit = lambda command: self.later(lambda: submit(command))
        self.node.confirm_read = lambda: self.later(confirm_read)
        work = handler.handle_connection(self.session, SimpleNamespace(now=lambda: 0), self, gather_in_order)
        Coroutine(work, self.ends.append, self.ends.append).resume()

    def later(self, work):
        return CallbackFuture(lambda resume: self.requests.append((work, resume)))

    def receive(self, has_read_deadline):
        return CallbackFuture(lambda resume: setattr(self, "receiver", resume))

    async def send(self, pieces) -> None:
        self.received += b"".join(pieces)

    def reply_and_receive(self, reply, receiver):
        self.fast_path_replies += 1
        self.received += reply[: self.send_bytes_max]
        if len(reply) > self.send_bytes_max:
            return reply[self.send_bytes_max :]
        self.receiver = receiver
        return None

    def call_soon(self, action) -> None:
        self.requests.append((None, action))

    def wake(self) -> None:
        if self.receiver is not None:
            self.start(b"")

    def start(self, data: bytes) -> None:
        receiver, self.receiver = self.receiver, None
        receiver(data)

    def finish(self) -> bytes:
        while self.requests:
            work, resume = self.requests.popleft()
            if work is None:
                resume()
                continue
            try:
                result = run_to_completion(self.node, work())
            except RequestError as error:
                result = error
            resume(result)
        reported, self.received = self.received, b""
        return reported

    def request(self, data: bytes) -> bytes:
        self.start(data)
        return self.finish()


@pytest.mark.slow
@example([[SET], [GET[:-1] + b"7"]], 1 << 30)
@example([[SET], [SET[:-1] + b"7"]], 1 << 30)
@given(st.lists(pieces(), max_size=12), st.sampled_from([0, 3, 1 << 30]))
def test_replies_and_counters_match_the_regular_path(sent, send_bytes_max) -> None:
    """This includes invalid commands, other buckets, MULTI and partial sends."""
    client, (node, connection) = Client(send_bytes_max), connect(CALLS_SINCE)
    client.node.value_bytes_max = node.value_bytes_max = 2_000
    for data in [piece for some in sent for piece in some]:
        usual = exchange(node, connection, data)
        connection.next_run(0)
        assert client.request(data) == usual + b"".join(connection.pop_output())
        if client.ends:
            break
    assert client.session.server.stats.requests == connection.session.server.stats.requests
    assert client.session.server.commands_processed == connection.session.server.commands_processed


@pytest.mark.parametrize(("unread", "reads"), [(0, 1), (1, 2)])
def test_large_value_respects_the_reply_budget(unread: int, reads: int) -> None:
    """While other large replies are pending, the value is read again on the regular path."""
    client, long = Client(), b"v" * (SMALL_MESSAGE_BYTES + 1)
    assert (client.request(SET), client.request(GET), client.fast_path_replies) == (b"+OK\r\n", b"$1\r\n1\r\n", 2)
    assert client.request(packed([b"SET", b"a", long])) == b"+OK\r\n"
    client.session.server.reply_budget.size, before = unread, client.node.ids

    assert (client.request(GET), client.fast_path_replies) == (b"$%d\r\n%b\r\n" % (len(long), long), 2)
    assert client.node.ids - before == reads


def test_additions_take_the_fast_path_once_the_cluster_has_collections() -> None:
    client = Client()
    assert (client.request(LPUSH), client.request(LPUSH), client.fast_path_replies) == (b":1\r\n", b":2\r\n", 2)

    client = Client(version=CALLS_SINCE - 1)
    assert b"upgrade" in client.request(LPUSH)
    assert client.fast_path_replies == 0


@pytest.mark.parametrize("command", [SET, LPUSH])
def test_unexpected_result_of_a_write_closes_the_connection(command: bytes) -> None:
    client = Client()
    client.start(command)
    client.requests.popleft()[1](encode_result(DeleteResult(1)))

    assert (client.received, [type(end) for end in client.ends]) == (b"", [RemoteError])


def test_fast_path_requires_authentication() -> None:
    client = Client()
    client.session.authenticated = False

    assert client.request(GET).startswith(b"-NOAUTH")


def test_push_message_is_sent_between_replies() -> None:
    """This holds whether the client is idle or waiting for a reply."""
    client = Client()
    client.request(SET)
    client.session.push_message(1)
    assert client.finish() == b":1\r\n"

    client.start(GET)
    client.session.push_message(2)
    assert client.finish() == b"$1\r\n1\r\n:2\r\n"


@pytest.mark.parametrize("command", [GET, SET, LPUSH])
def test_request_error_is_a_reply_and_other_errors_close_the_connection(command: bytes) -> None:
    """An error must not propagate to the caller that completes the requests of all clients."""
    client, damage = Client(), OSError("a page")
    for error in (Overloaded("too many"), damage):
        client.start(command)
        client.requests.popleft()[1](error)

    assert (client.received, client.ends) == (b"-OVERLOADED too many\r\n", [damage])
    assert client.session.server.stats.errors == {"OVERLOADED": 1}
