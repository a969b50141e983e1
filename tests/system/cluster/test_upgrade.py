"""Rolling upgrades of a cluster that keeps serving."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

import huton.sync
from huton._util.version import DATA_VERSION, DATA_VERSION_MIN
from huton.errors import HutonError
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.releases import AGENT, LAST_DATA_VERSION, installed
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.load import Writer
from tests.system.cluster.next_version import NEXT_VERSION, next_python
from tests.system.cluster.upgrades import at_newest_version, check_logs, data_version, redis_client, replace, start

pytestmark = pytest.mark.real_time

COMMANDS = (
    ("SELECT 7", "+OK"),
    ("SET k 1.5", "+OK"),
    ("GETSET k 2", "$3 1.5"),
    ("SET k 3 GET", "$1 2"),
    ("INCRBYFLOAT k 0.25", "$4 3.25"),
    ("APPEND k 00", ":6"),
    ("SETRANGE k 1 ,5", ":6"),
    ("GETEX k PX 600000", "$6 3,5500"),
    ("GETDEL k", "$6 3,5500"),
    ("MULTI", "+OK"),
    ("SET k 1", "+QUEUED"),
    ("GET k", "+QUEUED"),
    ("EXEC", "*2 +OK $1 1"),
    ("SET k 1", "+OK"),
    ("RENAME k other", "+OK"),
    ("DEL k other", ":1"),
    ("RPUSH list a", ":1"),
    ("LPOP list", "$1 a"),
    ("EVAL return(7) 0", ":7"),
    ("XGROUP CREATE stream group 0 MKSTREAM", "+OK"),
    ("XGROUP DESTROY stream group", ":1"),
)
"""Redis commands and their replies, with line breaks as spaces."""


@pytest.mark.long
def test_rolling_upgrade_under_load(tmp_path: Path) -> None:
    """The data version rises after the last upgrade. No write is lost, and a downgrade is refused."""
    children = make_agents(["a", "b", "c"], tmp_path)
    current, later = children[0].command, (*next_python(tmp_path / "next"), *AGENT)
    writer = Writer(children)
    with stop_on_exit(children):
        start(children)
        writer.start()
        for child in children:
            wait_until(lambda: {data_version(other) for other in children} == {DATA_VERSION})
            before = writer.written
            child.stop()
            child.command = at_newest_version(later, NEXT_VERSION)
            child.start()
            child.wait_ready()
            wait_until(lambda: writer.written > before)  # noqa: B023  # called here
        wait_until(lambda: {data_version(child) for child in children} == {NEXT_VERSION})
        before = writer.written
        wait_until(lambda: writer.written > before)
        writer.stop()

        for child in children:
            assert child.client.get("load", b"%d" % (writer.written - 1)) is not None
        (old, *_) = children
        old.stop()
        old.command = current
        old.start()
        wait_until(lambda: not old.running)
        assert old.wait() == 1
        assert f"data format {NEXT_VERSION}, but" in old.log_tail()


@pytest.mark.slow
def test_cluster_of_the_last_release_is_upgraded_member_by_member(tmp_path: Path) -> None:
    """With two members, each write needs both versions. The data version rises only after the last upgrade."""
    first, last = children = make_agents(["a", "b"], tmp_path)
    newer = at_newest_version(first.command)
    first.command = last.command = installed(tmp_path / "released")
    with stop_on_exit(children):
        start(children)
        first.client.set("mixed", b"old", b"kept")
        replace(first, newer)
        for leader in children:
            transfer_leadership(first, leader)
            use_all(first, last)
        assert data_version(first) == LAST_DATA_VERSION

        replace(last, newer)
        wait_until(lambda: data_version(first) == data_version(last) == DATA_VERSION)
        use_all(last, first)
        assert last.client.get("mixed", b"old") == b"kept"
    check_logs(children)


@pytest.mark.long
@pytest.mark.parametrize("version", [10, 11])
@pytest.mark.parametrize("hold", ["setting", "seven days"])
def test_cluster_at_an_old_data_version_is_upgraded_under_writes(tmp_path: Path, version: int, hold: str) -> None:
    """The last release holds the version. Each member leads once after each step, and the version ends at 12."""
    children = make_agents(["a", "b", "c"], tmp_path)
    newer, older = children[0].command, installed(tmp_path / "released")
    writer = Writer(children)
    for child in children:
        child.command = at_newest_version(older, version)
    with stop_on_exit(children):
        start(children)
        writer.start()
        for child in children if hold == "seven days" else ():
            replace(child, older)
        assert {data_version(child) for child in children} == {version}

        for child in children:
            replace(child, newer)
            for leader in reversed(children):
                before = writer.written
                transfer_leadership(child, leader)
                wait_until(lambda: writer.written > before + 5)  # noqa: B023  # called here
                exchange(children)
            reads_and_writes(child)
        wait_until(lambda: {data_version(child) for child in children} == {DATA_VERSION_MIN})
        writer.stop()

        use_all(children[0], children[1])
        for child in children:
            assert all(child.client.get("load", b"%d" % number) for number in range(writer.written))
    check_logs(children)


def use_all(one: Agent, other: Agent) -> None:
    exchange([one, other])
    reads_and_writes(one)
    exchange_features(one, other)
    exchange_groups(one, other)


def transfer_leadership(through: Agent, target: Agent) -> None:
    """Repeat the transfer until it succeeds, because a stall can make it time out."""
    wait_until(lambda: through.client.transfer_leadership(target.name) or True, "a transfer", ignoring=HutonError)


def reads_and_writes(child: Agent) -> None:
    with socket.create_connection((child.resp.host, child.resp.port), DEADLINE_S) as connection:
        for command, expected in COMMANDS:
            connection.sendall(command.encode() + b"\r\n")
            assert " ".join(connection.recv(65_536).decode().splitlines()) == expected, command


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
