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
from huton.sim.schedule import read_schedule
from specs.steps import SpecStep
from specs.tlc import SPECS_DIR, require_tlc
from specs.traces import check_traces, record_trace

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
    "M03-vote-cleared-on-step-down": DefectCase(5, "", "SameState"),
    "M13-quorum-of-even-sizes": DefectCase(1, "", "no such action is possible", "members"),
    "M16-commit-up-to-last-index": DefectCase(100, "AppendEntries", "SameState"),
    "M30-former-majority-alone": DefectCase(
        25, "(RequestVoteReply|AppendEntriesReply|Persisted)", "no such action is possible", "members"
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


ELECTED = (("campaign", ()), ("persisted", ()), ("handle_vote_reply", (frozenset({1}),)), ("persisted", ()))
COMMITTED = (*ELECTED, ("maybe_commit", ((0, 0, 0), 1)))


@pytest.mark.parametrize(
    ("before", "changes"),
    [(ELECTED, [{1, 2}]), (COMMITTED, [{1, 2}, {1, 2, 3}]), (COMMITTED, [{1, 2, 3}])],
    ids=["before the first commit", "during another change", "of two voters"],
)
def test_an_unsafe_change_of_voters_is_rejected(before: tuple, changes: list[set[int]]) -> None:
    """The only voter appends *changes*, and TLC accepts all steps but the last."""
    actions = [*before, *[("handle_propose", (1,))] * len(changes)]
    entries = [(0, 0, {1}), *((index, 1, voters) for index, voters in enumerate(changes, start=2))]
    trace = attrs.evolve(
        record_trace("change", read_schedule((SPECS_DIR / "schedules" / "full-disk.jsonl").read_text()), 3),
        steps=[SpecStep(record=0, node=1, action=action, arguments=arguments) for action, arguments in actions],
        configurations=tuple((index, term, frozenset({frozenset(voters)})) for index, term, voters in entries),
    )

    ((outcome, _),) = check_traces([trace], 1)

    assert (outcome.violation, outcome.last_state["done"]) == ("Deadlock", len(actions) - 1)
