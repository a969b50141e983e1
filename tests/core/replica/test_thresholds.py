"""The exact moments at which a replica acts. The simulator accepts any reasonable choice of them."""

from __future__ import annotations

import pytest

from huton.core.raft.events import Timeout
from huton.core.raft.types import DATA_VERSION
from huton.core.replica.autopilot.controller import Autopilot
from huton.core.replica.comparison.controller import REPEAT_INTERVALS
from huton.core.replica.driver_interface import AutopilotConfig
from huton.core.wire.autopilot import Phase, PhaseReport
from huton.core.wire.comparison import StateReport
from tests.core.replica.cluster import MS, Cluster

INTERVAL_MS = 100


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3, versions=(DATA_VERSION, DATA_VERSION), compare_interval_ns=INTERVAL_MS * MS)
    cluster.elect()
    cluster.open_sessions()
    return cluster


def follower_of(cluster: Cluster) -> str:
    return next(name for name in cluster.names if name != cluster.leader())


def test_contact_ends_at_its_timeout(cluster: Cluster) -> None:
    contact = cluster.nodes[follower_of(cluster)].contact

    assert contact.is_in_contact(cluster.now + contact.timeout_ns - 1)
    assert not contact.is_in_contact(cluster.now + contact.timeout_ns)


@pytest.mark.parametrize("is_write", [True, False])
def test_request_fails_at_its_timeout(cluster: Cluster, is_write: bool) -> None:
    name = follower_of(cluster)
    cluster.submit(name, 1, b"key") if is_write else cluster.read(name, 1)
    deadline = cluster.now + cluster.nodes[name].config.request_timeout_ns

    while cluster.answer(name, 1) is None and cluster.now <= deadline:
        cluster.now = max(cluster.now + 1, cluster.nodes[name].deadline())
        cluster.step(name, Timeout())

    assert cluster.now == deadline


@pytest.mark.parametrize(("is_writing", "count"), [(True, 2 * REPEAT_INTERVALS), (False, 2)])
def test_state_report_is_sent_when_it_changes_and_repeated_otherwise(
    cluster: Cluster, is_writing: bool, count: int
) -> None:
    leader, follower = cluster.leader(), follower_of(cluster)
    for _ in range(2):  # The first round includes the reports that follow the election.
        cluster.sent.clear()
        for _ in range(2 * REPEAT_INTERVALS):
            if is_writing:
                cluster.submit(leader, cluster.now, b"key")
            cluster.tick(INTERVAL_MS)
            cluster.deliver()

    sent = [type(send.message) for name, send in cluster.sent if (name, send.to) == (leader, follower)]
    assert sent.count(StateReport) == count


def test_only_a_new_phase_or_process_wakes_autopilot(cluster: Cluster) -> None:
    leader, follower = cluster.nodes[cluster.leader()], follower_of(cluster)
    config = AutopilotConfig(expect=3, remove_after_ns=60_000 * MS)
    autopilot = Autopilot(config, leader.raft, leader.comparison, [follower], epoch=1)
    reports = [
        (1, Phase.STARTING, True),
        (1, Phase.STARTING, False),
        (1, Phase.RUNNING, True),
        (1, Phase.STARTING, False),
        (2, Phase.STARTING, True),
    ]

    for now, (epoch, phase, is_new) in enumerate(reports, cluster.now):
        autopilot.on_report(now, follower, PhaseReport(epoch=epoch, phase=phase, expect=3), [])
        assert (autopilot.due_at == now) == is_new
