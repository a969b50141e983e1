"""Backpressure: when writes arrive faster than the disk stores them, callers wait and none is refused."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

from huton._api.open import open_node
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

SMALL = {"checkpoint_bytes": 50_000}
"""A checkpoint is due after 3 values. After 12, further writes wait until it has finished."""

VALUE = bytes(20_000)


@pytest.mark.slow
async def test_sequential_writer_is_never_refused(tmp_path: Path) -> None:
    """This holds on every member, however much the client writes."""
    async with local_cluster(tmp_path, **SMALL) as cluster:
        await cluster.ready()
        for name in cluster.names:
            bucket = cluster.node(name).bucket(name)
            for number in range(25):
                await bucket.set(b"%d" % number, VALUE)
            assert await bucket.count() == 25


@pytest.mark.slow
async def test_reads_continue_while_writers_wait(tmp_path: Path) -> None:
    """The test submits more writes than the leader accepts at once."""
    config = attrs.evolve(single_node_config(tmp_path, request_timeout=DEADLINE_S, **SMALL), election_timeout=1.0)
    async with open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set(b"there", b"before")
        written: list[int] = []

        async def write(number: int) -> None:
            await bucket.set(b"%d" % number, VALUE)
            written.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(500):
                nursery.start_soon(write, number)
            await trio.testing.wait_all_tasks_blocked()
            assert await bucket.get(b"there") == b"before"
            assert len(written) < 500

        assert await bucket.count() == 501
