"""Rate-limit warnings about clients and peers to one line per minute for each kind and address.

    warnings = RateLimitedLog(log.warning)
    warnings.add(now, "wrong password", "10.0.0.7")     # wrong password from 10.0.0.7
    warnings.add(now, "wrong password", "10.0.0.7")     # suppressed
    warnings.timeout(warnings.deadline())               # wrong password from 10.0.0.7, 1 more in the last minute

Misbehaving clients therefore cannot fill the log or memory, at any rate and from any number of addresses. This module
has no clock: the owner calls ``timeout`` at ``deadline()``. A new warning never adds a deadline less than 1 minute
away.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from huton._util.text import escape_controls

MINUTE_NS: Final = 60_000_000_000
"""How long repeated warnings with the same kind and address are suppressed."""

ADDRESSES_MAX: Final = 128
"""The maximum number of (warning kind, client address) pairs that are rate-limited separately in one minute.

Warnings from further addresses are counted together, under the address ``OTHER_ADDRESSES``.
"""

WRONG_PASSWORD: Final = "wrong password"  # noqa: S105  # not a password
WRONG_TOKEN: Final = "wrong token"  # noqa: S105  # not a password
"""The kind of warning that is logged when a client sends a wrong token.

The node's status reports how many ``WRONG_TOKEN`` and ``WRONG_PASSWORD`` warnings there have been.
"""

OTHER_ADDRESSES: Final = "other addresses"

DETAIL_CHARS_MAX: Final = 300
"""A warning's detail text, which may come from the client, is truncated to this length."""


@attrs.define
class _Window:
    """The period after a warning is logged, during which repeats of that warning are counted instead of logged.

    Attributes:
        until: when the warning may be logged again.
        suppressed: the number of repeats since the warning was logged.
        detail: the detail text of the latest repeat.
    """

    until: int
    suppressed: int = 0
    detail: str = ""


class RateLimitedLog:
    """A rate-limited log of warnings about clients and peers.

    Args:
        emit: called with each line to log.

    Attributes:
        counts: the total number of warnings of each kind, including suppressed ones.
    """

    def __init__(self, emit: Callable[[str], object]) -> None:
        self.counts: dict[str, int] = {}
        self._emit = emit
        # The periods during which repeated warnings are suppressed, by warning kind and address. An item is reinserted
        # when its warning is logged, so the first item ends soonest.
        self._windows: dict[tuple[str, str], _Window] = {}

    def add(self, now: int, kind: str, address: str, detail: str = "") -> None:
        """Count a warning, and log it unless the same kind and address were logged in the last minute.

        Args:
            now: monotonic time in nanoseconds.
            kind: the kind of warning, from a small fixed set of strings.
            address: the client's host. Omit the port, which differs for each connection.
            detail: additional text, which may come from the client.
        """
        self.timeout(now)
        self.counts[kind] = self.counts.get(kind, 0) + 1
        if (kind, address) not in self._windows and len(self._windows) >= ADDRESSES_MAX:
            address = OTHER_ADDRESSES
        window = self._windows.get((kind, address))
        if window is None:
            self._windows[kind, address] = _Window(now + MINUTE_NS)
            self._emit(_format_line(kind, address, detail))
        else:
            window.suppressed += 1
            window.detail = detail[:DETAIL_CHARS_MAX]

    def deadline(self) -> int | None:
        """Return when ``timeout`` must be called next, or None if no warning is being rate-limited."""
        return next(iter(self._windows.values())).until if self._windows else None

    def timeout(self, now: int) -> None:
        """End the one-minute suppression windows that have expired, and log how many warnings each one suppressed."""
        while self._windows:
            key = next(iter(self._windows))
            if self._windows[key].until > now:
                return
            window = self._windows.pop(key)
            if window.suppressed:
                self._windows[key] = _Window(now + MINUTE_NS)
                kind, address = key
                self._emit(_format_line(kind, f"{address}, {window.suppressed} more in the last minute", window.detail))


def _format_line(kind: str, address: str, detail: str) -> str:
    """Format a warning as a single line, escaping any control characters from the client."""
    return escape_controls(
        f"{kind} from {address}: {detail[:DETAIL_CHARS_MAX]}" if detail else f"{kind} from {address}"
    )
