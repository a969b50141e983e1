"""Repeat a failed run in a second process, to check that its seed determines it.

The second process runs pytest with the options of the first one, and loads this module as a plugin.
"""

from __future__ import annotations

import inspect
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from huton._util.pytest_session import configs
from huton.testing.search.under_hypothesis import hypothesis_context

if TYPE_CHECKING:
    import pytest

    from huton.testing.search.seed_search import FailedRun


TIMEOUT_S: Final = 120

HASH_SEEDS: Final = ("12345", "54321")

TEST_VARIABLE: Final = "HUTON_RERUN_TEST"
"""The environment variable that tells the second process which test to run."""

OVERRIDES: Final = {
    "basetemp": "--basetemp={directory}/tmp",  # pytest empties this directory.
    "cacheshow": "--override-ini=cache_dir={directory}/cache",
    "log_file": "--log-file={directory}/log",
    "xmlpath": "--junitxml={directory}/junit.xml",
    "report_log": "--report-log={directory}/report",
    "numprocesses": "--numprocesses=0",
    "no_cov": "--no-cov",
    "color": "--color=no",
}
"""Options that keep the second process from using workers or the first one's files, keyed by attribute name."""

NOT_CHECKED: Final = "repeatability was not checked"

OUTPUT_LINES_MAX: Final = 5
"""How many lines of its output are shown if the second process could not run the test."""


def current_test_id(test: Callable[..., Any]) -> str:
    """Return the pytest id of the running test, with a path that is valid in the directory where pytest started."""
    current = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]
    file, colons, name = current.partition("::")
    source = inspect.getfile(inspect.unwrap(test))
    if not colons:
        return f"{source}::{test.__qualname__.replace('.', '::')}"
    if configs and (path := configs[-1].rootpath / file).is_file():
        start = configs[-1].invocation_params.dir
        return f"{os.path.relpath(path, start) if path.drive == start.drive else path}::{name}"
    return f"{source}::{name}"


def check_reproducible(failure: FailedRun, test_id: str, variables: dict[str, str], event_log_variable: str) -> str:
    """Repeat *failure* in a second process with another ``PYTHONHASHSEED``, and return the result for the report.

    Args:
        variables: the environment variables that select the run.
        event_log_variable: the environment variable that names the file for ``write_outcome``.
    """
    if hypothesis_context() is not None:
        return f"{NOT_CHECKED}: Hypothesis would choose other arguments in a second process"
    with tempfile.TemporaryDirectory() as directory:
        outcome = Path(directory) / "outcome"
        hash_seed = next(seed for seed in HASH_SEEDS if seed != os.environ.get("PYTHONHASHSEED"))
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_XDIST", "COV_"))},
            **variables,
            event_log_variable: str(outcome),
            TEST_VARIABLE: test_id,
            "PYTHONHASHSEED": hash_seed,
        }
        try:
            done = subprocess.run(
                [sys.executable, "-m", "pytest", "-p", __name__, *_pytest_arguments(test_id, directory)],
                cwd=configs[-1].invocation_params.dir if configs else None,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return f"{NOT_CHECKED}: the second process did not finish within {TIMEOUT_S} s"
        except OSError as error:
            return f"{NOT_CHECKED}: the second process could not start: {error}"
        if not outcome.exists():
            output = [line for line in done.stdout.decode(errors="replace").splitlines() if line.strip()]
            heading = f"{NOT_CHECKED}: a second process could not run the test (exit code {done.returncode}):"
            return "\n    ".join((heading, *output[-OUTPUT_LINES_MAX:]))
        return _compare(failure.event_log.lines(), json.loads(outcome.read_text(encoding="utf-8")))


def _pytest_arguments(test_id: str, directory: str) -> list[str]:
    if not configs:
        return ["-p", "no:cacheprovider", test_id]
    given, known = list(configs[-1].invocation_params.args), vars(configs[-1].option)
    end = given.index("--") if "--" in given else len(given)
    overrides = [option.format(directory=directory) for name, option in OVERRIDES.items() if name in known]
    return [*given[:end], *overrides, *given[end:]]


def _compare(first: list[str], second: list[str] | None) -> str:
    if second is None:
        return (
            "NOT REPEATABLE: the test did not fail in a second process. It depends on something that the "
            "seed does not control, such as the order of a set or state from an earlier run"
        )
    for number, (expected, actual) in enumerate(zip_longest(first, second)):
        if expected != actual:
            return (
                f"NOT REPEATABLE: step {number} differed in a second process. An earlier step depends on something "
                "that the seed does not control, such as the order of a set or state from an earlier run:\n"
                f"    first run   {expected}\n    second run  {actual}"
            )
    return "reproduced step by step in a second process with another hash seed"


# ------------------------------------------------------------------ in the second process


def pytest_sessionstart(session: pytest.Session) -> None:
    """Collect only the failed test, whichever tests the command line names."""
    session.config.args = [os.environ[TEST_VARIABLE]]


def write_outcome(path: Path, failure: FailedRun | None) -> None:
    """Tell the first process how the run ended. If a test runs several simulations, a failure takes precedence."""
    if failure is not None or not path.exists():
        path.write_text(json.dumps(None if failure is None else failure.event_log.lines()), encoding="utf-8")
