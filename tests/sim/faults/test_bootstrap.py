"""The simulated bootstrap. The mutants ``BS*`` and ``FJ*`` show that its checks detect bugs."""

from __future__ import annotations

import pytest

from huton.sim.faults.bootstrap import BootstrapRun
from huton.sim.faults.discovery import DiscoveryRun
from huton.sim.faults.rejoin import RejoinRun


@pytest.mark.slow
def test_every_bootstrap_forms_a_cluster_of_the_expected_size() -> None:
    """Some of these runs have crashes, and some have nodes that are left out and join later."""
    runs = [BootstrapRun(seed) for seed in range(25)]
    for run in runs:
        run.run()

        clusters = [node.cluster_info for node in run.nodes.values() if node.cluster_info is not None]
        assert len(clusters) >= run.expect
        assert {len(cluster.configuration.members) for cluster in clusters} == {run.expect}
    nodes = [node for run in runs for node in run.nodes.values()]
    assert any(node.joins and node.cluster_info for node in nodes)
    assert any(node.incarnation and not node.joins for node in nodes)


@pytest.mark.slow
def test_all_nodes_with_autopilot_end_up_in_one_cluster() -> None:
    runs = [DiscoveryRun(seed) for seed in range(12)]
    for run in runs:
        run.run()

        assert {node.cluster_info for node in run.nodes.values()} == {run.cluster}
    assert any(len(run.nodes) >= 2 * run.expect > 2 for run in runs)
    assert any(0 < len(run.replaced) < run.expect for run in runs)


@pytest.mark.slow
def test_empty_nodes_rejoin_their_cluster() -> None:
    runs = [RejoinRun(seed) for seed in range(100)]
    for run in runs:
        run.run()

        assert {node.cluster_info for node in run.nodes.values()} == {run.cluster}
    assert any(run.is_hidden and len(run.nodes) - len(run.survivors) >= run.expect > 1 for run in runs)
    assert any(run.is_hidden and run.replaced for run in runs)


def test_a_bootstrap_depends_only_on_its_seed() -> None:
    """Otherwise a failure could not be replayed."""
    logs: list[list[str]] = [[], [], []]
    for seed, log in zip((1, 1, 2), logs, strict=True):
        BootstrapRun(seed, log.append).run()

    assert logs[0] == logs[1] != logs[2]
