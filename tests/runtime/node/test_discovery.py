"""Real nodes that find each other through one DNS name, and join again after autopilot has removed them."""

from __future__ import annotations

import shutil
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton._api.node import make_server_context
from huton._server.http.routes import _public_obstacle
from huton.config import make_directory_config
from huton.core.raft.effects import Removed
from tests.runtime.node.cluster import LocalCluster, free_address, local_cluster
from tests.server.harness import read_until
from tests.support.fake_dns import NAME, FakeDns
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(autouse=True)
def dns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeDns:
    monkeypatch.setattr("huton.core.bootstrap.survey.NO_PEERS_WAIT_NS", 0)
    return FakeDns(tmp_path / "dns", monkeypatch)


@asynccontextmanager
async def fleet(directory: Path, names: str, **settings: Any) -> AsyncIterator[LocalCluster]:
    """Prepare one node for each letter in *names*. Their settings differ only in the directory."""
    common = {"peers": f"{NAME}:{free_address().port}", "expect": 1, "autopilot": True, "insecure": True}
    common |= {"shared": False, "election_timeout": 0.4, "map_size_bytes": 1 << 30}
    common |= {"request_timeout": DEADLINE_S, "view_age_max": DEADLINE_S}
    async with local_cluster(directory, start=False, steady=False) as cluster:
        cluster.configs = {name: make_directory_config(directory / name, common | settings) for name in names}
        yield cluster


def configure(cluster: LocalCluster, letter: str, **settings: Any) -> None:
    config = cluster.configs[letter]
    given = {name: getattr(config, name) for name in config.given}
    cluster.configs[letter] = make_directory_config(config.data_dir, given | settings)


async def until_waiting_for(node: huton.Node, text: str) -> None:
    await until(lambda: text in node._backend.core.not_ready_reason(), text)


def public_obstacle(node: huton.Node) -> str:
    """Return the reason that ``/ready`` gives."""
    return _public_obstacle(make_server_context(node))


async def test_twice_the_expected_nodes_form_one_cluster_once_no_address_is_silent(
    tmp_path: Path, dns: FakeDns
) -> None:
    dns.publish(2, 3, 4, 5, 6)
    async with fleet(tmp_path, "abcd", expect=2) as cluster:
        await cluster.start()
        for node in cluster.nodes.values():
            await until_waiting_for(node, f"a reply from 127.0.0.6:{node.address.port}, where")
            assert public_obstacle(node) == "a reply from every address in its peers"
        dns.publish(2, 3, 4, 5)
        await cluster.ready()

        assert len({node.status().cluster_id for node in cluster.nodes.values()}) == 1
        roles = ["learner", "learner", "voter", "voter"]
        await until(lambda: sorted(member.part for member in cluster.node("a").members()) == roles, "two learners")


async def test_members_and_a_client_follow_the_name_when_all_addresses_change(tmp_path: Path, dns: FakeDns) -> None:
    """This needs no autopilot. The name's first address accepts connections, but never replies."""
    async with fleet(tmp_path, "ab", expect=2) as cluster:
        (peers,) = cluster.configs["a"].peers

        async def start(*numbers: int) -> None:
            for name, number in zip("ab", numbers, strict=True):
                configure(cluster, name, name=name, autopilot=False, bind=f"127.0.0.{number}:{peers.port}")
            await cluster.start()

        dns.publish(3, 4)
        await start(3, 4)
        await cluster.ready()
        async with huton.connect(peers, request_timeout=DEADLINE_S) as client:
            await client.bucket("b").set("k", b"v")
            await cluster.stop()
            await start(5, 6)
            await until_waiting_for(cluster.node("b"), f"{peers}: ")
            with socket.create_server(("127.0.0.2", peers.port)):
                dns.publish(2, 5, 6)
                await cluster.ready()

                assert await client.bucket("b").get("k") == b"v"


async def test_a_pinned_node_belongs_to_no_other_cluster(tmp_path: Path, dns: FakeDns) -> None:
    dns.publish(2)
    async with fleet(tmp_path, "ab") as cluster:
        await cluster.start("a")
        await cluster.ready()
        cluster_id = cluster.node("a").status().cluster_id
        dns.publish(2, 3)
        configure(cluster, "b", cluster_id="0" * 32)
        pinned_elsewhere = cluster.configs["b"]
        await cluster.start("b")
        await until_waiting_for(cluster.node("b"), f"ignoring cluster {cluster_id}")
        assert "another id" in public_obstacle(cluster.node("b"))
        await cluster.stop("b")
        configure(cluster, "b", cluster_id=cluster_id.upper())
        await cluster.start("b")
        await cluster.ready()
        await cluster.stop("b")

        with pytest.raises(huton.WrongCluster, match=f"got cluster {cluster_id}"):
            async with huton.open_node(pinned_elsewhere):
                pass


async def test_a_node_with_an_empty_disk_replaces_the_member_of_its_name(tmp_path: Path, dns: FakeDns) -> None:
    async with voter_and_learner(tmp_path, dns) as cluster:
        await cluster.stop("b")
        await until(lambda: not cluster.node("a").members()[1].reachable, "the loss of b")
        shutil.rmtree(tmp_path / "b")
        await cluster.start("b")
        await cluster.ready()

        assert cluster.node("b").bucket("b").get_local("k") == b"old"


async def test_the_only_node_in_peers_replaces_its_member_after_losing_its_disk(tmp_path: Path) -> None:
    addresses = {letter: free_address() for letter in "abc"}
    async with fleet(tmp_path, "abc", expect=3, peers=str(addresses["a"])) as cluster:
        for letter, address in addresses.items():
            configure(cluster, letter, name=letter, bind=str(address))
        await cluster.start()
        await cluster.ready()
        await cluster.node("b").bucket("b").set("k", b"old")
        await cluster.stop("a")
        shutil.rmtree(tmp_path / "a")
        await cluster.start("a")
        await cluster.ready()

        assert await cluster.node("a").bucket("b").get("k") == b"old"


async def test_a_replacement_waits_while_its_predecessor_runs(tmp_path: Path, dns: FakeDns) -> None:
    async with voter_and_learner(tmp_path, dns) as cluster:
        dns.publish(2, 3, 4)
        cluster.configs["c"] = attrs.evolve(cluster.configs["b"], data_dir=tmp_path / "c")
        await cluster.start("c")
        await until_waiting_for(cluster.node("c"), "can be replaced once it has stopped")
        assert "the same name" in public_obstacle(cluster.node("c"))
        await cluster.stop("b")
        await cluster.ready()

        assert cluster.node("c").bucket("b").get_local("k") == b"old"


async def test_two_clusters_under_one_name_raise_an_alarm_and_get_no_new_member(
    tmp_path: Path, dns: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only one of the two lists the other."""
    monkeypatch.setattr("huton.core.bootstrap.survey.SECOND_CLUSTER_WAIT_NS", 1 << 60)
    async with fleet(tmp_path, "abc") as cluster:
        a, b = (f"127.0.0.{number}:{cluster.configs['a'].peers[0].port}" for number in (2, 3))
        for name, address in (("a", a), ("b", b)):
            configure(cluster, name, peers=address, http=str(free_address()))
        await cluster.start("a", "b")
        await cluster.ready()
        assert (await cluster.node("a").metrics()).other_cluster_addresses == ()
        await cluster.stop("b")
        configure(cluster, "b", peers=[a, b], bind=b)
        dns.publish(2, 3, 4)
        await cluster.start("b")
        await cluster.start("c")

        await until_waiting_for(cluster.node("c"), "an operator to choose between the clusters")
        assert public_obstacle(cluster.node("c")) == "an operator to choose between two clusters"
        assert (await cluster.node("c").metrics()).other_cluster_addresses == (a, b)
        for name, other in (("a", b), ("b", a)):
            http = cluster.configs[name].http
            await until(
                partial(page_has, http, "v1/overview", f"shares this cluster's peers, at {other}."), "the alarm"
            )
            await until(partial(page_has, http, "metrics", "huton_other_cluster_addresses 1"), "the metric")
        dns.publish(2, 4)
        await cluster.ready()
        assert cluster.node("c").status().cluster_id == cluster.node("a").status().cluster_id


async def page_has(address: huton.Address, path: str, text: str) -> bool:
    async with await trio.open_tcp_stream(address.host, address.port) as stream:
        await stream.send_all(f"GET /{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        return text.encode() in await read_until(stream)


async def test_a_node_that_nobody_can_reach_names_its_port(
    tmp_path: Path, dns: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("huton.core.peers.peers.DIAL_BACK_TIMEOUT_NS", 0)
    dns.publish(2)
    async with fleet(tmp_path, "ab") as cluster:
        await cluster.start("a")
        await cluster.ready()
        configure(cluster, "b", bind=str(free_address()), advertise=str(closed := free_address()))
        await cluster.start("b")

        await until_waiting_for(cluster.node("b"), f"connect to {closed}. This node reaches them")
        assert "its peer port" in public_obstacle(cluster.node("b"))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"expect": None}, "set expect= to the number of voters"),
        ({"join": "127.0.0.1:1"}, "set peers= instead"),
        ({"cluster_id": "abc"}, "32 hexadecimal digits"),
        ({"cluster_id": "0" * 32, "peers": None}, "set peers or join"),
        ({"insecure": None}, "reachable from other machines"),
        ({"allow_members": "a,b"}, "pass name="),
        ({"restore": "shop.backup"}, "with 'huton restore'"),
    ],
)
async def test_unusable_settings_are_refused(tmp_path: Path, settings: dict[str, Any], message: str) -> None:
    common = {"peers": f"{NAME}:1", "expect": 1, "autopilot": True, "insecure": True, "shared": False}
    with pytest.raises(huton.ConfigError, match=message):
        async with huton.open(tmp_path / "a", **common | ({"expect": 3} if "peers" not in settings else {}) | settings):
            pass


# ---------------------------------------------------------------------- removed members


@asynccontextmanager
async def voter_and_learner(directory: Path, dns: FakeDns, **settings: Any) -> AsyncIterator[LocalCluster]:
    async with fleet(directory, "ab", **settings) as cluster:
        for number, name in enumerate("ab", start=2):
            dns.publish(2, number)
            configure(cluster, name, name=name)
            await cluster.start(name)
            await cluster.ready()
        await cluster.node("a").bucket("b").set("k", b"old")
        yield cluster


async def test_a_member_that_autopilot_removed_joins_again_at_its_start(tmp_path: Path, dns: FakeDns) -> None:
    async with voter_and_learner(tmp_path, dns, autopilot_remove_after=1) as cluster:
        voter, old_id = cluster.node("a"), cluster.node("b")._backend.core.me.id
        await cluster.stop("b")
        await until(lambda: len(voter.members()) == 1, "the removal")
        await voter.bucket("b").set("k", b"new")
        await cluster.start("b")
        await cluster.ready()

        assert cluster.node("b").bucket("b").get_local("k") == b"new"
        assert cluster.node("b")._backend.core.me.id != old_id
        assert (tmp_path / "b" / "former" / "format").exists()


async def test_a_member_that_an_operator_removed_stays_out(tmp_path: Path, dns: FakeDns) -> None:
    async with voter_and_learner(tmp_path, dns) as cluster:
        await cluster.stop("b")
        await cluster.node("a").remove_member("b")

        with pytest.raises(huton.MemberRemoved), trio.fail_after(DEADLINE_S):
            async with huton.open_node(cluster.configs["b"]):
                await trio.sleep_forever()
        assert not (tmp_path / "b" / "former").exists()


def report_removal(node: huton.Node) -> None:
    core = node._backend.core
    core._on_removed(core.driver, Removed(0, may_rejoin=True))


async def test_handles_outlive_a_rejoin(tmp_path: Path, dns: FakeDns) -> None:
    """A watch resets, a view expires, and no local read sees the empty copy. Only the last old copy is kept."""
    async with voter_and_learner(tmp_path, dns) as cluster:
        node = cluster.node("b")
        bucket = node.bucket("b")

        def has_rejoined() -> bool:
            with suppress(huton.NoLeader):
                assert bucket.get_local("k") is not None
                return True
            return False

        async with bucket.watch() as watch:
            await anext(watch)
            for value in (b"first", b"second"):
                with node.view_local() as view:
                    report_removal(node)
                    await until(has_rejoined, "the new copy")
                    with pytest.raises(huton.ViewExpired):
                        view.bucket("b").get("k")
                assert (await anext(watch)).reset
                await bucket.set("k", value)
                assert [change.value for change in (await anext(watch)).changes] == [value]
    assert [path.name for path in (tmp_path / "b").rglob("former*")] == ["former"]


async def test_a_removed_member_forms_no_cluster_after_a_restart(tmp_path: Path, dns: FakeDns) -> None:
    async with voter_and_learner(tmp_path, dns) as cluster:
        core = cluster.node("b")._backend.core
        cluster_id, old_id = core.cluster_id.hex(), core.me.id
        await cluster.stop("a")
        report_removal(cluster.node("b"))
        await until(lambda: core.me.id != old_id, "a new id")
        await cluster.stop("b")
        dns.publish(3)
        await cluster.start("b")

        await until_waiting_for(cluster.node("b"), f"cluster {cluster_id} to admit this node")
