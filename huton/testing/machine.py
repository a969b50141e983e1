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
from collections.abc import Callable
from contextlib import ExitStack
from functools import wraps
from typing import Any, ClassVar, TypeVar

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

F = TypeVar("F", bound=Callable[..., Any])

MEMBER_INDEXES = st.integers(0, 6)
"""Indexes of members, taken modulo the cluster size."""

SECONDS = st.sampled_from((0.1, 2.0, 12.0))
"""The durations in seconds that the rules choose from.

The first is shorter than an election, the second is longer than an election, and the third is longer than a lock's TTL.
"""

FAULT_NUMBERS = st.sampled_from(range(4_096))
"""Each number but 0 stands for a fault, and for the line at which it is aimed."""


def _needs(*kinds: str) -> Callable[[F], F]:
    return precondition(lambda machine: any(kind in machine._parsed_fault_kinds for kind in kinds))


class ClusterMachine(RuleBasedStateMachine):
    """A base class for stateful tests. Add rules and invariants that use ``self.cluster``.

    The built-in rules kill, pause and isolate members, aim faults at the programs' calls, and advance virtual time so
    that started programs can run. Each sequence of steps gets a new cluster. Hypothesis shrinks a failing sequence, and
    the error shows its timeline.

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
            # A machine that only uses the test's own buckets has no call that a fault could affect.
            progress = progress_of_examples(name, needs_effect=False)
            progress.expect(1, 0, self._parsed_fault_kinds)
            progress.add_run(simulation.event_log)
        else:
            explain_example(FailedRun(simulation.seed, (), 0, error, simulation.event_log, simulation.world), name)

    def _member_name(self, number: int) -> str:
        return self.cluster.names[number % len(self.cluster.names)]

    @rule(seconds=SECONDS)
    def time_passes(self, seconds: Seconds) -> None:
        self.cluster.sleep(seconds)

    @initialize(fault=FAULT_NUMBERS)
    def first_fault(self, fault: int) -> None:
        """Aim a fault before any other rule runs, because many programs do their work only once."""
        self.fault_at_a_call(fault)

    @rule(fault=FAULT_NUMBERS)
    def fault_at_a_call(self, fault: int) -> None:
        """Aim a fault at one of the lines that the programs reach next. The number *fault* selects both; 0 is none.

        An odd number also aims a fault at one of their requests over TCP.
        """
        if fault:
            kinds = self._parsed_fault_kinds
            over_tcp = generate_ordinal_faults(fault, kinds, over_tcp=True) if fault % 2 else []
            self.cluster._simulation.fault_plan.aim([*over_tcp, *generate_ordinal_faults(fault, kinds)])

    @_needs("crash")
    @rule(number=MEMBER_INDEXES, back_after=SECONDS)
    def a_member_dies(self, number: int, back_after: Seconds) -> None:
        self.cluster.kill(self._member_name(number), back_after=back_after)

    @_needs("pause")
    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_stands_still(self, number: int, seconds: Seconds) -> None:
        self.cluster.pause(self._member_name(number), seconds)

    @_needs("partition", "isolate")
    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_is_cut_off(self, number: int, seconds: Seconds) -> None:
        self.cluster.partition(self._member_name(number), seconds=seconds)
