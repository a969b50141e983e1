"""A Hypothesis state machine whose rules run against a simulated cluster, interleaved with faults.

Example::

    class Accounts(ClusterMachine):
        deposited = 0

        @rule(amount=st.integers(1, 9))
        def deposit(self, amount):
            self.cluster.bucket("accounts").increment("ada", amount)
            self.deposited += amount

        @invariant()
        def nothing_is_lost(self):
            assert int(self.cluster.bucket("accounts").get("ada", b"0")) == self.deposited

    TestAccounts = Accounts.TestCase
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import wraps
from typing import Any, ClassVar

import attrs
from hypothesis import HealthCheck, assume, currently_in_test_context, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from huton._util.durations import Seconds
from huton.testing.aimed_faults import generate_ordinal_faults
from huton.testing.cluster import SyncCluster, drive_cluster
from huton.testing.faults import parse_fault_kinds
from huton.testing.search.failure_report import explain_example, new_example_log
from huton.testing.search.progress import progress_of_examples
from huton.testing.search.seed_search import FailedRun
from huton.testing.verdicts import Allowed, parse_allowed

__all__ = ["ClusterMachine"]


MEMBER_INDEXES = st.integers(0, 6)
"""Indexes of members, taken modulo the cluster size."""

SECONDS = st.sampled_from((0.1, 2.0, 12.0))
"""The durations in seconds that the rules choose from.

The first is shorter than an election, the second is longer than an election, and the third is longer than a lock's TTL.
"""

FAULT_NUMBER_COUNT = 4_096

FAULT_NUMBERS = st.sampled_from(range(FAULT_NUMBER_COUNT))
"""Each number but 0 stands for some faults, and for the lines at which they are aimed."""


def _select_lines(weights: bytes) -> tuple[int, ...]:
    return tuple([line for line, weight in enumerate(weights, start=1) if weight % 5])


FIRST_LINES = st.binary(min_size=12, max_size=12).map(_select_lines)
"""Most of the programs' first 12 lines, in the order in which they are reached. Each shrinks away by itself.

Most examples share their first steps with others, so a program that works only once needs several faults in each.
"""

RUN_AFTER_FAULT_S = 0.25
"""How long the programs run after each built-in fault. Hypothesis leaves ``time_passes`` out of many examples."""

IDLE_STEPS_MAX = 6
"""An example is replaced if it has this many built-in steps before its first program or call.

Hypothesis enables only some rules in each example, and one without the test's own rules would test nothing.
"""

KEEP_IDLE_EVERY = 16
"""One in this many idle examples is kept, because some machines only watch the members, and never make a call."""


def _needs[F: Callable[..., Any]](*kinds: str) -> Callable[[F], F]:
    return precondition(lambda machine: any(kind in machine._parsed_fault_kinds for kind in kinds))


def _keep_example_if(condition: bool) -> None:
    """Have Hypothesis replace the example unless *condition* holds. Steps that a test calls itself always run.

    So do all examples if the replacements could fail Hypothesis's health check.
    """
    if not condition and currently_in_test_context():
        assume(HealthCheck.filter_too_much not in settings().suppress_health_check)


def _allow_replacements(test_case: Any) -> None:
    """Make *test_case* suppress the health check for replaced examples, also if its settings are assigned later."""
    run = test_case.runTest

    @wraps(run)
    def run_test(self: Any) -> None:
        __tracebackhide__ = True
        suppressed = {*self.settings.suppress_health_check, HealthCheck.filter_too_much}
        self.settings = settings(self.settings, suppress_health_check=list(suppressed))
        run(self)

    test_case.runTest = run_test


class ClusterMachine(RuleBasedStateMachine):
    """A base class for stateful tests. Add rules and invariants that use ``self.cluster``.

    The built-in rules kill, pause and isolate members, aim faults at the programs' calls, and advance virtual time so
    that started programs can run. Each fault also advances it by 0.25 seconds. Each sequence of steps gets a new
    cluster. Hypothesis shrinks a failing sequence, and the error shows its timeline.

    Hypothesis replaces most sequences that end, or take six built-in steps, before they use the cluster; and all that
    end before any program could run. ``TestCase`` therefore always suppresses ``HealthCheck.filter_too_much``.
    ``run_state_machine_as_test`` replaces sequences only if its settings suppress that check.

    Attributes:
        nodes: the number of members.
        seed: seeds all randomness that the steps do not determine.
        fault_kinds: the kinds of fault that the built-in rules inject, like ``faults`` of ``simulate``.
        allow: the warnings that must not fail the test, as for ``simulate``.
        cluster: the simulated cluster.
    """

    nodes: ClassVar[int] = 3
    seed: ClassVar[int] = 1
    fault_kinds: ClassVar[str] = "all"
    allow: ClassVar[Allowed] = ()
    cluster: SyncCluster

    def __init__(self) -> None:
        super().__init__()
        self._parsed_fault_kinds = parse_fault_kinds(self.fault_kinds)
        self._idle_steps = 0
        self._may_be_idle = False
        self._first_lines: Sequence[int] = ()
        self._exit_stack = ExitStack()
        cluster = drive_cluster(
            self.seed, nodes=self.nodes, event_log=new_example_log(), allowed=parse_allowed(self.allow)
        )
        self.cluster = cluster.__enter__()
        self._exit_stack.push(self._report_run)
        self._exit_stack.push(cluster)

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Close the cluster even if a check in the subclass's ``teardown`` fails."""
        super().__init_subclass__(**kwargs)
        _allow_replacements(cls.TestCase)
        if (teardown := vars(cls).get("teardown")) is not None:

            @wraps(teardown)
            def closing_teardown(self: ClusterMachine) -> None:
                try:
                    teardown(self)
                finally:
                    self._exit_stack.__exit__(*sys.exc_info())

            cls.teardown = closing_teardown  # type: ignore[method-assign]  # wraps the subclass's own method

    def teardown(self) -> None:
        """Close the cluster. A subclass can override this method to check the final state first."""
        self._exit_stack.__exit__(*sys.exc_info())  # Hypothesis calls this method in a ``finally`` block.
        super().teardown()

    def _report_run(self, kind: object, error: BaseException | None, traceback: object) -> None:
        simulation, name = self.cluster._simulation, type(self).__name__
        if error is None:
            _keep_example_if(simulation.fault_plan.started_at != simulation.world.now)  # Its programs have never run.
            _keep_example_if(not self._idle_steps or self._has_used_cluster)
            # A machine that only uses the test's own buckets has no call that a fault could affect.
            progress = progress_of_examples(name, needs_effect=False)
            progress.expect(1, 0, self._parsed_fault_kinds)
            progress.add_run(simulation.event_log)
        else:
            explain_example(FailedRun(simulation.seed, (), 0, error, simulation.event_log, simulation.world), name)

    def _member_name(self, number: int) -> str:
        return self.cluster.names[number % len(self.cluster.names)]

    @property
    def _has_used_cluster(self) -> bool:
        simulation = self.cluster._simulation
        return simulation.fault_plan.started_at is not None or simulation.event_log.has_requests

    def _finish_step(self, seconds: Seconds = RUN_AFTER_FAULT_S) -> None:
        if not (self._may_be_idle or self._has_used_cluster):
            self._idle_steps += 1
            _keep_example_if(self._idle_steps < IDLE_STEPS_MAX)
        self.cluster.sleep(seconds)

    def _aim(self, fault: int) -> None:
        if fault:
            simulation, kinds = self.cluster._simulation, self._parsed_fault_kinds
            faults = generate_ordinal_faults(fault, kinds, over_tcp=True) if fault % 2 else []
            lines = () if simulation.event_log.target_calls() else self._first_lines
            faults += [
                attrs.evolve(each, ordinal=line, visit=1)
                for line in lines
                for each in generate_ordinal_faults(fault + line * FAULT_NUMBER_COUNT, kinds)
            ] or generate_ordinal_faults(fault, kinds)
            simulation.fault_plan.aim(faults)

    @rule(seconds=SECONDS)
    def time_passes(self, seconds: Seconds) -> None:
        self._finish_step(seconds)

    @initialize(fault=FAULT_NUMBERS, lines=FIRST_LINES)
    def first_fault(self, fault: int, lines: Sequence[int] = ()) -> None:
        """Aim faults before any other rule runs, because many programs do their work only once.

        Each of *lines* gets its own fault, and 1 is the first line that calls huton. See ``fault_at_a_call``.
        """
        self._first_lines, self._may_be_idle = lines, fault % KEEP_IDLE_EVERY == 0
        self._aim(fault)

    @rule(fault=FAULT_NUMBERS)
    def fault_at_a_call(self, fault: int) -> None:
        """Aim a fault at one of the lines that the programs reach next. The number *fault* selects both; 0 is none.

        An odd number also aims a fault at one of their requests over TCP. Until a program has made a call, the
        number selects new faults for the *lines* of ``first_fault`` instead.
        """
        self._aim(fault)
        self._finish_step()

    @_needs("crash")
    @rule(number=MEMBER_INDEXES, back_after=SECONDS)
    def a_member_dies(self, number: int, back_after: Seconds) -> None:
        self.cluster.kill(self._member_name(number), back_after=back_after)
        self._finish_step()

    @_needs("pause")
    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_stands_still(self, number: int, seconds: Seconds) -> None:
        self.cluster.pause(self._member_name(number), seconds)
        self._finish_step()

    @_needs("partition", "isolate")
    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_is_cut_off(self, number: int, seconds: Seconds) -> None:
        self.cluster.partition(self._member_name(number), seconds=seconds)
        self._finish_step()
