"""Watch clients, and the checks on the changes that they receive."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from huton._runtime.backend.changes import Batch
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton.core.replica.change_history import ChangeHistory
from huton.sim.options import MS, WorkloadOptions
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule
from tests.sim.worlds import calm_schedule, with_faults


def schedule_with_watchers(recent_bytes_max: int = 1_000) -> Schedule:
    workload = WorkloadOptions(clients=3, keys=5, think_ns=60 * MS, ttl_ns=200 * MS, traders=1, watchers=4)
    return calm_schedule(workload=workload, data_version=5, build_version=5, recent_bytes_max=recent_bytes_max)


@pytest.mark.slow
@pytest.mark.parametrize("recent_bytes_max", [1_000, 32 << 20])
def test_watchers_receive_all_changes(recent_bytes_max: int) -> None:
    """This also holds when members crash and lose their change history."""
    schedule = with_faults(
        schedule_with_watchers(recent_bytes_max),
        '{"id": "f1", "do": "crash", "at": "1s", "every": "700ms", "node": "$leader", "for": "100ms"}',
        '{"id": "f2", "do": "isolate", "at": "2s", "node": "n1", "for": "1s"}',
    )
    assert simulate(schedule).failure is None


@pytest.mark.slow
def test_dropped_change_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = ChangeHistory.keys

    def keep_some_back(recent: ChangeHistory, start: int, end: int) -> Iterator[tuple[int, int, bytes, bytes]]:
        return (change for change in keys(recent, start, end) if change[1] % 10)

    monkeypatch.setattr(ChangeHistory, "keys", keep_some_back)
    assert simulate(schedule_with_watchers()).check in ("watched-whole", "watched-to-the-end")


@pytest.mark.slow
def test_stalled_watch_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    take = WatchCursor.next_batch

    def take_early(feed: WatchCursor) -> Batch[bytes] | None:
        return take(feed) if feed._watchers.revision < 50 else None

    monkeypatch.setattr(WatchCursor, "next_batch", take_early)
    assert simulate(schedule_with_watchers()).check == "watched-to-the-end"
