"""Three asyncio applications with embedded nodes keep their writes when one of them is killed under load."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from huton.config import Address
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

PROGRAM: Final = """
import asyncio, itertools, os, sys, huton

async def write(bucket, begin):
    for number in itertools.count():
        try:
            await bucket.set(f"{begin}/{number}", b"v")
        except huton.RequestError:
            continue
        os.write(1, f"acknowledged {begin}/{number}\\n".encode())  # print() can be killed in the middle of a line.

async def main(name, directory, bind, peers, run, timeout):
    config = huton.Config(name=name, data_dir=directory, bind=bind, peers=peers, expect=3, election_timeout=0.3,
                          heartbeat_interval=0.05, map_size_bytes=1 << 30, request_timeout=float(timeout))
    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        writers = [asyncio.create_task(write(bucket, f"{name}/{run}/{number}")) for number in range(4)]
        await asyncio.to_thread(sys.stdin.readline)
        for writer in writers:
            writer.cancel()
        await asyncio.wait(writers)
        print("stopped", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        for entry in await bucket.scan():
            print("holds", entry.key.decode())
        print("scanned", flush=True)
        await asyncio.to_thread(sys.stdin.readline)  # The others still need a quorum for their scans.

asyncio.run(main(*sys.argv[1:]))
"""


class EmbeddedProcess:
    """An application process. It writes until it is stopped, then prints its keys and exits."""

    def __init__(self, name: str, directory: Path, bind: Address, peers: list[Address]) -> None:
        self.log = directory / f"{name}.log"
        self.log.touch()
        self._arguments = [name, str(directory / name), str(bind), ",".join(map(str, peers))]
        self._runs = 0
        self.process: subprocess.Popen[str]

    @contextmanager
    def running(self) -> Iterator[None]:
        self._runs += 1
        command = [sys.executable, "-c", PROGRAM, *self._arguments, str(self._runs), str(DEADLINE_S)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, text=True)
        with self.process as process:
            try:
                yield
            finally:
                process.kill()

    def output(self, word: str) -> list[str]:
        """Return the rest of each complete output line that starts with *word*."""
        lines = self.log.read_text().rpartition("\n")[0].splitlines()
        return [line.removeprefix(word).strip() for line in lines if line.startswith(word)]

    def wait_for_more(self) -> None:
        """Wait until 50 more writes are acknowledged."""
        enough = len(self.output("acknowledged")) + 50
        wait_until(lambda: len(self.output("acknowledged")) >= enough, lambda: self.log)

    def send_command(self) -> None:
        """Advance the process to its next step."""
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()


@pytest.mark.long
def test_no_acknowledged_write_is_lost_when_one_is_killed(tmp_path: Path) -> None:
    """The other two keep writing, and the restarted process catches up."""
    peers = free_addresses(3)
    members = [EmbeddedProcess(name, tmp_path, bind, peers) for name, bind in zip("abc", peers, strict=True)]
    with ExitStack() as stack:
        for member in members:
            stack.enter_context(member.running())
        for member in members:
            member.wait_for_more()
        victim, *others = members
        victim.process.send_signal(signal.SIGKILL)
        victim.process.wait()
        for member in others:
            member.wait_for_more()
        stack.enter_context(victim.running())
        victim.wait_for_more()

        for word in ("stopped", "scanned"):
            for member in members:
                member.send_command()
            for member in members:
                wait_until(partial(member.output, word), word)
        for member in members:
            member.send_command()
        for member in members:
            assert member.process.wait(DEADLINE_S) == 0

    acknowledged = {key for member in members for key in member.output("acknowledged")}
    assert len(acknowledged) >= 300
    for member in members:
        assert acknowledged <= set(member.output("holds"))
