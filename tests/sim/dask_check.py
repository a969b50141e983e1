"""``campaign --dask`` with a real scheduler and real workers. Run it with ``nox -s dask -- campaign``.

Every process gets an explicit loopback address. Otherwise Dask would listen on all interfaces, and would look up the
route to a public address to find its own.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from distributed import Client

from huton.sim.mutation.mutants import PACKAGE_DIR, find_mutants, mutated_package
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

LOOPBACK_ONLY = ("--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0")
CAMPAIGN = ("--time", "1s", "--explain", "0", "--jobs", "1", "--journal", "journal")


class Cluster:
    """A scheduler, its workers and its campaigns, which are all killed when *stack* closes."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack, self._directory = stack, directory
        file = directory / "scheduler.json"
        self.scheduler = self._start(
            "distributed.cli.dask_scheduler", *LOOPBACK_ONLY, "--port", "0", "--scheduler-file", str(file)
        )
        wait_until(lambda: file.exists() and file.read_text().endswith("}"))
        self.address: str = json.loads(file.read_text())["address"]

    def _start(
        self, *arguments: str, code: Path = PACKAGE_DIR.parent, name: str = "", output: int | None = None
    ) -> subprocess.Popen[str]:
        (cwd := self._directory / name).mkdir(exist_ok=True)
        environment = os.environ | {"PYTHONPATH": str(code), "DASK_TEMPORARY_DIRECTORY": str(self._directory)}
        command = [sys.executable, "-m", *arguments]
        process = subprocess.Popen(command, cwd=cwd, env=environment, stdout=output, stderr=output, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def add_worker(self, *, code: Path = PACKAGE_DIR.parent, threads: int = 1) -> tuple[subprocess.Popen[str], str]:
        """Start a worker that imports huton from *code*. Return its process and its address once it has joined."""
        with Client(self.address, timeout=DEADLINE_S, set_as_default=False) as client:
            before = client.nthreads().keys()
            options = (*LOOPBACK_ONLY, "--no-nanny", "--nthreads", str(threads))
            process = self._start("distributed.cli.dask_worker", self.address, *options, code=code)
            (address,) = wait_until(lambda: client.nthreads().keys() - before)
        return process, address

    def campaign(self, name: str, *options: str, code: Path = PACKAGE_DIR.parent) -> subprocess.Popen[str]:
        """Start a campaign in the directory *name*."""
        return self._start("huton.sim", "campaign", *CAMPAIGN, *options, code=code, name=name, output=subprocess.PIPE)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path)


def finish(campaign: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Return the exit code, the output and the error output of *campaign*."""
    output, errors = campaign.communicate(timeout=DEADLINE_S)
    return campaign.returncode, output, errors


def wait_for_reports(directory: Path, count: int) -> None:
    journal = directory / "journal"
    wait_until(lambda: journal.exists() and journal.read_text().count("\n") > count)


def files_in(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_results_equal_those_of_one_machine_although_a_worker_is_killed(cluster: Cluster, tmp_path: Path) -> None:
    """The exit code, the output, the journal and the saved failures are identical. A mutant provides the failures."""
    (mutant,) = find_mutants(["R3-"])
    with mutated_package(mutant) as code:
        (victim, victim_address), _ = cluster.add_worker(code=code), cluster.add_worker(code=code)
        remote = cluster.campaign("remote", "--seeds", "40", "--dask", cluster.address, code=code)
        wait_for_reports(tmp_path / "remote", 2)
        with Client(cluster.address, timeout=DEADLINE_S, set_as_default=False) as client:
            wait_until(lambda: client.processing()[victim_address] or remote.poll() is not None)
        victim.kill()
        result = finish(remote)

        assert result[:2] == finish(cluster.campaign("local", "--seeds", "40", code=code))[:2]
    assert result[0] == 1
    assert "40 runs" in result[1]
    assert " 40 failed" not in result[1]
    assert files_in(tmp_path / "remote") == files_in(tmp_path / "local")


def test_unsuitable_workers_are_refused(cluster: Cluster, tmp_path: Path) -> None:
    """The error names each worker, and no seed runs. Updating the files of a running worker is not enough."""
    changed = shutil.copytree(PACKAGE_DIR, tmp_path / "changed" / "huton")
    (changed / "extra.py").touch()
    (tmp_path / "empty" / "huton").mkdir(parents=True)
    (tmp_path / "empty" / "huton" / "__init__.py").touch()
    expected = [
        f"{cluster.add_worker(code=changed.parent)[1]} runs other code than this campaign",
        f"{cluster.add_worker(code=tmp_path / 'empty')[1]} cannot run huton: ",
        f"{cluster.add_worker(threads=2)[1]} has 2 threads, expected 1",
    ]

    for _ in range(2):
        code, output, errors = finish(cluster.campaign("remote", "--seeds", "4", "--dask", cluster.address))
        assert (code, output) == (8, "")
        assert all(message in errors for message in expected), errors
        (changed / "extra.py").unlink(missing_ok=True)
    assert (tmp_path / "remote" / "journal").read_text().count("\n") == 1


def test_campaign_waits_for_a_worker_and_checks_it(cluster: Cluster, tmp_path: Path) -> None:
    """A worker that joins after the campaign has started is checked too."""
    changed = shutil.copytree(PACKAGE_DIR, tmp_path / "changed" / "huton")
    (changed / "extra.py").touch()
    campaign = cluster.campaign("remote", "--seeds", "4", "--dask", cluster.address)
    assert campaign.stderr is not None
    assert campaign.stderr.readline() == f"the Dask scheduler at {cluster.address} has no workers; waiting for one\n"

    _, address = cluster.add_worker(code=changed.parent)

    code, output, errors = finish(campaign)
    assert (code, output) == (8, "")
    assert f"{address} runs other code than this campaign" in errors


def test_campaign_resumes_locally_after_the_scheduler_is_killed(cluster: Cluster, tmp_path: Path) -> None:
    """The campaign ends with an error, and its journal is valid without Dask."""
    cluster.add_worker()
    campaign = cluster.campaign("remote", "--seeds", "5000", "--dask", cluster.address)
    wait_for_reports(tmp_path / "remote", 2)

    cluster.scheduler.kill()

    code, _, errors = finish(campaign)
    assert code == 8
    assert f"Error: lost the connection to the Dask scheduler at {cluster.address}\n" in errors
    seeds = (tmp_path / "remote" / "journal").read_text().count("\n")
    code, output, _ = finish(cluster.campaign("remote", "--seeds", str(seeds)))
    assert code == 0
    assert output.startswith(f"{seeds:,} runs")


@pytest.mark.parametrize(("scheme", "cause"), [("tcp", "Timed out"), ("tls", "names no certificates")])
def test_unreachable_scheduler_is_reported(scheme: str, cause: str, tmp_path: Path) -> None:
    """The port is reserved, but does not accept connections. The error is one line."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = f"{scheme}://127.0.0.1:{reserved.getsockname()[1]}"
        command = [sys.executable, "-m", "huton.sim", "campaign", "--seeds", "1", "--dask", address]
        process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S)

    assert process.returncode == 8
    assert process.stderr.startswith(f"Error: cannot connect to a Dask scheduler at {address}")
    (line,) = process.stderr.splitlines()
    assert cause in line
