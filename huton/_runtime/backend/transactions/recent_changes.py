"""Decide whether a TTL that a transaction has just read belongs to the state of its other reads.

A change of only a TTL keeps the key's revision, so the entry does not show whether its TTL is newer than the read
point. The node's list of changed keys does.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from huton.core.kv.limits import V9_KEYS_MAX
from huton.core.kv.queries import ChangesQuery, Query, ReadPoint

type _Steps = Generator[tuple[Query[Any], int], Any]  # Any: see ``transaction_buffer.Steps``


class RecentChanges:
    """The keys that have changed since a point at which all reads of a transaction were valid.

    Attributes:
        through: the point up to which the changes are known. Each change is fetched only once.
    """

    def __init__(self) -> None:
        self.through: ReadPoint = (0, 0)
        self._keys: set[tuple[bytes, bytes]] = set()

    def check(
        self, bucket: bytes, key: bytes, revision: int, limit: int, revalidate: Callable[[ReadPoint], _Steps]
    ) -> _Steps:
        """Call *revalidate* if *key*, which was read at *revision*, or more than *limit* keys may have changed."""
        query = ChangesQuery(*self.through, min(limit, V9_KEYS_MAX))
        latest, cluster_time, changed = yield query, max(revision, self.through[0])
        self._keys.update(changed or ())
        if changed is None or (bucket, key) in self._keys or len(self._keys) > limit:
            yield from revalidate((latest, cluster_time))
            self._keys.clear()
        self.through = latest, cluster_time
