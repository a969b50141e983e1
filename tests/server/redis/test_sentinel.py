"""Sentinel discovery. ``nox -s redis -- sentinel`` runs more libraries, on agents that fail."""

from __future__ import annotations

import re
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import redis
import trio
import trustme
from redis.sentinel import MasterNotFoundError, Sentinel

from huton._runtime.eventloop.coroutines import InTask
from huton._runtime.node.transport import redis_ports
from huton._server.redis import deliveries, discovery, keep_alive
from huton._server.redis.commands import pops, pubsub
from huton.config import parse_address
from huton.core.kv import receipts
from huton.core.replica.contact import ContactTracker
from huton.errors import NoLeader
from tests.runtime.node.cluster import free_address
from tests.server.harness import Servers, in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S, sleep_at_least, until, wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

ASK = "SENTINEL get-master-addr-by-name huton"
FOREVER_NS = 1 << 60


def sentinel_for(servers: Servers, **options: Any) -> Sentinel:
    options["socket_timeout"] = DEADLINE_S
    return Sentinel([(each.host, each.port) for each in servers.resp.values()], sentinel_kwargs=options, **options)


async def ask(servers: Servers, commands: str) -> str:
    """Return the replies on a new connection. They end with ``+OK`` unless the server closes it early."""
    async with await servers.connect_resp() as stream:
        await stream.send_all(f"{commands}\r\nQUIT\r\n".encode())
        return " ".join((await read_until(stream)).decode().split())


async def start(servers: Servers, commands: str, last_reply: bytes) -> trio.SocketStream:
    stream = await servers.connect_resp()
    await stream.send_all(f"{commands}\r\n".encode())
    await read_until(stream, last_reply + b"\r\n")
    return stream


def lose_contact(monkeypatch: pytest.MonkeyPatch, servers: Servers) -> None:
    """Make the first node report that it is cut off, and fail blocking pops."""

    async def fail(*_: object) -> None:
        raise NoLeader("no quorum")

    contact, original = servers.node._backend.core.driver.replica.contact, ContactTracker.is_in_contact
    monkeypatch.setattr(ContactTracker, "is_in_contact", lambda self, now: self is not contact and original(self, now))
    monkeypatch.setattr(pops, "require_version", fail)


@pytest.mark.parametrize(("protocol", "name"), [(2, "huton"), (3, "mymaster")])
async def test_redis_py_finds_the_node_for_writes_and_reads(tmp_path: Path, protocol: int, name: str) -> None:
    """There are no replicas, so ``slave_for`` falls back to the master."""

    def use() -> None:
        sentinel = sentinel_for(servers, protocol=protocol, password="secret")
        with sentinel.sentinels[0], sentinel.master_for(name) as master, sentinel.slave_for(name) as replica:
            master.set("pear", "ripe")
            assert replica.get("pear") == b"ripe"
            assert master.role()[0] == b"master"

    async with open_servers(tmp_path, password="secret") as servers:
        await in_thread(use)
        assert await ask(servers, ASK) == "-NOAUTH Authentication required. +OK"


async def test_errors_say_what_is_supported(tmp_path: Path) -> None:
    """A client cannot start a failover."""
    async with open_servers(tmp_path) as servers:
        for subcommand in ("master", "get-master-addr-by-name", "replicas", "sentinels"):
            assert "use huton or mymaster" in await ask(servers, f"SENTINEL {subcommand} other")
            assert "SENTINEL supports" in await ask(servers, f"SENTINEL {subcommand}")
        assert "SENTINEL supports" in await ask(servers, "SENTINEL failover huton")
        assert "not allowed in a transaction" in await ask(servers, f"MULTI\r\n{ASK}\r\nEXEC")


async def test_node_without_a_cluster_names_no_master(tmp_path: Path) -> None:
    """Clients then ask their next Sentinel."""
    async with open_servers(tmp_path, size=3, ready=False) as servers:
        assert (await ask(servers, f"{ASK}\r\nROLE")).startswith("*-1 *5 $5 slave")
        sentinel = sentinel_for(servers)
        with sentinel.sentinels[0], pytest.raises(MasterNotFoundError):
            await in_thread(lambda: sentinel.discover_master("huton"))


async def test_node_that_has_not_caught_up_names_no_master(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a restart, a node hears its leader before it can serve a read."""

    async def fail(*_: object) -> None:
        raise NoLeader("timed out waiting for this node to apply entry 7")

    monkeypatch.setattr(discovery, "linearizable_state", fail)
    async with open_servers(tmp_path) as servers:
        assert await ask(servers, ASK) == "*-1 +OK"


@pytest.mark.parametrize(
    ("configured", "local", "tls_host", "expected"),
    [
        ("web1:0", "10.0.0.1:7421", "peer", ("web1", 7421)),
        ("public:6000", "10.0.0.1:7421", None, ("public", 6000)),
        ("0.0.0.0:7421", "10.0.0.1:7421", None, ("10.0.0.1", 7421)),
        ("[::]:7421", "[fd00::1]:7421", None, ("fd00::1", 7421)),
        ("0.0.0.0:7421", "10.0.0.1:7421", "web1", ("web1", 7421)),
    ],
)
def test_named_address(configured: str, local: str, tls_host: str | None, expected: tuple[str, int]) -> None:
    """A wildcard is never named."""
    assert discovery.choose_address(parse_address(configured), local, tls_host) == expected


async def test_advertised_address_is_named(tmp_path: Path) -> None:
    """This test uses the setting of an embedded node."""
    async with open_servers(tmp_path, resp=(address := free_address()), resp_advertise="a.example:6000") as servers:
        servers.resp["n1"] = address
        assert await ask(servers, ASK) == "*2 $9 a.example $4 6000 +OK"


async def test_lost_contact_disconnects_only_sentinel_clients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Idle, blocked and subscribed clients all leave. The node names itself again when the contact is back."""
    monkeypatch.setattr(discovery, "CONNECT_WINDOW_NS", FOREVER_NS)
    async with open_servers(tmp_path) as servers:
        plain = [await start(servers, "PING", b"+PONG")]
        named = await ask(servers, ASK)
        found = [await start(servers, line, b":1") for line in ("INCR a", "INCR b\r\nBLPOP q 0", "SUBSCRIBE news")]
        monkeypatch.setattr(discovery, "CONNECT_WINDOW_NS", 0)
        plain.append(await start(servers, "PING", b"+PONG"))

        with monkeypatch.context() as outage:
            lose_contact(outage, servers)
            for stream in found:
                async with stream:
                    assert await read_until(stream) == b""
            assert await ask(servers, ASK) == "*-1 +OK"
        for stream in plain:
            async with stream:
                await stream.send_all(b"QUIT\r\n")
                assert await read_until(stream) == b"+OK\r\n"
        assert await ask(servers, f"RPUSH q job\r\nLLEN q\r\n{ASK}") == f":1 :1 {named}"


@pytest.mark.parametrize("was_asked", [False, True])
async def test_outage_error_ends_the_connection_once_sentinel_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, was_asked: bool
) -> None:
    """redis-py retries at the old address. It would keep that connection after an error reply."""
    monkeypatch.setattr(discovery, "CONNECT_WINDOW_NS", 0)
    async with open_servers(tmp_path) as servers:
        await ask(servers, ASK if was_asked else "PING")
        lose_contact(monkeypatch, servers)
        replies = await ask(servers, "GET\r\nBLPOP q 0")
    assert "no quorum" in replies
    assert replies.endswith("+OK") != was_asked


async def test_job_of_a_disconnected_worker_is_not_confirmed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Celery drops a popped job if its connection breaks before it has recorded the job."""
    monkeypatch.setattr(receipts, "RECEIPT_TTL_NS", 3_600_000_000_000)
    holders: list[deliveries.Deliveries] = []
    hold = deliveries.Deliveries.hold
    monkeypatch.setattr(deliveries.Deliveries, "hold", lambda self, each: (holders.append(self), hold(self, each)))
    async with open_servers(tmp_path, resp=(address := free_address()), broker=True) as servers:
        servers.resp["n1"] = address
        await ask(servers, f"{ASK}\r\nRPUSH q job\r\nLPOP q")
        lose_contact(monkeypatch, servers)
        await until(lambda: holders[0].abandoned_count == 1, "the receipt to be abandoned")


@pytest.mark.slow
async def test_tls_client_moves_to_the_next_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client needs no retry option: its pool asks again for each new connection."""
    monkeypatch.setattr(discovery, "CONNECT_WINDOW_NS", FOREVER_NS)
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)

    def find_node() -> str | None:
        try:
            return client.info("huton")["name"]
        except redis.ConnectionError:
            return None

    async with open_servers(tmp_path, size=2, client_tls=tls) as servers:
        sentinel = sentinel_for(servers, ssl=True, ssl_ca_data=authority.cert_pem.bytes().decode())
        with sentinel.sentinels[0], sentinel.sentinels[1], sentinel.master_for("huton") as client:
            await in_thread(find_node)
            lose_contact(monkeypatch, servers)
            await in_thread(lambda: wait_until(lambda: find_node() == "n2"))


# ---------------------------------------------------------------------- several agents


@pytest.mark.parametrize(
    ("configured", "peer", "expected"),
    [
        ("0.0.0.0:7421", "web1:7420", "web1:7421"),
        ("public:6000", "web1:7420", "public:6000"),
        ("127.0.0.1:7421", "127.0.0.1:7420", "127.0.0.1:7421"),
        ("127.0.0.1:7421", "web1:7420", "None"),
    ],
)
def test_shared_address(configured: str, peer: str, expected: str) -> None:
    assert str(discovery.shared_address(parse_address(configured), parse_address(peer))) == expected


@asynccontextmanager
async def three_sentinels(directory: Path, patch: pytest.MonkeyPatch, **settings: Any) -> AsyncIterator[Servers]:
    patch.setattr(discovery, "ANNOUNCE_INTERVAL_NS", 50_000_000)
    patch.setattr(redis_ports, "ANNOUNCEMENT_TTL_NS", FOREVER_NS)
    async with open_servers(directory, size=3, **settings) as servers:
        for name in servers.resp:
            known = discovery_of(servers, name)._known
            await until(lambda known=known: len(known) == 2, "the announcements")
        yield servers


def discovery_of(servers: Servers, name: str) -> discovery.Discovery:
    ports = servers.cluster.node(name)._backend.core.redis_ports
    return next(each for each in INSTANCES if each._ports is ports)


INSTANCES: list[discovery.Discovery] = []


@pytest.fixture(autouse=True)
def record_instances(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    begin = discovery.Discovery.start
    monkeypatch.setattr(discovery.Discovery, "start", lambda self, bound: (INSTANCES.append(self), begin(self, bound)))
    yield
    INSTANCES.clear()


def reply_naming(servers: Servers, name: str) -> str:
    return f"*2 $9 127.0.0.1 $5 {servers.resp[name].port}"


@pytest.mark.slow
async def test_clients_learn_of_the_other_agents_and_of_their_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The events reach a credential that is limited to buckets, and no other channel."""
    (credentials := tmp_path / "credentials").write_text('[default]\nsecret = "s"\nrole = "read"\nbuckets = ["0"]')
    async with three_sentinels(tmp_path, monkeypatch, credentials_file=credentials, peer_secret="members") as servers:
        first, second, third = (address.port for address in servers.resp.values())
        listed = await ask(servers, "AUTH s\r\nSENTINEL sentinels huton")
        assert re.findall(r"port \$5 (\d+)", listed) == [str(second), str(third)]
        assert discovery_of(servers, "n1").others("192.0.2.1:7421") == {}
        assert "NOPERM" in await ask(servers, "AUTH s\r\nPSUBSCRIBE +*")

        async with await start(servers, "AUTH s\r\nSUBSCRIBE 0/news +switch-master", b":2") as jedis:
            await servers.cluster.stop("n3")
            switch = f"127.0.0.1 {third} 127.0.0.1 {first}\r\n".encode()
            events = await read_until(jedis, b"mymaster " + switch)
        assert events.count(b"message\r\n$14\r\n+switch-master") == events.count(b"message") == 2
        assert b"\r\nhuton " + switch in events
        assert str(third) not in await ask(servers, "AUTH s\r\nSENTINEL sentinels huton")

        async with await start(servers, "AUTH s\r\nPSUBSCRIBE +sentinel", b":1") as node_redis:
            discovery_of(servers, "n1")._known.clear()
            added = await read_until(node_redis, f"@ mymaster 127.0.0.1 {first}\r\n".encode())
        assert b"pmessage" in added
        assert f"sentinel n2 127.0.0.1 {second} @ huton".encode() in added


@pytest.mark.slow
async def test_an_agent_announces_itself_before_its_first_client_depends_on_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery.Discovery, "_exchange_addresses", lambda _: None)
    async with open_servers(tmp_path, size=2) as servers:
        await until(lambda: len(servers.node._backend.core.peers.connected_members()) == 1, "the connection")
        with servers.redis() as client:
            await in_thread(lambda: wait_until(lambda: client.execute_command(*ASK.split())))

        await until(lambda: discovery_of(servers, "n2")._known == {"n1": servers.resp["n1"]}, "the announcement")


@pytest.mark.slow
async def test_a_client_that_polls_gets_one_master_from_all_agents(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def poll(name: str) -> list[int]:
        with servers.redis(name) as client:
            return [client.sentinel_get_master_addr_by_name("huton", return_responses=True)[1] for _ in range(2)]

    async def agree() -> bool:
        first, second = zip(*await in_thread(lambda: [*map(poll, servers.resp)]), strict=True)
        return list(first) == [each.port for each in servers.resp.values()] and len(set(second)) == 1

    async with three_sentinels(tmp_path, monkeypatch) as servers:
        await until(agree, "a common master")


@pytest.mark.slow
async def test_an_agent_that_is_cut_off_sends_each_client_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It must not mistake its own isolation for the loss of the others, and call their clients."""

    async def fail(*_: object) -> None:
        reads.append(None)
        raise NoLeader("no quorum")

    reads: list[None] = []
    async with three_sentinels(tmp_path, monkeypatch) as servers:
        async with await start(servers, "SUBSCRIBE +switch-master", b":1") as jedis:
            monkeypatch.setattr(discovery, "linearizable_state", fail)
            monkeypatch.setattr(redis_ports, "ANNOUNCEMENT_TTL_NS", 0)
            await until(lambda: len(reads) > 10, "the attempts to confirm the loss")
            await jedis.send_all(b"QUIT\r\n")
            assert await read_until(jedis) == b"+OK\r\n"
        lose_contact(monkeypatch, servers)

        guesses = {await ask(servers, ASK) for _ in range(2)}
        assert guesses == {f"{reply_naming(servers, name)} +OK" for name in ("n2", "n3")}
        assert await ask(servers, f"CLIENT SETINFO lib-name jedis\r\n{ASK}") == "+OK *-1 +OK"
        assert "ask another Sentinel" in await ask(servers, "SENTINEL sentinels huton")
        assert (await ask(servers, "SENTINEL masters")).count("s_down") == 2


@pytest.mark.slow
async def test_an_agent_closes_failing_connections_that_another_may_have_sent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with three_sentinels(tmp_path, monkeypatch) as servers:
        with servers.redis("n2") as client:
            await in_thread(lambda: wait_until(lambda: client.execute_command(*ASK.split())))
        await until(lambda: discovery_of(servers, "n1")._ports.has_sentinel_clients, "the announcement")
        lose_contact(monkeypatch, servers)

        replies = await ask(servers, "BLPOP q 0")
    assert "no quorum" in replies
    assert not replies.endswith("+OK")


@pytest.mark.parametrize(("library", "is_kept_alive"), [("redis-py", True), ("ioredis", False)])
async def test_redis_py_is_kept_alive_while_pubsub_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, library: str, is_kept_alive: bool
) -> None:
    async def count(*_: object) -> dict[bytes, int]:
        await InTask(counted.wait)
        return {b"news": 1}

    counted = trio.Event()
    monkeypatch.setattr(pubsub, "count_subscribers", count)
    monkeypatch.setattr(keep_alive, "INTERVAL_NS", 5_000_000)
    setup = f"HELLO 3\r\nCLIENT SETINFO lib-name {library}\r\nCLIENT SETINFO lib-ver 8.0.0\r\nPING"
    async with open_servers(tmp_path) as servers, await start(servers, setup, b"+PONG") as stream:
        await stream.send_all(b"PUBSUB NUMPAT\r\n")
        for _ in range(2 * is_kept_alive):
            await read_until(stream, keep_alive.KEEP_ALIVE)
        await in_thread(lambda: sleep_at_least(0.02))
        counted.set()
        reply = await read_until(stream, b":1\r\n")

    assert reply.replace(keep_alive.KEEP_ALIVE, b"") == b":1\r\n"
    assert is_kept_alive or reply == b":1\r\n"
