"""The simulator finds common bugs and passes their fixes. ``nox -s tests -- mistakes`` tries many more seeds."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from huton.testing import Cluster
from huton.testing.search.seed_search import SeedSearch
from tests.testing.mistakes import MISTAKES, Mistake, find_failure, is_found

PAGE = Path(__file__).parents[2] / "docs/guide/testing.md"


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES, ids=[mistake.name for mistake in MISTAKES])
def test_buggy_program_fails_and_corrected_program_passes(mistake: Mistake) -> None:
    # The first seed is enough, unless the cluster's behaviour for that seed has changed.
    assert find_failure(mistake, "wrong", range(mistake.seed, mistake.seed + 200)) is not None
    assert find_failure(mistake, "right", range(mistake.seed, mistake.seed + 3)) is None


@pytest.mark.long
@pytest.mark.parametrize("way", ["given", "runs", "machine"])
def test_hypothesis_finds_a_mistake_that_needs_an_aimed_fault(way: str) -> None:
    mistake = MISTAKES[0]
    assert is_found(way, mistake, mistake.wrong, derandomize=True)
    assert not is_found(way, mistake, mistake.right, derandomize=True, max_examples=2)


@pytest.mark.slow
def test_tutorial_bug_is_found() -> None:
    """The program is taken verbatim from docs/guide/testing.md."""
    names: dict[str, Any] = {}
    program = re.search(r"(?s)<<'END'\n(.*?)\nEND\n", PAGE.read_text())
    assert program is not None
    exec(program[1], names)

    async def test(cluster: Cluster) -> None:
        paid: list[bytes] = []
        await cluster.bucket("due").set_many({f"invoice {number}": b"due" for number in range(9)})
        cluster.start(names["pay"], paid, on=("n1", "n2"))
        await cluster.finished()
        assert len(paid) == len(set(paid))

    found = SeedSearch(test, ("crash", "partition"), 10, 3, "trio", 600).find_first_failure(range(1, 101))

    assert found is not None
    assert isinstance(found.error, AssertionError)
