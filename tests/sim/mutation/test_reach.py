"""Generated mutants, their probes, and the command that tests them."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest
from click.testing import CliRunner

from huton.sim.__main__ import main
from huton.sim.mutation.expression_probes import DIFFERENCES
from huton.sim.mutation.generated import SIMULATED_CODE, generate_mutants, probed_source
from huton.sim.mutation.mutants import PACKAGE_DIR
from huton.sim.mutation.reach import ProbedRun, try_mutant

SOURCE = '''\
"""A module."""
from __future__ import annotations
IS_SMALL = 1 < 2

def f(x, y, seen):
    assert x < 9 or y
    if x > 100 and y:
        raise AssertionError("é")
    if x is not None and 0 < x <= y:
        seen.append("é" if x > 1 or y == 3 else min(x, y))
    if (z := x - y) and seen.pop() > 0:
        return max([each for each in (x, y) if each >= 0], default=z)
    return x or y
'''


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "core/raft").mkdir(parents=True)
    (tmp_path / "core/raft/m.py").write_text(SOURCE, encoding="utf-8")
    monkeypatch.setattr("huton.sim.mutation.generated.PACKAGE_DIR", tmp_path)
    return "core/raft/m.py"


def call(source: str, x: int, y: int) -> object:
    scope, seen = {}, [y]
    exec(source, scope)
    try:
        return scope["f"](x, y, seen), seen
    except TypeError:
        return "error"


def test_the_population_omits_assertions_constants_and_assignments(module: str) -> None:
    assert [mutant.about.partition(" from ")[0].partition(" instead ")[0] for mutant in generate_mutants()] == [
        *("drop `x is not None`", "drop `0 < x <= y`", "`0 <= x <= y`", "`0 < x < y`"),
        *("drop `x > 1`", "drop `y == 3`", "`x >= 1`", "`max(x, y)`", "drop `seen.pop() > 0`", "`seen.pop() >= 0`"),
        *("`min([each for each in (x, y) if each >= 0], default=z)`", "`each > 0`", "drop `x`", "drop `y`"),
    ]


def test_a_probe_counts_whenever_its_mutant_differs(module: str) -> None:
    """The probed code behaves like the real code, and an operand that never decides is never counted."""
    mutated = {mutant.name: mutant.sources()[Path("huton", module)] for mutant in generate_mutants()}
    probed, counted = probed_source(module, mutated), set()
    for x, y in product(range(-1, 4), repeat=2):
        DIFFERENCES.clear()
        expected = call(SOURCE, x, y)
        assert call(probed, x, y) == expected
        counted |= set(DIFFERENCES)
        # A probe does not see the side effect of a dropped operand.
        skipped = [name for name in mutated if name not in DIFFERENCES and not name.endswith("#9")]
        assert all(call(mutated[name], x, y) == expected for name in skipped)

    assert set(mutated) - counted == {"core/raft/m.py:9#1"}


def test_the_simulated_code_exists() -> None:
    """A moved module must not leave the population silently."""
    assert [path for path in SIMULATED_CODE if not (PACKAGE_DIR / path).exists()] == []


def test_a_run_that_fails_without_the_mutant_is_no_catch() -> None:
    mutant = generate_mutants(["core/raft/apply.py"])[0]

    verdict = try_mutant(mutant, [ProbedRun(0, 100, 0.1, "witness", {mutant.name: 1})], effort=1000)

    assert (verdict.check, verdict.runs) == (None, 0)


def test_a_path_without_mutants_is_refused() -> None:
    result = CliRunner().invoke(main, ["reach", "raft/nothing"])

    assert result.exit_code == 2
    assert "raft/nothing" in result.output


@pytest.mark.long
def test_the_command_lists_and_tests_mutants() -> None:
    """A short campaign catches some mutants of the quorum arithmetic, and never reaches some conditions of reads."""
    listed = CliRunner().invoke(main, ["reach", "core/raft/reads.py", "--events", "1000", "--jobs", "2"])
    tested = CliRunner().invoke(
        main, ["reach", "core/raft/quorum.py", "--events", "1000", "--sample", "4", "--pass-mark", "25"]
    )

    assert listed.exit_code == 0, listed.output
    assert "never differs: " in listed.output
    assert tested.exit_code == 0, tested.output
    assert "of 4 caught" in tested.output
