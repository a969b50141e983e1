"""Calls to a node from other threads, other event loops and forked processes."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trio

from huton import Closed, Node, WrongThread, open_node
from huton._api.bucket import Bucket
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

CALLS: dict[str, Callable[[Node], object]] = {
    "a write": lambda node: trio.run(node.bucket("b").set, b"k", b"other"),
    "a read": lambda node: trio.run(node.bucket("b").get, b"k"),
    "waiting": lambda node: trio.run(node.wait_ready),
    "a local scan": lambda node: node.bucket("b").scan_local(),
    "many keys at once": lambda node: node.bucket("b").get_many_local([b"k"]),
    "a view": lambda node: node.view_local(),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_call_from_another_thread_raises_with_advice(tmp_path: Path, call: Callable[[Node], object]) -> None:
    """Every attempt raises ``WrongThread``, and the node keeps working."""
    with trio.fail_after(DEADLINE_S):
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            for _ in range(2):
                with pytest.raises(WrongThread, match=r"trio\.from_thread\.run\(.*huton\.sync\.open or"):
                    await trio.to_thread.run_sync(call, node)
            await node.bucket("b").set(b"k", b"v")
            assert await node.bucket("b").get(b"k") == b"v"


async def test_view_is_usable_only_in_its_event_loop(tmp_path: Path) -> None:
    """Another thread can neither read nor close the view."""
    async with open_node(single_node_config(tmp_path, view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        async with node.view() as view:
            for call in (view.buckets, view.bucket("b").count, view.close):
                with pytest.raises(WrongThread):
                    await trio.to_thread.run_sync(call)
            assert view.buckets() == []


async def test_call_from_asyncio_suggests_huton_aio(tmp_path: Path) -> None:
    """This holds both for opening a node and for using one that runs in trio."""

    async def use(bucket: Bucket) -> None:
        for _ in range(2):
            with pytest.raises(WrongThread, match=r"under asyncio.* huton\.aio\.open or"):
                await bucket.set(b"k", b"v")
        with pytest.raises(WrongThread, match=r"huton\.open_node requires trio.* huton\.aio\.open or"):
            async with open_node(single_node_config(tmp_path / "2")):
                pass

    async with open_node(single_node_config(tmp_path / "1")) as node:
        await node.wait_ready()
        await trio.to_thread.run_sync(asyncio.run, use(node.bucket("b")))
        assert await node.bucket("b").count() == 0


@pytest.fixture
def frequent_thread_switches() -> Iterator[None]:
    """Switch threads often, to produce more interleavings and to keep busy threads from starving others."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(0.0001)
    yield
    sys.setswitchinterval(before)


@pytest.mark.slow
async def test_any_thread_may_read_single_keys(tmp_path: Path, frequent_thread_switches: None) -> None:
    """The reads work during writes and checkpoints, until the node is closed."""
    counts: list[int] = []

    def read(node: Node) -> None:
        bucket, last = node.bucket("b"), 0
        with pytest.raises(Closed, match="this node is closed"):
            while True:
                found = int(bucket.get_local(b"k") or 0)
                assert found >= last, "reads must be monotonic"
                last = found
                entry = bucket.get_entry_local(b"k")
                assert entry is None or int(entry.value) >= last
                assert bucket.count_local() in (0, 1)
                assert node.status().name == node.name
        counts.append(last)

    # On a busy machine, the reader threads leave the node very little CPU time.
    config = single_node_config(tmp_path, checkpoint_bytes=2_000, election_timeout=DEADLINE_S)
    async with trio.open_nursery() as nursery, open_node(config) as node:
        await node.wait_ready()
        for _ in range(2):
            nursery.start_soon(trio.to_thread.run_sync, read, node)
        for number in range(1, 301):
            await node.bucket("b").set(b"k", b"%d" % number)
        assert await trio.to_thread.run_sync(node.bucket("b").get_local, b"k") == b"300"
    assert len(counts) == 2


FORKS = """
import ctypes, os, sys, trio, huton

async def main():
    timeouts = dict.fromkeys(("request_timeout", "view_age_max"), int(sys.argv[3]))
    config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, **timeouts)
    async with huton.open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set(b"k", b"old")
        view = node.view_local()
        if (os.fork if sys.argv[2] == "Python" else ctypes.PyDLL(None).fork)() == 0:
            calls = [node.status, node.view_local, view.buckets, bucket.scan_local, lambda: bucket.get_local(b"k")]
            for call in calls:
                try:
                    print("answered", call())
                except huton.WrongProcess as error:
                    print(error)
            for call in (bucket.get, bucket.delete):
                try:
                    print("answered", await call(b"k"))
                except huton.WrongProcess as error:
                    print(error)
            view.close()
            sys.stdout.flush()
            os._exit(0)
        os.wait()
        print(view.bucket("b").get(b"k"), await bucket.set(b"k", b"new") > 0)

trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize("fork", ["Python", "C"])
def test_call_from_forked_process_raises_wrong_process(tmp_path: Path, fork: str) -> None:
    """Otherwise the child would read stale data forever, and its writes would hang."""
    program = [sys.executable, "-W", "ignore", "-c", FORKS, str(tmp_path / "one"), fork, str(DEADLINE_S)]
    result = subprocess.run(program, capture_output=True, text=True, timeout=DEADLINE_S, check=True)

    *child, parent = result.stdout.splitlines()
    assert len(child) == 7
    assert all(line.startswith("this node belongs to the parent process") for line in child)
    assert all("huton agent" in line for line in child), "the error suggests a setup for several workers"
    assert parent == "b'old' True"
