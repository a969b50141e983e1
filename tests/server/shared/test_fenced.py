"""The processes of a shared directory that a later instance has fenced, on the simulated host."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager

import pytest
import trio

import huton
from huton._runtime.shared.lifecycle import HEIR_DELAY_S
from huton._server.shared.process import FENCED_RETRY_S
from tests.guarantees.shared_directory.host import Host

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")]


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path, 0)


@asynccontextmanager
async def open_bucket(host, name="data"):
    async with host.open(host.root / name, restore=host.backups, backup_dir=host.backups) as node:
        yield node.bucket("b")


async def start_program(host):
    """Start a program that writes to ``host.data``, and never closes it."""

    async def main():
        async with open_bucket(host) as bucket:
            await bucket.set("k", b"old")
            has_written.set()
            await trio.sleep_forever()

    has_written = trio.Event()
    program = host.start(main)
    await has_written.wait()
    return program


@pytest.mark.parametrize(("stop", "error"), [("terminate", huton.Fenced), ("kill", huton.NoLeader)])
def test_no_replacement_of_a_fenced_process_fences_the_later_instance(host, stop, error):
    """In a rolling deployment, the old program may drain for long after SIGTERM."""

    @host.run
    async def _():
        async with open_bucket(host) as old:
            await old.set("k", b"old")
            async with open_bucket(host, "later") as later:
                await later.set("k", b"new")
                getattr(host.owner, stop)()
                await trio.sleep(HEIR_DELAY_S + 5)

                with pytest.raises(error):
                    await old.set("k", b"late")
                assert await later.get("k") == b"new"


def test_standby_of_a_fenced_process_resumes_after_a_job_that_only_reads(host):
    @host.run
    async def _():
        async with open_bucket(host) as production:
            await production.set("k", b"old")
            async with open_bucket(host, "job") as job:
                host.owner.kill()
                await trio.sleep(5)
                assert await job.get("k") == b"old"
            await trio.sleep(FENCED_RETRY_S)

            await production.set("k", b"new")


@pytest.mark.parametrize("is_standby", [False, True])
def test_program_that_is_restarted_at_once_starts_a_new_instance(host, is_standby):
    @host.run
    async def _():
        program = await start_program(host)
        async with open_bucket(host, "later") as later:
            await later.set("k", b"new")
        if is_standby:
            host.owner.kill()
        await trio.sleep(35)
        program.kill()
        await trio.sleep(0.3)

        with trio.fail_after(30):
            async with open_bucket(host) as restarted:
                assert await restarted.get("k") == b"new"
