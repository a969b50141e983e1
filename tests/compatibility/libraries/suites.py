"""Run the tests of redis-py or RQ, or Django's Redis cache tests, against an agent.

python -m tests.compatibility.libraries.suites redis|rq|django DIRECTORY [arguments for their runner]

The source of the installed version is downloaded from PyPI into DIRECTORY. ``tests/compatibility/redis/expected.toml``
lists the tests of redis-py and RQ that may fail; all of Django's must pass.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

import click

from tests.compatibility.redis.outcomes import EXPECTED, classify, describe, exit_code
from tests.compatibility.redis.servers import MEMORY_DIRECTORY
from tests.support.agents import make_agents, stop_on_exit

SUITE_PATH: Final = Path(__file__).with_name("suite_path")

REDIS_FILES: Final = ("commands", "encoding", "function", "hash", "lock", "monitor", "pipeline", "pubsub", "scripting")
"""redis-py's tests of a standalone server. Its other files test the client itself, Redis Cluster or modules."""


def _pytest(package: str) -> Sequence[str]:
    deselected = [f"--deselect={name}" for name in EXPECTED[package]["not_run"]]
    # --tb=native: the test files are so long that pytest needs a second to format each traceback.
    return ("-m", "pytest", "-q", "-p", "no:cacheprovider", "--tb=native", "--no-summary", "--timeout=120", *deselected)


def _redis(agent: str, chosen: Sequence[str]) -> Sequence[str]:
    # Each of these options defaults to a server other than the agent.
    urls = [f"--{name}=redis://{agent}/9" for name in ("redis-url", "redis-mod-url", "redis-ssl-url")]
    # Deselect the tests that redis-py marks as needing other kinds of servers.
    elsewhere = "not onlycluster and not redismod and not replica and not ssl"
    files = [f"tests/test_{name}.py" for name in REDIS_FILES]
    return (*_pytest("redis"), *urls, "-m", elsewhere, *(chosen or files))


def _rq(_agent: str, chosen: Sequence[str]) -> Sequence[str]:
    return (*_pytest("rq"), "-pshort_pubsub_waits", "-pforked_processes", *(chosen or ["tests"]))


def _django(_agent: str, chosen: Sequence[str]) -> Sequence[str]:
    tests = ("cache.tests.RedisCacheTests", "sessions_tests.tests.CacheSessionTests")
    return ("tests/runtests.py", "--settings=django_on_agent", "--parallel=1", *(chosen or tests))


SUITES: Final[Mapping[str, Callable[[str, Sequence[str]], Sequence[str]]]] = {
    "redis": _redis,
    "rq": _rq,
    "django": _django,
}
"""For each package, a function that returns the Python arguments to run its tests against an agent."""


def fetch(package: str, directory: Path) -> Path:
    """Download the source of *package* unless it is cached, and return its directory."""
    name = f"{package}-{version(package)}"
    if not (directory / name).exists():
        options = ("--quiet", "--no-deps", f"--no-binary={package}", f"--dest={directory}")
        subprocess.run((sys.executable, "-m", "pip", "download", *options, name.replace("-", "==")), check=True)
        with tarfile.open(directory / f"{name}.tar.gz") as archive:
            archive.extractall(directory)
    return directory / name


def run_in_own_group(command: Sequence[str], source: Path, variables: Mapping[str, str], report: Path) -> int:
    """Run the tests, and return their exit code. A failed test of RQ can leave workers, for which pytest would wait."""
    with subprocess.Popen(command, cwd=source, env=variables, start_new_session=True) as process:
        try:
            has_reported = False
            while not has_reported:
                has_reported = report.exists()
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(20)
            return 1
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def count_results(package: str, report: Path) -> Counter[str]:
    """Print the unexpected failures in pytest's JUnit *report*, and return the number of tests with each outcome."""
    results: dict[str, list[ET.Element]] = {}
    for case in ET.parse(report).iter("testcase"):
        # A test appears twice if its teardown fails too.
        results.setdefault(f"{case.get('classname')}.{case.get('name')}", []).extend(case)
    counts: Counter[str] = Counter()
    for name, parts in results.items():
        failures = [part.text or "" for part in parts if part.tag in ("failure", "error")]
        is_skipped = not failures and any(part.tag == "skipped" for part in parts)
        counts["excluded" if is_skipped else classify(package, name, failures[0] if failures else None)] += 1
    return counts


def main(package: str, directory: str, *arguments: str) -> int:
    """Run the tests, and return the exit code."""
    source = fetch(package, Path(directory).absolute())
    with tempfile.TemporaryDirectory(prefix=f"huton-{package}-", dir=MEMORY_DIRECTORY) as data:
        report, refused = Path(data, "report.xml"), Path(data, "refused.log")
        [agent] = children = make_agents("a", Path(data))
        with stop_on_exit(children):
            # One of redis-py's tests reads a value of 5 MB.
            agent.command = ("/usr/bin/env", "HUTON_MAX_VALUE_BYTES=8MiB", *agent.command)
            agent.start()
            agent.wait_ready()
            command = (sys.executable, *SUITES[package](str(agent.resp), arguments))
            variables = {
                **os.environ,
                "REDIS_PORT": str(agent.resp.port),
                "REFUSED_LOG": str(refused),
                "PYTHONPATH": str(SUITE_PATH),
                "PYTEST_ADDOPTS": f"--junitxml={report}",
                "RUN_SLOW_TESTS_TOO": "1",
            }
            code = run_in_own_group(command, source, variables, report)
        if report.exists() and code in (0, 1):
            counts = count_results(package, report)
            click.echo(f"{source.name}: {describe(counts)}")
            code = exit_code(counts)
        if refused.exists():
            click.echo(f"Add these tests to not_run in expected.toml:\n{refused.read_text()}")
            return 1
        return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
