"""``simulate(twice=True)`` names the first call in which two runs of a seed differ."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from itertools import count
from typing import Any
from uuid import uuid4

import pytest

from huton.testing import SyncCluster, TestFailed, simulate


@pytest.mark.parametrize(
    ("action", "message"),
    [
        (lambda bucket, run: bucket.get(f"k{run}"), r"on n1 .*test_comparison.py:\d+ .*get\('k0'\)\n.*get\('k1'\)"),
        (lambda bucket, run: bucket.set("k", b"x" * 999 + b"%d" % run + b"x" * 999), r"\.py:\d+ .*set\('k'"),
        (lambda bucket, run: run and bucket.get("extra"), r"second run .*get\('extra'\)"),
        (lambda bucket, run: 1 / (1 - run), "only the second one failed"),
    ],
)
def test_state_that_survives_a_run_is_reported(action: Callable[[Any, int], object], message: str) -> None:
    """The runs differ in a key, deep inside a value, in the number of calls, or only in their result."""
    runs = count()

    @simulate(seeds=[7], faults="", nodes=1, twice=True)
    def test(cluster: SyncCluster) -> None:
        cluster.start(lambda node: action(node.bucket("b"), next(runs)))
        cluster.finished()

    with pytest.raises(TestFailed, match=f"(?s)two runs of seed 7 differ.*{message}"):
        test()


@pytest.mark.slow
@simulate(seeds=8, faults="all", twice=True)
def test_deterministic_program_passes(cluster: SyncCluster) -> None:
    """The seed determines clocks, random values and process ids."""

    def work(node: Any) -> None:
        with node.lock("l"):
            node.bucket("b").set(uuid4().hex, f"{time.time()} {os.getpid()}".encode())

    cluster.start(work, on=("n1", "n2"))
    cluster.sleep(0.5)
