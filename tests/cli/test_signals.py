"""Simultaneous signals stop an agent cleanly; a later signal terminates it immediately."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

HANGING_AGENT = """
import trio
import huton._server.agent
from huton.config import Config

async def never_done(config, addresses, env, reloads):
    print("running", flush=True)
    with trio.CancelScope(shield=True):
        await trio.sleep_forever()

huton._server.agent._serve = never_done
addresses = huton._server.agent.ListenAddresses(resp=None, http=None)
huton._server.agent.run_agent(Config(name="a", data_dir="unused"), addresses)
"""
"""An agent that cannot shut down, as if its disk were hung."""


@pytest.mark.slow
def test_two_simultaneous_signals_stop_cleanly(tmp_path: Path) -> None:
    """A service manager may signal both a process and its group. That must not force an exit."""
    (child,) = make_agents(["solo"], tmp_path)
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)

        # Pause the agent so that it receives both signals at once when it resumes.
        for number in (signal.SIGSTOP, signal.SIGINT, signal.SIGTERM, signal.SIGCONT):
            child.signal(number)

        assert child.wait() == 0


@pytest.mark.slow
def test_later_signal_terminates_hung_agent() -> None:
    """A user who presses Ctrl-C again does not want to wait."""
    with subprocess.Popen([sys.executable, "-c", HANGING_AGENT], stdout=subprocess.PIPE) as agent:
        assert agent.stdout is not None
        assert agent.stdout.readline() == b"running\n"

        def ended() -> bool:
            agent.send_signal(signal.SIGTERM)
            return agent.poll() is not None

        wait_until(ended)

    assert agent.returncode == 128 + signal.SIGTERM
