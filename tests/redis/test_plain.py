"""The short way of GET and SET leads where the usual one does."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from huton.kv.limits import KEY_BYTES_MAX
from huton.redis.plain import answer_plainly
from huton.serving.unread import SHORT_BYTES, UNREAD_BYTES_MAX
from tests.redis.test_pipeline import connect, converse, end_of
from tests.redis.test_protocol import packed

KEYS = st.sampled_from([b"a", b"a", b"", b"k" * KEY_BYTES_MAX, b"k" * (KEY_BYTES_MAX + 1)])
VALUES = st.sampled_from([b"", b"1", b"\r\n", b"v" * 2_000, b"v" * 2_001])
COMMANDS = st.one_of(
    st.tuples(st.sampled_from([b"GET", b"get", b"Get", b"SET", b"DEL"]), KEYS),
    st.tuples(st.sampled_from([b"SET", b"set", b"GET"]), KEYS, VALUES),
    st.sampled_from([(b"MULTI",), (b"EXEC",), (b"SELECT", b"1"), (b"GET",), (b"SET", b"a", b"2", b"NX")]),
)


def shortly(node, connection, data) -> bytes | None:
    """Return what the short way answers, if anything."""
    connection.receive(data)
    command = connection.alone()
    if command is None or not end_of(node, answer_plainly(connection, command)):
        return None
    assert connection.hungry
    return b"".join(connection.take())


@given(st.lists(COMMANDS, max_size=12))
def test_it_answers_and_counts_as_the_usual_way(commands) -> None:
    """Whatever is wrong with a command, in another bucket, and after MULTI."""
    (node, connection), (other_node, other) = connect(), connect()
    node.value_bytes_max = other_node.value_bytes_max = 2_000
    for data in map(packed, commands):
        assert (shortly(node, connection, data) or converse(node, connection, b"")) == converse(other_node, other, data)
    assert connection.session.door.tally.requests == other.session.door.tally.requests


def test_a_long_value_waits_its_turn() -> None:
    """While others leave their long replies unread, short values alone go the short way."""
    node, connection = connect()
    connection.session.door.unread.size = UNREAD_BYTES_MAX

    assert shortly(node, connection, packed([b"SET", b"long", b"v" * (SHORT_BYTES + 1)])) == b"+OK\r\n"
    assert shortly(node, connection, packed([b"GET", b"none"])) == b"$-1\r\n"
    assert shortly(node, connection, packed([b"GET", b"long"])) is None


def test_it_is_no_way_around_the_password() -> None:
    node, connection = connect()
    connection.session.known = False

    assert shortly(node, connection, packed([b"GET", b"a"])) is None
