"""Closing a node releases its locks."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

import huton
from huton._runtime.backend.leases.lock_lease import local_lease
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S, HeldLeases
from huton.core.kv.coordination.locks import get_lock
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import until


@pytest.mark.anyio
@pytest.mark.real_time
async def test_closing_a_node_releases_its_locks(tmp_path: Path) -> None:
    """A waiter on the same node does not acquire the lock during the shutdown."""
    async with trio.open_nursery() as nursery:
        async with huton.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            lock = node.lock("job", ttl=600)
            await lock.acquire()

            async def wait() -> None:
                with pytest.raises(trio.ClosedResourceError):
                    await node.lock("job", ttl=600).acquire()

            def waiting() -> bool:
                found = get_lock(node._backend.replica.state(), b"job")
                return found is not None and len(found.queue) == 1

            nursery.start_soon(wait)
            await until(waiting, "a waiter is queued")
        with pytest.raises(huton.LockLost, match="the node was closed"):
            lock.check()
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        await node.lock("job", timeout=0).acquire()


def test_releasing_locks_delays_closing_only_briefly() -> None:
    """Without a leader, closing does not wait for the release at all."""
    placeholder: Any = None

    async def close(leader: bool) -> float:
        held_leases, started = HeldLeases(), trio.current_time()
        held_leases.add(local_lease(placeholder, placeholder, placeholder), trio.CancelScope())
        await held_leases.release_all(lambda: leader)
        return trio.current_time() - started

    assert trio.run(close, False, clock=MockClock(autojump_threshold=0)) == 0
    assert trio.run(close, True, clock=MockClock(autojump_threshold=0)) == pytest.approx(RELEASE_TIMEOUT_S)
