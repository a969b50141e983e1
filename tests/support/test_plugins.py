"""The pytest plugins: neither a retry nor a skip can hide a failure, and stalls reach every process of a test."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from huton.errors import NoLeader, OutcomeUnknown
from tests.support.timing import TIMING_TESTS_MAX, is_outage

TESTS = """
import pytest, huton

@pytest.mark.timing
def test_too_slow():
    assert 2 < 1

@pytest.mark.{marker}
def test_other():
    {body}
"""

STALLED = """
import signal, sys, pytest
from subprocess import PIPE, Popen

# Leaves its parent, and prints once it has been resumed.
DAEMON = "import os; from signal import *; pthread_sigmask(0, {SIGCONT}); os.fork() or print(sigwait({SIGCONT}))"

@pytest.mark.real_time
def test_it():
    with Popen(["sleep", "600"]) as paused, Popen([sys.executable, "-c", DAEMON], stdout=PIPE) as daemon:
        paused.send_signal(signal.SIGSTOP)
        try:
            assert daemon.stdout.read()
            assert ") T " in open(f"/proc/{paused.pid}/stat").read()
        finally:
            paused.kill()
"""


def run_pytest(directory, source, plugin, *arguments, **variables):
    (directory / "test_it.py").write_text(source)
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "pytest", "-p", "xdist", "-p", f"tests.support.{plugin}", *arguments]
    return subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("marker", "body", "retried"),
    [
        ("real_time", "pass", "test_it.py::test_too_slow\n"),
        ("real_time", "raise TimeoutError", None),
        ("timing", "raise huton.NoLeader", None),
    ],
)
def test_only_timing_tests_are_retried(tmp_path, marker, body, retried):
    """One failure of another kind is enough to rule out a retry."""
    retry_file = tmp_path / "retry.txt"

    done = run_pytest(tmp_path, TESTS.format(marker=marker, body=body), "timing", PYTEST_RETRY_FILE=str(retry_file))

    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    assert (retry_file.read_text() if retry_file.exists() else None) == retried


def test_an_outage_is_found_in_groups_and_causes():
    during_cleanup = TimeoutError()
    during_cleanup.__context__ = OutcomeUnknown("lost")

    assert is_outage(ExceptionGroup("", [TimeoutError(), NoLeader("none")]))
    assert is_outage(during_cleanup)
    assert not is_outage(ExceptionGroup("", [TimeoutError()]))


@pytest.mark.slow
def test_timing_tests_do_not_run_in_parallel(tmp_path):
    done = run_pytest(tmp_path, TESTS.format(marker="real_time", body="pass"), "timing", "-n1")

    assert (done.returncode, "1 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "seeds"), [(["-m", "not long"], "1"), ([], "1 2 3"), (["--seeds=7..8"], "7 8")])
def test_a_search_replaces_the_seeds_of_a_test(tmp_path, arguments, seeds):
    source = "import pytest\n@pytest.mark.seeds([1], long=range(2, 4))\ndef test_it(seed): pass"

    done = run_pytest(tmp_path, source, "seeds", "--collect-only", "-q", *arguments)

    assert re.findall(r"test_it\[(\d+)\]", done.stdout) == seeds.split()


@pytest.mark.slow
def test_timing_tests_are_limited(tmp_path):
    cases = f"pytest.mark.parametrize('n', range({TIMING_TESTS_MAX + 1}))"

    done = run_pytest(tmp_path, f"import pytest\n@pytest.mark.timing\n@{cases}\ndef test_it(n): pass", "timing")

    assert "expected at most 100 timing tests, got 101" in done.stderr


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_stalls_reach_a_daemon_and_leave_a_paused_process_paused(tmp_path):
    done = run_pytest(tmp_path, STALLED, "stalls", "--stalls", "1")

    assert done.returncode == 0, done.stdout
    assert " stalls in 1 tests" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    ["pytest.importorskip('missing')", "@pytest.mark.skipif(True, reason='curl is missing')\ndef test_it(): pass"],
)
def test_a_missing_requirement_fails_the_gate(tmp_path, source):
    done = run_pytest(tmp_path, f"import pytest\n{source}", "skips", FORBID_SKIPS="1")

    assert done.returncode
    assert "FORBID_SKIPS makes this a failure" in done.stdout
