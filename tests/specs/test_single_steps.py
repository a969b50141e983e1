"""Single steps of the real Raft core preserve the invariant of the proof."""

from collections import Counter

import pytest

from huton.core.raft import quorum
from specs.single_steps.inputs import run
from specs.single_steps.world import Violation

SITUATIONS = {
    "elections",
    "commits",
    "follower commits",
    "commits in one step",
    "changes",
    "joint changes",
    "conflicts",
    "writes behind others",
    "refused writes",
    "snapshots",
    "compactions",
    "reads",
    "reads alone",
}


@pytest.mark.slow
def test_steps_preserve_the_invariant():
    counts = Counter()

    for seed in range(30):
        run(seed, counts)

    assert {situation for situation in SITUATIONS if not counts[situation]} == set()


def test_a_clause_of_the_proof_refutes_a_leader_without_a_majority(monkeypatch):
    monkeypatch.setattr(quorum, "majority", lambda voters: 1)

    with pytest.raises(Violation, match="leaders_have_quorums"):
        run(0, Counter())
