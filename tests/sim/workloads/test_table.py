"""The table of workloads has no holes."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import attrs
import pytest

from huton.core.raft.types import DATA_VERSION
from huton.sim.checks import CHECKS, Check
from huton.sim.explain.explanation import GUARANTEES
from huton.sim.fault_kinds import Fault
from huton.sim.mix import MIX, fresh_schedule
from huton.sim.mutation.mutants import find_mutants
from huton.sim.options import SECOND, Options, WorkloadOptions
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import client_exists
from huton.sim.shrink.simplify_options import with_option
from huton.sim.workload_table import WORKLOADS, Workload
from huton.sim.world import World
from tests.support.files import find_files

ROOT = Path(__file__).parents[3]

BEHAVIOUR_OPTIONS = (
    *("keys", "think_ns", "burst", "ahead", "stay", "ttl_ns", "silent", "plain", "failing", "long_keys"),
    *("bitmaps", "shard_channels"),
)
"""The fields of ``WorkloadOptions`` that add no clients."""

IDLE = Schedule(seed=1, options=Options(tier="wire", workload=WorkloadOptions(clients=0)))


def check_names(workload: Workload) -> set[str]:
    return {*(check.name for check in workload.checks), *workload.violations}


def test_every_option_has_a_row() -> None:
    options = [f"workload.{name}" for name in attrs.fields_dict(WorkloadOptions) if name not in BEHAVIOUR_OPTIONS]

    assert sorted(options) == sorted(workload.option for workload in WORKLOADS if "." in workload.option)


def test_every_check_is_registered() -> None:
    modules = [
        import_module(f"huton.sim.checks.{path.stem}") for path in find_files(ROOT, "huton/sim/checks/[a-z]*.py")
    ]
    classes = {value for module in modules for value in vars(module).values() if isinstance(value, type)}

    assert {kind for kind in classes if issubclass(kind, Check) and kind is not Check} == set(CHECKS)
    assert {name for workload in WORKLOADS for name in workload.violations} <= set(GUARANTEES)


@pytest.mark.parametrize("workload", WORKLOADS, ids=lambda workload: workload.option)
def test_option_adds_the_client_and_its_checks(workload: Workload) -> None:
    """A client with the method ``perform`` also needs its letter in ``SCRIPTABLE_CLIENTS``."""
    path = tuple(workload.option.split("."))
    world = World(with_option(IDLE, path, 1))
    [client] = world.workloads

    assert set(map(type, world.checks.checks)) - set(map(type, World(IDLE).checks.checks)) == set(workload.checks)
    assert not hasattr(client, "perform") or client_exists(client.name, world.options)
    client.open = 1
    assert world.open_operations() == workload.is_awaited


@pytest.mark.slow
def test_default_mix_has_every_workload() -> None:
    unused = list(WORKLOADS)
    for seed in range(len(MIX)):
        options = fresh_schedule(seed).options
        unused = [workload for workload in unused if not workload.count(options)]

    assert [workload.option for workload in unused] == []


@pytest.mark.slow
def test_all_workloads_share_a_cluster_and_its_successor() -> None:
    """No model mistakes the commands of another workload, or the restored data, for a bug."""
    counts = {name: 1 for name in attrs.fields_dict(WorkloadOptions) if name not in BEHAVIOUR_OPTIONS}
    options = Options(
        nodes=1,
        duration_ns=2 * SECOND,
        data_version=DATA_VERSION,
        build_version=DATA_VERSION,
        thorough=True,
        workload=attrs.evolve(WorkloadOptions(), **counts),
    )

    report = simulate(Schedule(seed=1, options=options, faults=(Fault(id="f1", do="restore", at=SECOND, node="n1"),)))

    assert (report.check, report.evidence) == (None, "")
    assert report.happened["workloads_inherited"] == 1


def test_every_workload_has_a_mutant() -> None:
    expected = {name for mutant in find_mutants() for name in mutant.checks}

    assert [workload.option for workload in WORKLOADS if not check_names(workload) & expected] == []
