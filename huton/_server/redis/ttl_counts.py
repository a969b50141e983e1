"""Count the keys with a TTL in each Redis database, for INFO. The state has no such counter, only the expiry index."""

from __future__ import annotations

from itertools import islice
from typing import Final

from huton._runtime.backend.submit import ReadWriteBackend
from huton._server.redis.deliveries import CallLater
from huton.core.kv.keyspace import bucket_key, bucket_prefix, scan_expiries
from huton.core.kv.ttl import unpack_time
from huton.core.statemachine import StateReader
from huton.errors import HutonError

DATABASES: Final = 16
"""The number of Redis databases that clients expect.

huton maps each database number to a bucket (a key namespace), and also allows buckets with any other name.
"""

DATABASE_BUCKETS: Final = tuple([b"%d" % number for number in range(DATABASES)])

STEP_ENTRIES: int = 5_000
"""How many entries of the expiry index are counted at a time."""

STEP_INTERVAL_NS: Final = 50_000_000


class TtlCounts:
    """Counts a short index at once. A longer one is counted in the background, and the last full count is reported."""

    def __init__(self, backend: ReadWriteBackend, call_later: CallLater) -> None:
        self._backend = backend
        self._call_later = call_later
        # By a bucket's prefix, which clearing changes: the number of TTLs, and the sum of their expiry times.
        self._reported: dict[bytes, tuple[int, int]] = {}
        self._counted: dict[bytes, tuple[int, int]] = {}
        self._position = b""  # Empty unless a count is running.

    def refresh(self) -> None:
        """Start a new count, unless one is running."""
        if not self._position:
            self._counted = {}
            self._step()

    def get(self, state: StateReader, bucket: bytes) -> tuple[int, int]:
        """Return the number of keys with a TTL in *bucket*, and their average TTL in milliseconds."""
        prefix = _prefix_of(state, bucket)
        count, total = max(self._reported.get(prefix, (0, 0)), self._counted.get(prefix, (0, 0)))
        return count, max(0, total // count - self._backend.cluster_time) // 1_000_000 if count else 0

    def _step(self) -> None:
        start, self._position = self._position, b""
        try:
            state = self._backend.state()
            prefixes = {name: _prefix_of(state, name) for name in DATABASE_BUCKETS}
            entries = list(islice(scan_expiries(state, start), STEP_ENTRIES + 1))
        except HutonError:  # The node has no cluster, is closing, or has a damaged record.
            return
        for entry, bucket in entries[:STEP_ENTRIES]:
            # The entries of a cleared bucket stay for a while, and have its old prefix.
            if bucket in prefixes and entry.startswith(prefix := prefixes[bucket], 8):
                count, total = self._counted.get(prefix, (0, 0))
                self._counted[prefix] = count + 1, total + unpack_time(int.from_bytes(entry[:8], "big"))
        if len(entries) > STEP_ENTRIES:
            self._call_later(STEP_INTERVAL_NS, self._step)
            self._position = entries[-1][0]
        else:
            self._reported = self._counted


def _prefix_of(state: StateReader, bucket: bytes) -> bytes:
    return bucket_prefix(state.get_cached(bucket_key(bucket)), bucket)
