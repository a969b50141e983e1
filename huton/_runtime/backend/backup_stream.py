"""Online backups of a node's local state."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from typing import Final

import trio

from huton._runtime.node.interface import LocalNodeProtocol
from huton.core.kv.backup import backup_blocks
from huton.errors import ViewExpired

DUTY_CYCLE_DIVISOR: Final = 10
"""While clients are writing, a backup gets only 1/10 of the event loop's time."""

PAUSE_NS_MAX: Final = 100_000_000
"""The maximum pause between two blocks of a backup, however long the previous block took to produce."""


@trio.lowlevel.enable_ki_protection
async def stream_backup(
    node: LocalNodeProtocol, *, local: bool, on_start: Callable[[], None] = lambda: None
) -> AsyncGenerator[bytes]:
    """Yield the blocks of a backup that includes every write committed before this call.

    Blocks are produced on demand, so only one block is in memory at a time. While the backup runs, the disk has to
    retain the old version of all data that is overwritten. The backup is therefore aborted if the consumer requests no
    block for ``view_age_max`` seconds (a node setting).

    Args:
        node: the node.
        local: back up the local state as it is, without contacting the leader.
        on_start: called in the event loop, before the first block.

    Raises:
        ViewExpired: the consumer was too slow.
        NoLeader, Overloaded: the read cannot be served, or too many views are open. Nothing was yielded.
        Closed: the node is closed.
    """
    if local:
        node.guard.check_task()
        await trio.lowlevel.checkpoint()
    else:
        await (await node.wait_for_driver()).confirm_read()
    on_start()
    snapshot, clock = node.open_read_snapshot(), node.env.clock
    try:
        cluster_id, driver = node.cluster_id, node.driver
        assert cluster_id is not None, "a read snapshot implies a cluster"
        assert driver is not None, "a read snapshot implies a driver"
        revision, started_at = snapshot.revision, clock.now()
        for block in backup_blocks(
            snapshot.state(),
            # A start compares this revision with its own, so huton's own commands must not count.
            revision=driver.replica.revisions.last_write,
            cluster_time=snapshot.cluster_time,
            cluster_id=cluster_id,
            written_ns=clock.utc(),
        ):
            elapsed_ns = clock.now() - started_at
            yield block
            # The consumer may request the next block without yielding to the event loop.
            await trio.lowlevel.checkpoint()
            if revision != driver.replica.revision:
                revision = driver.replica.revision
                await clock.sleep_until(clock.now() + min((DUTY_CYCLE_DIVISOR - 1) * elapsed_ns, PAUSE_NS_MAX))
            started_at = clock.now()
            try:
                snapshot.renew()
            except ViewExpired:
                seconds = node.config.view_age_max
                text = f"the backup was aborted because it was not read for {seconds:g} seconds (view_age_max)"
                raise ViewExpired(text) from None
    finally:
        snapshot.close()
