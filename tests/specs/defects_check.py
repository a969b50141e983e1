"""The specification rejects the run of a mutant at its first incorrect step."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import attrs
import pytest

from huton.sim.mutation.mutants import mutated_package, read_mutant
from specs.tlc import require_tlc

ROOT = Path(__file__).parents[2]


@attrs.frozen
class DefectCase:
    """The first seed to try, its profile, and the event and violation expected at the first incorrect step."""

    seed: int
    event: str
    broken: str
    profile: str = "swarm"


DEFECT_CASES = {
    "M01-vote-before-durable": DefectCase(2, "RequestVote", "OnlySaysWhatItMay"),
    "M02-campaign-before-durable": DefectCase(2, "PreVoteReply", "OnlySaysWhatItMay"),
    "M03-vote-cleared-on-step-down": DefectCase(4, "", "SameState"),
    "M13-quorum-of-even-sizes": DefectCase(14, "", "no such action is possible"),
    "M16-commit-up-to-last-index": DefectCase(100, "AppendEntries", "SameState"),
    "M30-former-majority-alone": DefectCase(
        21, "(RequestVoteReply|AppendEntriesReply|Persisted)", "no such action is possible", "members"
    ),
    "R3-acknowledge-before-durable": DefectCase(2, "(AppendEntries|Persisted)", "OnlySaysWhatItMay"),
    "R12-acknowledges-beyond-the-match": DefectCase(12, "(AppendEntries|Persisted)", "OnlySaysWhatItMay"),
}


@pytest.mark.parametrize("mutant", DEFECT_CASES)
def test_a_mutant_is_rejected_at_its_first_incorrect_step(mutant: str) -> None:
    """The simulator also detects the bug, often much later. The trace ends at that point."""
    require_tlc()
    case = DEFECT_CASES[mutant]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    with mutated_package(read_mutant(ROOT / "tests" / "mutants" / f"{mutant}.toml")) as directory:
        environment["PYTHONPATH"] = os.pathsep.join((str(directory), str(ROOT)))

        done = subprocess.run(
            [sys.executable, "-m", "tests.specs.defect", case.profile, str(case.seed)],
            cwd=directory,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )

    assert re.search(r"^seed \d+ REJECTED at \S+s, step \d+ of \d+$", done.stdout, re.MULTILINE), (
        done.stdout + done.stderr
    )
    assert re.search(rf"^  event .*: {case.event}\b", done.stdout, re.MULTILINE), done.stdout
    assert re.search(rf"^  action .*: {case.broken}", done.stdout, re.MULTILINE), done.stdout
    assert re.search(r"^  code after .*\n  specification ", done.stdout, re.MULTILINE), done.stdout
