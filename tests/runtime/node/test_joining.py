"""Membership changes with real nodes on loopback."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path
from random import randbytes
from typing import Any

import attrs
import pytest
import trio

from huton._api.open import open_node
from huton._lmdb.storage import open_lmdb_storage
from huton._runtime.node.admin import AdminRequests, MembershipAdmin
from huton.config import Config
from huton.core.raft import leader_transfer
from huton.core.raft.types import MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.errors import AdminRequestRefused, ConfigError, InvalidRequest, MemberRemoved, NameTaken
from tests.runtime.node.cluster import LocalCluster, free_address, local_cluster
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.node.system.CONNECT_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("huton._runtime.node.admin.SHUTDOWN_TRANSFER_TIMEOUT_S", DEADLINE_S)


def add_joining_node(cluster: LocalCluster, name: str, *seeds: str, **settings: object) -> None:
    """Add the configuration of a node that joins through *seeds* to *cluster*, without starting it."""
    some = next(iter(cluster.configs.values()))
    join = tuple(cluster.configs[seed].bind for seed in seeds)
    directory = some.data_dir.parent / name
    cluster.configs[name] = attrs.evolve(
        some, name=name, data_dir=directory, bind=free_address(), peers=(), expect=None, join=join, **settings
    )


def member_roles(cluster: LocalCluster, name: str) -> dict[str, str]:
    return {member.name: member.part for member in cluster.node(name).members()}


@pytest.mark.slow
async def test_node_joins_through_one_member(tmp_path: Path) -> None:
    """The other members need no reconfiguration. The node receives all data and becomes a voter."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.node("n1").bucket("b").set(b"k", b"v")
        add_joining_node(cluster, "n4", "n2")
        await cluster.start("n4")

        await cluster.node("n4").wait_ready()
        assert await cluster.node("n4").bucket("b").get(b"k") == b"v"
        await until(lambda: set(member_roles(cluster, "n1").values()) == {"voter"}, "a vote")
        assert list(member_roles(cluster, "n1")) == ["n1", "n2", "n3", "n4"]

        # The new member restarts like any other, and forms a quorum with two initial members.
        await cluster.stop("n4")
        await cluster.start("n4")
        await cluster.stop("n1")
        assert await cluster.node("n4").bucket("b").set(b"k", b"w")


@pytest.mark.slow
async def test_removed_member_stops_with_an_error(tmp_path: Path) -> None:
    """It stops at once if it is running, and again at its next start."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        add_joining_node(cluster, "n4", "n1")
        with pytest.raises(MemberRemoved, match=r"n4 was removed from its cluster.*join="):
            async with open_node(cluster.configs["n4"]) as node:
                await node.wait_ready()
                await until(lambda: member_roles(cluster, "n1").get("n4") == "voter", "a vote")
                await cluster.node("n2").remove_member("n4")
                await trio.sleep_forever()
        await until(lambda: list(member_roles(cluster, "n2")) == ["n1", "n2", "n3"], "the removal")

        with pytest.raises(MemberRemoved):
            async with open_node(cluster.configs["n4"]):
                await trio.sleep_forever()
        with pytest.raises(InvalidRequest, match="there is no member 'n4'; the members are n1, n2, n3"):
            await cluster.node("n1").remove_member("n4")


async def test_removed_leader_stops(tmp_path: Path) -> None:
    """It leads until its removal is committed, and then transfers leadership."""
    async with local_cluster(tmp_path, start=False) as cluster:
        names = list(cluster.configs)
        await cluster.start(*names[1:])
        with pytest.raises(MemberRemoved):
            async with open_node(cluster.configs["n1"]) as node:
                await node.wait_ready()
                await node.transfer_leadership("n1")
                assert node.status().leader == "n1"
                await cluster.ready()  # The removal needs a reply from n3, which may not have connected yet.
                await cluster.node("n2").remove_member("n1")
                await cluster.node("n2").bucket("b").set(b"k", b"v")
                await trio.sleep_forever()
        await until(lambda: list(member_roles(cluster, "n3")) == ["n2", "n3"], "the removal")


@pytest.mark.slow
async def test_member_with_wiped_disk_rejoins_under_its_name(tmp_path: Path) -> None:
    """It joins as a new incarnation and catches up; the old incarnation is removed."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.node("n1").bucket("b").set(b"k", b"v")
        await cluster.stop("n3")
        shutil.rmtree(tmp_path / "n3")
        (former,) = [one.incarnation for one in cluster.node("n1").members() if one.name == "n3"]

        with pytest.raises(NameTaken, match=r"is taken.*join="):
            async with open_node(cluster.configs["n3"]):
                await trio.sleep_forever()

        add_joining_node(cluster, "n3", "n1")
        await cluster.start("n3")
        await cluster.node("n3").wait_ready()
        assert await cluster.node("n3").bucket("b").get(b"k") == b"v"
        await until(lambda: member_roles(cluster, "n1") == {"n1": "voter", "n2": "voter", "n3": "voter"}, "a vote")
        (later,) = [one.incarnation for one in cluster.node("n1").members() if one.name == "n3"]
        assert later != former


async def test_name_of_running_member_is_refused(tmp_path: Path) -> None:
    """A second node with that name cannot replace the member, even with `--join`."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        add_joining_node(cluster, "n4", "n1")
        config = attrs.evolve(cluster.configs.pop("n4"), name="n3")
        with pytest.raises(NameTaken):
            async with open_node(config):
                await trio.sleep_forever()


@pytest.mark.slow
async def test_learner_can_be_promoted_or_replace_a_voter(tmp_path: Path) -> None:
    """A learner replicates and serves requests, but does not vote until then."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        for name in ("n4", "n5"):
            add_joining_node(cluster, name, "n1", learner=True)
            await cluster.start(name)
            await cluster.node(name).wait_ready()
        assert await cluster.node("n4").bucket("b").set(b"k", b"v")
        assert member_roles(cluster, "n4") == {
            "n1": "voter",
            "n2": "voter",
            "n3": "voter",
            "n4": "learner",
            "n5": "learner",
        }

        await cluster.node("n4").promote_member("n4")
        await until(lambda: member_roles(cluster, "n1")["n4"] == "voter", "a vote")
        await cluster.stop("n3")
        await cluster.node("n1").replace_member("n3", "n5")
        assert member_roles(cluster, "n1") == {"n1": "voter", "n2": "voter", "n4": "voter", "n5": "voter"}
        assert set(await cluster.node("n2").behind()) == {"n1", "n2", "n4", "n5"}


@pytest.mark.slow
@pytest.mark.parametrize("learner", [True, False])
@pytest.mark.parametrize("name", ["n4", "n3"], ids=["new name", "wiped disk"])
async def test_delayed_addition_changes_nothing(
    name: str, learner: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node's join request and ``add_member`` both add the node, and one of them can arrive after its promotion."""
    send, additions = MembershipAdmin._change_members, []

    async def record(admin: MembershipAdmin, **change: object) -> None:
        additions.append(partial(send, admin, **change))
        await send(admin, **change)

    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        if name in cluster.names:
            await cluster.stop(name)
            shutil.rmtree(tmp_path / name)
        with monkeypatch.context() as patch:
            patch.setattr(MembershipAdmin, "_change_members", record)
            add_joining_node(cluster, name, "n1", learner=learner)
            await cluster.start(name)
            await cluster.node(name).wait_ready()
        await cluster.node("n1").promote_member(name)

        for _ in ("before the vote", "after the vote"):
            await additions[0]()
            await cluster.node("n1").wait_ready()
            assert member_roles(cluster, "n1")[name] != "learner"
            await until(lambda: member_roles(cluster, "n1")[name] == "voter", "a vote")


async def test_join_request_of_a_voter_sends_no_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The change would repeat the voter's role, which may be outdated or belong to a joint configuration."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        admin = await cluster.node("n1")._backend.membership()
        monkeypatch.delattr(MembershipAdmin, "_change_members")

        for voter in (await admin._read_configuration()).members:
            await admin.admit(attrs.evolve(voter, part=MemberRole.LEARNER))

        assert set(member_roles(cluster, "n1").values()) == {"voter"}


async def test_removal_that_would_lose_quorum_is_refused(tmp_path: Path) -> None:
    """With one of three members down, removing another would make the cluster unavailable."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n3")
        await cluster.sleep_at_least(0.5)
        with pytest.raises(AdminRequestRefused, match="no reply from n3"):
            await cluster.node("n1").remove_member("n2")
        await cluster.node("n1").remove_member("n3")
        await cluster.node("n1").bucket("b").set(b"k", b"v")


@pytest.mark.slow
async def test_node_can_be_added_by_address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's own join address is wrong, but the members can reach it. The operator decides whether it votes."""
    admit = MembershipAdmin.admit

    async def admit_learner_late(self, member):
        await asleep_at_least(1 if member.part is MemberRole.LEARNER else 0)
        await admit(self, member)

    monkeypatch.setattr(MembershipAdmin, "admit", admit_learner_late)
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        add_joining_node(cluster, "n4", "n1")
        cluster.configs["n4"] = attrs.evolve(cluster.configs["n4"], join=(free_address(),))
        await cluster.start("n4")
        where = cluster.configs["n4"].bind

        assert await cluster.node("n2").add_member(where, learner=True) == "n4"
        await cluster.node("n4").wait_ready()
        assert member_roles(cluster, "n4")["n4"] == "learner"

        with pytest.raises(AdminRequestRefused, match=r"n4 at .* is already a member"):
            await cluster.node("n2").add_member(str(where))
        with pytest.raises(AdminRequestRefused, match="no huton node answers"):
            await cluster.node("n2").add_member(free_address())
        with pytest.raises(InvalidRequest, match="is not host:port"):
            await cluster.node("n2").add_member("n4")


@pytest.mark.slow
async def test_leader_transfers_leadership_on_shutdown(tmp_path: Path) -> None:
    """Writes resume well before an election timeout, on the clock that hides stalls."""
    async with local_cluster(tmp_path, election_timeout=4.0) as cluster:
        await cluster.ready()
        for _ in range(3):
            leader, stopped_at = await cluster.leader(), cluster.clock.now()
            await cluster.stop(leader)
            (other, *_) = cluster.nodes
            await cluster.node(other).bucket("b").set(b"k", b"v")
            assert cluster.clock.now() - stopped_at < 3 * 10**9
            await cluster.start(leader)
            await cluster.ready()


async def test_leadership_is_transferred_to_the_named_member(tmp_path: Path) -> None:
    """Any member accepts the request. A transfer to the current leader does nothing."""
    async with local_cluster(tmp_path, election_timeout=2) as cluster:  # A transfer gets one election timeout.
        await cluster.ready()
        for name in ("n1", "n2", "n3", "n3"):
            await cluster.node("n1").transfer_leadership(name)
            assert cluster.node("n1").status().leader == name
        await cluster.node("n2").transfer_leadership()
        assert cluster.node("n2").status().leader != "n3"
        with pytest.raises(InvalidRequest, match="there is no member 'n9'"):
            await cluster.node("n1").transfer_leadership("n9")


async def test_a_retried_transfer_moves_leadership_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first attempt succeeds, but its reply is late. A second transfer could return to the first leader."""
    attempt = AdminRequests._attempt

    async def time_out(requests: AdminRequests, leader: NodeId, make_request: Any) -> None:
        monkeypatch.setattr(AdminRequests, "_attempt", attempt)
        await until(partial(is_accepted, requests, leader, make_request))
        await until(lambda: requests._status().leader not in (None, leader), "a new leader")

    async def is_accepted(*arguments: Any) -> bool:
        reply = await attempt(*arguments)
        return reply is None or not reply.reason

    async with local_cluster(tmp_path, election_timeout=2) as cluster:
        await cluster.ready()
        node = cluster.node("n1")
        term = node.status().term
        monkeypatch.setattr(AdminRequests, "_attempt", time_out)

        await node.transfer_leadership()

        await cluster.ready()
        assert node.status().term == term + 1


async def test_a_transfer_waits_until_the_target_is_eligible(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Right after an election, the leader has not heard from every follower yet."""
    async with local_cluster(tmp_path, election_timeout=2) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        target = next(name for name in cluster.names if name != leader)
        answers, eligible = [False], leader_transfer._can_transfer_to
        monkeypatch.setattr(
            leader_transfer, "_can_transfer_to", lambda *args: answers.pop() if answers else eligible(*args)
        )

        await cluster.node(leader).transfer_leadership(target)

        assert (cluster.node(leader).status().leader, answers) == (target, [])


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"expect": 3, "join": "127.0.0.1:1"}, "join, expect: "),
        ({"learner": True}, "set join= too"),
        ({"join": "there"}, "join: 'there' is not host:port"),
    ],
)
def test_invalid_join_settings_are_rejected(settings: dict[str, object], message: str) -> None:
    """The error is raised before any file is touched."""
    with pytest.raises(ConfigError, match=message):
        Config(name="a", data_dir="nowhere", **settings)


async def replace_all_but_n3(cluster: LocalCluster) -> None:
    """Replace n1 and n2 with n4 and n5 while n3 is down."""
    await cluster.ready()
    await cluster.node("n1").bucket("b").set(b"k", b"v")
    await cluster.stop("n3")
    for former, later in (("n1", "n4"), ("n2", "n5")):
        add_joining_node(cluster, later, former)
        await cluster.start(later)
        await cluster.node(later).wait_ready()
        await until(lambda later=later: member_roles(cluster, later).get(later) == "voter", "a vote")
        await cluster.node(later).remove_member(former)
        await until(lambda former=former, later=later: former not in member_roles(cluster, later), "the removal")
    # Stop the removed members now; otherwise they could briefly tell n3 about the new ones.
    await cluster.stop("n1", "n2")


@pytest.mark.slow
async def test_member_needs_a_seed_after_all_its_peers_were_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """No member that it knows is left to vouch for the new ones, so the operator has to name one."""
    async with local_cluster(tmp_path) as cluster:
        await replace_all_but_n3(cluster)
        gone = [cluster.configs[name].bind for name in ("n1", "n2")]
        await cluster.node("n4").bucket("b").set(b"k", b"w")

        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], peers=gone)
        await cluster.start("n3")
        await until(lambda: "lists it as a member" in caplog.text, "a hint")
        await cluster.stop("n3")

        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], peers=(cluster.configs["n5"].bind,))
        await cluster.start("n3")
        await cluster.node("n3").wait_ready()
        assert await cluster.node("n3").bucket("b").get(b"k") == b"w"


@pytest.mark.slow
async def test_member_removed_after_all_its_peers_were_replaced_stops(tmp_path: Path) -> None:
    """It knows none of the current voters, and its seed is not the leader."""
    async with local_cluster(tmp_path) as cluster:
        await replace_all_but_n3(cluster)
        await cluster.node("n4").remove_member("n3")
        await cluster.node("n4").transfer_leadership("n4")

        config = attrs.evolve(cluster.configs["n3"], peers=(cluster.configs["n5"].bind,))
        with pytest.raises(MemberRemoved), trio.fail_after(DEADLINE_S):
            async with open_node(config):
                await trio.sleep_forever()


@pytest.mark.slow
async def test_member_removed_before_its_first_entry_stops(tmp_path: Path) -> None:
    """Its join was accepted, but it never received a log entry."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        add_joining_node(cluster, "n4", "n1")
        await cluster.stop("n3")
        cluster_info, config = read_cluster_info(tmp_path / "n3", "n3"), cluster.configs["n4"]
        storage = open_lmdb_storage(config.data_dir, "n4", b"4" * 16, map_size_bytes=1 << 30, randbytes=randbytes)
        storage.save_cluster_info(cluster_info)
        storage.close()

        with pytest.raises(MemberRemoved), trio.fail_after(DEADLINE_S):
            async with open_node(config):
                await trio.sleep_forever()


def read_cluster_info(directory: Path, name: str) -> ClusterInfo:
    """Return the cluster info stored in the data directory of *name*."""
    storage = open_lmdb_storage(directory, name, bytes(16), map_size_bytes=1 << 30, randbytes=randbytes)
    assert storage.cluster_info is not None
    storage.close()
    return storage.cluster_info
