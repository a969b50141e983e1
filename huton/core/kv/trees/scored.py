"""A tree that is ordered by score and member, and can also be searched by member alone.

Each key is a score of ``SCORE_BYTES`` bytes, followed by a member. Once the tree has more than one page, each member
also has a record with its score: the *member index*. See ``huton.core.kv.trees.pages``.

A long range removal leaves its members in the index until ``Sweep`` commands reach them. It also starts a new epoch,
and a record from an earlier epoch is valid only if the tree confirms it.
"""

from __future__ import annotations

from collections.abc import Iterator

from huton.core.kv.trees.pages import INLINE_BYTES_MAX, SCORE_BYTES, index_epoch, key_length
from huton.core.kv.trees.tree import Tree


class ScoredTree(Tree):
    """A ``Tree`` whose keys are ``score + member``. The caller must keep each member unique, as ``set_score`` does.

    A score is any ``SCORE_BYTES`` bytes, and scores are ordered as bytes. All methods of ``Tree`` maintain the index.
    """

    def score(self, member: bytes) -> bytes | None:
        """Return the score of *member*, or None if the tree does not contain it."""
        if not self.root.counts:
            length = SCORE_BYTES + len(member)
            self._meter.spend(len(self.root.keys))
            for stored in self.root.keys:
                if key_length(stored) == length and self._store.load_key(stored).endswith(member):
                    return stored[:SCORE_BYTES]
            return None
        record = self._store.state.get(self._store.index_key(member))
        return record[:SCORE_BYTES] if record is not None and self._is_valid(member, record) else None

    def set_score(self, member: bytes, score: bytes, old_score: bytes | None) -> None:
        """Give *member* the *score*. *old_score* must be the result of ``score(member)``."""
        if score != old_score:
            if old_score is not None:
                self.remove(old_score + member)
            self.put(score + member)

    def scan_members(self, position: bytes, count: int) -> tuple[bytes | None, list[tuple[bytes, bytes]]]:
        """Examine about *count* members from *position* onward, in an order that does not depend on their scores.

        Start at ``b""``. A tree of one page returns all its members at once.

        Returns:
            The next position, or None at the end; and the (member, score) pairs.
        """
        if not self.root.counts:
            return None, [(key[SCORE_BYTES:], key[:SCORE_BYTES]) for key in self.keys()]
        found: list[tuple[bytes, bytes]] = []
        for name, member, record in self._index_records(position):
            if count <= 0:
                return name, found
            count -= 1 + len(member) // 1024
            if self._is_valid(member, record):
                found.append((member, record[:SCORE_BYTES]))
        return None, found

    def _index_records(self, position: bytes) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield the position, the member and the value of each record in the index, from *position* onward."""
        prefix = self._store.prefix
        start = min(max(position[:200], b"m"), b"o")
        for state_key, record in self._store.state.scan(prefix + start, prefix + b"o"):
            name = state_key[len(prefix) :]
            yield name, name[1:] if name.startswith(b"m") else record[SCORE_BYTES + 8 :], record

    def _is_valid(self, member: bytes, record: bytes) -> bool:
        return index_epoch(record) == self._store.epoch or record[:SCORE_BYTES] + member in self

    def _is_scored(self) -> bool:
        return True

    def _index(self, stored_keys: list[bytes]) -> None:
        store = self._store
        epoch = store.epoch.to_bytes(8, "big")
        for stored in stored_keys:
            member = store.load_key(stored)[SCORE_BYTES:]
            state_key = store.index_key(member)
            store.state.put(
                state_key, stored[:SCORE_BYTES] + epoch + (member if len(member) > INLINE_BYTES_MAX else b"")
            )

    def _unindex(self, stored_keys: list[bytes]) -> None:
        for stored in stored_keys:
            self._store.state.delete(self._store.index_key(self._store.load_key(stored)[SCORE_BYTES:]))
