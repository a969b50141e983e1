"""The revision counter across checkpoints, restarts and data version upgrades."""

from __future__ import annotations

import pytest

from huton.core.replica.revisions import Revisions
from huton.core.storage.memory import MemoryState
from huton.errors import CorruptRecord


def restored(changes, *, index, version):
    revisions = Revisions()
    revisions.restore(MemoryState(dict(changes)), index, version)
    return revisions


def test_a_checkpoint_before_the_first_command_holds_the_count() -> None:
    """A leader's first entry has no command, and a full disk triggers a checkpoint even then."""
    first = Revisions()
    first.restore(MemoryState(), 0, 2)

    later = restored(first.pop_dirty_records(), index=3, version=2)

    assert later.allocate(4) == 1


def test_counter_starts_at_the_entry_that_raises_the_version() -> None:
    """Revisions never repeat or decrease."""
    revisions = restored([], index=7, version=1)
    assert revisions.allocate(8) == 8

    revisions.change_version(9, 2)
    assert [revisions.allocate(10), revisions.allocate(10)] == [10, 11]

    assert restored(revisions.pop_dirty_records(), index=10, version=2).allocate(11) == 12


def test_a_state_that_has_lost_the_count_is_refused() -> None:
    """Restarting the counter would reuse revisions."""
    with pytest.raises(CorruptRecord, match="revision counter"):
        restored([], index=7, version=2)
