"""The Redis protocol (RESP) without I/O: parse commands and encode replies.

    parser = CommandParser()
    parser.feed(b"*2\\r\\n$3\\r\\nGET\\r\\n$3\\r\\nada\\r\\n")     # [(b"GET", b"ada")]

A request is an array of bulk strings, or an *inline* command: a line of words, as typed into netcat. The parser is
strict and its memory is bounded. Input that no client library would send is a protocol error, after which the server
replies with an error and closes the connection.

Source: https://redis.io/docs/latest/develop/reference/protocol-spec/ (RESP2 and RESP3).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES
from huton._util.pacing import paced
from huton.core.kv.redis.replies import (
    FailureReply,
    KeyedReply,
    NullArray,
    PairsReply,
    SetReply,
    TaggedReply,
    format_double,
)

ARGUMENTS_MAX: Final = 500_016
"""Maximum number of arguments per command: 250,000 pairs, as in MSET or ZADD, with a name, a key and options."""

COMMAND_BYTES_MAX: Final = 32 << 20
"""Maximum total size of a command's arguments. A larger command is a protocol error."""

INLINE_BYTES_MAX: Final = 16_384
"""Maximum length of an inline command (a plain line of words). A longer line is a protocol error."""

UNAUTHENTICATED_ARGUMENTS_MAX: Final = 10
"""Maximum number of arguments per command before authentication."""
UNAUTHENTICATED_BYTES_MAX: Final = 16_384
"""Maximum size of a command before authentication."""

ARGUMENT_OVERHEAD_BYTES: Final = 64
"""The bytes of memory overhead that are counted for each argument of a command, in addition to its length."""

COPY_BYTES_MAX: Final = 1_024
"""Strings longer than this are sent as separate pieces, instead of being copied into the encoded reply."""

HEADER_BYTES_MAX: Final = 16
"""Maximum length of a header line such as ``*3`` or ``$10``."""

Command = Sequence[bytes]
"""A command's name and its arguments; never empty."""

# ------------------------------------------------------------------- requests


class CommandParser:
    """An incremental parser that turns a byte stream, in chunks of any size, into commands.

    Attributes:
        unauthenticated: whether the client has yet to authenticate. If so, commands must be small and are parsed one at
            a time through ``resume``, because a successful AUTH raises the limits for the next command.
        arguments_max, bytes_max: the limits per command.
        failure: the protocol error, worded as in Redis, or None. After a failure the parser ignores all input, and the
            caller must send the error and close the connection.
    """

    unauthenticated: bool
    arguments_max: int
    bytes_max: int
    failure: str | None

    def __init__(self, *, unauthenticated: bool = False) -> None:
        self.failure = None
        # Unparsed input. Part of a bulk string is kept in _bulk_buffer, with _bulk_bytes_missing bytes still to come.
        # Anything else is short and is kept in _tail. Invariant: not (_tail and _bulk_buffer).
        self._tail = b""
        self._bulk_buffer = bytearray()
        self._bulk_bytes_missing = 0
        # The array being parsed. _arguments_missing is 0 between commands.
        self._arguments_missing = 0
        self._pending_bulk_length: int | None = None
        self._arguments: list[bytes] = []
        self._arguments_bytes = 0
        # Input that followed an unauthenticated client's last command, and the offset of the next command in it.
        self._deferred = b""
        self._deferred_offset = 0
        self.set_limits(unauthenticated=unauthenticated)

    def set_limits(self, *, unauthenticated: bool) -> None:
        """Switch to the limits for unauthenticated or for authenticated clients."""
        self.unauthenticated = unauthenticated
        self.arguments_max = UNAUTHENTICATED_ARGUMENTS_MAX if unauthenticated else ARGUMENTS_MAX
        self.bytes_max = UNAUTHENTICATED_BYTES_MAX if unauthenticated else COMMAND_BYTES_MAX
        if self._arguments_missing > self.arguments_max or self._arguments_bytes > self.bytes_max:
            self.failure = "the command is too large for an unauthenticated client"

    @property
    def has_partial_command(self) -> bool:
        """Whether an incomplete command is buffered."""
        return bool(self._arguments_missing or self._tail)

    @property
    def partial_command_bytes(self) -> int:
        """The memory that the partly received command will need.

        If the command is already large and its final size is still unknown, this is the maximum size of a command.
        """
        received = self._arguments_bytes + ARGUMENT_OVERHEAD_BYTES * len(self._arguments)
        is_known = self._arguments_missing == 0 or (
            self._arguments_missing == 1 and self._pending_bulk_length is not None
        )
        return received if is_known or received <= SMALL_MESSAGE_BYTES else max(received, self.bytes_max)

    def feed(self, data: bytes | bytearray) -> list[Command]:
        """Parse *data* and return the commands that are now complete, in order.

        Commands that precede a protocol error are still returned.
        """
        if self.failure is not None:
            return []
        data = bytes(data)  # No copy if data is already bytes. Arguments are slices of it.
        if self._bulk_buffer:
            # Do not reparse the string for each chunk, which would take quadratic time.
            self._bulk_buffer += data
            self._bulk_bytes_missing -= len(data)
            if self._bulk_bytes_missing > 0:
                return []
            data = bytes(self._bulk_buffer)
            self._bulk_buffer.clear()
        elif self._tail:
            data = self._tail + data
            self._tail = b""
        elif (
            self._arguments_missing == 0
            and not self.unauthenticated
            and (command := parse_single_command(data)) is not None
        ):
            return [command]
        return self._parse_commands(data, 0)

    def resume(self) -> list[Command]:
        """Parse the input that was held back while the client was unauthenticated.

        Return only the next command, or all remaining commands if the client has now authenticated.
        """
        data, self._deferred = self._deferred, b""
        return self._parse_commands(data, self._deferred_offset) if data and self.failure is None else []

    def _parse_commands(self, data: bytes, position: int) -> list[Command]:
        commands: list[Command] = []
        position = self._parse(data, position, commands)
        if position < len(data):
            if self.unauthenticated and commands:
                self._deferred, self._deferred_offset = data, position
            else:
                self._buffer_rest(data[position:] if position else data)
        return commands

    def _buffer_rest(self, rest: bytes) -> None:
        if self._pending_bulk_length is not None:
            self._bulk_buffer += rest
            self._bulk_bytes_missing = self._pending_bulk_length + 2 - len(rest)
        else:
            self._tail = rest

    def _parse(self, data: bytes, position: int, commands: list[Command]) -> int:
        """Append the complete commands in ``data[position:]`` to *commands*, and return the position reached.

        For an unauthenticated client, each call parses at most one command. The method is deliberately written as a
        single loop, because it is a hot path.
        """
        end = len(data)
        arguments = self._arguments
        split_until = end if self.unauthenticated else -1
        while position < end and not (self.unauthenticated and commands):
            if self._arguments_missing == 0:
                if position > split_until:
                    # Split each byte at most once, even if the first command already needs the general parser.
                    split_until = position + SINGLE_COMMAND_BYTES_MAX
                    after = position + _split_commands(data[position:split_until], commands)
                elif data[position] != 0x2A:  # "*"
                    after = self._parse_inline(data, position, commands)
                else:
                    after = self._parse_array_header(data, position)
                if after < 0:
                    return position
                position = after
                arguments = self._arguments
                continue
            length = self._pending_bulk_length
            if length is None:
                line_end = data.find(b"\r\n", position, position + HEADER_BYTES_MAX)
                if line_end < 0:
                    self._check_partial_header(data, position, b"$")
                    return position
                length = self._parse_bulk_length(data[position:line_end])
                if length is None:
                    return position
                position = line_end + 2
            stop = position + length
            if end < stop + 2:
                self._pending_bulk_length = length
                return position
            if data[stop : stop + 2] != b"\r\n":
                self.failure = "expected CRLF after a bulk string"
                return position
            arguments.append(data[position:stop])
            position = stop + 2
            self._pending_bulk_length = None
            self._arguments_missing -= 1
            if self._arguments_missing == 0:
                commands.append(arguments)
                arguments = self._arguments = []
                self._arguments_bytes = 0
        return position

    def _parse_array_header(self, data: bytes, position: int) -> int:
        """Return the position of the array's first element, or -1 if the header is incomplete or invalid."""
        line_end = data.find(b"\r\n", position, position + HEADER_BYTES_MAX)
        if line_end < 0:
            self._check_partial_header(data, position, b"*")
            return -1
        digits = data[position + 1 : line_end]
        if not digits.isdigit() or int(digits) > self.arguments_max:
            reason = f": a command can have at most {self.arguments_max} arguments" if digits.isdigit() else ""
            self.failure = f"invalid multibulk length{reason}"
            return -1
        self._arguments_missing = int(digits)
        return line_end + 2

    def _parse_bulk_length(self, line: bytes) -> int | None:
        digits = line[1:]
        if line[:1] != b"$":
            first = line[:1] or b"\r"  # An empty line begins with its terminator.
            self.failure = f"expected '$', got {first.decode('latin-1')!a}"
        elif not digits.isdigit():
            self.failure = "invalid bulk length"
        else:
            length = int(digits)
            self._arguments_bytes += length
            if self._arguments_bytes <= self.bytes_max:
                return length
            self.failure = f"invalid bulk length: a command can have at most {self.bytes_max} bytes"
        return None

    def _check_partial_header(self, data: bytes, position: int, first: bytes) -> None:
        """Fail early if an incomplete header line cannot become valid."""
        line = data[position : position + HEADER_BYTES_MAX]
        digits = line[1:].removesuffix(b"\r")
        if line[:1] != first:
            self.failure = f"expected '{first.decode()}', got {line[:1].decode('latin-1')!a}"
        elif len(line) == HEADER_BYTES_MAX or not (digits + b"0").isdigit():
            self.failure = "invalid bulk length" if first == b"$" else "invalid multibulk length"

    def _parse_inline(self, data: bytes, position: int, commands: list[Command]) -> int:
        """Parse an inline command. Return the position after it, or -1 if the line is incomplete or invalid."""
        first = data[position]
        if not (0x41 <= first & 0xDF <= 0x5A or first in b" \t\r\n"):
            # Command names start with a letter, so anything else is another protocol or garbage. Fail immediately,
            # because such a client may never send a newline.
            self.failure = f"expected '*', got {chr(first)!a}"
            return -1
        line_end = data.find(b"\n", position, position + INLINE_BYTES_MAX)
        if line_end < 0:
            if len(data) - position >= INLINE_BYTES_MAX:
                self.failure = "too big inline request"
            return -1
        line = data[position:line_end].removesuffix(b"\r")
        words = split_inline(line)
        if words is None or _CONTROL.search(line):
            self.failure = "unbalanced quotes in request" if words is None else "invalid byte in inline request"
            return -1
        if words:
            commands.append(words)
        return line_end + 1


SINGLE_COMMAND_BYTES_MAX: int = 65_536
"""Maximum size of the input that is parsed with a single ``bytes.split``.

A command of this size cannot exceed any limit for authenticated clients.
"""

_BULK_HEADERS: Final = {length: b"$%d" % length for length in range(COPY_BYTES_MAX + 1)}
_LINE_COUNTS: Final = {b"*%d" % count: 1 + 2 * count for count in range(1, 257)}
"""The number of lines of a command, by its first line."""


def parse_single_command(data: bytes) -> Command | None:
    """Parse *data* if it holds exactly one command, whose arguments are few and short and contain no CRLF.

    This is the common case for clients that do not pipeline. Return None for all other input, which ``CommandParser``
    handles.
    """
    if len(data) > SINGLE_COMMAND_BYTES_MAX:
        return None
    # The limit on the split makes it cheap to reject a pipeline.
    count = _LINE_COUNTS.get(data[:HEADER_BYTES_MAX].partition(b"\r\n")[0], 0)
    pieces = data.split(b"\r\n", count)
    if not count or pieces.pop() or len(pieces) != count:
        return None
    arguments = pieces[2::2]
    return arguments if pieces[1::2] == list(map(_BULK_HEADERS.get, map(len, arguments))) else None


UNIFORM_LINES_MAX: Final = 13
"""The most lines of a command for which ``_split_commands`` works by columns."""


def _split_commands(data: bytes, commands: list[Command]) -> int:
    """Append the leading commands of *data* whose arguments are short and contain no CRLF. Return their total size."""
    lines = data.split(b"\r\n")
    lengths = list(map(len, lines))
    headers = list(map(_BULK_HEADERS.get, lengths))
    start, complete = 0, len(lines) - 1
    step = _LINE_COUNTS.get(lines[0], 0)
    if 1 < step <= UNIFORM_LINES_MAX and (end := complete - complete % step) >= 4 * step:
        # If all commands have the same number of words, check and copy them by columns.
        columns = range(2, step, 2)
        if lines[:end:step].count(lines[0]) == end // step and all(
            lines[at - 1 : end : step] == headers[at:end:step] for at in columns
        ):
            commands += map(list, zip(*[lines[at:end:step] for at in columns], strict=True))
            start = end
    while True:
        stop = start + _LINE_COUNTS.get(lines[start], 0)
        if not start < stop <= complete or lines[start + 1 : stop : 2] != headers[start + 2 : stop : 2]:
            return sum(lengths[:start]) + 2 * start
        commands.append(lines[start + 2 : stop : 2])
        start = stop


_CONTROL: Final = re.compile(rb"[\x00-\x08\x0b-\x1f\x7f]")
_WORD: Final = re.compile(
    rb"""[ \t]*
    (?: "(?P<double>(?:[^"\\]|\\.)*)" (?=[ \t]|$)
      | '(?P<single>(?:[^'\\]|\\.)*)' (?=[ \t]|$)
      | (?P<bare>[^ \t"']+) (?=[ \t]|$)
    )""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9A-Fa-f]{2})|(.))", re.DOTALL)
_NAMED_ESCAPES: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_inline(line: bytes) -> list[bytes] | None:
    r"""Split a line into words. ``"a b\n\x00"`` and ``'it\'s'`` are one word each.

    Returns:
        The words, or None if quotes are unbalanced or occur inside a word.
    """
    words = []
    position = 0
    line = line.rstrip(b" \t")
    while position < len(line):
        match = _WORD.match(line, position)
        if match is None:
            return None
        words.append(_unquote(match))
        position = match.end()
    return words


def _unquote(match: re.Match[bytes]) -> bytes:
    if match["double"] is not None:
        return _ESCAPE.sub(_unescape, match["double"])
    if match["single"] is not None:
        return match["single"].replace(b"\\'", b"'")
    return match["bare"]


def _unescape(match: re.Match[bytes]) -> bytes:
    if match[1] is not None:
        return bytes.fromhex(match[1].decode())
    return _NAMED_ESCAPES.get(match[2], match[2])


# -------------------------------------------------------------------- replies


@attrs.frozen
class EncodedReply:
    """A reply that is already encoded. It is sent unchanged in both RESP2 and RESP3."""

    data: bytes


@attrs.frozen
class ErrorReply:
    """An error reply.

    Attributes:
        message: the text, which starts with an upper-case error code. Line breaks are sent as spaces.
    """

    message: str


Reply = (
    bytes
    | int
    | float
    | str
    | None
    | ErrorReply
    | EncodedReply
    | TaggedReply
    | Sequence["Reply"]
    | Mapping[bytes, "Reply"]
)
"""A reply before encoding. Each Python type is encoded as a RESP type:

- ``bytes`` as a bulk string;
- ``str``, which must be ASCII without line breaks, as a simple string;
- None as a null;
- a mapping as a map in RESP3, and as a flat array in RESP2;
- the other types as ``huton.core.kv.redis.replies`` describes.
"""

OK: Final = EncodedReply(b"+OK\r\n")

DISCONNECT: Final = ErrorReply("OUTCOMEUNKNOWN the write may or may not have been applied")
"""An error that is counted but not sent: the server closes the connection instead."""

NO_REPLY: Final = EncodedReply(b"")
"""The reply to a command whose connection is closed instead of answered."""


def encode(reply: Reply, protocol: int) -> list[bytes]:
    """Encode *reply* in RESP version *protocol* (2 or 3). Return a list of pieces, to avoid copying long strings."""
    if isinstance(reply, bytes) and len(reply) <= COPY_BYTES_MAX:
        return [b"$%d\r\n%b\r\n" % (len(reply), reply)]
    if isinstance(reply, EncodedReply):
        return [reply.data]
    if isinstance(reply, int):
        return [b":%d\r\n" % reply]
    pieces: list[bytes] = []
    _encode_into(pieces, reply, protocol)
    return pieces


def _encode_into(pieces: list[bytes], reply: Reply, protocol: int) -> None:
    match reply:
        case EncodedReply():
            pieces.append(reply.data)
        case int():
            pieces.append(b":%d\r\n" % reply)
        case bytes() if len(reply) > COPY_BYTES_MAX:
            pieces += (b"$%d\r\n" % len(reply), reply, b"\r\n")
        case bytes():
            pieces.append(b"$%d\r\n%b\r\n" % (len(reply), reply))
        case None:
            pieces.append(b"_\r\n" if protocol == 3 else b"$-1\r\n")
        case str():
            pieces.append(b"+%b\r\n" % reply.encode("ascii"))
        case ErrorReply():
            message = " ".join(reply.message.splitlines())
            pieces.append(b"-%b\r\n" % message.encode("utf-8", "backslashreplace"))
        case float():
            text = format_double(reply)
            pieces.append(b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))
        case TaggedReply():
            _encode_tagged(pieces, reply, protocol)
        case Mapping():
            pieces.append(b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply)))
            for key, value in paced(reply.items()):
                _encode_into(pieces, key, protocol)
                _encode_into(pieces, value, protocol)
        case _:
            pieces.append(b"*%d\r\n" % len(reply))
            for item in paced(reply):
                _encode_into(pieces, item, protocol)


def _encode_tagged(pieces: list[bytes], reply: TaggedReply, protocol: int) -> None:
    if isinstance(reply, NullArray):
        pieces.append(b"_\r\n" if protocol == 3 else b"*-1\r\n")
    elif isinstance(reply, FailureReply):
        _encode_into(pieces, ErrorReply(reply.value), protocol)
    elif isinstance(reply, PairsReply) and protocol == 2:
        _encode_into(pieces, [item for pair in paced(reply.value) for item in pair], protocol)
    elif isinstance(reply, KeyedReply) and protocol == 3:
        pieces.append(b"%%%d\r\n" % len(reply.value))  # A key may be repeated.
        for item in [part for pair in reply.value for part in pair]:
            _encode_into(pieces, item, protocol)
    elif isinstance(reply, SetReply) and protocol == 3:
        pieces.append(b"~%d\r\n" % len(reply.value))
        for member in paced(reply.value):
            _encode_into(pieces, member, protocol)
    else:
        _encode_into(pieces, reply.value, protocol)
