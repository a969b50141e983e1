"""huton on Windows: ``nox -s windows``.

On Linux, these tests run Python for Windows under Wine. On Windows, both sides of a mixed test are Windows.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

import huton.sync
from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S
from tests.system.windows.programs import open_data
from tests.system.windows.wine import ROOT, python_under_wine

pytestmark = [pytest.mark.real_time, pytest.mark.timeout(900)]  # The first test also sets Wine up.

HOST = [sys.executable]

VALUE = b"\r\n\x1a\n\xff"
"""Bytes that a file in text mode would change."""


@pytest.fixture(scope="module")
def windows(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The command that runs Python for Windows."""
    directory = tmp_path_factory.mktemp("wine")
    with nullcontext(HOST) if sys.platform == "win32" else python_under_wine(directory) as command:
        yield command
    shutil.rmtree(directory)


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "Zoë's 数据").mkdir()
    monkeypatch.chdir(path)


def run(python: list[str], *arguments: str, exit_code: int = 0) -> str:
    """Return the output of a program, which must end with *exit_code*."""
    done = subprocess.run([*python, *arguments], input=b"", capture_output=True, timeout=2 * DEADLINE_S)
    output = (done.stdout + done.stderr).decode(errors="replace").replace("\r\n", "\n")
    if done.returncode != exit_code:
        print(output, *[log.read_text(errors="replace") for log in Path().glob("*/shared.log")])
    assert done.returncode == exit_code
    return output


def test_quick_start(windows: list[str]) -> None:
    code = (ROOT / "tests/support/quick_start.py").read_text()

    assert run(windows, "-W", "error", "-c", code) == "{'year': 1815}\n"


@pytest.mark.parametrize(
    "name",
    [
        "two_processes_count_while_the_node_is_killed",
        "killed_program_loses_no_write",
        pytest.param("node_moves_to_new_settings", marks=pytest.mark.long),
        pytest.param("only_a_hung_node_is_replaced", marks=pytest.mark.long),
        "django_caches_values_and_sessions",
        pytest.param("django_runs_tasks_in_each_pool", marks=pytest.mark.long),
    ],
)
def test_program(windows: list[str], name: str) -> None:
    run(windows, str(Path(__file__).with_name("programs.py")), name)


def test_local_sockets_need_write_access_on_both_sides(windows: list[str]) -> None:
    run(windows, str(Path(__file__).with_name("programs.py")), "local_sockets_need_the_directory")


def test_worker_stops_cleanly_and_leaves_no_process(windows: list[str]) -> None:
    output = run(windows, str(Path(__file__).with_name("programs.py")), "worker_survives_a_crash_and_reloads")

    assert "stopped; jobs taken" in output


@pytest.mark.long
def test_worker_with_each_pool(windows: list[str]) -> None:
    output = run(windows, str(Path(__file__).with_name("programs.py")), "each_pool_runs_tasks_and_stops")

    assert output.count("stopped; jobs taken") == 4
    assert "exceeded the time limit" in output


@pytest.mark.long
def test_demo(windows: list[str]) -> None:
    assert "removed their data" in run(windows, "-m", "huton", "demo", "--once")


@pytest.mark.long
def test_project_that_uses_pytest(windows: list[str]) -> None:
    shutil.copy(Path(__file__).with_name("user_tests.py"), "test_project.py")
    Path("pytest.ini").touch()  # The temporary directory may be inside the checkout, which has its own settings.

    # Under Wine, it is slow to rewrite assertions and to import Hypothesis.
    output = run(windows, "-m", "pytest", "-q", "--assert=plain", "-p", "no:hypothesispytest", exit_code=1)

    assert "1 failed, 4 passed in" in output, output
    assert "reproduced step by step in a second process" in output, output
    assert "test_that_fails.html" in output
    assert "to reproduce: $env:HUTON_SEED=" in output


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "backup_is_restored_from_a_pipe",
        "device_is_not_standard_output",
        "interrupted_backup_leaves_no_file",
        "recovery_replaces_the_directory",
        "failed_test_may_be_on_another_drive",
    ],
)
def test_command_line(windows: list[str], name: str) -> None:
    run(windows, "-m", "tests.system.windows.command_line", name)


def test_embedded_nodes_command_line_and_simulated_programs(windows: list[str]) -> None:
    run(windows, "-m", "tests.system.windows.embedded")


def test_cluster_of_both_systems(windows: list[str]) -> None:
    """When the other two swap places, only the member on Windows has the write, and must replicate it."""
    on_windows, second, third = agents = make_agents(["w", "x", "y"], Path())
    on_windows.command = (*windows, "-m", "huton.cli.demo")
    addresses = [str(agent.peer) for agent in agents]
    with stop_on_exit(agents):
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready(DEADLINE_S)
        second.kill()
        connect = f"huton.sync.connect({addresses}, request_timeout={DEADLINE_S})"
        run(windows, "-c", f"import huton\nwith {connect} as node: node.bucket('b').set('k', {VALUE})")
        third.kill()
        second.start()
        second.wait_ready(DEADLINE_S)
        with huton.sync.connect(addresses, request_timeout=DEADLINE_S) as node:
            assert node.bucket("b").get("k") == VALUE
        on_windows._process.communicate(timeout=DEADLINE_S)  # This closes its input, which stops it.
        assert on_windows.exit_code == 0, on_windows.log_tail()


def test_directory_and_backup_move_between_systems(windows: list[str]) -> None:
    with open_data(shared=False) as node:
        node.bucket("b").set("host", VALUE)
        Path("host.backup").write_bytes(b"".join(node.backup()))
    shutil.copytree("data", "moved")
    run(windows, "-m", "huton", "set", "windows", "yes", "--bucket", "b", "--data-dir", "moved")
    run(windows, "-m", "huton", "backup", "windows.backup", "--data-dir", "moved")
    run(windows, "-m", "huton", "restore", "host.backup", "--data-dir", "restored-on-windows")
    run(HOST, "-m", "huton", "restore", "windows.backup", "--data-dir", "restored-on-host")

    for name, written in (("moved", b"yes"), ("restored-on-host", b"yes"), ("restored-on-windows", None)):
        with huton.sync.open(name, shared=False, timeout=DEADLINE_S, request_timeout=DEADLINE_S) as node:
            assert (node.bucket("b").get("host"), node.bucket("b").get("windows")) == (VALUE, written)


def test_simulator_gives_the_same_trace(windows: list[str]) -> None:
    for python, name in ((windows, "windows.txt"), (HOST, "host.txt")):
        run(python, "-m", "huton.sim", "run", "--seed", "1", "--time", "3s", "--trace", name)

    trace = Path("host.txt").read_bytes().splitlines()
    assert len(trace) > 100
    assert Path("windows.txt").read_bytes().splitlines() == trace
