"""A program that passes ``peers`` without ``expect`` joins them, or is told that it runs alone."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import huton
from huton import aio, sync
from huton.config import Config
from tests.runtime.node.cluster import free_address
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ALONE = "is a cluster of one node, and shares no data with its peers"


@pytest.mark.anyio
async def test_programs_complete_and_then_join_the_cluster_of_their_peer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The peer waits for two more nodes, and three arrive at once."""
    seed = Config(name="seed", data_dir=tmp_path / "seed", bind=(peers := free_address()), peers=peers, expect=3)
    opened = []

    async def program(name: str, shared: bool) -> None:
        async with huton.open(tmp_path / name, name=name, bind=free_address(), peers=peers, shared=shared) as node:
            opened.append(node.status().cluster_id)
            await anyio.sleep_forever()

    async with huton.open_node(seed) as node, anyio.create_task_group() as programs:
        for name in "abz":
            programs.start_soon(program, name, name == "b")
        await until(lambda: len(opened) == 3, "all programs to open")
        await until(lambda: [member.part for member in node.members()] == ["voter"] * 4, "four voters")
        assert set(opened) == {node.status().cluster_id}
        programs.cancel_scope.cancel()

    assert ALONE not in caplog.text


@pytest.mark.parametrize("shared", [False, True])
def test_every_program_is_told_that_it_runs_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, shared: bool
) -> None:
    """No peer answers at first. After that, the directory is a cluster of one, whatever the settings say."""
    peer = free_address()
    settings = {"name": "a", "bind": free_address(), "peers": peer, "shared": shared}

    async def reopen(module, **more) -> None:
        async with module.open(tmp_path, **settings, **more):
            pass

    with sync.open(tmp_path, **settings) as node:
        assert caplog.text.count(f"{ALONE} ({peer}) until they join it") == 1
        if not shared:
            node.close()
        anyio.run(reopen, huton, backend="trio")
        anyio.run(lambda: reopen(aio, expect=3))
        assert caplog.text.count(ALONE) == 3
        anyio.run(lambda: reopen(aio, expect=1))
        assert caplog.text.count(ALONE) == 3


@pytest.mark.anyio
async def test_open_node_warns_if_its_directory_is_a_cluster_of_one(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The agent starts its node in the same way."""
    async with huton.open(tmp_path, name="a", shared=False):
        pass
    async with huton.open_node(Config(name="a", data_dir=tmp_path, bind=free_address(), join=free_address())):
        assert ALONE in caplog.text
