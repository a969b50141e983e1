"""What a node reports and stores when its prefix has another cluster's writes."""

from __future__ import annotations

import shutil

import pytest
import trio

from tests.guarantees.restore_on_start.model import Setup
from tests.guarantees.restore_on_start.world import Machine

pytestmark = pytest.mark.slow


async def loses_lag(machine, seconds=3):
    with trio.move_on_after(seconds):
        while (await machine.backup_status()).log_lag:
            await trio.sleep(seconds / 300)
        return True
    return False


async def write(machine):
    """Return whether the lag becomes zero."""
    await machine.node.bucket("b").increment("count")
    return await loses_lag(machine)


async def start_pair(deployment):
    """Return two nodes with the same data. Neither has restore on start, which would fence the first."""
    settings = deployment.settings | {"restore": None}
    await (old := Machine(deployment.world)).start(**settings)
    assert await write(old)
    new, _ = await deployment.restore()
    await new.start(**settings)
    await trio.sleep(8)  # The periodic checks become rare.
    return old, new


@pytest.mark.parametrize(("storage", "order"), [("s3", 1), ("s3", -1), ("directory", -1)])
def test_the_write_that_causes_a_conflict_keeps_its_lag(storage, order):
    @Setup(storage=storage).run
    async def _(deployment):
        first, second = (await start_pair(deployment))[::order]
        assert await write(first)
        assert not await write(second)
        assert "a restore cannot choose" in (await second.backup_status()).log_error


def test_a_node_logs_the_conflict_that_its_last_write_causes(caplog):
    @Setup().run
    async def _(deployment):
        old, new = await start_pair(deployment)
        assert await write(new)
        await old.node.bucket("b").increment("count")
        await old.stop()
        assert "a restore cannot choose" in caplog.text


@pytest.mark.parametrize("crashes", [True, False])
def test_a_node_replaces_the_base_that_was_deleted_with_its_rival(crashes):
    @Setup().run
    async def _(deployment):
        old, new = await start_pair(deployment)
        rival, backups = old.node.status().cluster_id, deployment.world.backups
        for machine in (new, new, old):
            await write(machine)
        await old.stop()
        while crashes and not (await new.backup_status()).log_lag:
            await trio.sleep(1)
        shutil.rmtree(next(backups.glob(f"*/*-{rival}.archive")))
        for path in backups.glob(f"huton-{rival[:8]}-*"):
            path.unlink()

        if crashes:
            assert await loses_lag(new, 70)
        await (new.kill() if crashes else new.stop())
        assert await (await deployment.start_another()).node.bucket("b").get("count") == b"3"
