"""Parsers take linear time, even on highly repetitive input.

Each sample is a realistic input. Each of its tokens is repeated up to 100 kB, at which size a quadratic parser needs
minutes. The tests measure this thread's CPU time, which does not depend on the machine's load.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator

import h11
import pytest

from huton._server.http.messages import HeaderWhitespaceCheck, HttpProblem, split_target
from huton._server.http.preconditions import parse_preconditions
from huton._server.http.server import HEADER_BYTES_MAX
from huton._server.redis.resp import CommandParser, split_inline
from huton.config import parse_address
from huton.core.kv.redis.patterns import compile_pattern
from huton.core.kv.values.decimals import add_decimals
from huton.errors import HutonError

LONG = 100_000
SECONDS_MAX = 1.0
KEYS = [b"user:%d:name" % number for number in range(200)]


def head(data: bytes) -> None:
    """Parse *data* as the HTTP server does, as request headers that end with an invalid byte."""
    screen, connection = HeaderWhitespaceCheck(), h11.Connection(h11.SERVER, max_incomplete_event_size=HEADER_BYTES_MAX)
    data = data[: HEADER_BYTES_MAX - 10]
    screen.feed(data + b"\0\r\n\r\n")
    connection.receive_data(data + b"\0\r\n\r\n")
    connection.next_event()


def match(pattern: bytes) -> None:
    compiled = compile_pattern(pattern)
    for key in KEYS:
        compiled.matches(key)


def command(data: bytes) -> None:
    parser = CommandParser()
    for start in range(0, len(data), 16_384):
        parser.feed(data[start : start + 16_384])


INPUTS: dict[str, tuple[Callable[[bytes], object], bytes]] = {
    "head": (
        head,
        b'GET /v1/buckets/b/keys?limit=3 HTTP/1.1\r\nHost: localhost:7422\r\nIf-Match: "1", "2"\r\nX: \t a b',
    ),
    "condition": (lambda data: parse_preconditions([(b"if-match", data)]), b'W/"12", "34" ,56, \t"a b"x'),
    "target": (split_target, b"/v1/buckets/a%2Fb/keys?prefix=a%20b&limit=10&local=true"),
    "pattern": (match, b"us?r:*[^a-z]\\*[abc]name"),
    "command": (command, b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n\r\n\r\nPING  'a b' \"\\x00\"\r\n"),
    "inline": (split_inline, b"SET 'a b' \"c\\x0ad\" e\\'f"),
    "float": (lambda data: add_decimals(data, b"1"), b"-12.50e+3 _"),
    "address": (lambda data: parse_address(data.decode()), b"[::1]:7420,db-1.example."),
}


def repeated(sample: bytes) -> Iterator[bytes]:
    """Yield variants of *sample* in which one word, punctuation mark or run of whitespace is repeated many times."""
    for piece in re.finditer(rb"\w+|\s+|[^\w\s]|[^\w\s]\w", sample):
        many = piece[0] * (LONG // len(piece[0]))
        yield sample[: piece.start()] + many + sample[piece.end() :]
        yield many + b"\0"


@pytest.mark.slow
@pytest.mark.parametrize("name", INPUTS)
def test_parsing_long_input_takes_linear_time(name: str) -> None:
    """This includes invalid input, which makes a backtracking parser try every alternative."""
    parse, sample = INPUTS[name]
    for data in repeated(sample):
        begun = time.thread_time()
        with contextlib.suppress(HutonError, HttpProblem, ValueError, h11.RemoteProtocolError):
            parse(data)
        assert time.thread_time() - begun < SECONDS_MAX, data[:60]
