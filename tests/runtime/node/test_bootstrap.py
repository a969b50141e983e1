"""Single-node bootstrap on loopback, with peers that bootstrap too or that knew the node before."""

from __future__ import annotations

import shutil
from pathlib import Path

import attrs
import pytest
import trio

from huton._api.node import Node
from huton._api.open import open_node
from huton._runtime.eventloop.env import Clock
from huton._runtime.node.bootstrap import _escape_unprintable
from huton._runtime.node.system import system_env
from huton.config import Config
from huton.errors import NameTaken, NoLeader, WrongCluster
from tests.runtime.node.cluster import free_address, local_cluster
from tests.support.steady_clock import SteadyClock
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@attrs.define
class FastClock:
    """A clock that runs *times* times as fast as *clock*, and is another *ahead_ns* ahead."""

    clock: Clock
    times: int = 3
    ahead_ns: int = 0

    def now(self) -> int:
        return self.clock.now() * self.times + self.ahead_ns

    def utc(self) -> int:
        return self.clock.utc()

    async def sleep_until(self, deadline_ns: int) -> None:
        await self.clock.sleep_until(-((self.ahead_ns - deadline_ns) // self.times))


def read_refusal(node: Node) -> str:
    """Return why *node* refuses reads, or "" if it does not."""
    try:
        node.bucket("b").get_local(b"k")
    except NoLeader as error:
        return str(error) if "refuses" in str(error) else ""
    return ""


def test_unprintable_characters_from_peers_are_escaped() -> None:
    """Addresses from peers are untrusted, and appear in logs and client errors."""
    assert _escape_unprintable("a\n2026-01-01 \x1b[2J é") == r"a\n2026-01-01 \x1b[2J é"


async def test_only_one_of_three_nodes_bootstraps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With `--bootstrap --peers A,B,C` on three machines, one creates the cluster and two suggest `--join`."""
    addresses = {name: free_address() for name in ("a", "b", "c")}
    ended, clock = {}, SteadyClock()
    # Node a must not be taken for dead if it starts late.
    monkeypatch.setattr("huton.core.bootstrap.single_node.PEER_TIMEOUT_NS", 3 * DEADLINE_S * 10**9)

    async def run(name: str) -> None:
        config = Config(name=name, data_dir=tmp_path / name, bind=addresses[name], peers=addresses.values(), expect=1)
        config, env = attrs.evolve(config, request_timeout=DEADLINE_S), clock.env(config)
        try:
            async with open_node(config, env=attrs.evolve(env, clock=FastClock(env.clock))) as node:
                await node.bucket("b").set(b"k", b"v")
                await until(lambda: len(ended) == 2, "the others to stop")
                ended[name] = "served"
        except WrongCluster as error:
            ended[name] = str(error)

    async with trio.open_nursery() as nursery:
        for name in addresses:
            nursery.start_soon(run, name)

    assert ended.pop("a") == "served"
    assert all(f'start this node with join="{addresses["a"]}"' in text for text in ended.values())


async def test_later_node_with_duplicate_name_stops(tmp_path: Path) -> None:
    """This also holds if the earlier node dials the later one."""
    first, second = (
        Config(name="twin", data_dir=tmp_path / number, bind=free_address(), peers=free_address(), expect=2)
        for number in "12"
    )
    first = attrs.evolve(first, peers=second.bind)
    env = system_env(first)
    env = attrs.evolve(env, clock=FastClock(env.clock, 10))
    async with open_node(first, env=env) as node:
        env.clock.ahead_ns = 100 * DEADLINE_S * 10**9
        with pytest.raises(NameTaken, match=f"'twin' is taken.* {first.bind}"):
            async with open_node(second, env=env):
                await trio.sleep_forever()
        assert node.status().role == "unborn"


@pytest.mark.slow
async def test_node_with_lost_disk_does_not_bootstrap_a_second_cluster(tmp_path: Path) -> None:
    """It refuses requests until the operator passes `--take-over`."""
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        await cluster.stop("n2")
        shutil.rmtree(tmp_path / "n2")
        again = attrs.evolve(cluster.configs["n2"], expect=1, peers=())

        async with open_node(again) as node:
            await until(lambda: read_refusal(node), "a refusal")
            assert f'join="{cluster.configs["n1"].bind}"' in read_refusal(node)
            assert "take_over=True" in read_refusal(node)
            with pytest.raises(NoLeader, match="refuses all requests"):
                await node.bucket("b").set(b"k", b"v")
            assert node.status().cluster_id is None

        async with open_node(attrs.evolve(again, take_over=True)) as node:
            await node.bucket("b").set(b"k", b"v")

        # The node now has its own cluster. Without --take-over it refuses requests again, but keeps its data.
        async with open_node(again) as node:
            await until(lambda: read_refusal(node), "a refusal")
            for request in (node.bucket("b").set(b"k", b"w"), node.bucket("b").get(b"k"), node.buckets()):
                with pytest.raises(NoLeader, match="refuses all requests"):
                    await request
        async with open_node(attrs.evolve(again, take_over=True)) as node:
            assert await node.bucket("b").get(b"k") == b"v"

        with pytest.raises(WrongCluster, match=f'start this node with join="{cluster.configs["n1"].bind}"'):
            async with open_node(
                attrs.evolve(again, name="n3", data_dir=tmp_path / "n3", peers=cluster.configs["n1"].bind)
            ):
                await trio.sleep_forever()


async def test_node_with_the_name_of_a_member_causes_no_election(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a busy machine, the leader may find its disk slow and transfer leadership.
    monkeypatch.setattr("huton.core.raft.leader_transfer.SLOW_DISK_DIVISOR", 0)
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        member = cluster.node("n2")
        term = member.status().term
        twin = attrs.evolve(cluster.configs["n2"], data_dir=tmp_path / "twin", bind=free_address())

        for _ in range(2):
            with trio.fail_after(DEADLINE_S), pytest.raises(NameTaken):
                async with open_node(twin):
                    await trio.sleep_forever()

        await member.bucket("b").set(b"k", b"v")
        assert member.status().term == term
