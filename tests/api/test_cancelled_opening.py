"""A watch, view or backup that is cancelled while it opens leaves nothing open at the node."""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import trio

import huton
from huton._runtime.backend.remote import handlers
from huton._runtime.rpc.blocking_client import BlockingClient
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.server.harness import in_thread
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture
def connections(monkeypatch: pytest.MonkeyPatch) -> list[handlers.RpcConnectionState]:
    """The node's side of every client connection."""
    found: list[handlers.RpcConnectionState] = []
    init = handlers.RpcConnectionState.__init__

    def record(state: handlers.RpcConnectionState, *args: Any) -> None:
        init(state, *args)
        found.append(state)

    monkeypatch.setattr(handlers.RpcConnectionState, "__init__", record)
    return found


def count_open(node: huton.Node, connections: list[handlers.RpcConnectionState]) -> int:
    named = sum(len(state._watches) + len(state._snapshots) + len(state._backups) for state in connections)
    return named + len(node._backend.replica.watchers) + len(node._backend.core._read_snapshots._deadlines)


async def watch(node: huton.Node) -> None:
    async with node.bucket("b").watch() as batches:
        async for _ in batches:
            pass


async def backup(node: huton.Node) -> None:
    async with aclosing(node.backup()) as blocks:
        await anext(blocks)
        await trio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("use", [watch, backup])
@pytest.mark.parametrize("remote", [False, True])
async def test_cancelled_at_any_step(
    tmp_path: Path,
    connections: list[handlers.RpcConnectionState],
    use: Callable[[huton.Node], Awaitable[None]],
    remote: bool,
) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        async with huton.connect(str(node.address)) as client:
            for steps in [*range(25)] * 4:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(use, client if remote else node)
                    for _ in range(steps):
                        await trio.lowlevel.checkpoint()
                    nursery.cancel_scope.cancel()
            await client.bucket("b").get("k")
            await until(lambda: not count_open(node, connections), "nothing is open")


@pytest.mark.slow
async def test_cancelled_or_refused_without_a_quorum(
    tmp_path: Path, connections: list[handlers.RpcConnectionState]
) -> None:
    async with local_cluster(tmp_path, 2, request_timeout=0.5) as cluster:
        await cluster.ready()
        node = cluster.node("n1")
        async with huton.connect(str(node.address)) as client:
            await cluster.stop("n2")
            for use in (watch, backup):
                with trio.move_on_after(0.05):
                    await use(client)
                with pytest.raises(huton.NoLeader):
                    await use(client)
            await cluster.start("n2")
            await cluster.ready()
            await until(lambda: not count_open(node, connections), "nothing is open")


async def test_a_watch_that_is_closed_while_it_opens_stays_closed(tmp_path: Path) -> None:
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        opening = node.bucket("b").watch()
        trio.lowlevel.current_trio_token().run_sync_soon(opening.close)
        with pytest.raises(trio.ClosedResourceError):
            await opening.__aenter__()
        assert not len(node._backend.replica.watchers)


@pytest.mark.parametrize("after_reply", [False, True])
async def test_an_interrupted_view(
    tmp_path: Path, connections: list[handlers.RpcConnectionState], monkeypatch: pytest.MonkeyPatch, after_reply: bool
) -> None:
    """The node has opened the view when the caller is interrupted."""
    name = "call_node" if after_reply else "_request_once"
    original = getattr(BlockingClient, name)

    def interrupted(*args: Any, **kwargs: Any) -> None:
        monkeypatch.setattr(BlockingClient, name, original)
        original(*args, **kwargs)
        raise InterruptedCall

    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()

        def open_view() -> None:
            with huton.sync.connect(str(node.address)) as client:
                monkeypatch.setattr(BlockingClient, name, interrupted)
                with pytest.raises(InterruptedCall):
                    client.view()
                gc.collect()
                trio.from_thread.run(until, lambda: not count_open(node, connections), "nothing is open")

        await in_thread(open_view)


class InterruptedCall(Exception):
    """Simulates an exception raised by a signal handler."""
