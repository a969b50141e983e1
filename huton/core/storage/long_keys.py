"""Store state keys that are too long for LMDB, so that they still scan in byte order.

Long keys form a radix tree, whose entries are ordinary records. The key of such a record is called a *slot*:

    slot                                                      holds
    the key's first 501 bytes                                 an entry at the top of the tree
    ``CHILDREN_START``, SHA-256 of a branch's prefix, and     a child of that branch
        up to 448 bytes of the key after that prefix

An entry is a *leaf*, with a whole key and its value, until a second key needs its slot. It then moves below a *branch*,
which holds the prefix that the keys share. A prefix has 501 + 448 n bytes, so a key of 8 KiB is below at most 18
branches, however many keys there are. A leaf names its whole key, so it can be salvaged without its branches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from operator import itemgetter
from struct import Struct
from typing import Final

PLAIN_KEY_BYTES_MAX: Final = 500
"""The longest state key that is stored as it is. LMDB's own limit is 511 bytes."""

TOP_SLOT_BYTES: Final = PLAIN_KEY_BYTES_MAX + 1
STEP_BYTES: Final = 448

CHILDREN_START: Final = b"\0~keys"
CHILDREN_STOP: Final = b"\0~keyt"
"""The slots of all children. The range is part of ``RESERVED_PREFIX``, and follows the replica's records."""

ENTRY_HEAD: Final = Struct(">QH")
"""An entry's number of children, which is 0 in a leaf, and the length of the key or prefix that follows."""

Item = tuple[bytes, bytes]
Change = tuple[bytes, "bytes | None"]
GetStored = Callable[[bytes], "bytes | None"]
ScanStored = Callable[[bytes, bytes], Iterator[Item]]


def get_long(get: GetStored, key: bytes) -> bytes | None:
    """Return the value of the long *key*, or None. *get* must read all slots from the same transaction."""
    entry = _find_path(get, key)[-1][1]
    return entry[ENTRY_HEAD.size + len(key) :] if entry is not None and _unpack(entry) == (0, key) else None


def has_long_key(items: list[Item]) -> bool:
    """Return whether any of the stored *items*, of which there is at least one, stands for long keys."""
    return max(map(len, map(itemgetter(0), items))) > PLAIN_KEY_BYTES_MAX


def stored_ranges(start: bytes, stop: bytes | None) -> list[tuple[bytes, bytes | None]]:
    """Return the ascending ranges with the plain keys and top slots for the state keys in ``start <= key < stop``."""
    start = start[:TOP_SLOT_BYTES]
    if stop is not None:
        stop = stop[: TOP_SLOT_BYTES + 1]
    if start >= CHILDREN_STOP or (stop is not None and stop <= CHILDREN_START):
        return [(start, stop)]
    return [(start, CHILDREN_START), (CHILDREN_STOP, stop)]


def expand_entry(scan: ScanStored, entry: bytes, start: bytes, stop: bytes | None) -> Iterator[Item]:
    """Yield the keys in ``start <= key < stop`` at or below *entry*, with their values, in the direction of *scan*."""
    children, name = _unpack(entry)
    if stop is not None and name >= stop:
        return
    if not children:
        if name >= start:
            yield name, entry[ENTRY_HEAD.size + len(name) :]
    elif name >= start[: len(name)]:
        first = start if start.startswith(name) else name
        last = stop if stop is not None and stop.startswith(name) else name + b"\xff" * STEP_BYTES
        for _, child in scan(_child_slot(name, first), _child_slot(name, last) + b"\0"):
            yield from expand_entry(scan, child, start, stop)


def state_items(stored: Iterable[Item]) -> Iterator[Item]:
    """Yield the state keys and values in any selection of *stored* records, in no particular order."""
    for key, value in stored:
        if len(key) <= PLAIN_KEY_BYTES_MAX and not key.startswith(CHILDREN_START):
            yield key, value
        else:
            children, name = _unpack(value)
            if not children:
                yield name, value[ENTRY_HEAD.size + len(name) :]


def stored_key_bytes(key: bytes) -> int:
    """Return the most bytes that the long *key* adds to the stored records: a leaf and a branch, with their slots."""
    return 2 * (TOP_SLOT_BYTES + ENTRY_HEAD.size + len(key))


def stored_changes(get: GetStored, changes: Iterable[Change]) -> Iterator[Change]:
    """Translate *changes* of state keys to changes of stored records. *get* reads the slots as they were before."""
    editor = _Editor(get)
    for change in changes:
        if len(change[0]) <= PLAIN_KEY_BYTES_MAX:
            yield change
        elif change[1] is None:
            editor.delete(change[0])
        else:
            editor.put(change[0], change[1])
    yield from sorted(editor.changes.items())


class _Editor:
    """Collects the new entry of each changed slot in ``changes``. None empties a slot."""

    def __init__(self, get: GetStored) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        self._get_stored = get

    def put(self, key: bytes, value: bytes) -> None:
        *branches, (slot, entry) = _find_path(self._get, key)
        if entry is None:
            self._count_child(branches, 1)
        elif (other := _unpack(entry)[1]) != key:
            length = TOP_SLOT_BYTES
            while key[length : length + STEP_BYTES] == other[length : length + STEP_BYTES]:
                length += STEP_BYTES
            prefix = key[:length]
            self.changes[slot] = _pack(2, prefix)
            self.changes[_child_slot(prefix, other)] = entry
            slot = _child_slot(prefix, key)
        self.changes[slot] = _pack(0, key) + value

    def delete(self, key: bytes) -> None:
        *branches, (slot, entry) = _find_path(self._get, key)
        if entry is not None and _unpack(entry) == (0, key):
            self.changes[slot] = None
            self._count_child(branches, -1)

    def _count_child(self, branches: list[Change], added: int) -> None:
        """Change the number of children of the last of *branches*, and remove the branches that become empty."""
        for slot, entry in reversed(branches):
            assert entry is not None
            children, prefix = _unpack(entry)
            if children + added:
                self.changes[slot] = _pack(children + added, prefix)
                return
            self.changes[slot] = None

    def _get(self, slot: bytes) -> bytes | None:
        return self.changes[slot] if slot in self.changes else self._get_stored(slot)


def _find_path(get: GetStored, key: bytes) -> list[Change]:
    """Return the slot and entry of each branch above *key*, and last the slot for *key* with whatever it holds."""
    path, slot = [], key[:TOP_SLOT_BYTES]
    while True:
        entry = get(slot)
        path.append((slot, entry))
        if entry is None:
            return path
        children, prefix = _unpack(entry)
        if not (children and key.startswith(prefix)):
            return path
        slot = _child_slot(prefix, key)


def _child_slot(prefix: bytes, key: bytes) -> bytes:
    return _children_prefix(prefix) + key[len(prefix) : len(prefix) + STEP_BYTES]


@lru_cache(maxsize=64)
def _children_prefix(prefix: bytes) -> bytes:
    from hashlib import sha256  # A script that only reads short keys does not need this slow import.

    return CHILDREN_START + sha256(prefix).digest()


def _pack(children: int, name: bytes) -> bytes:
    return ENTRY_HEAD.pack(children, len(name)) + name


def _unpack(entry: bytes) -> tuple[int, bytes]:
    """Return the number of children of *entry*, and its key or prefix."""
    children, length = ENTRY_HEAD.unpack_from(entry)
    return children, entry[ENTRY_HEAD.size : ENTRY_HEAD.size + length]
