"""A request of an HTTP client for a lock is withdrawn unless the client gets the lock."""

from __future__ import annotations

from functools import partial
from math import inf
from types import SimpleNamespace

import pytest
import trio

from huton import Closed, InvalidRequest, LockTaken, OutcomeUnknown
from huton._runtime.backend.leases.client_locks import ClientLockService
from huton.core.kv.commands import Acquire, Withdraw
from huton.core.kv.coordination.locks import get_lock
from tests.runtime.backend.fake_cluster import S, on_fake_cluster, settle, takes


def acquire(node, token, *, wait=0, waits=True, disconnect_after=inf):
    backend = node.backend
    driver = SimpleNamespace(replica=SimpleNamespace(long_entries=backend))
    service = ClientLockService(
        SimpleNamespace(env=backend, start_soon=backend.start_soon, driver=driver), backend.replica
    )
    command = Acquire(b"job", token, 30 * S, node.name, "", waits)
    return service.acquire(command, wait, partial(trio.sleep, disconnect_after))


async def requesters(cluster):
    await settle()
    lock = get_lock(cluster.store.state(), b"job")
    return [] if lock is None else [each.token for each in (lock.holder, *lock.queue)]


@on_fake_cluster
async def test_only_a_client_that_gets_the_lock_stays_in_its_record(cluster):
    node = cluster.node()
    node.backend.replica.data_version = 0
    node.fail(OutcomeUnknown, Acquire, applied=True)
    with pytest.raises(OutcomeUnknown):
        await acquire(node, b"unknown")
    assert await requesters(cluster) == []
    assert await acquire(node, b"holder") == cluster.store.revision
    with takes(0), pytest.raises(LockTaken):
        await acquire(node, b"impatient", wait=5, waits=False)
    with takes(5), pytest.raises(LockTaken):
        await acquire(node, b"patient", wait=5)
    with takes(1), pytest.raises(trio.BrokenResourceError):
        await acquire(node, b"gone", wait=5, disconnect_after=1)

    assert await requesters(cluster) == [b"holder"]


@on_fake_cluster
async def test_withdrawing_a_request_does_not_undo_the_clients_retry(cluster):
    node = cluster.node()
    node.delay(5, Acquire, applied=True)
    first = cluster.start(acquire, node, b"client", disconnect_after=1)
    await settle()
    await acquire(cluster.node(), b"client")
    with pytest.raises(trio.BrokenResourceError):
        await first.result()

    assert await requesters(cluster) == [b"client"]
    assert len(node.sent(Withdraw)) == 1


@pytest.mark.parametrize("error", [Closed, InvalidRequest])
@on_fake_cluster
async def test_a_failed_withdrawal_does_not_stop_the_node(cluster, error):
    node = cluster.node()
    await acquire(node, b"holder")
    node.fail(error, Withdraw)
    with pytest.raises(LockTaken):
        await acquire(node, b"waiter")

    assert await requesters(cluster) == [b"holder", b"waiter"]


@on_fake_cluster
async def test_a_lease_that_a_long_command_has_used_up_is_requested_again(cluster):
    node = cluster.node()
    node.delay(31, Acquire, applied=True)
    node.backend.delayed_until = 31

    assert await acquire(node, b"client") == get_lock(cluster.store.state(), b"job").fence
    assert len(node.sent(Acquire)) == 2
