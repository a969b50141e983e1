"""Hypothesis explores arbitrary event orders in a small cluster, and shrinks any failure to the shortest one.

``minicluster`` checks Figure 3 and the durability rules after every step. A bug that takes the simulator thousands of
events to show becomes a script of a few lines here, provided that a small cluster can reach it.
"""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, Phase, assume, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from huton.core.raft.quorum import majority
from huton.core.raft.types import MemberRole, NodeId, Role
from tests.core.raft.harness import N1, N2, N3, N4, member_of
from tests.core.raft.minicluster import Cluster

SERVERS = st.sampled_from((N1, N2, N3, N4))
ROLES = st.sampled_from((MemberRole.JOINING, MemberRole.LEARNER, MemberRole.VOTER))


class ClusterMachine(RuleBasedStateMachine):
    """A cluster of three members, and a fourth server that may join."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster = Cluster(3, spares=1, version=3, data_version=3)

    def up(self, id: NodeId) -> None:
        assume(self.cluster.servers[id].raft is not None)

    @rule(id=SERVERS)
    def timeout(self, id: NodeId) -> None:
        self.up(id)
        self.cluster.timeout(id)

    @rule(position=st.integers(0, 7))
    def deliver(self, position: int) -> None:
        assume(position < len(self.cluster.network))
        self.cluster.deliver(position)

    @rule(position=st.integers(0, 7))
    def lose(self, position: int) -> None:
        assume(position < len(self.cluster.network))
        del self.cluster.network[position]

    @rule(id=SERVERS)
    def work(self, id: NodeId) -> None:
        """Complete all pending work of the server's disk and state machine."""
        self.up(id)
        self.cluster.work(id)

    @rule(id=SERVERS, others=st.sets(SERVERS, min_size=1))
    def settle_subset(self, id: NodeId, others: set[NodeId]) -> None:
        """Run a subset of the servers until they are idle, dropping all messages to the others."""
        self.cluster.settle(*sorted({id, *others}))

    @rule(id=SERVERS)
    def crash(self, id: NodeId) -> None:
        self.up(id)
        self.cluster.crash(id)

    @rule(id=SERVERS)
    def restart(self, id: NodeId) -> None:
        assume(self.cluster.servers[id].raft is None and not self.cluster.servers[id].removed)
        self.cluster.restart(id)

    @rule(id=SERVERS)
    def propose(self, id: NodeId) -> None:
        assume(self.cluster.servers[id].role is Role.LEADER)
        self.cluster.propose(id)

    @rule(id=SERVERS, member=SERVERS, role=ROLES, removed=st.none() | SERVERS)
    def change(self, id: NodeId, member: NodeId, role: MemberRole, removed: NodeId | None) -> None:
        assume(self.cluster.servers[id].role is Role.LEADER and member != removed)
        self.cluster.change_members(id, member_of(member, role), remove=() if removed is None else (removed,))

    @rule(id=SERVERS, to=SERVERS)
    def transfer_leadership(self, id: NodeId, to: NodeId) -> None:
        assume(self.cluster.servers[id].role is Role.LEADER)
        self.cluster.transfer_leadership(id, to)

    @invariant()
    def limit_network(self) -> None:
        """Drop the excess of undelivered messages, as a network may."""
        del self.cluster.network[40:]


@pytest.mark.slow
def test_safety_holds_for_any_order_of_events() -> None:
    run_state_machine_as_test(
        ClusterMachine,
        settings=settings(
            max_examples=100, stateful_step_count=40, deadline=None, suppress_health_check=list(HealthCheck)
        ),
    )


@pytest.mark.slow
def test_injected_bug_shrinks_to_a_short_script(monkeypatch: pytest.MonkeyPatch) -> None:
    """The injected bug makes the majority one vote too small."""
    monkeypatch.setattr("huton.core.raft.quorum.majority", lambda voters: max(1, majority(voters) - 1))

    with pytest.raises(AssertionError) as caught:
        run_state_machine_as_test(
            ClusterMachine,
            settings=settings(
                max_examples=2000,
                stateful_step_count=40,
                deadline=None,
                database=None,
                derandomize=True,
                report_multiple_bugs=False,
                phases=[Phase.generate, Phase.shrink],
                suppress_health_check=list(HealthCheck),
            ),
        )

    script = [line for line in getattr(caught.value, "__notes__", []) for line in line.splitlines() if "state." in line]
    steps = [line for line in script if "limit_network" not in line and "teardown" not in line]
    assert 0 < len(steps) <= 6, "\n".join(steps)
