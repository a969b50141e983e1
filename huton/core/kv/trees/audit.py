"""Check all collections of a state for leaked records, missing records and broken invariants. This reads everything."""

from __future__ import annotations

from huton.core.kv.keyspace import (
    ELEMENT_OVERHEAD_BYTES,
    HAS_CLEARED_KEY,
    record_kind,
    record_length,
    scan_cleared_prefixes,
    value_size,
)
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.collection import LIST, STREAM, Collection
from huton.core.kv.trees.groups import Groups
from huton.core.kv.trees.pages import (
    LAST_NUMBER_KEY,
    SCORE_BYTES,
    Page,
    PageStore,
    decode_detached,
    index_epoch,
    long_ids,
)
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateReader


def audit_collections(reader: StateReader) -> list[str]:
    """Return a description of each defect in the collections of *reader*. A sound state has none.

    A record is leaked if it belongs to no key, and no ``Sweep`` command will delete it.
    """
    if next(reader.scan(b"c", b"d"), None) is None:
        return []  # The first collection creates ``LAST_NUMBER_KEY``.
    audit = _Audit(reader)
    for state_key, record in reader.scan(b"k", b"l"):
        if record_kind(record):
            audit.check_collection(state_key, record)
    audit.check_garbage()
    return audit.problems


class _Audit:
    def __init__(self, reader: StateReader) -> None:
        self.problems: list[str] = []
        self._state = ScratchState(reader)
        self._stored = {key: value for key, value in reader.scan(b"c", b"d") if key != LAST_NUMBER_KEY}
        self._unclaimed = dict.fromkeys(self._stored)
        self._discarded = [prefix for prefix, _ in scan_cleared_prefixes(reader)]
        self._owners: dict[bytes, bytes] = {}

    def check_collection(self, state_key: bytes, record: bytes) -> None:
        collection = Collection(self._state, WorkMeter(), record_kind(record), record)
        store, problems = collection.store, len(self.problems)
        if store.number and (
            self._owners.setdefault(store.prefix, state_key) != state_key or store.prefix in self._discarded
        ):
            self.problems.append(f"{state_key!r} uses the number of another or of a deleted collection")
        for tree in collection.trees:
            keys: list[bytes] = []
            self._walk(store, tree.root, keys)
            if len(self.problems) > problems:
                return
            # Trees whose keys are all empty are ordered by position.
            if (collection.type is not LIST and any(keys)) and keys != sorted(dict.fromkeys(keys)):
                self.problems.append(f"the keys of {state_key!r} are out of order")
            if len(tree.root.counts) == 1:
                self.problems.append(f"the root of {state_key!r} has only one child")
            if isinstance(tree, ScoredTree) and tree.root.counts:
                for key in keys:
                    index_key = store.index_key(key[SCORE_BYTES:])
                    if self._claim(index_key) and self._stored[index_key][:SCORE_BYTES] != key[:SCORE_BYTES]:
                        self.problems.append(f"the index record {index_key!r} has the wrong score")
        if collection.type is STREAM and not Groups(collection.trees[1]).is_consistent():
            self.problems.append(f"the consumer groups of {state_key!r} do not match their indexes")
        length = len(collection)
        size = sum([tree.root.size() + ELEMENT_OVERHEAD_BYTES * len(tree) for tree in collection.trees])
        if (record_length(record), value_size(record)) != (length, size + len(collection.metadata)):
            self.problems.append(f"the summary of {state_key!r} is wrong")
        if not length and not collection.type.keeps_empty:
            self.problems.append(f"{state_key!r} is empty")

    def check_garbage(self) -> None:
        """Claim the records that ``Sweep`` commands will delete, and report all that are left."""
        detached = list(self._state.scan(b"h", b"i"))
        if (detached or self._discarded) and self._state.get(HAS_CLEARED_KEY) is None:
            self.problems.append("records are waiting for a sweep, but none is scheduled")
        for state_key, record in detached:
            store, is_scored, ids = decode_detached(self._state, state_key, record)
            if store.prefix in self._discarded or store.page_key(ids[-1]) not in self._stored:
                continue
            keys: list[bytes] = []
            for id in ids:
                if self._claim(store.page_key(id)):
                    self._walk(store, store.page(id), keys)
            for key in keys if is_scored else ():
                index_key = store.index_key(key[SCORE_BYTES:])
                if index_key in self._stored and index_epoch(self._stored[index_key]) <= store.epoch:
                    self._unclaimed.pop(index_key, None)
        discarded = dict.fromkeys(self._discarded)
        self.problems += [f"the record {key!r} is leaked" for key in self._unclaimed if key[:9] not in discarded]

    def _walk(self, store: PageStore, page: Page, keys: list[bytes]) -> int:
        """Claim the records under *page*, append its keys to *keys*, and return its height."""
        if not page.counts:
            for key, value in zip(page.keys, page.values, strict=True):
                claimed = [self._claim(store.long_key(id)) for id in long_ids(key, value)]
                keys.append(store.load_key(key) if all(claimed) else key)
            return 0
        heights = []
        for key, id, count, size in zip(page.keys, page.values, page.counts, page.sizes, strict=True):
            if self._claim(store.page_key(id)):
                child = store.page(id)
                if (child.keys[:1], child.count(), child.size()) != ([key], count, size):
                    self.problems.append(f"the page {store.page_key(id)!r} does not match its parent's entry")
                heights.append(self._walk(store, child, keys))
        if heights and min(heights) != max(heights):
            self.problems.append(f"the leaves of collection {store.number} are at different depths")
        return max(heights, default=0) + 1

    def _claim(self, state_key: bytes) -> bool:
        """Note that a page refers to *state_key*, and return whether that record exists."""
        if state_key not in self._stored:
            self.problems.append(f"the record {state_key!r} is missing")
            return False
        if state_key not in self._unclaimed:
            self.problems.append(f"the record {state_key!r} is used twice")
        self._unclaimed.pop(state_key, None)
        return True
