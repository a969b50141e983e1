"""Check with strace that three agents sync a write to disk before they acknowledge it.

kill -9 does not test durability, because written data stays in the page cache. ``syscalls.py`` checks the
traced system calls instead.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest
import redis

from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.syscalls import TRACED, find_durability_violations, read_calls

pytestmark = pytest.mark.real_time

WRITES: Final = 150
SLOW: Final = "inject=fdatasync:delay_enter=20000:when=1+2"
"""An strace option that delays every other sync of a thread by 20 ms.

The leader's and the followers' disks then lag in turn, so that the test cannot pass by lucky timing.
"""


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_a_majority_has_synced_a_write_before_it_is_acknowledged(tmp_path: Path) -> None:
    """A completed fdatasync of the log on a quorum precedes each acknowledgement, whichever node the client uses."""
    children = make_agents(["a", "b", "c"], tmp_path / "cluster")
    (tmp_path / "cluster").mkdir()
    trace = tmp_path / "trace.txt"
    markers = [f"marker-{number:04}-" for number in range(WRITES)]
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(DEADLINE_S)
        logs = {child.name: log_of(child) for child in children}
        synchronous = {descriptor for child in children for descriptor in synchronous_descriptors(child)}
        with traced(children, trace):
            write_to_all(children, markers)

    with trace.open() as lines:
        calls = read_calls(lines)
    assert find_durability_violations(calls, logs, synchronous, markers) == []


def write_to_all(children: Sequence[Agent], markers: Sequence[str]) -> None:
    """Write one value per marker: sequentially on each node, and on all nodes concurrently."""

    def write_some(number: int) -> None:
        address = children[number].resp
        with redis.Redis(
            address.host, address.port, retry=None, socket_timeout=DEADLINE_S, socket_connect_timeout=DEADLINE_S
        ) as client:
            for marker in markers[number :: len(children)]:
                client.set(b"key/%d" % number, marker.encode())
            client.ping()  # Otherwise strace could detach before it has logged the end of the last reply.

    with ThreadPoolExecutor() as threads:
        list(threads.map(write_some, range(len(children))))


def log_of(child: Agent) -> str:
    return str((child.directory / child.name / "log" / "data.mdb").resolve())


def synchronous_descriptors(child: Agent) -> Iterator[str]:
    """Find the descriptors of the log that were opened with O_DSYNC, as strace shows them."""
    for link in Path(f"/proc/{child.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # a connection that was closed meanwhile
            if str(link.readlink()) == log_of(child):
                information = Path(f"/proc/{child.pid}/fdinfo/{link.name}").read_text()
                if int(information.split("flags:")[1].split()[0], 8) & os.O_DSYNC:
                    yield f"{link.name}<{log_of(child)}>"


@contextmanager
def traced(children: Sequence[Agent], output: Path) -> Iterator[None]:
    """Trace all *children* with one strace during the block. Skip the test if tracing is not permitted."""
    command = ["strace", "-f", "-y", "-s", "1000000", "-e", "trace=" + ",".join(TRACED), "-o", str(output), "-e", SLOW]
    for child in children:
        command += ["-p", str(child.pid)]
    stderr_path = output.with_suffix(".stderr")
    with stderr_path.open("wb") as stderr:
        process = subprocess.Popen(command, stderr=stderr)

    def attached() -> bool:
        return process.poll() is not None or stderr_path.read_text().count(" attached") >= len(children)

    try:
        wait_until(attached, lambda: stderr_path.read_text())
        if process.poll() is not None:
            if "Operation not permitted" in stderr_path.read_text():
                pytest.skip(f"tracing is not permitted: {stderr_path.read_text().strip()}")
            raise AssertionError(stderr_path.read_text())
        yield
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGINT)
        process.wait(DEADLINE_S)
