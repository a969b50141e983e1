"""``huton demo``: the tour passes its checks and leaves no processes or files behind."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


PAUSING_DEMO = """
import time
from huton.cli import main
from huton.cli.demo import tour

tour.write_and_read = lambda *_: [time.sleep(0.1) for _ in range(6000)]
main(["demo"])
"""
"""A demo that stays in its tour once it has started the cluster."""


def environment(directory: Path) -> dict[str, str]:
    """Return the environment of a demo whose temporary files are under *directory*."""
    return {**os.environ, **long_timeout_variables(), "TMPDIR": str(directory), "PYTHONIOENCODING": "utf-8"}


def start_demo(directory: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, *arguments],
        stdout=subprocess.PIPE,
        text=True,
        env=environment(directory),
    )


def agents(directory: Path) -> list[str]:
    """Return the command lines of the running agents whose data is under *directory*."""
    table = subprocess.run(["ps", "-A", "-ww", "-o", "args="], capture_output=True, text=True, check=True).stdout
    return [line for line in table.splitlines() if str(directory) in line and " agent " in line]


@pytest.mark.slow
def test_tour_completes_and_cleans_up(tmp_path: Path) -> None:
    """With ``--once``, the demo shows a failover without data loss, prints client commands and exits."""
    with start_demo(tmp_path, "-m", "huton", "demo", "--once") as demo:
        text, _ = demo.communicate(timeout=DEADLINE_S)

    assert demo.returncode == 0, text
    assert re.search(r"✓ .* in \d+\.\d s; (alpha|beta|gamma) is the leader", text)
    assert re.search(r"✓ \w+ is the new leader; .* \d+\.\d\d s", text)
    assert re.search(r"✓ [\d,]+ writes were acknowledged, and \w+ and \w+ have all of them", text)
    assert re.search(r"✓ \w+ caught up in \d+\.\d s and has all [\d,]+ writes", text)
    assert len(re.findall(r"^ +redis-cli -p \d+ ", text, re.MULTILINE)) == 3
    assert len(re.findall(r"^ +curl http://", text, re.MULTILINE)) >= 3
    assert "\x1b" not in text, "expected no colour without a terminal"
    assert agents(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


def start_demo_in_terminal(directory: Path) -> tuple[subprocess.Popen[bytes], int]:
    """Start the demo in a pseudo-terminal. Return the process and the terminal's master descriptor."""
    ours, theirs = os.openpty()
    demo = subprocess.Popen(
        [sys.executable, "-m", "huton", "demo"],
        preexec_fn=lambda: os.login_tty(theirs),
        env={**environment(directory), "NO_COLOR": "1"},
    )
    os.close(theirs)
    return demo, ours


def read_until(screen: int, words: bytes) -> str:
    """Read from the terminal until *words* appear or it closes, and return the text."""
    text = b""
    while words not in text:
        try:
            text += os.read(screen, 4096)
        except OSError:  # The last process on the terminal has exited.
            break
    return text.decode(errors="replace").replace("\r\n", "\n")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_agents_exit_when_demo_is_killed(number: signal.Signals, tmp_path: Path) -> None:
    """The agents exit after both SIGTERM and SIGKILL of the demo; SIGTERM also removes their data."""
    with start_demo(tmp_path, "-c", PAUSING_DEMO) as demo:
        try:
            assert any("formed a cluster" in line for line in demo.stdout)
            assert len(agents(tmp_path)) == 3
        finally:
            demo.send_signal(number)
            demo.communicate(timeout=DEADLINE_S)

        wait_until(lambda: agents(tmp_path) == [])
    if number is signal.SIGTERM:
        assert demo.returncode == 130
        assert list(tmp_path.iterdir()) == []


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_demo_serves_until_ctrl_c(tmp_path: Path) -> None:
    """After the tour the printed curl commands work, and Ctrl-C exits with code 0."""
    demo, terminal = start_demo_in_terminal(tmp_path)
    with demo:
        try:
            tour = read_until(terminal, b"Ctrl-C to stop")
            commands = re.findall(r"^ +(curl http://.*)$", tour, re.MULTILINE)
            answers = [subprocess.run(command.split(), capture_output=True, check=True).stdout for command in commands]
        finally:
            os.write(terminal, b"\x03")
            read_until(terminal, b"removed their data")
            demo.wait(DEADLINE_S)
    os.close(terminal)

    assert answers[:3] == [b"hello"] * 3
    assert demo.returncode == 0
    assert agents(tmp_path) == []


@pytest.mark.long
def test_demo_exits_after_tour_without_terminal(tmp_path: Path) -> None:
    """In a container or a CI job, the demo would otherwise never exit."""
    command = [sys.executable, "-m", "huton", "demo"]

    demo = subprocess.run(
        command, env=environment(tmp_path), capture_output=True, timeout=DEADLINE_S, start_new_session=True
    )

    assert demo.returncode == 0, demo.stdout
    assert b"Ctrl-C" not in demo.stdout
