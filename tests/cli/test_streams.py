"""A full disk or a closed pipe on standard output gives a dedicated exit code and no traceback."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

DEV_FULL = Path("/dev/full")
COMMANDS_WITH_OUTPUT = [
    ["get", "k"],
    ["set", "k", "v"],
    ["scan"],
    ["status"],
    ["--help"],
    ["get", "--help"],
    ["--version"],
]


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """An environment that points the commands at a single-node cluster with one key."""
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        child.client.set("0", b"k", b"v")
        yield {**os.environ, "HUTON_HTTP": str(child.http)}


def run(
    arguments: list[str], environment: dict[str, str], stdout: int, *, module: str = "huton"
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", module, *arguments],
        env=environment,
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


@pytest.mark.slow
@pytest.mark.skipif(not DEV_FULL.exists(), reason="needs /dev/full")
@pytest.mark.parametrize("arguments", COMMANDS_WITH_OUTPUT)
def test_output_to_full_disk_exits_with_code_5(arguments: list[str], environment: dict[str, str]) -> None:
    """A script must not mistake a failed write to its output file for a missing key."""
    with DEV_FULL.open("wb") as full:
        result = run(arguments, environment, full.fileno())

    assert (result.returncode, result.stderr) == (
        5,
        "Error: cannot write to standard output: No space left on device\n",
    )


@pytest.mark.slow
@pytest.mark.skipif(not DEV_FULL.exists(), reason="needs /dev/full")
@pytest.mark.parametrize("arguments", [["profiles"], ["run", "--seed", "1", "--time", "10ms"]])
def test_simulator_output_to_full_disk_exits_with_code_7(arguments: list[str]) -> None:
    """In the simulator, exit code 1 means that a guarantee was violated."""
    with DEV_FULL.open("wb") as full:
        result = run(arguments, dict(os.environ), full.fileno(), module="huton.sim")

    assert (result.returncode, result.stderr) == (
        7,
        "Error: cannot write to standard output: No space left on device\n",
    )


@pytest.mark.slow
@pytest.mark.parametrize("arguments", COMMANDS_WITH_OUTPUT)
def test_broken_pipe_exits_silently_with_code_5(arguments: list[str], environment: dict[str, str]) -> None:
    """``huton scan | head -1`` must not print an error."""
    reader, writer = os.pipe()
    os.close(reader)
    try:
        result = run(arguments, environment, writer)
    finally:
        os.close(writer)

    assert (result.returncode, result.stderr) == (5, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code"), [("get k >&-", 0), ("get other 2>&-", 1), ("set k v >&-", 0), ("set k - <&-", 2)]
)
def test_closed_standard_streams_do_not_crash(command: str, code: int, environment: dict[str, str]) -> None:
    """Output to a closed stream is discarded. Reading a value from closed standard input is a usage error."""
    shell = ["sh", "-c", f'"$0" -m huton {command}', sys.executable]

    result = subprocess.run(shell, env=environment, capture_output=True, timeout=DEADLINE_S, check=False)

    assert result.returncode == code
    assert b"Traceback" not in result.stderr
