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

from contextlib import ExitStack
from typing import ClassVar

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule

from huton.base.durations import Seconds
from huton.testing.cluster import SyncCluster, open_cluster

__all__ = ["ClusterMachine"]

MEMBER_INDEXES = st.integers(0, 6)
"""Indexes of members, taken modulo the cluster size."""

SECONDS = st.sampled_from((0.1, 2.0, 12.0))
"""The durations in seconds that the rules choose from.

The first is shorter than an election, the second is longer than an election, and the third is longer than a lock's TTL.
"""


class ClusterMachine(RuleBasedStateMachine):
    """A base class for stateful tests. Add rules and invariants that use ``self.cluster``.

    The built-in rules kill, pause and isolate members, and advance virtual time so that started programs can run.
    Each sequence of steps gets a new cluster. Hypothesis shrinks a failing sequence.

    Attributes:
        nodes: the number of members.
        seed: seeds all randomness that the steps do not determine.
        cluster: the simulated cluster.
    """

    nodes: ClassVar[int] = 3
    seed: ClassVar[int] = 1
    cluster: SyncCluster

    def __init__(self) -> None:
        super().__init__()
        self._exit_stack = ExitStack()
        self.cluster = self._exit_stack.enter_context(open_cluster(nodes=self.nodes, seed=self.seed))

    def teardown(self) -> None:
        """Close the cluster. A subclass that overrides this method must call it."""
        self._exit_stack.close()
        super().teardown()

    def _member_name(self, number: int) -> str:
        return self.cluster.names[number % len(self.cluster.names)]

    @rule(seconds=SECONDS)
    def time_passes(self, seconds: Seconds) -> None:
        self.cluster.sleep(seconds)

    @rule(number=MEMBER_INDEXES, back_after=SECONDS)
    def a_member_dies(self, number: int, back_after: Seconds) -> None:
        self.cluster.kill(self._member_name(number), back_after=back_after)

    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_stands_still(self, number: int, seconds: Seconds) -> None:
        self.cluster.pause(self._member_name(number), seconds)

    @rule(number=MEMBER_INDEXES, seconds=SECONDS)
    def a_member_is_cut_off(self, number: int, seconds: Seconds) -> None:
        self.cluster.partition(self._member_name(number), seconds=seconds)
