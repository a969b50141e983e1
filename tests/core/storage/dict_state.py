"""A minimal dict-backed state for tests."""

from __future__ import annotations

from collections.abc import Iterator

from huton.core.storage.interface import PinnedState

__all__ = ["DictState", "scan_dict"]


class DictState:
    """A ``LiveState`` backed by the dict *items*, which the test may modify directly."""

    def __init__(self, items: dict[bytes, bytes] | None = None) -> None:
        self.items = {} if items is None else items
        self.cluster_time = 0

    def get(self, key: bytes) -> bytes | None:
        return self.items.get(key)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter(scan_dict(self.items, start, stop, reverse))

    def pin(self) -> PinnedState:
        return DictState(dict(self.items))

    def close(self) -> None:
        self.items = {}


def scan_dict(items: dict[bytes, bytes], start: bytes, stop: bytes | None, reverse: bool) -> list[tuple[bytes, bytes]]:
    """Return the keys and values in the range."""
    found = [(key, value) for key, value in items.items() if key >= start and (stop is None or key < stop)]
    return sorted(found, reverse=reverse)
