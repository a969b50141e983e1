"""``cluster.sometimes`` fails a search in which its condition never held."""

from __future__ import annotations

import time
from itertools import count
from typing import Any

import pytest
import trio

from huton import InvalidRequest
from huton.testing import SyncCluster, TestFailed, open_cluster, simulate


def test_search_names_the_conditions_that_never_held(monkeypatch: pytest.MonkeyPatch) -> None:
    """One true value in one run is enough. A run that reproduces a failure is exempt."""
    runs = count()

    @simulate(seeds=3, faults="", nodes=1)
    def test(cluster: SyncCluster) -> None:
        cluster.sometimes("rare", next(runs) == 1)
        cluster.sometimes("rare", 0)
        cluster.sometimes("value", [])
        cluster.sometimes("function", lambda: False)

    with pytest.raises(TestFailed, match="3 runs passed, but 'value' and 'function' never held"):
        test()
    monkeypatch.setenv("HUTON_SEED", "2")
    test()


def test_function_is_called_after_every_step() -> None:
    """It sees a state that is gone when the run ends."""
    busy = []

    def work() -> None:
        busy.append(1)
        time.sleep(0.1)
        busy.pop()

    def run() -> None:
        with open_cluster() as cluster:
            cluster.sometimes("three overlap", lambda: len(busy) == 3)
            cluster.sometimes("four overlap", lambda: len(busy) == 4)
            cluster.start_main(work)
            cluster.finished()

    with pytest.raises(TestFailed, match=r"^'four overlap' never held"):
        run()


@pytest.mark.parametrize(
    ("name", "condition"), [(True, "swapped"), ("a", trio.sleep_forever), ("a", len), ("a", (each for each in ()))]
)
def test_invalid_condition_is_rejected(name: Any, condition: object) -> None:
    """Each of these would otherwise count as true."""
    with pytest.raises(InvalidRequest), open_cluster(nodes=1) as cluster:
        cluster.sometimes(name, condition)
