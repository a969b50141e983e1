"""A program that passes ``peers`` without ``expect`` joins them, and no node with peers writes alone."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import anyio
import attrs
import pytest

import huton
from huton import sync
from huton._runtime.node import readiness
from huton._runtime.node.directory_check import find_other_nodes
from huton.config import Config
from huton.core.bootstrap.single_node import PEER_TIMEOUT_NS
from huton.errors import ConfigError, RequestError
from tests.runtime.node.cluster import free_address, local_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.anyio
async def test_programs_complete_and_then_join_the_cluster_of_their_peer(tmp_path: Path) -> None:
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


@pytest.mark.anyio
async def test_programs_wait_for_a_late_peer_and_form_one_cluster(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readiness, "LOG_INTERVAL_NS", PEER_TIMEOUT_NS + 500_000_000)
    addresses, voters = {name: free_address() for name in "abc"}, []

    async def program(name: str) -> None:
        settings = {"name": name, "bind": addresses[name], "peers": list(addresses.values()), "shared": False}
        async with huton.open(tmp_path / name, **settings) as node:
            voters.append([member.name for member in node.members() if member.part == "voter"])
            await anyio.sleep_forever()

    async with anyio.create_task_group() as programs:
        programs.start_soon(program, "a")
        programs.start_soon(program, "b")
        await until(lambda: f"waiting for a reply from {addresses['c']}" in caplog.text, "the reason for the wait")
        assert not voters
        programs.start_soon(program, "c")
        await until(lambda: len(voters) == 3, "all programs to open")
        programs.cancel_scope.cancel()

    assert voters == [["a", "b", "c"]] * 3


@pytest.mark.anyio
async def test_a_program_that_restores_waits_for_its_peers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A silent peer may have the cluster, with later data. A new one joins the restored node."""
    monkeypatch.setattr(readiness, "LOG_INTERVAL_NS", PEER_TIMEOUT_NS + 500_000_000)
    addresses, values, backup = {name: free_address() for name in "az"}, [], tmp_path / "backup"
    async with huton.open(tmp_path / "source", shared=False) as node:
        await node.bucket("orders").set("1", b"paid")
        backup.write_bytes(b"".join([chunk async for chunk in node.backup()]))

    async def program(name: str, restore: Path | None) -> None:
        settings = {"name": name, "bind": addresses[name], "peers": list(addresses.values()), "shared": False}
        async with huton.open(tmp_path / name, restore=restore, **settings) as node:
            values.append(await node.bucket("orders").get("1"))
            await anyio.sleep_forever()

    async with anyio.create_task_group() as programs:
        programs.start_soon(program, "z", backup)
        await until(lambda: f"waiting for a reply from {addresses['a']}" in caplog.text, "the reason for the wait")
        assert not values
        programs.start_soon(program, "a", None)
        await until(lambda: len(values) == 2, "both programs to open")
        programs.cancel_scope.cancel()

    assert values == [b"paid"] * 2


@pytest.mark.anyio
async def test_an_agent_that_restores_waits_for_its_peers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readiness, "LOG_INTERVAL_NS", PEER_TIMEOUT_NS + 500_000_000)
    async with huton.open(tmp_path / "source", shared=False) as node:
        (tmp_path / "backup").write_bytes(b"".join([chunk async for chunk in node.backup()]))
    settings = {"bind": free_address(), "peers": [free_address()], "restore": tmp_path / "backup"}

    async with huton.open_node(huton.Config(name="a", data_dir=tmp_path / "a", **settings)) as node:
        await until(lambda: "To start a cluster of one instead, omit peers" in caplog.text, "the reason for the wait")
        assert not node.status().members


@pytest.mark.parametrize(
    ("bind", "peer", "is_own"),
    [
        ("127.0.0.1:7000", "localhost:7000", True),
        ("localhost:7000", "[::1]:7000", True),
        ("0.0.0.0:7000", "127.0.0.2:7000", True),
        ("127.0.0.1:7000", "127.0.0.2:7000", False),
        ("127.0.0.1:7000", "localhost:7001", False),
        ("0.0.0.0:7000", "node2:7000", False),
    ],
)
def test_another_spelling_of_the_own_address_names_no_other_node(bind: str, peer: str, is_own: bool) -> None:
    config = huton.Config(name="a", data_dir="data", bind=bind, advertise="node1:7000", peers=[peer], insecure=True)
    assert bool(find_other_nodes(config)) is not is_own


@pytest.mark.parametrize(("shared", "is_running"), [(False, False), (True, False), (True, True)])
def test_a_cluster_of_one_refuses_settings_that_ask_for_more(tmp_path: Path, shared: bool, is_running: bool) -> None:
    """That includes a program whose node another one has started. The data stays, and ``expect=1`` opens it."""
    peer, own = free_address(), {"name": "a", "bind": free_address(), "shared": shared, "take_over": True}
    with sync.open(tmp_path, **own, expect=1) as node:
        node.bucket("orders").set("1", b"paid")

    with sync.open(tmp_path, **own, expect=1, peers=peer) if is_running else nullcontext():
        for name, more in {
            "expect": {"expect": 3, "peers": peer},
            "peers": {"peers": peer},
            "join": {"join": peer},
        }.items():
            with pytest.raises(ConfigError, match=f"^{name}: .* cluster of one .*autopilot=True.*expect=1"):
                sync.open(tmp_path, **own, **more)

        for more in (
            {"expect": 1, "peers": peer},
            {"expect": 3, "peers": peer, "autopilot": True},
            {"peers": own["bind"]},
        ):
            with sync.open(tmp_path, **own, **more) as node:
                assert node.bucket("orders").get("1") == b"paid"


@pytest.mark.anyio
async def test_a_member_that_has_joined_restarts_after_the_others_are_removed(tmp_path: Path) -> None:
    """That is how a single node moves to another machine. Only ``expect`` asks for more members."""
    async with local_cluster(tmp_path, 1) as cluster:
        first = cluster.configs["n1"]
        joiner = attrs.evolve(first, name="n2", data_dir=tmp_path / "n2", bind=free_address(), peers=())
        cluster.configs["n2"] = attrs.evolve(joiner, expect=None, join=first.bind)
        await cluster.start("n2")
        await cluster.ready()
        node = cluster.node("n2")
        await until(lambda: [member.part for member in node.members()] == ["voter"] * 2, "two voters")

        async def remove_first() -> bool:
            await node.remove_member("n1")
            return True

        await until(remove_first, "the removal", ignoring=RequestError)
        await until(lambda: len(node.members()) == 1, "one member")
        await cluster.stop()

        await cluster.start("n2")
        await cluster.ready()
        await cluster.stop()

        with pytest.raises(ConfigError, match="ask for 2 members"):
            async with huton.open_node(attrs.evolve(joiner, expect=2, peers=first.bind)):
                pass
