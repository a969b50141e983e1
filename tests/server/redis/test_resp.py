"""RESP parsing and encoding, with input split at arbitrary positions."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._server.redis import resp
from huton._server.redis.resp import (
    ARGUMENTS_MAX,
    COMMAND_BYTES_MAX,
    INLINE_BYTES_MAX,
    OK,
    Command,
    CommandParser,
    ErrorReply,
    Reply,
    encode,
    split_inline,
)
from tests.server.redis.packing import packed

arguments = st.binary(max_size=40)
commands = st.lists(arguments, min_size=1, max_size=6)


def parse(*pieces: bytes) -> tuple[list[Command], str | None]:
    parser = CommandParser()
    found = [command for piece in pieces for command in parser.feed(piece)]
    return found, parser.failure


def chopped(data: bytes, cuts: list[int]) -> list[bytes]:
    edges = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[start:stop] for start, stop in pairwise(edges)]


@pytest.mark.slow
@given(st.lists(commands, max_size=5), st.lists(st.integers(0, 10_000), max_size=8))
def test_commands_round_trip(sent: list[Command], cuts: list[int]) -> None:
    """The parsed commands do not depend on how the stream is chunked."""
    data = b"".join(packed(command) for command in sent)

    assert parse(*chopped(data, cuts)) == (sent, None)


def test_uniform_pipeline_with_any_wrong_byte_parses_as_it_does_byte_by_byte() -> None:
    stream = packed([b"SET", b"k", b"value"]) * 4 + packed([b"SET", b"k", b"a\r\nb"])
    for at in range(len(stream)):
        data = stream[:at] + b"2" + stream[at + 1 :]
        assert parse(data) == parse(*[bytes([byte]) for byte in data])


def test_a_stream_can_be_cut_at_every_byte() -> None:
    """A command is complete with its last byte, and not before."""
    data = packed([b"SET", b"k", b"a\r\n*1\r\n$4\r\nb"]) + b"PING  'x y'\r\n" + packed([b"GET", b""])
    expected: list[Command] = [[b"SET", b"k", b"a\r\n*1\r\n$4\r\nb"], [b"PING", b"x y"], [b"GET", b""]]

    for cut in range(len(data) + 1):
        assert parse(data[:cut], data[cut:]) == (expected, None)
    assert parse(*[bytes([byte]) for byte in data]) == (expected, None)


@pytest.mark.slow
@pytest.mark.parametrize("split_bytes", [0, 40, 65_536])
def test_a_pipeline_parses_as_it_does_byte_by_byte(split_bytes: int, monkeypatch) -> None:
    """This holds for arguments that look like the protocol, and for a damaged or incomplete pipeline."""
    monkeypatch.setattr(resp, "SINGLE_COMMAND_BYTES_MAX", split_bytes)
    random, words = Random(1), [b"", b"a", b"SET", b"*1", b"$1", b"\r", b"\n", b"\r\n", b"a\r\n$1\r\nb"]
    for _ in range(400):
        data = b"".join(packed(random.choices(words, k=random.randrange(4))) for _ in range(5))
        at = random.randrange(len(data))
        data = random.choice([data, data[:at], data[:at] + random.choice([b"", b"2", b"$"]) + data[at + 1 :]])
        whole, bytewise = parse(data), parse(*[bytes([byte]) for byte in data])
        assert (whole[0], whole[1] is None) == (bytewise[0], bytewise[1] is None), data


@given(st.lists(st.binary(max_size=200), max_size=5))
def test_random_bytes_never_crash_the_parser(pieces: list[bytes]) -> None:
    """Random input gives commands or a failure regardless of chunking, and nothing is parsed after a failure."""
    parser = CommandParser()
    for piece in pieces:
        before = parser.failure
        found = parser.feed(piece)
        assert before is None or not found
        assert all(found)
    whole = CommandParser()
    whole.feed(b"".join(pieces))
    assert (parser.failure is None) == (whole.failure is None)


@given(commands, st.data())
def test_corrupt_byte_never_crashes_the_parser(command: Command, data: st.DataObject) -> None:
    """The result is other commands, an incomplete command, or a failure."""
    stream = bytearray(packed(command))
    stream[data.draw(st.integers(0, len(stream) - 1))] = data.draw(st.integers(0, 255))

    whole = parse(bytes(stream))

    assert parse(*[bytes([byte]) for byte in stream]) == whole


@pytest.mark.parametrize(
    ("stream", "failure"),
    [
        (b"*x\r\n", "invalid multibulk length"),
        (b"*-1\r\n", "invalid multibulk length"),
        (b"*1_0\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*%d\r\n" % (ARGUMENTS_MAX + 1), "invalid multibulk length: a command can have at most 500016 arguments"),
        (b"*00000000000000000001", "invalid multibulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n\r\n", "expected '$', got '\\r'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$+1\r\n", "invalid bulk length"),
        (b"*1\r\n$ 1\r\n", "invalid bulk length"),
        (b"*1\r\n$3\r\nabcd\r\n", "expected CRLF after a bulk string"),
        (b"*1\r\n$%d\r\n" % (COMMAND_BYTES_MAX + 1), "at most"),
        (b"*2\r\n$1\r\na\r\n$%d\r\n" % COMMAND_BYTES_MAX, "at most"),
        (b"\x16\x03\x01\x02\x00", "expected '*', got '\\x16'"),  # A TLS client, which would wait for a reply.
        (b"a" * INLINE_BYTES_MAX, "too big inline request"),
        (b"SET k 'v\r\n", "unbalanced quotes in request"),
        (b"GET a\x00b\r\n", "invalid byte in inline request"),
    ],
)
def test_malformed_input_is_a_protocol_error(stream: bytes, failure: str) -> None:
    """The parser fails as soon as the input cannot become valid, and ignores the rest."""
    found, reported = parse(stream, packed([b"PING"]))

    assert found == []
    assert reported is not None
    assert failure in reported


def test_commands_before_a_failure_are_returned() -> None:
    """A valid command gets its reply, whatever the client sends next."""
    assert parse(packed([b"PING"]) + b"*1\r\nPING\r\n") == ([[b"PING"]], "expected '$', got 'P'")


def test_the_longest_command_in_small_pieces_takes_linear_time() -> None:
    """A large value is not reparsed for each chunk."""
    value = bytes(COMMAND_BYTES_MAX - 4)
    data = packed([b"SET", b"k", value])
    parser = CommandParser()

    found = []
    for start in range(0, len(data), 1_000):
        found += parser.feed(data[start : start + 1_000])
        assert parser.has_partial_command == (not found)

    assert found == [[b"SET", b"k", value]]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"", []),
        (b"  \t ", []),
        (b"PING", [b"PING"]),
        (b" SET  key\tvalue ", [b"SET", b"key", b"value"]),
        (rb'SET "a b" "\n\r\t\\\"\x41\xff\q"', [b"SET", b"a b", b'\n\r\t\\"A\xffq']),
        (rb"SET 'it\'s' 'a\n'", [b"SET", b"it's", rb"a\n"]),
        (b"GET ''", [b"GET", b""]),
        ("GET ä".encode(), [b"GET", "ä".encode()]),
        (b'GET "a', None),
        (b"GET 'a", None),
        (b'GET "a"b', None),
        (b'GET a"b"', None),
    ],
)
def test_inline_commands_are_split_like_a_shell_would(line: bytes, words: list[bytes] | None) -> None:
    """Quotes and escapes let a netcat user send any bytes."""
    assert split_inline(line) == words


def test_empty_lines_and_empty_arrays_are_ignored() -> None:
    """Redis ignores them too."""
    assert parse(b"\r\n\n*0\r\n" + packed([b"PING"])) == ([[b"PING"]], None)


@pytest.mark.parametrize(
    ("reply", "resp2", "resp3"),
    [
        (b"a\r\nb", b"$4\r\na\r\nb\r\n", b"$4\r\na\r\nb\r\n"),
        (b"", b"$0\r\n\r\n", b"$0\r\n\r\n"),
        (None, b"$-1\r\n", b"_\r\n"),
        (-7, b":-7\r\n", b":-7\r\n"),
        ("PONG", b"+PONG\r\n", b"+PONG\r\n"),
        (OK, b"+OK\r\n", b"+OK\r\n"),
        (ErrorReply("ERR two\r\nlines"), b"-ERR two lines\r\n", b"-ERR two lines\r\n"),
        ([], b"*0\r\n", b"*0\r\n"),
        ([b"0", [None, 1]], b"*2\r\n$1\r\n0\r\n*2\r\n$-1\r\n:1\r\n", b"*2\r\n$1\r\n0\r\n*2\r\n_\r\n:1\r\n"),
        ({b"a": 1, b"b": []}, b"*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*0\r\n", b"%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*0\r\n"),
    ],
)
def test_replies_are_encoded_for_resp2_and_resp3(reply: Reply, resp2: bytes, resp3: bytes) -> None:
    """RESP3 has null and map types. RESP2 uses a null bulk string and flat arrays."""
    assert b"".join(encode(reply, 2)) == resp2
    assert b"".join(encode(reply, 3)) == resp3
