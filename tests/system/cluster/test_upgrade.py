"""Rolling upgrades of a cluster that keeps serving."""

from __future__ import annotations

import re
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import attrs
import pytest
import redis

import huton.sync
from huton.config import Config
from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.core.kv.values.streams import GROUPS_SINCE
from huton.core.raft import configurations
from huton.core.raft.leader_transfer import LEADER_TRANSFER_SINCE
from huton.core.raft.types import DATA_VERSION
from huton.errors import HutonError, NotUpgraded
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.releases import RELEASED, installed, releases
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.load import Writer
from tests.system.cluster.upgrades import at_newest_version, check_logs, data_version, redis_client, replace, start

pytestmark = pytest.mark.real_time

NEXT = (sys.executable, str(Path(__file__).parent / "next_version.py"))

COMMANDS = (
    ("SELECT 7", "+OK", 1),
    ("SET k 1.5", "+OK", 1),
    ("GETSET k 2", "$3 1.5", 1),
    ("SET k 3 GET", "$1 2", 1),
    ("INCRBYFLOAT k 0.25", "$4 3.25", 1),
    ("APPEND k 00", ":6", 1),
    ("SETRANGE k 1 ,5", ":6", 1),
    ("GETEX k PX 600000", "$6 3,5500", 2),
    ("GETDEL k", "$6 3,5500", 2),
    ("MULTI", "+OK", 1),
    ("SET k 1", "+QUEUED", 1),
    ("GET k", "+QUEUED", 1),
    ("EXEC", "*2 +OK $1 1", 5),
    ("SET k 1", "+OK", 1),
    ("RENAME k other", "+OK", 5),
    ("DEL k other", ":1", 1),
    ("RPUSH list a", ":1", 9),
    ("LPOP list", "$1 a", 9),
    ("EVAL return(7) 0", ":7", 9),
    ("XGROUP CREATE stream group 0 MKSTREAM", "+OK", 10),
    ("XGROUP DESTROY stream group", ":1", 10),
)
"""Redis commands, their replies (line breaks as spaces), and the data format version that they require."""


def agents_for(commit: str, names: list[str], directory: Path) -> list[Agent]:
    """Return agents whose arguments the release *commit* accepts too. Before 0.4.0, they keep the default timeout."""
    return make_agents(names, directory, request_timeout=DEADLINE_S if RELEASED[commit] >= 10 else None)


@pytest.mark.long
@pytest.mark.skipif(
    not configurations.__file__.endswith(".py"), reason="DATA_VERSION cannot be patched in compiled modules"
)
def test_rolling_upgrade_under_load(tmp_path: Path) -> None:
    """The data version rises after the last upgrade. No write is lost, and a downgrade is refused."""
    children = make_agents(["a", "b", "c"], tmp_path)
    writer = Writer(children)
    with stop_on_exit(children):
        start(children)
        writer.start()
        for child in children:
            wait_until(lambda: {data_version(other) for other in children} == {DATA_VERSION})
            before = writer.written
            child.stop()
            child.command = at_newest_version(NEXT, DATA_VERSION + 1)
            child.start()
            child.wait_ready()
            wait_until(lambda: writer.written > before)  # noqa: B023  # called here
        wait_until(lambda: {data_version(child) for child in children} == {DATA_VERSION + 1})
        before = writer.written
        wait_until(lambda: writer.written > before)
        writer.stop()

        for child in children:
            assert child.client.get("load", b"%d" % (writer.written - 1)) is not None
        (old, *_) = children
        old.stop()
        old.command = (sys.executable, "-m", "huton.cli.demo")
        old.start()
        wait_until(lambda: not old.running)
        assert old.wait() == 1
        assert f"data format {DATA_VERSION + 1}, but" in old.log_tail()


@pytest.mark.slow
@pytest.mark.parametrize("commit", releases())
def test_cluster_of_each_release_is_upgraded_member_by_member(commit: str, tmp_path: Path) -> None:
    """With two members, each write needs both versions. The data version rises only after the last upgrade."""
    first, last = children = agents_for(commit, ["a", "b"], tmp_path)
    newer, version = at_newest_version(first.command), RELEASED[commit]
    first.command = last.command = installed(commit, tmp_path / "released")
    with stop_on_exit(children):
        start(children)
        first.client.set("mixed", b"old", b"kept")
        replace(first, newer)
        for leader in children:
            if version >= LEADER_TRANSFER_SINCE:
                transfer_leadership(first, leader)
            exchange(children)
            reads_and_writes(first, version)
            if version >= CALLS_SINCE:
                exchange_features(first, last)
            if version >= GROUPS_SINCE:
                exchange_groups(first, last)
        assert data_version(first) == version

        replace(last, newer)
        wait_until(lambda: data_version(first) == data_version(last) == DATA_VERSION)
        exchange(children)
        reads_and_writes(last, DATA_VERSION)
        exchange_features(first, last)
        exchange_groups(first, last)
        assert last.client.get("mixed", b"old") == b"kept"
    check_logs(children)


@pytest.mark.long
@pytest.mark.parametrize("commit", RELEASED)
def test_mixed_version_cluster_works(commit: str, tmp_path: Path) -> None:
    """With an old or a new leader, all members can read each other's writes, and none drops a peer."""
    children = agents_for(commit, ["a", "b", "c"], tmp_path)
    newer, older = at_newest_version(children[0].command), installed(commit, tmp_path / "released")
    for child in children:
        child.command = older
    with stop_on_exit(children):
        start(children)
        replace(children[0], newer)

        led: set[bool] = set()
        for _ in range(60):  # The new version wins less than a third of the elections.
            exchange(children)
            for child in children:
                if child.command == newer:
                    reads_and_writes(child, RELEASED[commit])
            leader = wait_until(lambda: next(filter(is_leader, children), None))
            led.add(leader.command == newer)
            if len(led) == 2:
                break
            # An old leader may not support the member report. Listing members must not break its connections.
            assert [len(child.client.members()) for child in children if child.command == newer] == [3]
            replace(leader, leader.command)
        assert led == {True, False}, "expected both an old and a new member to become leader"
        assert {data_version(child) for child in children if child.command == newer} == {RELEASED[commit]}

        replace(children[1], newer)
        with embedded(children[0]) as node:
            accounts = node.bucket("accounts")
            accounts.set("ada", b"100")
            if RELEASED[commit] < COMMAND_SINCE[TransactionCommand]:
                assert not moves_all(node)
                assert accounts.get("ada") == b"100"
            replace(children[2], newer)
            wait_until(partial(moves_all, node))
            assert [entry and entry.value for entry in accounts.get_many(["ada", "grace"])] == [None, b"100"]
        wait_until(lambda: {data_version(child) for child in children} == {DATA_VERSION})
        exchange(children)
        for child in children:
            reads_and_writes(child, DATA_VERSION)
    check_logs(children)


@pytest.mark.long
def test_released_member_votes_for_new_member_when_leader_is_silent(tmp_path: Path) -> None:
    """The old member's own election timeout is longer than this test waits."""
    children = newer, older, leader = agents_for("877e56a", ["a", "b", "c"], tmp_path)
    program, released = newer.command, installed("877e56a", tmp_path / "released")
    for child in children:
        child.command = released
    with stop_on_exit(children):
        start(children)
        replace(newer, program)
        transfer_leadership(newer, leader)
        # The released agent has no option for the election timeout.
        slow, config = installed("877e56a", tmp_path / "slow"), tmp_path / "slow" / "huton" / "config.py"
        usual = "election_timeout: float = 1.0"
        assert usual in config.read_text()
        config.write_text(config.read_text().replace(usual, f"election_timeout: float = {10 * DEADLINE_S}"))
        replace(older, slow)
        exchange(children)

        leader.signal(signal.SIGSTOP)
        try:
            wait_until(lambda: is_leader(newer))
            exchange([newer, older])
        finally:
            leader.signal(signal.SIGCONT)


def is_leader(child: Agent) -> bool:
    return child.client.status()["role"] == "leader"


def transfer_leadership(through: Agent, target: Agent) -> None:
    """Repeat the transfer until it succeeds, because a stall can make it time out."""
    wait_until(lambda: through.client.transfer_leadership(target.name) or True, "a transfer", ignoring=HutonError)


@contextmanager
def embedded(child: Agent) -> Iterator[huton.sync.Node]:
    """Replace the agent *child* with an embedded node of the current version during the block."""
    child.stop()
    data_dir = child.directory / child.name
    config = Config(name=child.name, data_dir=data_dir, bind=child.peer, peers=child.seeds, expect=child.expect)
    with huton.sync.open_node(attrs.evolve(config, request_timeout=DEADLINE_S)) as node:
        node.wait_ready(timeout=DEADLINE_S)
        yield node
    child.start()
    child.wait_ready()


def moves_all(node: huton.sync.Node) -> bool:
    """Move ada's balance to grace in a transaction. Return False if the cluster does not support transactions."""

    def move(t: huton.sync.Transaction) -> None:
        accounts = t.bucket("accounts")
        accounts.set("grace", accounts.get("ada", b""))
        accounts.delete("ada")

    try:
        node.transact(move)
    except NotUpgraded as error:
        assert "upgrade it first" in str(error)
        return False
    return True


def reads_and_writes(child: Agent, version: int) -> None:
    """Check the Redis replies of *child* while its cluster uses the data format *version*."""
    with socket.create_connection((child.resp.host, child.resp.port), DEADLINE_S) as connection:
        for command, expected, since in COMMANDS:
            connection.sendall(command.encode() + b"\r\n")
            reply = " ".join(connection.recv(65_536).decode().splitlines())
            if version >= since:
                assert reply == expected, command
            else:
                assert reply.startswith("-"), command
                assert "upgrade it first" in reply, command


def exchange(children: list[Agent]) -> None:
    """Write on each member, and read the value on all members."""
    for child in children:
        child.client.set("mixed", child.name.encode(), str(child.pid).encode())
        for other in children:
            assert other.client.get("mixed", child.name.encode()) == str(child.pid).encode()


def connect(child: Agent) -> huton.sync.Node:
    return huton.sync.connect(str(child.peer), timeout=DEADLINE_S, request_timeout=DEADLINE_S)


def exchange_groups(one: Agent, other: Agent) -> None:
    """Share a consumer group between the members. Its stream has a key that needs data version 10."""
    key = "s" * 8_192
    with redis_client(one) as left, redis_client(other) as right:
        for writer, reader in ((left, right), (right, left)):
            writer.xgroup_create(key, "group", mkstream=True)
            id = writer.xadd(key, {"field": "value"})
            assert reader.xreadgroup("group", "reader", {key: ">"})
            assert writer.xautoclaim(key, "group", "writer", 0, justid=True) == [id]
            assert reader.xack(key, "group", id) == reader.delete(key) == 1


def exchange_features(one: Agent, other: Agent) -> None:
    """Use the features of data version 9 through each member, and see their effects on the other."""
    with connect(one) as left, connect(other) as right:
        for writer, reader in ((left, right), (right, left)):
            writer.bucket("cache").set_size_limit(1_000)
            for key in "abc":
                writer.bucket("cache").set(key, bytes(300))
            assert list(reader.bucket("cache").keys()) == [b"b", b"c"]
            writer.bucket("features").as_deque("list").append(b"element")
            assert reader.bucket("features").as_deque("list").popleft() == b"element"
            writer.queue("jobs", lease=DEADLINE_S).put(b"job")
            with reader.queue("jobs").take(timeout=DEADLINE_S) as job:
                assert job.data == b"job"
    with redis_client(one) as left, redis_client(other) as right:
        for writer, reader in ((left, right), (right, left)):
            with reader.pubsub() as subscription:
                subscription.subscribe("news")
                assert subscription.get_message(timeout=DEADLINE_S)["type"] == "subscribe"
                draw = "redis.call('SET', 'drawn', math.random(1e9))"
                _, drawn, _ = writer.pipeline().eval(draw, 0).get("drawn").publish("news", "hello").execute()
                assert reader.get("drawn") == drawn
                assert subscription.get_message(timeout=DEADLINE_S)["data"] == b"hello"


@pytest.mark.long
def test_built_in_scripts_work_until_the_upgrade_brings_lua(tmp_path: Path) -> None:
    """Both versions give the same replies to the built-in scripts. Other scripts get an error that names the cause."""
    new, old = children = agents_for("d02a733", ["new", "old"], tmp_path)
    old.command = installed("d02a733", tmp_path / "released")
    table = (tmp_path / "released/huton/redis/scripts.py").read_text()
    scripts = re.findall(r'"([0-9a-f]{40})": \((\d), (\d),', table)
    assert len(scripts) == 19
    to_new, to_old = (redis_client(child, db) for db, child in enumerate(children))
    with stop_on_exit(children), to_new, to_old:
        start(children)
        wait_until(lambda: data_version(new) == data_version(old) == 7)
        for name, key_count, argument_count in scripts:
            outcomes = []
            for client in (to_old, to_new):
                client.delete("a", "b")
                client.set("a", 600, ex=1_000)
                arguments = ("a", "b")[: int(key_count)] + (600, 600_000, 1)[: int(argument_count)]
                reply = client.evalsha(name, int(key_count), *arguments)
                # In a list, the second item is a remaining TTL.
                outcomes.append((reply[::2] if isinstance(reply, list) else reply, client.mget("a", "b")))
            assert outcomes[0] == outcomes[1], name

        unknown = to_new.register_script("return redis.call('INCR', 'count')")
        for run in (unknown, lambda: to_new.eval(unknown.script, 0), to_new.pipeline().eval(unknown.script, 0).execute):
            with pytest.raises(redis.ResponseError, match=r"older version of huton without .*: upgrade it first"):
                run()

        old.stop()
        old.command = new.command
        old.start()
        old.wait_ready()
        wait_until(lambda: data_version(new) == DATA_VERSION)
        assert to_new.set("count", 1)  # After this write, the node has also applied the upgrade.
        assert unknown() == 2
