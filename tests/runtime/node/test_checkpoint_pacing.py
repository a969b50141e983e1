"""Pauses between the batches of a checkpoint."""

from __future__ import annotations

from huton._runtime.node.checkpoint_pacing import BATCH_CHANGES, PacedChanges


def test_paced_changes_pause_between_batches_and_can_be_iterated_twice() -> None:
    """The storage iterates again if it runs out of space on the first attempt."""
    changes, seen, asked = [(b"%d" % number, None) for number in range(2 * BATCH_CHANGES + 1)], [], []
    paced = PacedChanges(changes, lambda: asked.append(len(seen)) or len(asked) == 1)

    for change in paced:
        seen.append(change)  # noqa: PERF402  # the callback reads the length during the loop

    assert asked == [BATCH_CHANGES, 2 * BATCH_CHANGES]
    assert seen == list(paced) == changes
