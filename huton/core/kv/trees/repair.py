"""Repair the collections of a state that was salvaged from a corrupt disk, and may therefore lack any record."""

from __future__ import annotations

from itertools import groupby

from huton._util.text import quote_bytes
from huton.core.kv.keyspace import (
    BUCKET_COUNT,
    bucket_key,
    bucket_prefix,
    discard_prefix,
    key_prefix_length,
    record_kind,
    scan_cleared_prefixes,
)
from huton.core.kv.trees.collection import Collection
from huton.core.kv.trees.pages import LAST_NUMBER_KEY, SCORE_BYTES, Page, PageStore, long_ids
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateWriter


def repair_collections(state: StateWriter) -> list[str]:
    """Delete each collection that has lost elements, and all records that no collection refers to."""
    buckets = {bucket_prefix(record, key[1:]): key[1:] for key, record in state.scan(b"b", b"c")}
    prefixes = [prefix for prefix, _ in scan_cleared_prefixes(state) if prefix.startswith(b"c")]
    # The state key of each intact collection, by the prefix of its other records.
    owners: dict[bytes, bytes] = {}
    losses = []
    for state_key, record in state.scan(b"k", b"l"):
        if not record_kind(record):
            continue
        collection = _open(state, record)
        if _repair_collection(collection, {}):
            owners[collection.store.prefix] = state_key
            continue
        state.delete(state_key)
        skip = key_prefix_length(state_key)
        if (bucket := buckets.get(state_key[:skip])) is not None:
            _count_deletion(state, bucket)
            losses.append(
                f"part of the {collection.type.name} {quote_bytes(state_key[skip:])} in the bucket "
                f"{quote_bytes(bucket)} is unreadable: the whole key is lost"
            )
    for prefix, records in groupby(state.scan(b"c\0", b"d"), lambda item: item[0][:9]):
        prefixes.append(prefix)
        if prefix not in owners:
            discard_prefix(state, prefix)
            continue
        used: dict[bytes, None] = {}
        _repair_collection(_open(state, state.get(owners[prefix]) or b""), used)
        for state_key, _ in records:
            if state_key not in used:
                state.delete(state_key)
    for state_key, _ in state.scan(b"h", b"i"):
        state.delete(state_key)  # The detached pages were among the unused records.
    if (prefixes or owners) and state.get(LAST_NUMBER_KEY) is None:
        state.put(LAST_NUMBER_KEY, max([*prefixes, *owners])[1:])
    return losses


def _open(state: StateWriter, record: bytes) -> Collection:
    return Collection(state, WorkMeter(), record_kind(record), record)


def _count_deletion(state: StateWriter, bucket: bytes) -> None:
    record = state.get(bucket_key(bucket)) or b""
    if count := BUCKET_COUNT.unpack_from(record)[0] - 1:
        state.put(bucket_key(bucket), BUCKET_COUNT.pack(count) + record[BUCKET_COUNT.size :])
    else:
        state.delete(bucket_key(bucket))


def _repair_collection(collection: Collection, used: dict[bytes, None]) -> bool:
    """Return whether all elements of *collection* are readable, and add any missing records of its member index.

    Add the state keys of the collection's records to *used*.
    """
    return all(_repair_page(collection.store, tree, tree.root, used) for tree in collection.trees)


def _repair_page(store: PageStore, tree: Tree, page: Page, used: dict[bytes, None]) -> bool:
    def exists(state_key: bytes) -> bool:
        used[state_key] = None
        return store.state.get(state_key) is not None

    if page.counts:
        # A store keeps the pages that it has read, so a temporary one bounds the memory use.
        children = PageStore(store.state, store.number)
        return all(
            exists(store.page_key(id)) and _repair_page(store, tree, children.page(id), used) for id in page.values
        )
    is_indexed = isinstance(tree, ScoredTree) and page is not tree.root
    for key, value in zip(page.keys, page.values, strict=True):
        if not all(exists(store.long_key(id)) for id in long_ids(key, value)):
            return False
        if is_indexed and not exists(store.index_key(store.load_key(key)[SCORE_BYTES:])):
            tree._index([key])
    return True
