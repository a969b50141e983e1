"""The processes of a shared directory that a later instance has fenced, on the simulated host."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager

import pytest
import trio

import huton
from huton._runtime.backups.fence import FENCED_CHECK_S, IDLE_CHECK_S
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


async def next_change(watch):
    while not (batch := await watch.next()).changes:
        pass
    assert not batch.reset
    return batch.changes[0]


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


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_no_replacement_of_a_fenced_process_fences_the_later_instance(host, stop):
    """In a rolling deployment, the old program may drain for long after SIGTERM."""

    @host.run
    async def _():
        async with open_bucket(host) as old:
            await old.set("k", b"old")
            async with open_bucket(host, "later") as later:
                await later.set("k", b"new")
                getattr(host.owner, stop)()
                await trio.sleep(HEIR_DELAY_S + 5)

                with pytest.raises(huton.Fenced):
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


@pytest.mark.parametrize("state", ["unaware", "aware", "standby"])
def test_open_fails_at_once_on_a_fenced_node_and_succeeds_after_it_has_resumed(host, state):
    async def open_another():
        with trio.fail_after(1), pytest.raises(huton.Fenced, match="end all programs"):
            async with open_bucket(host):
                pass
        has_failed.set()

    has_failed = trio.Event()

    @host.run
    async def _():
        await start_program(host)
        await trio.sleep(10)
        async with open_bucket(host, "job") as job:
            if state == "standby":
                host.owner.kill()
            await trio.sleep(0 if state == "unaware" else IDLE_CHECK_S)
            program = host.start(open_another)
            await has_failed.wait()
            await trio.sleep(10)
            assert not [each for each in program.records if "majority" in each.getMessage()]
            assert await job.get("k") == b"old"
        await trio.sleep(FENCED_RETRY_S + 1)

        async with open_bucket(host) as bucket:
            await bucket.set("k", b"new")


@pytest.mark.parametrize("shared", [False, True])
def test_a_watch_raises_while_its_node_is_fenced_and_continues_afterwards(host, shared):
    @host.run
    async def _():
        async with host.open(host.data, restore=host.backups, backup_dir=host.backups, shared=shared) as node:
            await (bucket := node.bucket("b")).set("k", b"old")
            async with bucket.watch() as watch, bucket.mirror() as mirror:
                assert (await watch.next()).reset
                async with open_bucket(host, "job"):
                    with trio.fail_after(IDLE_CHECK_S + 1), pytest.raises(huton.Fenced):
                        await next_change(watch)
                    await trio.sleep(1)
                    assert not watch.in_contact
                    assert not mirror.in_contact
                    with pytest.raises(huton.Fenced):
                        await node.wait_ready()
                await trio.sleep(FENCED_CHECK_S + 1)

                await bucket.set("k", b"new")
                assert (await next_change(watch)).value == b"new"
                await mirror.wait()
                assert mirror.get("k") == b"new"
                assert watch.in_contact
                assert mirror.in_contact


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
