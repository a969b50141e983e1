"""``ClusterMachine`` spends its examples on programs that run, and its faults reach their calls."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.errors import Unsatisfiable
from hypothesis.stateful import invariant, rule, run_state_machine_as_test

from huton.testing.machine import ClusterMachine

FIXED = settings(
    database=None, derandomize=True, deadline=None, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
)


async def pay(node, order):
    if await node.bucket("orders").get(order) is None:
        await node.bucket("orders").set(order, b"paid")


class Orders(ClusterMachine):
    """Its rule starts a short program, and does not wait for it."""

    @rule(member=st.sampled_from(["n1", "n2", "n3"]), order=st.sampled_from("abc"))
    def order(self, member, order):
        self.cluster.start(pay, order, on=member)


@pytest.mark.long
def test_faults_affect_a_call_in_most_examples(monkeypatch):
    affected = []
    monkeypatch.setattr(
        "huton.testing.search.progress.SearchProgress.add_run", lambda _, log: affected.append(bool(log.disturbances))
    )

    run_state_machine_as_test(Orders, settings=FIXED)

    assert len(affected) == 100
    assert sum(affected) > 50


def run_steps(steps, options=FIXED):
    """Run *steps* on a new machine as Hypothesis would, and return whether the example counts."""

    @options
    @given(st.none())
    def example(_):
        machine = Orders()
        try:
            steps(machine)
        finally:
            machine.teardown()

    try:
        example()
    except Unsatisfiable:
        return False
    return True


def wait(machine, count):
    for _ in range(count):
        machine.time_passes(0.1)


@pytest.mark.parametrize(
    ("steps", "counts"),
    [
        (lambda machine: wait(machine, 1), False),
        (lambda machine: (wait(machine, 5), machine.cluster.bucket("a").get("b")), True),
        (lambda machine: (wait(machine, 6), machine.cluster.bucket("a").get("b")), False),
        (lambda machine: (machine.cluster.bucket("a").get("b"), wait(machine, 6)), True),
        (lambda machine: machine.order("n1", "a"), False),
        (lambda machine: (machine.order("n1", "a"), wait(machine, 6)), True),
    ],
)
def test_example_that_would_test_nothing_is_replaced(steps, counts):
    assert run_steps(steps) is counts


def test_no_example_is_replaced_if_that_could_fail_the_health_check():
    assert run_steps(lambda machine: wait(machine, 6), settings(FIXED, suppress_health_check=[]))


def test_a_machine_that_only_watches_the_members_gets_examples():
    leaders = []

    class Watcher(ClusterMachine):
        nodes = 1

        @invariant()
        def look(self):
            leaders.append(self.cluster.leader)

    run_state_machine_as_test(Watcher, settings=settings(FIXED, max_examples=2, stateful_step_count=3))

    assert leaders


def test_own_settings_of_a_test_case_allow_replacements():
    seen = set()

    class Machine(ClusterMachine):
        nodes = 1

        def __init__(self):
            super().__init__()
            self.cluster.bucket("a").get("b")
            seen.add((settings().max_examples, frozenset(settings().suppress_health_check)))

    Machine.TestCase.settings = settings(
        FIXED, max_examples=1, stateful_step_count=2, suppress_health_check=[HealthCheck.too_slow]
    )
    Machine.TestCase().runTest()

    assert seen == {(1, frozenset({HealthCheck.too_slow, HealthCheck.filter_too_much}))}


def test_programs_run_after_a_built_in_fault():
    machine = Orders()
    try:
        machine.order("n1", "a")
        machine.fault_at_a_call(0)
        assert machine.cluster.bucket("orders").get_local("a") == b"paid"
    finally:
        machine.teardown()
