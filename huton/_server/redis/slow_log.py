"""The slow commands that one Redis server remembers; see ``huton._server.redis.commands.slowlog``."""

from __future__ import annotations

from collections import deque
from typing import Final

from huton._server.redis.resp import Reply
from huton.core.kv.redis.arguments import to_integer
from huton.errors import InvalidRequest

ENTRIES_MAX: Final = 1_024
"""The highest value of ``slowlog-max-len``. A full log drops its oldest entry."""

_THRESHOLD: Final = b"slowlog-log-slower-than"
_LENGTH: Final = b"slowlog-max-len"
_NEVER_US: Final = 10**15
_RANGES: Final = {_THRESHOLD: (-1, _NEVER_US), _LENGTH: (0, ENTRIES_MAX)}


class SlowLog:
    """A bounded log in memory.

    Attributes:
        settings: the values that CONFIG GET reports. The defaults are those of Redis.
        threshold_ns: a command that takes at least this long belongs in the log.
        entries: the entries as SLOWLOG GET returns them, newest first.
    """

    def __init__(self) -> None:
        self.settings = {_THRESHOLD: 10_000, _LENGTH: 128}
        self.threshold_ns = 1_000 * self.settings[_THRESHOLD]
        self.entries: deque[Reply] = deque(maxlen=self.settings[_LENGTH])
        self._next_id = 0

    def add(self, unix_time_ns: int, duration_ns: int, words: list[bytes], address: str, client_name: bytes) -> None:
        """Add an entry. The caller has shortened *words*, and removed their secrets."""
        self.entries.appendleft(
            [self._next_id, unix_time_ns // 10**9, duration_ns // 1_000, words, address.encode(), client_name]
        )
        self._next_id += 1

    def configure(self, changes: dict[bytes, bytes]) -> None:
        """Apply all *changes* to ``settings``, or raise ``InvalidRequest`` and apply none."""
        settings = dict(self.settings)
        for name, text in changes.items():
            number, (low, high) = to_integer(text), _RANGES[name]
            if number is None or not low <= number <= high:
                raise InvalidRequest(f"{name.decode()} must be an integer from {low} to {high}")
            settings[name] = number
        self.settings = settings
        self.threshold_ns = 1_000 * (_NEVER_US if settings[_THRESHOLD] < 0 else settings[_THRESHOLD])
        self.entries = deque(list(self.entries)[: settings[_LENGTH]], settings[_LENGTH])
