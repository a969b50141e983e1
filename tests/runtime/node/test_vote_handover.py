"""Autopilot on real nodes: graceful stops, readiness and status."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import attrs
import pytest
import trio
from click.testing import CliRunner, Result
from trio.lowlevel import cancel_shielded_checkpoint

from huton._api.node import Node
from huton._api.open import open_node
from huton._lmdb.storage import LmdbStorage
from huton.cli import main
from huton.cli.client.local_node import LocalNodeClient
from huton.errors import MemberRemoved
from tests.runtime.node.cluster import LocalCluster, free_address, local_cluster
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _long_handover_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.node.admin.VOTE_HANDOVER_TIMEOUT_S", DEADLINE_S)


async def add(cluster: LocalCluster, *names: str) -> None:
    for name in names:
        own = {"name": name, "data_dir": cluster.directory / name, "bind": free_address()}
        cluster.configs[name] = attrs.evolve(cluster.configs["n1"], **own)
    await cluster.start(*names)
    await cluster.ready()


async def run_command(*arguments: str) -> Result:
    return await trio.to_thread.run_sync(partial(CliRunner().invoke, main, arguments))


def voters(node: Node) -> set[str]:
    return {member.name for member in node.members() if member.role == "voter"}


async def test_all_voters_stop_at_once_and_the_learners_take_over(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, autopilot=True) as cluster:
        await cluster.ready()
        await cluster.node("n1").bucket("b").set(b"k", b"v")
        await add(cluster, "n4", "n5", "n6")

        await cluster.stop("n1", "n2", "n3")

        await cluster.ready()
        node = cluster.node("n4")
        assert node.bucket("b").get_local(b"k") == b"v"
        assert voters(node) == {"n4", "n5", "n6"}
        await until(lambda: node.status().failures_tolerated() == 1, "connections to all voters")
        assert "which was stopping" in (await node.metrics()).autopilot.decisions[-1][1]
        await until(lambda: sum(member.reachable for member in node.members()) == 3, "the departures to be noticed")
        verified = await run_command("verify", "--data-dir", str(tmp_path / "n4"))
        assert (verified.exit_code, verified.output.count("departed"), verified.output.count("equal")) == (0, 3, 3)
        exported = await trio.to_thread.run_sync(LocalNodeClient(tmp_path / "n4", timeout=DEADLINE_S).metrics)
        assert {"huton_voters 3", "huton_learners 3", "huton_autopilot_ready 1"} <= set(exported.splitlines())
        assert (await node.metrics()).autopilot.decisions_seen >= 3


async def test_node_that_is_too_full_to_vote_says_why_it_is_not_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with local_cluster(tmp_path, autopilot=True) as cluster:
        await cluster.ready()
        measure = LmdbStorage.free_space
        monkeypatch.setattr(
            LmdbStorage,
            "free_space",
            lambda self: attrs.evolve(measure(self), state=-1) if self.identity.name == "n4" else measure(self),
        )
        own = {"name": "n4", "data_dir": tmp_path / "n4", "bind": free_address()}
        cluster.configs["n4"] = attrs.evolve(cluster.configs["n1"], **own)

        await cluster.start("n4")

        core = cluster.node("n4")._backend.core
        await until(lambda: "autopilot: disk space" in (core.not_ready_reason() or ""), "the reason")
        result = await run_command("status", "--data-dir", str(tmp_path / "n4"))
        assert "the disk or quota is full on n4\n" in result.output


async def test_fleet_comes_back_after_a_full_stop(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, autopilot=True) as cluster:
        await cluster.ready()
        await add(cluster, "n4")
        before = {member.incarnation for member in cluster.node("n4").members()}

        await cluster.stop()
        await cluster.start()

        await cluster.ready()
        assert {member.incarnation for member in cluster.node("n4").members()} == before


async def test_new_node_is_ready_only_after_it_has_replaced_a_silent_voter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with local_cluster(tmp_path, autopilot=True) as cluster:
        await cluster.ready()
        monkeypatch.setattr(
            "huton._runtime.node.admin.AdminRequests._hand_over_vote", staticmethod(cancel_shielded_checkpoint)
        )
        await cluster.stop("n3")

        await add(cluster, "n4")

        assert voters(cluster.node("n4")) == {"n1", "n2", "n4"}
        result = await run_command("status", "--wait", "--data-dir", str(tmp_path / "n4"))
        assert "autopilot  this node expects 3 voters, and has finished starting" in result.output
        assert "gave n4 the vote of n3, which was silent" in result.output


async def test_member_that_an_operator_removed_stays_out(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, autopilot=True) as cluster:
        await cluster.ready()
        await add(cluster, "n4")
        await cluster.stop("n3")
        await cluster.ready()
        await cluster.node("n1").remove_member("n3")

        with pytest.raises(MemberRemoved):
            async with open_node(cluster.configs["n3"]):
                await trio.sleep(DEADLINE_S)
