"""Check a collection whose state was salvaged from a corrupt disk, and may therefore lack any record."""

from __future__ import annotations

from huton.kv.trees.collection import Collection
from huton.kv.trees.pages import SCORE_BYTES, Page, PageStore, long_ids
from huton.kv.trees.scored import ScoredTree
from huton.kv.trees.tree import Tree

__all__ = ["repair_collection"]


def repair_collection(collection: Collection) -> bool:
    """Return whether all elements of *collection* are readable, and add any missing records of its member index."""
    return all(_repair_page(collection.store, tree, tree.root) for tree in collection.trees)


def _repair_page(store: PageStore, tree: Tree, page: Page) -> bool:
    state = store.state
    if page.counts:
        # A store keeps the pages that it has read, so a temporary one bounds the memory use.
        children = PageStore(state, store.number)
        return all(
            state.get(store.page_key(id)) is not None and _repair_page(store, tree, children.page(id))
            for id in page.values
        )
    is_indexed = isinstance(tree, ScoredTree) and page is not tree.root
    for key, value in zip(page.keys, page.values, strict=True):
        if any(state.get(store.long_key(id)) is None for id in long_ids(key, value)):
            return False
        if is_indexed and state.get(store.index_key(store.load_key(key)[SCORE_BYTES:])) is None:
            tree._index([key])
    return True
