"""The Dask example's tasks take effect exactly once while processes are killed. Run it with ``nox -s dask``."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import huton
from tests.api.pickled_functions import run_in
from tests.support.agents import make_agents, stop_on_exit
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

EXAMPLE = Path(__file__).parents[2] / "examples" / "dask_tasks.py"

WORK = "    time.sleep(0.05)"
HOLD = '    while node.bucket("done").count() >= 100 and not node.bucket("test").count(): time.sleep(0.05)\n'
"""A line that the test adds before ``WORK``, so that the example cannot finish before the kills."""

pytestmark = pytest.mark.real_time


def test_orders_count_once_while_a_worker_and_the_leader_are_killed(tmp_path: Path) -> None:
    """The killed worker's results are lost, so Dask runs tasks again whose effects were already committed."""
    assert WORK in EXAMPLE.read_text()
    (program := tmp_path / EXAMPLE.name).write_text(EXAMPLE.read_text().replace(WORK, HOLD + WORK))
    agents = make_agents(["a", "b", "c"], tmp_path)
    with stop_on_exit(agents):
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready(DEADLINE_S)
        with huton.sync.connect([agent.peer for agent in agents], request_timeout=DEADLINE_S) as node:
            # The example knows only the leader's address.
            name = wait_until(lambda: node.status().leader)
            (leader,) = [agent for agent in agents if agent.name == name]
            command = [sys.executable, program, str(leader.peer)]
            environment = os.environ | long_timeout_variables()
            example = subprocess.Popen(
                command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
            )
            try:
                wait_until(lambda: node.bucket("done").count() >= 30)
                worker = int(max(node.bucket("runs").scan(), key=lambda entry: int(entry.value)).key)
                assert os.getpgid(worker) == example.pid
                leader.kill()
                os.kill(worker, signal.SIGKILL)
                node.bucket("test").set("killed", b"")
                output = example.communicate(timeout=DEADLINE_S)[0]
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(example.pid, signal.SIGKILL)
                example.wait()

    print(output)
    match = re.fullmatch(r"120 orders, (\d+) runs, total 1200\n", output)
    assert match is not None
    assert int(match[1]) > 120


def test_memoized_functions_and_tasks_work_in_a_worker(tmp_path):
    run_in("dask", tmp_path)
