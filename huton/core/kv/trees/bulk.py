"""Read and build a collection of any size in bounded memory, as backups do.

Both directions treat a collection as one sequence of elements: the entries of its first tree, then those of the next.
"""

from __future__ import annotations

from collections.abc import Iterator

from huton.core.kv.keyspace import record_kind
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees import tree as tree_module
from huton.core.kv.trees.collection import Collection
from huton.core.kv.trees.pages import Page
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateReader, StateWriter

Element = tuple[bytes, bytes]
"""The key and the value of an entry in a tree."""


def open_collection(state: StateReader, record: bytes) -> Collection:
    """Return the collection in a key's *record*, for reading. The object keeps every page that it has read."""
    return Collection(ScratchState(state), WorkMeter(INTEGER_MAX), record_kind(record), record)


def iter_elements(collection: Collection, start: int = 0) -> Iterator[Element]:
    """Yield the elements of *collection* from the index *start* onward."""
    for tree in collection.trees:
        yield from tree.items(start)
        start = max(start - len(tree), 0)


class CollectionBuilder:
    """Builds a new collection from its elements in order. Each record is written once.

    Args:
        state: receives the collection's records, apart from the key's own. It may drop them after each ``add``.
        tag: the tag of the collection's type.
        lengths: the number of elements of each tree.
        metadata: see ``Collection.metadata``.

    Attributes:
        missing: the number of elements that have not been added yet.
    """

    def __init__(self, state: StateWriter, tag: int, lengths: list[int], metadata: bytes) -> None:
        self.missing = sum(lengths)
        self._meter = WorkMeter(INTEGER_MAX)
        self._collection = Collection(state, self._meter, tag, None)
        self._collection.set_metadata(metadata)
        self._store = self._collection.store
        self._lengths = lengths
        self._remaining = list(lengths)
        self._tree = 0
        # The last page on each level of the current tree, starting with the leaf. All other pages are written.
        self._open_pages = [_empty_page()]

    def add(self, key: bytes, value: bytes) -> None:
        """Add the next element."""
        while not self._remaining[self._tree]:
            self._finish_tree()
        self._remaining[self._tree] -= 1
        self.missing -= 1
        leaf = self._page_with_room(0)
        leaf.keys.append(self._store.store_key(key))
        leaf.values.append(self._store.store_value(value))
        if self._lengths[self._tree] > tree_module.PAGE_ENTRIES_MAX:
            self._store.ensure_number()
            self._collection.trees[self._tree]._index(leaf.keys[-1:])

    def finish(self) -> bytes:
        """Return what the key's record must hold after its header. Call this once no element is ``missing``."""
        self._finish_tree()
        return self._collection.flush()

    def _page_with_room(self, level: int) -> Page:
        if level == len(self._open_pages):
            self._open_pages.append(_empty_page())
        elif len(self._open_pages[level].keys) >= tree_module.PAGE_ENTRIES_MAX:
            self._write_page(level)
        return self._open_pages[level]

    def _write_page(self, level: int) -> None:
        """Write the open page of *level*, and add it to its parent."""
        page, self._open_pages[level] = self._open_pages[level], _empty_page()
        id = self._store.write_page(page)
        parent = self._page_with_room(level + 1)
        parent.keys.append(page.keys[0])
        parent.values.append(id)
        parent.counts.append(page.count())
        parent.sizes.append(page.size())

    def _finish_tree(self) -> None:
        level = 0
        while level < len(self._open_pages) - 1:  # Writing a page can add a level.
            self._write_page(level)
            level += 1
        tree_class: type[Tree] = self._collection.type.tree_classes[self._tree]
        self._collection.trees[self._tree] = tree_class(self._store, self._meter, self._open_pages[-1])
        self._tree, self._open_pages = self._tree + 1, [_empty_page()]


def _empty_page() -> Page:
    return Page([[], [], [], []])
