"""The memory behavior of ``ChangeHistory``. The tests of the watchers cover its contents."""

from __future__ import annotations

import gc

from huton.core.replica.change_history import ChangeHistory


def test_garbage_collector_does_not_visit_the_changes_of_finished_segments() -> None:
    history = ChangeHistory(1 << 20)
    segment = history.newest
    for revision in range(1, 101):
        segment.record(revision, "set", b"bucket", b"%d" % revision, new=b"value", old=None)
    history.start_segment()
    gc.collect()

    containers = [item for item in gc.get_referents(segment) if isinstance(item, (list, tuple)) and item]
    assert [gc.is_tracked(container) for container in containers] == [False]
    assert history.batch(99)[2][0].key == b"100"
