"""The tests of a project that uses huton. ``windows_check.py`` copies this file, and runs pytest on it."""

from datetime import UTC, datetime

import pytest

import huton
from tests.runtime.node.cluster import local_cluster
from tests.support.waiting import DEADLINE_S, sleep_at_least


async def visit(node):
    await node.bucket("visits").set(node.name, b"yes")


def visit_later(node):
    sleep_at_least(20)
    assert datetime.now(UTC) < datetime(2026, 1, 2, tzinfo=UTC)
    node.bucket("visits").set(node.name, b"yes")


@huton.testing.simulate(seeds=2, faults="crash")
async def test_programs_survive_crashes(cluster):
    cluster.start(visit, on="n1")
    cluster.start(visit, on="n2", loop="asyncio")
    cluster.start(visit_later, on="n3")
    await cluster.finished(within=300)
    assert len(await cluster.bucket("visits").scan()) == 3


@huton.testing.simulate(seeds=1, faults="")
async def test_that_fails(cluster):
    await cluster.start(visit, on="n1").wait()
    assert await cluster.bucket("visits").get("数据")


def test_simulated_cluster(huton_cluster):
    huton_cluster.kill("n1")
    huton_cluster.start(visit_later, on="n2")
    huton_cluster.finished()
    assert huton_cluster.bucket("visits").get("n2") == b"yes"


def test_agent_processes(huton_processes):
    with huton.sync.connect(huton_processes.addresses, request_timeout=DEADLINE_S) as node:
        node.bucket("b").set("k", b"v")
        huton_processes.kill("n1")
        assert node.bucket("b").get("k") == b"v"


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_nodes_in_one_process(tmp_path, anyio_backend):
    async with local_cluster(tmp_path, request_timeout=DEADLINE_S) as cluster:
        await visit(cluster.nodes["n1"])
        assert await cluster.nodes["n2"].bucket("visits").get("n1") == b"yes"
