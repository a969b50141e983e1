"""The state machine behind the session table in these tests."""

from __future__ import annotations

from huton.core.replica.sessions.table import V9_CACHED_RESULTS_BYTES_MAX
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed


class Counter:
    """A state machine that records its commands. ``fail`` fails, ``break`` hits a bug, ``disk`` raises OSError."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        self.commands.append(command)
        state.put(b"last", command)
        match command:
            case b"fail":
                raise CommandFailed("no", "as asked")
            case b"break":
                raise ZeroDivisionError("a bug")
            case b"disk":
                raise OSError("input/output error")
            case b"longer":
                return bytes(V9_CACHED_RESULTS_BYTES_MAX)
            case b"long":
                return bytes(V9_CACHED_RESULTS_BYTES_MAX // 2 + 1)
        return b"%d" % len(self.commands)
