"""``Node.semaphore`` and ``Node.rate_limit`` on real nodes: embedded, shared and connected, in all three runtimes."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

import huton
from huton._api.rate_limits import hit_command, submit_hit
from huton._runtime.backend.submit import submit
from huton.core.kv.coordination.semaphores import AcquirePermit, scan_semaphores
from huton.core.kv.results import LockResult
from tests.runtime.backend.fake_backend import FakeBackend
from tests.runtime.node.cluster import single_node_config
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("limiters"))) as node:
        node.wait_ready(timeout=DEADLINE_S)
        yield node


@pytest.fixture(scope="module", params=["embedded", "connect", pytest.param("shared", marks=pytest.mark.slow)])
def node(
    request: pytest.FixtureRequest, server: huton.sync.Node, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[huton.sync.Node]:
    with ExitStack() as stack:
        if request.param == "shared":
            yield stack.enter_context(huton.sync.open(tmp_path_factory.mktemp("shared")))
        else:
            yield server if request.param == "embedded" else stack.enter_context(huton.sync.connect(server.address))


def test_exactly_n_threads_hold_permits_at_a_time(node: huton.sync.Node) -> None:
    inside, peaks, together = [], [], threading.Barrier(3, timeout=DEADLINE_S)

    def work(_: int) -> int:
        with node.semaphore("pool", 3) as permit:
            inside.append(permit)
            together.wait()
            peaks.append(len(inside))
            node.bucket("b").set("k", b"", holding=permit)
            inside.remove(permit)
        return permit.fence

    with ThreadPoolExecutor(9) as pool:
        assert len(set(pool.map(work, range(9)))) == 9
    assert max(peaks) == 3


def test_concurrent_hits_take_exactly_the_burst(node: huton.sync.Node, request: pytest.FixtureRequest) -> None:
    with ThreadPoolExecutor(8) as pool:
        hits = list(pool.map(lambda _: node.rate_limit(request.node.name, 10, per=timedelta(1), cost=2), range(24)))
    assert sorted(hit.remaining for hit in hits if hit) == [0, 2, 4, 6, 8]
    assert all(hit.retry_after == (0 if hit else pytest.approx(86400 / 5, abs=DEADLINE_S)) for hit in hits)


def test_holding_checks_this_very_permit(node: huton.sync.Node) -> None:
    bucket = node.bucket("b")
    with node.semaphore("fenced", 2) as kept:
        with node.semaphore("fenced", 2) as released:
            pass
        with node.semaphore("fenced", 2), node.lock("fenced"):
            with pytest.raises(huton.LockLost):
                bucket.set("k", b"late", holding=released)
            with pytest.raises(huton.LockLost):
                node.transact(lambda transaction: transaction.bucket("b").set("k", b"late"), holding=released)
            bucket.set("k", b"held", holding=SimpleNamespace(name="fenced", fence=kept.fence))
    assert bucket.get("k") == b"held"


def test_a_caller_that_holds_all_permits_does_not_wait_for_itself(server: huton.sync.Node) -> None:
    with server.semaphore("own", 2), server.semaphore("own", 2):
        with pytest.raises(huton.InvalidRequest, match="holds all permits"):
            server.semaphore("own", 5).acquire()
        with pytest.raises(huton.LockTaken, match="no free permit"):
            server.semaphore("own", 2, timeout=0).acquire()


def test_a_cancelled_asyncio_waiter_leaves_the_queue(server: huton.sync.Node) -> None:
    def count_waiters() -> int:
        replica = server._inner._backend.replica
        return len(server._loop.run_sync(lambda: dict(scan_semaphores(replica.state())))[b"one"].queue)

    async def main() -> None:
        async with huton.aio.connect(server.address) as node:
            async with node.semaphore("one", 1, ttl=600):
                waiter = asyncio.create_task(node.semaphore("one", 1).acquire())
                await until(count_waiters, "a place in the queue")
                waiter.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiter
                await until(lambda: not count_waiters(), "an empty queue")
            assert await node.semaphore("one", 1).acquire(timeout=0)

    asyncio.run(main())


def test_a_forked_child_does_not_inherit_a_permit(server: huton.sync.Node) -> None:
    with huton.sync.connect(server.address) as node, node.semaphore("forked", 2) as permit:

        def in_child() -> None:
            with pytest.raises(huton.WrongProcess):
                permit.check()
            with node.semaphore("forked", 2), pytest.raises(huton.LockTaken):
                node.semaphore("forked", 2, timeout=0).acquire()
            assert node.rate_limit("forked", 1, per=600)

        with forked_child(in_child):
            pass
        node.bucket("b").set("k", b"", holding=permit)
        assert not node.rate_limit("forked", 1, per=600)


def test_a_restart_keeps_limiters_and_a_backup_does_not(tmp_path: Path) -> None:
    config, backup = single_node_config(tmp_path), tmp_path / "backup"
    with huton.sync.open_node(config) as node, node.semaphore("pool", 1, ttl=600) as permit:
        assert node.rate_limit("api", 1, per=600)
        backup.write_bytes(b"".join(node.backup()))
    with huton.sync.open_node(config) as node:
        assert not node.rate_limit("api", 1, per=600)
    restored = huton.Config(name="a", data_dir=tmp_path / "restored", bind="127.0.0.1:0", expect=1, restore=backup)
    with huton.sync.open_node(restored) as node, node.semaphore("pool", 1, timeout=0) as new_permit:
        assert node.rate_limit("api", 1, per=600)
        assert new_permit.fence > permit.fence


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"name": ""}, "rate limit name"),
        ({"limit": 0}, "limit must be from 1"),
        ({"limit": 0.5}, "limit must be an integer"),
        ({"per": 0}, "per is 0"),
        ({"burst": True}, "burst must be an integer"),
        ({"burst": 10**12}, "refills within"),
        ({"cost": -1}, "cost must be from 0"),
        ({"cost": 6}, "at most 5 tokens"),
    ],
)
def test_bad_rate_limits_are_refused(server: huton.sync.Node, arguments: dict[str, object], message: str) -> None:
    with pytest.raises(huton.InvalidRequest, match=message):
        server.rate_limit(**{"name": "api", "limit": 5, **arguments})


@pytest.mark.parametrize("n", [0, 1001, "2", None])
def test_bad_numbers_of_permits_are_refused(server: huton.sync.Node, n: object) -> None:
    with pytest.raises(huton.InvalidRequest, match="n must be"):
        server.semaphore("pool", n)


def test_nothing_is_submitted_while_an_older_member_remains() -> None:
    backend = FakeBackend(data_version=8)
    with pytest.raises(huton.NotUpgraded):
        trio.run(submit_hit, backend, hit_command("api", 1, 1, None, 1))
    with pytest.raises(huton.NotUpgraded):
        trio.run(submit, backend, AcquirePermit(b"pool", b"token", 1, "a", ""), LockResult)
    assert backend.submitted == []
