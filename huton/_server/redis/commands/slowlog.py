"""The Redis command SLOWLOG, and what its entries may show of a command."""

from __future__ import annotations

from typing import Final

from huton._server.redis.command_spec import ADMIN, COMMANDS, SERVER, LocalCommand
from huton._server.redis.commands.connection import unknown_subcommand
from huton._server.redis.resp import OK, Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.redis.arguments import parse_at_least

WORDS_MAX: Final = 32
WORD_BYTES_MAX: Final = 128

_SHOWS_FIRST_ARGUMENT: Final = frozenset(
    b"BITOP CLIENT COMMAND CONFIG EVALSHA EVALSHA_RO PUBSUB SCRIPT SENTINEL SLOWLOG XGROUP XINFO".split()
)
"""The commands whose first argument is a subcommand or a script's digest."""


@SERVER.register(b"SLOWLOG", LocalCommand, -2, "Read or reset this node's log of slow commands", ADMIN)
def slowlog(session: RedisSession, command: Command) -> Reply:
    """Handle ``SLOWLOG GET [count]``, ``SLOWLOG LEN`` and ``SLOWLOG RESET``."""
    entries = session.server.slow_log.entries
    match command[1].upper(), len(command):
        case b"GET", 2 | 3:
            count = parse_at_least(command[2], -1, "count should be greater than or equal to -1") if command[2:] else 10
            return list(entries)[: None if count < 0 else count]
        case b"LEN", 2:
            return len(entries)
        case b"RESET", 2:
            entries.clear()
            return OK
    return unknown_subcommand(command, "GET, LEN and RESET")


def record_if_slow(session: RedisSession, command: Command, batch_size: int = 1) -> None:
    """Log the valid *command*, which began at ``session.active_ns`` and has just ended, if it was slow.

    Pipelined commands that ran as one batch share the entry of the first.
    """
    server = session.server
    duration_ns = server.clock.now() - session.active_ns
    if duration_ns >= server.slow_log.threshold_ns:
        words = _redact(command)
        if batch_size > 1:
            words.append(b"... (%d more commands)" % (batch_size - 1))
        server.slow_log.add(server.clock.utc(), duration_ns, words, session.addresses[0], session.name)


def _redact(command: Command) -> list[bytes]:
    """Return the command with only its name, subcommand and keys. Any other argument may be a secret."""
    name = command[0].upper()
    first, last, step = COMMANDS[name].keys
    keys = range(first, (last + len(command) if last < 0 else last) + 1, step or 1)
    head = 2 if name in _SHOWS_FIRST_ARGUMENT else 1
    kept = command if len(command) <= WORDS_MAX else command[: WORDS_MAX - 1]
    words = [_shorten(word) if at < head or at in keys else b"(redacted)" for at, word in enumerate(kept)]
    if len(kept) < len(command):
        words.append(b"... (%d more arguments)" % (len(command) - len(kept)))
    return words


def _shorten(word: bytes) -> bytes:
    excess = len(word) - WORD_BYTES_MAX
    return b"%b... (%d more bytes)" % (word[:WORD_BYTES_MAX], excess) if excess > 0 else word
