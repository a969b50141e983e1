"""A model of a watcher that keeps a local copy of the keys, as the documentation recommends."""

from __future__ import annotations

from typing import Final

import attr

from huton._runtime.backend.changes import Batch

HISTORY_MAX: Final = 30
"""The number of earlier states that the model keeps for ``rewind``."""


@attr.s(auto_attribs=True)
class WatchModel:
    """One watcher's local copy of the watched keys.

    Attributes:
        name: the watcher's name.
        bucket, prefix: the watched keys.
        known: the value and revision of each key, as received.
        revision: the revision from which the watch resumes.
        complete: whether ``known`` is complete at that revision.
        with_previous: whether the current watch has requested the previous values.
    """

    name: str
    bucket: bytes
    prefix: bytes
    known: dict[bytes, tuple[bytes, int]] = attr.Factory(dict)
    revision: int = 0
    complete: bool = False
    with_previous: bool = False
    _history: list[tuple[int, dict[bytes, tuple[bytes, int]]]] = attr.Factory(list)

    def reset(self) -> None:
        """Forget the revision from which the watch would resume, as if the client had just started."""
        self.revision, self.complete = 0, False

    def rewind(self, revision: int) -> None:
        """Simulate a client that resumes its watch from an old copy of the keys.

        The model saves earlier versions of its copy. This method restores the newest one at or before *revision*.
        """
        kept = [past for past in self._history if past[0] <= revision] or self._history
        if kept:
            self.revision, known = kept[-1]
            self.known, self.complete = dict(known), True

    def apply_batch(self, batch: Batch[bytes]) -> None:
        if batch.reset:
            self.known.clear()
        for change in batch.changes:
            if change.kind == "cleared":
                self.known.clear()
            elif change.value is None:
                self.known.pop(change.key, None)
            else:
                self.known[change.key] = (change.value, change.mod_revision)
        self.revision, self.complete = batch.revision, batch.complete
        if self.complete and self.revision:
            self._history = [*self._history[1 - HISTORY_MAX :], (self.revision, dict(self.known))]
