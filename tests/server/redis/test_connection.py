"""``RedisConnection`` without I/O: parsing, batching, authentication and flushing."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._runtime.backend.submit import put, read_entries
from huton._server.redis import connection as resp_connection
from huton._server.redis.command_spec import ReadCommand, SetCommand, WriteCommand
from huton._server.redis.connection import FLUSH_BYTES, FLUSH_INTERVAL_NS, RUN_COMMANDS_MAX, CommandRun, RedisConnection
from huton._server.redis.resp import Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.keyspace import list_buckets, scan
from tests.runtime.backend.fake_backend import run_now
from tests.server.redis.fake_connection import connect
from tests.server.redis.packing import packed


def execute_run(session: RedisSession, run: CommandRun) -> list[Reply]:
    """Execute *run* one command at a time."""
    port, replies = session.backend, list[Reply]()
    for act, command in run:
        match act:
            case ReadCommand():
                replies.append(act.make_reply(read_entries(port.state(), session.bucket, act.keys(command))))
            case SetCommand():
                run_now(put(port, session.bucket, dict(act.items(command))))
                replies.append("OK")
            case WriteCommand():
                replies.append(run_now(act.submit(session, command)))
            case _:
                replies.append(run_now(act(session, command)))
    return replies


def exchange(connection: RedisConnection, pieces: Sequence[bytes], *, at_once: int = RUN_COMMANDS_MAX) -> bytes:
    """Feed *pieces* to *connection* and return all replies. Execute at most *at_once* commands of a run at a time."""
    answered = b""
    waiting = list(pieces)
    while not connection.session.closing:
        if connection.needs_input:
            if not waiting:
                break
            connection.receive(waiting.pop(0))
        while (run := connection.next_run(0)) is not None:
            connection.queue_replies(execute_run(connection.session, run[:at_once]))
        answered += b"".join(connection.pop_output())
    return answered


names = st.sampled_from([b"a", b"b"])
commands = st.one_of(
    st.tuples(st.just(b"SET"), names, st.sampled_from([b"1", b"\r\n*1\r\n", bytes(3_000)])),
    st.tuples(st.just(b"MGET"), names, names),
    st.tuples(st.just(b"DEL"), names),
    st.tuples(st.just(b"INCR"), st.just(b"n")),
    st.tuples(st.sampled_from([b"DBSIZE", b"PING", b"NONSENSE", b"MULTI", b"EXEC", b"RESET", b"GET"])),
    st.tuples(st.just(b"SELECT"), st.sampled_from([b"0", b"users", b"b" * 65])),
    st.tuples(st.just(b"HELLO"), st.sampled_from([b"2", b"3", b"4"])),
    st.tuples(st.just(b"AUTH"), st.sampled_from([b"secret", b"wrong"])),
)
ends = st.sampled_from(
    [b"", b"QUIT\r\nINCR n\r\n", b"*1\r\n$4\r\nPING!\r\nINCR n\r\n", b"\x16\x03", b"*2\r\n$3\r\nGET"]
)


@pytest.mark.slow
@given(st.lists(commands, max_size=30), ends, st.lists(st.integers(0, 3_000)), st.integers(1, 5), st.booleans())
def test_results_do_not_depend_on_how_input_is_chunked(
    sent: list[tuple[bytes, ...]], end: bytes, cuts: list[int], at_once: int, locked: bool
) -> None:
    """The replies, their order and the stored data are all the same."""
    data = b"".join(map(packed, sent)) + end
    places = sorted({0, len(data), *(cut % (len(data) + 1) for cut in cuts)})
    pieces = [data[start:stop] for start, stop in pairwise(places)]
    whole, cut = (connect("secret" if locked else None) for _ in range(2))

    assert exchange(cut, pieces, at_once=at_once) == exchange(whole, [data])

    assert contents(cut) == contents(whole)
    assert (cut.session.closing, cut.protocol_error) == (whole.session.closing, whole.protocol_error)
    assert cut.session.closing or cut.has_read_deadline == whole.has_read_deadline


def contents(connection: RedisConnection) -> list[tuple[bytes, bytes, bytes]]:
    state = connection.session.backend.state()
    return [(name, entry.key, entry.value) for name in list_buckets(state) for entry in scan(state, name)]


def test_commands_before_auth_never_reach_the_node() -> None:
    """This also holds in the middle of a pipeline."""
    connection = connect("secret")
    connection.receive(b"INCR n\r\nAUTH wrong\r\nINCR n\r\nAUTH secret\r\nINCR n\r\n")

    run = connection.next_run(0)

    assert run is not None
    assert len(run) == 1
    assert [line.split()[0] for line in b"".join(connection.pop_output()).splitlines()] == [
        *(b"-NOAUTH", b"-WRONGPASS", b"-NOAUTH", b"+OK"),
    ]


def test_unsent_replies_block_further_commands() -> None:
    """This bounds the replies that are buffered per client."""
    connection = connect()
    connection.receive(b"ECHO " + b"x" * 1_000 + b"\r\n" + b"INCR n\r\n")
    for _ in range(1_000):
        connection.receive(b"ECHO " + b"x" * 1_000 + b"\r\n")
    sizes = []
    while not connection.needs_input:
        run = connection.next_run(0)
        if run is None:
            assert connection.next_run(0) is None
            sizes.append(sum(map(len, connection.pop_output())))
        else:
            connection.queue_replies(execute_run(connection.session, run))
    assert sum(sizes) > 1_000_000
    assert max(sizes) < FLUSH_BYTES + 2_000


def test_replies_are_flushed_after_an_interval() -> None:
    """A client that waits for the first reply of a long pipeline would otherwise time out."""
    connection = connect()
    connection.receive(b"DBSIZE\r\n" * 3)
    now = 7 * FLUSH_INTERVAL_NS
    for _ in range(2):
        run = connection.next_run(now)
        assert run is not None
        connection.queue_replies(execute_run(connection.session, run))
        now += FLUSH_INTERVAL_NS // 2
    assert connection.next_run(now) is None
    assert b"".join(connection.pop_output()) == b":0\r\n:0\r\n"
    assert connection.next_run(now) is not None


def test_runs_are_limited_in_length_and_kind(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reads share a run only with reads, and writes only with writes."""
    monkeypatch.setattr(resp_connection, "RUN_COMMANDS_MAX", 3)
    connection = connect()
    connection.receive(b"GET a\r\n" * 5 + b"SET a 1\r\nINCR a\r\nGET a\r\nDBSIZE\r\nDBSIZE\r\n")
    lengths = []
    while (run := connection.next_run(0)) is not None:
        lengths.append(len(run))
        connection.queue_replies(execute_run(connection.session, run))
    assert lengths == [3, 2, 2, 1, 1, 1]


LONG = packed([b"SET", b"a", b"v" * 20_000])
MANY = packed([b"MGET", *[b"a"] * 10])


@pytest.mark.parametrize("greeting", [[b"AUTH", b"secret"], [b"HELLO", b"2", b"AUTH", b"default", b"secret"]])
def test_large_command_may_follow_auth_in_the_same_packet(greeting: list[bytes]) -> None:
    """node-redis does this after every reconnect."""
    answered = exchange(connect("secret"), [packed(greeting) + LONG + MANY + LONG[:30], LONG[30:]])

    assert answered.endswith(b"+OK\r\n*10\r\n" + (b"$20000\r\n" + b"v" * 20_000 + b"\r\n") * 10 + b"+OK\r\n")


@pytest.mark.parametrize("before", [[], [[b"AUTH", b"wrong"]], [[b"AUTH", b"secret"], [b"RESET"]]])
@pytest.mark.parametrize("command", [LONG, LONG[:30], MANY])
def test_large_command_is_rejected_without_authentication(before: list[list[bytes]], command: bytes) -> None:
    """This includes commands after a failed AUTH or a RESET."""
    if [b"RESET"] not in before:  # In one packet with RESET, the command is parsed first and then gets NOAUTH.
        connection = connect("secret")
        assert b"Protocol error" in exchange(connection, [b"".join(map(packed, before)) + command])
        assert connection.session.closing

    connection = connect("secret")
    assert b"Protocol error" in exchange(connection, [*map(packed, before), command])


def test_partial_command_gets_unauthenticated_limits_after_reset() -> None:
    """The rest of the command comes from an unauthenticated client."""
    connection = connect("secret")
    assert b"Protocol error" not in exchange(connection, [packed([b"AUTH", b"secret"])])
    assert b"too large" in exchange(connection, [packed([b"RESET"]) + LONG[:5_000], LONG[5_000:]])
