"""Each way to write a test gets varied faults, also at late lines, and reports them."""

from __future__ import annotations

import time

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule, run_state_machine_as_test

from huton.testing import FAULTS, simulate
from huton.testing.aimed_faults import CallSite
from huton.testing.faults import generate_faults
from huton.testing.machine import ClusterMachine
from huton.testing.search.seed_search import SeedSearch
from huton.testing.strategies import runs

pytestmark = pytest.mark.slow

FIXED = settings(
    report_multiple_bugs=False,
    database=None,
    derandomize=True,
    deadline=None,
    phases=[Phase.explicit, Phase.generate, Phase.shrink],
)


def charge(node, delay, reads_first):
    if reads_first:
        node.bucket("settings").get("price")
    time.sleep(delay)
    node.bucket("charges").increment("ada")


def charge_once(cluster, delay=0, reads_first=False):
    cluster.start(charge, delay, reads_first, on="n1").wait()
    assert cluster.bucket("charges").get("ada") == b"1", "charged twice"


@pytest.mark.parametrize("reads_first", [True, False])
def test_faults_reach_a_late_line(reads_first):
    search = SeedSearch(lambda cluster: charge_once(cluster, 12, reads_first), ("crash",), None, 1, "trio", 600)
    assert "charged twice" in str(search.find_first_failure(range(1, 4)).error)


def test_late_lines_do_not_change_the_other_faults_of_a_seed():
    sites = [CallSite("early", 2, writes=True, is_late=False), CallSite("late", 2, writes=True, is_late=True)]
    for seed in range(1, 30):
        early = generate_faults(seed, 3, tuple(FAULTS), 10, sites[:1])
        assert generate_faults(seed, 3, tuple(FAULTS), None, sites)[: len(early)] == early


def test_summary_names_the_line_after_an_explicit_window(request):
    simulate(seeds=2, faults="crash", nodes=1, lasting=1)(charge_once)(delay=2, reads_first=True)
    line = charge.__code__.co_firstlineno + 4
    assert request.node.user_properties.pop()[1].endswith(f"; no fault reached test_coverage.py:{line}")


@pytest.mark.parametrize("seeds", [2, [1, 2]])
def test_hypothesis_draws_a_number_of_seeds_and_keeps_a_list(seeds):
    used = []

    @settings(FIXED, max_examples=5)
    @given(st.integers())
    @example(7)
    @simulate(seeds=seeds, nodes=1)
    def test(cluster, number):
        used.append(cluster._simulation.seed)

    test()
    assert used[:2] == [1, 2]
    assert len(set(used)) > 4 if seeds == 2 else set(used) == {1, 2}


class Charges(ClusterMachine):
    """Only an aimed fault can hit the program, because the rule waits for it."""

    nodes, fault_kinds, is_charged = 1, "crash", False

    @precondition(lambda self: not self.is_charged)
    @rule()
    def charge(self):
        self.is_charged = True
        self.cluster.start(charge, 0, False).wait()

    def teardown(self):
        assert self.cluster.bucket("charges").get("ada", b"1") == b"1", "charged twice"
        super().teardown()


@FIXED
@given(st.integers(0, 3))
@simulate(faults="crash", nodes=1)
def with_given(cluster, delay):
    charge_once(cluster, delay)


@FIXED
@given(runs(faults="crash", nodes=1))
def with_runs(run):
    run(charge_once, 11)


def with_machine():
    run_state_machine_as_test(Charges, settings=settings(FIXED, max_examples=1_000, stateful_step_count=4))


@pytest.mark.parametrize("test", [with_given, with_runs, with_machine])
def test_report_has_a_timeline_with_the_one_fault_that_is_needed(test, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(AssertionError, match="charged twice") as caught:
        test()

    report = "\n".join(caught.value.__notes__)
    assert "bucket('charges').increment('ada') -> 2" in report
    assert report.count("!!!") == 1
    assert len(list(tmp_path.glob("*/*.html"))) == 1
