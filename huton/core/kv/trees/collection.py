"""A collection: the value of a key that holds one or more trees, and the types of collections."""

from __future__ import annotations

from typing import Final

from huton.core.kv.keyspace import ELEMENT_OVERHEAD_BYTES, SUMMARY, TYPE_NAMES, record_length, value_size
from huton.core.kv.trees.pages import Body, Page, PageStore, decode_body, encode_body
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.trees.stream_metadata import StreamMetadata
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateWriter

COLLECTION_TYPES: Final[dict[int, CollectionType[Tree]]] = {}
"""The types of collections by their tags."""


class CollectionType[T: Tree]:
    """A type of collection. Creating the object registers the type.

    Attributes:
        name: the type's name in ``huton.core.kv.keyspace.TYPE_NAMES``.
        tag: the number that marks the type in a key's header.
        tree_classes: the class of each of the collection's trees. At most one is a ``ScoredTree``.
        keeps_empty: whether the key continues to exist without elements.
        element_trees: how many of the trees hold elements. One more tree may follow them, which counts toward the
            collection's size but not its length, and is stored only if it has entries.
    """

    def __init__(self, name: str, first: type[T], *others: type[Tree], keeps_empty: bool = False) -> None:
        self.name = name
        self.tag = TYPE_NAMES.index(name)
        self.tree_classes: tuple[type[Tree], ...] = (first, *others)
        self.keeps_empty = keeps_empty
        self.element_trees = len(self.tree_classes)
        COLLECTION_TYPES[self.tag] = self

    def backup_metadata(self, metadata: bytes, cluster_time: int) -> bytes:
        """Return the form in which a backup made at *cluster_time* holds a collection's *metadata*.

        The clock of a restored cluster starts at 0. A type whose elements contain times must store them relative to an
        offset in its metadata, and override this method to add *cluster_time* to that offset.
        """
        return metadata


class _StreamType(CollectionType[Tree]):
    """A stream has a tree of entries, and a tree of consumer groups (``huton.core.kv.trees.groups``)."""

    def __init__(self) -> None:
        super().__init__("stream", Tree, Tree, keeps_empty=True)
        self.element_trees = 1

    def backup_metadata(self, metadata: bytes, cluster_time: int) -> bytes:
        decoded = StreamMetadata.decode(metadata)
        if decoded.clock_offset_ms:
            decoded.clock_offset_ms += cluster_time // 1_000_000
        return decoded.encode()


HASH: Final = CollectionType("hash", Tree)
LIST: Final = CollectionType("list", Tree)
SET: Final = CollectionType("set", Tree)
SORTED_SET: Final = CollectionType("zset", ScoredTree)
STREAM: Final = _StreamType()


class Collection:
    """The collection with the type *tag* in a key's *record*, or a new and empty one if *record* is None.

    Attributes:
        type: the collection's type.
        trees: its trees.
        store: its records, apart from the key's own.
    """

    def __init__(self, state: StateWriter, meter: WorkMeter, tag: int, record: bytes | None) -> None:
        self.type = COLLECTION_TYPES[tag]
        classes = self.type.tree_classes
        body: Body = (0, 0, 0, [[[], [], [], []] for _ in classes], b"") if record is None else decode_body(record)
        self.store = PageStore(state, body[0], body[1], body[2])
        self._metadata = body[4]
        size = None
        if record is not None and len(body[3]) == 1:
            # The summary saves adding up the entries of the root.
            size = value_size(record) - ELEMENT_OVERHEAD_BYTES * record_length(record) - len(self._metadata)
        self.trees = [tree(self.store, meter, Page(root), size) for tree, root in zip(classes, body[3], strict=False)]
        if len(self.trees) < len(classes):
            self.trees.append(classes[-1](self.store, meter, Page([[], [], [], []]), 0))

    def __len__(self) -> int:
        return sum([len(tree) for tree in self.trees[: self.type.element_trees]])

    def stored_trees(self) -> list[Tree]:
        """Return the trees that the key's record and a backup contain. See ``CollectionType.element_trees``."""
        return self.trees if self.trees[-1] else self.trees[: self.type.element_trees]

    @property
    def metadata(self) -> bytes:
        """A few bytes that the type stores beside its trees, such as a counter. A new collection has none."""
        return self._metadata

    def set_metadata(self, metadata: bytes) -> None:
        """Replace the metadata. This counts as a change, even if the bytes are the same."""
        self._metadata = metadata
        self.store.is_changed = True

    def summary(self) -> bytes:
        """Return the collection's current ``SUMMARY``."""
        length = size = 0
        for tree in self.trees:
            length += len(tree)
            size += tree.size
        size += ELEMENT_OVERHEAD_BYTES * length + len(self._metadata)
        return SUMMARY.pack(length if len(self.trees) == 1 else len(self), size)

    def flush(self) -> bytes:
        """Write the changed pages, and return what the key's record must hold after its header."""
        self.store.flush()
        return self.summary() + encode_body(self.store, [tree.root for tree in self.stored_trees()], self._metadata)
