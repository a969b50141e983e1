"""Each way to write a test gets varied faults, also at late lines, and reports them."""

from __future__ import annotations

import re
import time

import attrs
import pytest
from hypothesis import Phase, given, settings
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
        both = generate_faults(seed, 3, tuple(FAULTS), None, sites)
        assert {attrs.evolve(fault, id="") for fault in early} <= {attrs.evolve(fault, id="") for fault in both}


def test_summary_names_the_line_after_an_explicit_window(request):
    simulate(seeds=2, faults="crash", nodes=1, lasting=1)(charge_once)(delay=2, reads_first=True)
    line = charge.__code__.co_firstlineno + 4
    assert request.node.user_properties.pop()[1].endswith(f"; no fault reached test_coverage.py:{line}")


def seeds_for(seeds, **arguments):
    """Return the seeds that the example with these *arguments* gets."""
    used = []
    test = simulate(seeds=seeds, faults="", nodes=1)(lambda cluster, **_: used.append(cluster._simulation.seed))
    FIXED(given(**{name: st.just(value) for name, value in arguments.items()})(test))()
    return used


def test_seed_argument_alone_selects_the_seeds():
    assert seeds_for(None, seed=0, amount=5) == [1, 2, 3]
    assert seeds_for(2, seed=3, amount=6) == [7, 8]
    assert seeds_for([9, 4], seed=3) == [9, 4]


def test_other_inputs_select_different_seeds():
    values = [1, 2, "a", b"a", 0.5, [1, 2], [2, 1], {1}, {"a": [1]}, {"a": [2]}]
    assert len({seeds_for(1, value=value)[0] for value in values}) == len(values)


def test_seeds_do_not_depend_on_fixtures_addresses_or_the_order_of_a_set(tmp_path):
    first, second = [object(), {0, 8}], [object(), {8, 0}]
    assert seeds_for(1, value=first, tmp_path="a") == seeds_for(1, value=second, tmp_path="b")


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
@given(delay=st.integers(0, 3), seed=st.integers(0, 99))
@simulate(faults="crash", nodes=1)
def with_given(cluster, delay, seed):
    charge_once(cluster, delay)


@FIXED
@given(runs(faults="crash", nodes=1))
def with_runs(run):
    run(charge_once, 11)


def with_machine():
    run_state_machine_as_test(Charges, settings=settings(FIXED, max_examples=1_000, stateful_step_count=2))


@pytest.mark.parametrize("test", [with_given, with_runs, with_machine])
def test_report_has_a_timeline_with_the_one_fault_that_is_needed(test, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(AssertionError, match="charged twice") as caught:
        test()

    report = "\n".join(caught.value.__notes__)
    assert "bucket('charges').increment('ada') -> 2" in report
    assert report.count("!!!") == 1
    (page,) = tmp_path.glob("*/*.html")
    texts = report + "".join(re.findall(r'"run": ?"[^"]*"', page.read_text()))
    seeds = re.findall(r"(?i)seed[ =](\d+)", texts)
    assert len(seeds) >= 2
    assert len(set(seeds)) == 1
