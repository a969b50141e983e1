"""Without arguments, ``simulate`` aims every kind of fault at every line."""

from __future__ import annotations

import random
from contextlib import nullcontext

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.testing import FAULTS, simulate
from huton.testing.aimed_faults import AimedFault, CallSite, count_aimed_seeds
from huton.testing.faults import generate_faults, parse_fault_kinds
from huton.testing.search.example_seeds import choose_seeds
from huton.testing.search.seed_search import SeedSearch
from huton.testing.strategies import Run, runs


def random_faults(cluster):
    return cluster._simulation.fault_plan._faults


def test_all_names_every_kind():
    assert parse_fault_kinds("all") == tuple(FAULTS)
    assert {"clock_skew", "slow_service"} <= FAULTS.keys()


@pytest.mark.slow
@settings(max_examples=10, deadline=None, derandomize=True, database=None)
@given(
    flags=st.lists(st.tuples(st.booleans(), st.booleans(), st.booleans()), min_size=1, max_size=7),
    kinds=st.just(tuple(FAULTS)) | st.lists(st.sampled_from(list(FAULTS)), min_size=1, unique=True).map(tuple),
    drawn=st.sampled_from([{}, {"amount": 77}]),
)
def test_default_seeds_aim_each_kind_at_each_line(flags, kinds, drawn):
    sites = [CallSite(f"line {number}", 2, *each) for number, each in enumerate(flags)]

    seeds = choose_seeds(drawn, None, count_aimed_seeds(kinds, sites))

    faults = [fault for seed in seeds for fault in generate_faults(seed, 3, kinds, None, sites)]
    aimed = {(fault.do, fault.site) for fault in faults if isinstance(fault, AimedFault)}
    for site in sites:
        possible = [kind for kind in kinds if kind != "slow_service" or (site.is_tcp and site.writes)]
        assert [kind for kind in possible if (kind, site.key) not in aimed] == []
    assert len(set(seeds)) == len(seeds) >= 100


def test_bare_decorator_plans_its_seeds_from_the_lines_of_the_test(monkeypatch):
    """Only the first run, which finds the lines, is simulated."""
    planned, run = {}, SeedSearch.run

    def plan(self, seed, faults, *args):
        planned[seed] = faults
        return None if seed else run(self, seed, faults, *args)

    def program(node):
        node.bucket("a").set("1", b"")
        node.bucket("a").set("2", b"")
        node.bucket("a").set("3", b"")
        node.bucket("a").set("4", b"")
        node.bucket("a").get("5")

    monkeypatch.setattr(SeedSearch, "run", plan)
    simulate(lambda cluster: cluster.start(program, on="n1").wait())()

    assert list(planned) == list(range(1 + 4 * 22 + 16))
    assert {fault.do for faults in planned.values() for fault in faults} == FAULTS.keys() - {"slow_service"}


OWN_FAULTS = {
    "kill": lambda cluster: cluster.kill("n2"),
    "pause": lambda cluster: cluster.pause("n2", 1),
    "partition": lambda cluster: cluster.partition("n2"),
    "fill_disk": lambda cluster: cluster.fill_disk("n2"),
    "step_clock": lambda cluster: cluster.step_clock("n2", 1),
}


@pytest.mark.parametrize(
    ("options", "own", "expected"),
    [({}, None, True), ({"faults": ""}, None, False), ({"faults": "all"}, "kill", True)]
    + [({}, own, False) for own in OWN_FAULTS],
)
def test_own_faults_replace_only_the_default_ones(options, own, expected):
    seen = []

    @simulate(seeds=[1], **options)
    def test(cluster):
        seen.append(bool(random_faults(cluster)))
        OWN_FAULTS.get(own, id)(cluster)

    test()
    assert any(seen) is expected


def test_random_faults_cannot_fail_a_seed_that_injects_its_own():
    killed = []

    @simulate(seeds=[1])
    def test(cluster):
        if random.random() < 0.5:  # Not with seed 0.
            cluster.kill("n2")
            killed.append(bool(random_faults(cluster)))
            assert not random_faults(cluster)

    test()
    assert killed == [True, False]


@pytest.mark.parametrize("seeds", [None, 2, [1]])
def test_full_search_with_own_faults_reports_a_failure_of_its_first_run(seeds, monkeypatch):
    monkeypatch.setattr("huton.testing.search.failure_report.check_reproducible", lambda *args: "")

    @simulate(seeds=seeds, nodes=1)
    def test(cluster):
        cluster.pause("n1", 1)
        assert cluster._simulation.seed != 0

    with pytest.raises(AssertionError, match="simulated with seed 0") if seeds is None else nullcontext():
        test()


@pytest.mark.parametrize("kills", [False, True])
def test_random_faults_of_the_strategy_cannot_fail_a_test_before_its_own(kills):
    def test(cluster):
        assert not random_faults(cluster)
        if kills:
            cluster.kill("n2")

    faults = generate_faults(1, 3, ("crash",), None)
    run = Run(1, faults, len(faults), SeedSearch(test, ("crash",), None, 3, "trio", 600, has_default_faults=True))

    with nullcontext() if kills else pytest.raises(AssertionError):
        run(test)


@pytest.mark.slow
@pytest.mark.parametrize("kills", [False, True])
def test_strategy_has_the_same_default(kills):
    seen = []

    def test(cluster):
        if kills:
            cluster.kill("n2")
        seen[-1] = bool(random_faults(cluster))

    @settings(max_examples=4, deadline=None, derandomize=True, database=None)
    @given(runs())
    def examples(run):
        seen.append(None)
        run(test)

    examples()
    assert any(seen) is not kills
