"""Read a key range in pages whose memory use is bounded even if the values are large."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attrs

from huton._runtime.backend.submit import ReadWriteBackend, linearizable_state
from huton.core.kv.commands import check_range
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import record_kind, scan_range, to_key_value

if TYPE_CHECKING:
    from huton._server.common.reply_budget import ReplyLimiter


PAGE_BYTES_MAX: Final = 4 << 20
"""A page of scan results ends early once its keys and values reach this total size."""


@attrs.frozen(kw_only=True)
class KeyRange:
    """The keys that start with ``prefix`` and satisfy ``start <= key < stop``.

    Attributes:
        reverse: iterate from the last key to the first.
        strings_only: skip the keys that hold collections.
    """

    prefix: bytes = b""
    start: bytes | None = None
    stop: bytes | None = None
    reverse: bool = False
    strings_only: bool = False

    def after(self, key: bytes) -> KeyRange:
        """Return the part of this range that follows *key* in iteration order."""
        if self.reverse:
            return self if self.stop is not None and self.stop <= key else attrs.evolve(self, stop=key)
        return self if self.start is not None and self.start > key else attrs.evolve(self, start=key + b"\0")


@attrs.frozen
class ScanPage:
    """One page of a scan, in iteration order.

    Attributes:
        has_more: whether more entries follow. If true, ``entries`` is not empty.
    """

    entries: list[KeyValue]
    has_more: bool


async def read_page(
    backend: ReadWriteBackend,
    bucket: bytes,
    key_range: KeyRange,
    limit: int,
    reply_budget: ReplyLimiter,
    *,
    local: bool = False,
) -> ScanPage:
    """Read one consistent page of at most *limit* (1 or more) entries and roughly ``PAGE_BYTES_MAX`` bytes.

    Args:
        reply_budget: a large page waits until this budget has space.
        local: read this node's copy, which may be stale, instead of making a linearizable read.

    Raises:
        InvalidRequest: a bound of the range is too long.
        NoLeader, Overloaded: the read cannot be served.
    """
    check_range(key_range.prefix, key_range.start, key_range.stop, limit)
    if not local:
        await linearizable_state(backend)  # After this, the local state is recent enough.
    await reply_budget.wait_turn()
    page = _read(backend, bucket, key_range, limit)
    while reply_budget.must_wait(page.entries):
        del page
        await reply_budget.wait_for_space()
        page = _read(backend, bucket, key_range, limit)
    return page


def _read(backend: ReadWriteBackend, bucket: bytes, keys: KeyRange, limit: int) -> ScanPage:
    state = backend.state()
    now, size = max(backend.cluster_time, state.cluster_time), 0
    entries: list[KeyValue] = []
    for key, record in scan_range(state, bucket, keys.prefix, keys.start, keys.stop, reverse=keys.reverse):
        if keys.strings_only and record_kind(record):
            continue
        if len(entries) == limit or size >= PAGE_BYTES_MAX:
            return ScanPage(entries, True)
        entries.append(to_key_value(key, record, now))
        size += len(key) + len(record)
    return ScanPage(entries, False)
