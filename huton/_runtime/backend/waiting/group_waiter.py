"""A consumer's place among the consumers of its group that wait on one node for the entries of streams."""

from __future__ import annotations

from typing import Final

from huton._runtime.backend.submit import WatchBackend
from huton._runtime.backend.waiting.waiters import WAITED_KEYS_MAX, Waiter
from huton.core.kv.keyspace import get_record, record_kind
from huton.core.kv.limits import INTEGER_MAX, check_key
from huton.core.kv.trees.bulk import open_collection
from huton.core.kv.trees.collection import STREAM, Collection
from huton.core.kv.trees.groups import Group, Groups
from huton.core.kv.trees.stream_metadata import StreamMetadata
from huton.core.kv.values.streams import ReadRequest

SEEN_INTERVAL_MS: Final = 10_000
"""A blocking read that finds nothing updates its consumer's idle time at most this often, because that is a write."""


class GroupWaiter(Waiter):
    """Gives its caller a turn when the local copy has entries for *request* that no earlier waiter is about to read.

    If the group is gone, every waiter gets a turn, so that its attempt reports the error.
    """

    def __init__(self, backend: WatchBackend, bucket: bytes, request: ReadRequest) -> None:
        super().__init__(backend, bucket, request.keys, request.group)
        self._request = request
        self.has_read = True  # The caller has passed a read barrier or made a write.

    def _count(self, key: bytes) -> int:
        found = _find_group(self._backend, self._bucket, key, self._request.group)
        return INTEGER_MAX if found is None else -(-_undelivered(*found) // (self._request.count or INTEGER_MAX))


def needs_write(backend: WatchBackend, bucket: bytes, request: ReadRequest) -> bool:
    """Return whether, on the local copy, the XREADGROUP *request* would reply at once or must record its consumer."""
    if len(request.keys) > WAITED_KEYS_MAX:
        return True  # It cannot wait, and only the write runs in slices.
    for key, id in zip(request.keys, request.ids, strict=True):
        found = _find_group(backend, bucket, check_key(key), request.group)
        if found is None or id != b">" or _undelivered(*found):
            return True
        stream, group = found
        consumer = group.consumer(request.consumer)
        now = backend.cluster_time // 1_000_000 + StreamMetadata.decode(stream.metadata).clock_offset_ms
        if consumer is None or now - consumer.seen_at >= SEEN_INTERVAL_MS:
            return True
    return False


def _find_group(backend: WatchBackend, bucket: bytes, key: bytes, name: bytes) -> tuple[Collection, Group] | None:
    state = backend.state()
    record = get_record(state, bucket, key)
    if record is None or record_kind(record) != STREAM.tag:
        return None
    stream = open_collection(state, record)
    group = Groups(stream.trees[1]).get(name)
    return None if group is None else (stream, group)


def _undelivered(stream: Collection, group: Group) -> int:
    return len(stream) - stream.trees[0].rank(group.last_id + b"\0")
