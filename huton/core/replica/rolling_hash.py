"""A hash of all the changes that a member has applied. It depends on the log alone.

Each entry adds a term for the last value of each record that it wrote, in any order. The hash therefore does not depend
on how the entry was split into batches or slices. Checkpoints store it, so it survives restarts, and a snapshot passes
it on. The formula is part of the data version, because members of different releases compare the results.
"""

from __future__ import annotations

from collections import deque
from struct import Struct
from typing import Final
from zlib import crc32

from huton.core.kv.machine import BATCH_TOTAL_PREFIXES
from huton.core.raft.types import Configuration
from huton.core.statemachine import RESERVED_PREFIX, StateReader
from huton.core.storage.overlay import Overlay
from huton.core.wire.comparison import COMPARISON_SINCE, HASH_MASK

HASH_KEY: Final = RESERVED_PREFIX + b"h"

SAMPLES_MAX: Final = 16
"""A member that lags by more intervals than this is compared once it has caught up."""

EDGE_BYTES: Final = 2_560
HASHED_BYTES: Final = 5_120
"""Of a longer value, the hash covers the length and both edges. With more bytes, ``crc32`` would release the GIL."""

_RECORD: Final = Struct(">QQQ")  # since, index, value
_IS_HASHED: Final = [byte not in BATCH_TOTAL_PREFIXES for byte in range(256)]
_crc32: Final = crc32


class RollingHash:
    """Hashes the changes to *overlay*, while the cluster has several members and has reached ``COMPARISON_SINCE``.

    Args:
        interval_ns: see ``ReplicaConfig.compare_interval_ns``.

    Attributes:
        value: the hash of the entries after ``since``, up to ``index``.
    """

    def __init__(self, overlay: Overlay, interval_ns: int) -> None:
        self.is_active = False
        self.since = self.index = self.value = 0
        self._overlay = overlay
        self._interval_ns = interval_ns
        self._changes: dict[bytes, bytes | None] = {}
        self._samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES_MAX)
        self._sample_at = 0

    def restore(self, base: StateReader, index: int, configuration: Configuration) -> None:
        """Continue from the stored state *base*, which has the entries up to *index*, and *configuration*."""
        self.is_active = False
        self.configure(index, configuration)
        record = base.get(HASH_KEY) if self.is_active else None
        if record is not None:
            since, stored_at, value = _RECORD.unpack(record)
            if stored_at == index:
                self.since, self.value = since, value

    def configure(self, index: int, configuration: Configuration) -> None:
        """Start or stop hashing if the *configuration* in the applied entry *index* requires it."""
        if not self.is_active:
            self.since, self.index, self.value = index, index, 0
            self._samples.clear()
            self._changes.clear()
        self.is_active = configuration.version >= COMPARISON_SINCE and len(configuration.members) > 1
        self._overlay.unhashed = self._changes if self.is_active else None

    def add_entry(self, index: int, cluster_time: int, revision: int) -> None:
        """Add the changes of the entry *index*, which is fully applied and ends at *revision*."""
        total = revision
        for key, value in self._changes.items():
            if not _IS_HASHED[key[0]]:
                continue
            checksum: int
            if value is None:
                checksum = _crc32(key, 1)
            elif len(value) <= HASHED_BYTES:
                checksum = _crc32(value, _crc32(key))
            else:
                checksum = _crc32(value[:EDGE_BYTES] + value[-EDGE_BYTES:], _crc32(key, len(value)))
            total += checksum
        self._changes.clear()
        self.index, self.value = index, (self.value + total * (2 * index + 1)) & HASH_MASK
        if cluster_time >= self._sample_at and self._interval_ns:
            self._sample_at = (cluster_time // self._interval_ns + 1) * self._interval_ns
            self._samples.append((index, self.value))

    def samples(self) -> tuple[tuple[int, int], ...]:
        """Return (index, hash) for the first entry of each recent interval of cluster time, and for the last entry.

        All members choose the same first entries. In an idle cluster, they also have the same last entry.
        """
        return (*self._samples, (self.index, self.value)) if self.is_active else ()

    def records(self) -> list[tuple[bytes, bytes | None]]:
        """Return the state records for a checkpoint at ``index``."""
        if not (self.is_active and self._interval_ns):
            return []
        return [(HASH_KEY, _RECORD.pack(self.since, self.index, self.value))]
