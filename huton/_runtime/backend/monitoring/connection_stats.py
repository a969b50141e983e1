"""Connection and request counters of the Redis and HTTP servers."""

from __future__ import annotations

from typing import Final, Literal

import attrs

RequestKind = Literal["read", "write", "other"]
"""Whether a request reads keys, writes keys, or does neither."""

ERROR_KINDS_MAX: Final = 100
"""The maximum number of distinct error codes that are counted. The servers produce fewer codes than this."""


@attrs.define
class ConnectionStats:
    """The connection and request counters of one server, since it started.

    Attributes:
        connections: open client connections.
        connections_max: the limit on client connections.
        refused: connections that are being rejected because of that limit.
        refused_total: the total number of such connections.
        accepted: the total number of accepted connections.
        wrong_passwords: the total number of wrong passwords.
        requests: completed requests, by kind.
        errors: failed requests, by the error code sent to the client.
    """

    connections: int = 0
    connections_max: int = 0
    refused: int = 0
    refused_total: int = 0
    accepted: int = 0
    wrong_passwords: int = 0
    requests: dict[RequestKind, int] = attrs.field(factory=lambda: {"read": 0, "write": 0, "other": 0})
    errors: dict[str, int] = attrs.field(factory=dict)

    def record_error(self, error: str) -> None:
        """Count a request that failed with *error*, a Redis error prefix or an HTTP status."""
        if error in self.errors or len(self.errors) < ERROR_KINDS_MAX:
            self.errors[error] = self.errors.get(error, 0) + 1
