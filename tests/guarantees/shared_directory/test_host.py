"""The simulated host behaves like a real one, and repeats itself."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from tests.guarantees.shared_directory.host import Host

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")


def trace_faults(root, seed):
    """Return the trace of a program whose node is killed, hands over and is killed again."""

    async def main():
        async with host.open(restore=host.backups, backup_dir=host.backups, backup_log_interval=1) as node:
            await node.bucket("b").increment("n")
            host.owner.kill()
            await node.bucket("b").increment("n")
            await host.hand_over(restore=host.backups, backup_dir=host.backups, backup_log_interval=1)
            host.kill_nodes()
            assert await node.bucket("b").increment("n") == 3

    Path(root).mkdir()
    (host := Host(Path(root), seed)).run(main)
    return host.trace


@pytest.mark.slow
def test_one_seed_gives_one_trace_in_any_process(tmp_path):
    code = f"from tests.guarantees.shared_directory.test_host import *; print(trace_faults({str(tmp_path / 'c')!r}, 1))"
    options = {"cwd": Path(__file__).parents[3], "env": os.environ | {"PYTHONHASHSEED": "12345"}}

    other, trace = trace_faults(tmp_path / "a", 2), trace_faults(tmp_path / "b", 1)

    assert subprocess.check_output([sys.executable, "-c", code], text=True, **options).strip() == trace != other


def test_killed_program_runs_no_cleanup(tmp_path):
    host, events = Host(tmp_path, 0), []

    async def program():
        try:
            async with host.open():
                events.append("opened")
                await trio.sleep(2)
        finally:
            events.append("cleaned up")

    @host.run
    async def _():
        process = host.start(program)
        await trio.sleep(1)
        process.kill()
        await trio.sleep(6)
        assert (events, host.nodes) == (["opened"], [])


def test_messages_of_a_program_can_be_seen_and_delayed(tmp_path):
    host, seen = Host(tmp_path, 0), []

    @host.run
    async def _():
        async with host.open() as node:
            host.on_send = lambda _, data, has_arrived: b"marker" in data and seen.append((host.now, has_arrived))
            host.kernel.find(os.getpid()).latency_s = 0.5
            await node.bucket("b").set("marker", b"")

    (sent_at, early), (arrived_at, late) = seen
    assert (early, late, arrived_at - sent_at) == (False, True, pytest.approx(0.5))
