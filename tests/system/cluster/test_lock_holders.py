"""Three processes compete for a lock while either the holder or the leader is killed."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

TTL_S: Final = 2.0
FAILOVER_TTL_S: Final = 4.2
"""A renewal has two thirds of this time, for an election and any pause of the processes."""
PROGRAM: Final = """
import contextlib, sys, trio, huton

async def main(name, directory, bind, peers, ttl, timeout):
    config = huton.Config(name=name, data_dir=directory, bind=bind, peers=peers, expect=3, map_size_bytes=1 << 30,
                          request_timeout=float(timeout))
    async with huton.open_node(config) as node:
        await node.wait_ready()
        held = set()
        while True:
            with contextlib.suppress(huton.LockLost):
                async with node.lock("job", ttl=float(ttl)) as lock:
                    # The leader releases the lock, so that a follower holds it.
                    while not str(node.status().leader).startswith(name) or lock.fence in held:
                        held.add(lock.fence)
                        print(name, lock.fence, node.status().leader, flush=True)
                        await trio.sleep(0.05)

trio.run(main, *sys.argv[1:])
"""


class Workers:
    """The worker processes by name. Each line of their output has the lock's holder, its fence, and the leader."""

    def __init__(self, directory: Path) -> None:
        self.output = directory / "output"
        self.errors = directory / "errors"
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def last(self) -> tuple[str, int, str]:
        """Wait for output, and return the holder, fence and leader from the last line."""
        wait_until(lambda: "\n" in self.output.read_text(), lambda: self.errors.read_text())
        holder, fence, leader = self.output.read_text().rpartition("\n")[0].splitlines()[-1].split()
        return holder, int(fence), leader[0]

    def kill(self, name: str) -> None:
        self.running.pop(name).kill()


@contextmanager
def workers(directory: Path, ttl: float = TTL_S) -> Iterator[Workers]:
    found = Workers(directory)
    addresses = list(map(str, free_addresses(3)))
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path[1:])}
    with ExitStack() as stack:
        output, errors = (stack.enter_context(path.open("ab")) for path in (found.output, found.errors))
        for name, address in zip("abc", addresses, strict=True):
            command = [
                sys.executable,
                "-c",
                PROGRAM,
                name,
                str(directory / name),
                address,
                ",".join(addresses),
                str(ttl),
                str(DEADLINE_S),
            ]
            process = subprocess.Popen(command, stdout=output, stderr=errors, env=environment)
            stack.callback(process.wait)
            stack.callback(process.kill)
            found.running[name] = process
        yield found


@pytest.mark.slow
def test_waiter_acquires_the_lock_of_a_killed_holder(tmp_path: Path) -> None:
    """The lock becomes available once its TTL expires."""
    with workers(tmp_path) as found:
        holder, fence, _ = found.last()

        found.kill(holder)

        wait_until(lambda: found.last()[0] != holder, lambda: found.errors.read_text())

        assert found.last()[1] > fence


@pytest.mark.slow
@pytest.mark.timing
def test_a_holder_keeps_its_lock_while_the_leader_is_killed(tmp_path: Path) -> None:
    """The holder renews the lock through the next leader."""
    with workers(tmp_path, FAILOVER_TTL_S) as found:
        holder, fence, leader = found.last()
        assert holder != leader

        found.kill(leader)

        # Without a renewal, the holder's block would have been cancelled by now, and would print no more.
        time.sleep(FAILOVER_TTL_S)
        lines = found.output.read_text().count("\n")
        wait_until(lambda: found.output.read_text().count("\n") > lines + 1, lambda: found.errors.read_text())
        wait_until(lambda: found.last()[2] not in (leader, "N"), lambda: found.errors.read_text())
        assert found.last()[:2] == (holder, fence)
