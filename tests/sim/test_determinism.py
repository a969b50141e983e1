"""A seed gives the same run in any process, with any hash seed and any object addresses."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import huton
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.runner import simulate

PACKAGE = Path(huton.__file__).parent

INJECTED_NONDETERMINISM = {
    # Each entry is (file, original, replacement). The replacement depends on something that the seed does not
    # control, so strongly that two processes never agree by accident.
    "a set's order": (
        "sim/workloads/kv.py",
        "names = world.serving_members()",
        "names = list({*world.serving_members()})",
    ),
    "a set's order, in the core": (
        "core/raft/replication.py",
        "state.commit_index\n    for peer, progress in state.progress.items():",
        "state.commit_index\n    for peer, progress in [(id, state.progress[id]) for id in {*state.progress}]:",
    ),
    "an address": (
        "sim/workloads/kv.py",
        "think_ns * pause // UINT32_RANGE + 1,",
        "think_ns * 0 + id(self) % 1_000_003,",
    ),
    "a string's hash": (
        "sim/workloads/kv.py",
        "think_ns * pause // UINT32_RANGE + 1,",
        "think_ns * 0 + hash(self.name) % 1_000_000,",
    ),
}


def run_twice(directory: Path, seed: int, time: str = "5s") -> subprocess.CompletedProcess[str]:
    """Run ``--twice`` with the package in *directory*."""
    # Disable coverage: it would measure only the copy, and would double the run time.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    environment["PYTHONPATH"] = str(directory)
    command = [sys.executable, "-m", "huton.sim", "run", "--seed", str(seed), "--nodes", "5", "--time", time, "--twice"]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_a_seed_gives_one_run_in_every_process() -> None:
    """Three subprocesses with different hash seeds and addresses give the same digest as this process."""
    done = run_twice(PACKAGE.parent, seed=11)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "three runs in three processes: the same trace" in done.stdout
    trace = re.search(r"^trace ([0-9a-f]{32})$", done.stdout, re.MULTILINE)
    assert trace is not None
    assert simulate(draw_schedule(11, nodes=5, duration_ns=5 * SECOND)).digest == trace[1]


@pytest.mark.slow
def test_seeds_give_different_runs() -> None:
    """A digest that is always the same would prove nothing."""
    digests = {simulate(draw_schedule(seed, duration_ns=2 * SECOND)).digest for seed in range(10)}

    assert len(digests) == 10


@pytest.mark.long
@pytest.mark.parametrize("planted", INJECTED_NONDETERMINISM)
def test_injected_nondeterminism_is_detected(planted: str, tmp_path: Path) -> None:
    """Repeating a seed in the same process would miss all of these."""
    file, good, bad = INJECTED_NONDETERMINISM[planted]
    # Copy the bytecode too, so that the three processes need not compile the package again.
    shutil.copytree(PACKAGE, tmp_path / "huton")
    path = tmp_path / "huton" / file
    source = path.read_text()
    assert source.count(good) == 1
    path.write_text(source.replace(good, bad))

    done = run_twice(tmp_path, seed=11, time="2s")

    assert done.returncode == 4, done.stdout + done.stderr
    assert "NOT DETERMINISTIC" in done.stdout
