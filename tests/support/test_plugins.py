"""Neither a retry nor a skip can hide a failure from the gate."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from huton.cli.agent_process import wait_for
from huton.errors import LockTaken
from tests.support.retries import is_timeout

TESTS = """
import pytest

@pytest.mark.real_time
def test_timeout():
    raise TimeoutError

{marker}
def test_other():
    {body}
"""


def run_pytest(directory, source, plugin, **variables):
    (directory / "test_it.py").write_text(source)
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "pytest", "-p", f"tests.support.{plugin}"]
    return subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("marker", "body", "retried"),
    [
        ("", "pass", "test_it.py::test_timeout\n"),
        ("", "raise TimeoutError", None),
        ("@pytest.mark.real_time", "assert 1 == 2", None),
    ],
)
def test_only_timeouts_on_the_real_clock_are_retried(tmp_path, marker, body, retried):
    """One failure of another kind is enough to rule out a retry."""
    retry_file = tmp_path / "retry.txt"

    done = run_pytest(tmp_path, TESTS.format(marker=marker, body=body), "retries", PYTEST_RETRY_FILE=str(retry_file))

    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    assert (retry_file.read_text() if retry_file.exists() else None) == retried


def test_a_poll_that_reaches_its_deadline_is_a_timeout():
    with pytest.raises(AssertionError) as caught:
        assert wait_for(bool, 0)

    assert is_timeout(caught.value)


def test_a_timeout_does_not_excuse_a_wrong_value():
    with pytest.raises(AssertionError) as wrong:
        assert len("one") == 1
    during_cleanup = TimeoutError()
    during_cleanup.__context__ = wrong.value

    assert is_timeout(ExceptionGroup("", [trio.TooSlowError()]))
    assert not is_timeout(ExceptionGroup("", [trio.TooSlowError(), wrong.value]))
    assert not is_timeout(during_cleanup)
    assert not is_timeout(LockTaken("held"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    ["pytest.importorskip('missing')", "@pytest.mark.skipif(True, reason='curl is missing')\ndef test_it(): pass"],
)
def test_a_missing_requirement_fails_the_gate(tmp_path, source):
    done = run_pytest(tmp_path, f"import pytest\n{source}", "skips", FORBID_SKIPS="1")

    assert done.returncode
    assert "FORBID_SKIPS makes this a failure" in done.stdout
