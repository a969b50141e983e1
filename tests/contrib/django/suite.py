"""Run Django's own tests of cache backends and of cache sessions against ``HutonCache``.

python -m tests.contrib.django.suite DIRECTORY [arguments for Django's test runner]

The source of the installed Django is downloaded from PyPI into DIRECTORY.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility.libraries.suites import fetch
from tests.support.agents import make_agents, stop_on_exit
from tests.support.long_timeouts import long_timeout_variables


def main(directory: str, *arguments: str) -> int:
    """Run the tests with a shared directory, an embedded node and a three-node cluster. Return an exit code."""
    source = fetch("django", Path(directory).absolute())
    with (
        tempfile.TemporaryDirectory(prefix="huton-django-") as data,
        stop_on_exit(agents := make_agents("abc", Path(data))),
    ):
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready()
        variables = {
            **long_timeout_variables(Path(__file__).parent / "for_suite", Path(__file__).parents[3]),
            "DATA": data,
            "ADDRESSES": ",".join(str(agent.peer) for agent in agents),
        }
        tests = ("tests/runtests.py", "--settings=test_sqlite", "--parallel=1", "cache", "sessions_tests")
        command = (sys.executable, *tests, "huton_tests", "-k", "huton_tests.", *arguments)
        return subprocess.run(command, cwd=source, env={**os.environ, **variables}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
