"""An agent as the owner of a shared data directory."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import huton
from huton._runtime.shared.directory import AGENT_FILE, OWNER_FILE
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


@contextmanager
def agent(path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run an agent that shares its directory at *path*."""
    arguments = (
        "--name one --bootstrap --bind 127.0.0.1:0 --resp off --http off --log-level warning --shared --data-dir"
    )
    with subprocess.Popen(
        [sys.executable, "-m", "huton", "agent", *arguments.split(), str(path), f"--request-timeout={DEADLINE_S}"]
    ) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)


@pytest.mark.slow
def test_programs_share_the_directory_of_an_agent(tmp_path: Path) -> None:
    """Programs wait for a restarting agent, and start their own node only once its marker file is removed."""
    path = tmp_path / "one"

    def config(timeout: float = DEADLINE_S) -> huton.Config:
        return huton.Config(
            name="one", data_dir=path, bind="127.0.0.1:0", expect=1, shared=True, request_timeout=timeout
        )

    path.mkdir()
    (path / AGENT_FILE).touch()
    with agent(path) as first, huton.sync.open_node(config()) as node:
        assert node.bucket("b").increment("n") == 1
        assert int((path / OWNER_FILE).read_text()) == first.pid
        first.kill()
        first.wait()
        with agent(path) as second:
            assert node.bucket("b").increment("n") == 2
            assert int((path / OWNER_FILE).read_text()) == second.pid
    with (
        pytest.raises(huton.NoLeader, match=f"start the agent, or remove {AGENT_FILE}"),
        huton.sync.open_node(config(0.2)),
    ):
        pass
