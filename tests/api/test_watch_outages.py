"""Watches on a member that loses contact with its cluster, and watches that resume in another cluster."""

from __future__ import annotations

from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton._server.http import watch as watching
from huton.cli.client.http_client import HttpClient, Unreachable
from huton.core.replica import contact
from tests.runtime.node.cluster import free_address, local_cluster
from tests.server.harness import Servers, in_thread, open_servers, read_until
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.waiting import DEADLINE_S, asleep_at_least, until, wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

OTHER_CLUSTER = "0" * 32


@pytest.fixture(autouse=True)
def _long_stream_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.cli.client.http_client.STREAM_TIMEOUT_S", DEADLINE_S)


@pytest.fixture
def _short_contact(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contact, "TIMEOUT_NS_MIN", 0)


async def next_changes(watch: Any) -> huton.Batch[bytes]:
    with trio.fail_after(DEADLINE_S):
        while not ((batch := await watch.next()).changes or batch.reset):
            pass
    return batch


async def request(servers: Servers, query: bytes = b"", header: bytes = b"") -> trio.SocketStream:
    stream = await servers.connect_http()
    await stream.send_all(b"GET /v1/buckets/b/watch%b HTTP/1.0\r\nHost: localhost\r\n%b\r\n" % (query, header))
    return stream


async def read_through(stream: trio.SocketStream, text: bytes) -> bytes:
    received = b""
    with trio.fail_after(DEADLINE_S):
        while text not in received:
            data = await stream.receive_some()
            assert data, received
            received += data
    return received


# ---------------------------------------------------------------------- contact


@pytest.mark.slow
@pytest.mark.usefixtures("_short_contact")
async def test_an_outage_ends_streams_and_shows_on_other_watches(tmp_path: Path) -> None:
    """Embedded and remote watches wait, and continue without a reset."""
    async with open_servers(tmp_path, size=3) as servers, huton.connect(str(servers.node.address)) as client:
        since = await servers.node.bucket("b").set("k", b"1")
        embedded, remote = (
            servers.node.bucket("b", codec="json").watch(since=since),
            client.bucket("b").watch(since=since),
        )
        assert not embedded.in_contact
        async with embedded, remote, await request(servers) as stream:
            await read_through(stream, b"data: ")
            await until(lambda: embedded.in_contact and remote.in_contact, "contact")

            await servers.cluster.stop("n2", "n3")
            await until(lambda: not embedded.in_contact and not remote.in_contact, "no contact")
            with suppress(trio.BrokenResourceError):
                await read_until(stream)
            with trio.move_on_after(0.3):
                await next_changes(remote)

            await servers.cluster.start("n2")
            await servers.cluster.ready()
            await until(lambda: embedded.in_contact and remote.in_contact, "contact again")
            revision = await servers.node.bucket("b").set("k", b"2")
            for watch in (embedded, remote):
                batch = await next_changes(watch)
                assert (batch.revision, batch.reset) == (revision, False)
        assert not embedded.in_contact
        assert not remote.in_contact


@pytest.mark.slow
def test_a_shared_watch_shows_contact_without_a_pending_call(tmp_path: Path) -> None:
    first, second = free_address(), free_address()
    config = huton.Config(name="a", data_dir=tmp_path / "a", bind=first, expect=2, peers=(first, second), shared=True)
    other = attrs.evolve(config, name="b", data_dir=tmp_path / "b", bind=second, shared=False)
    with huton.sync.open_node(config) as node, ExitStack() as running:
        running.enter_context(huton.sync.open_node(other))
        node.wait_ready(timeout=DEADLINE_S)
        with node.bucket("b").watch(since=node.bucket("b").set("k", b"1")) as watch:
            wait_until(lambda: watch.in_contact)
            running.close()
            wait_until(lambda: not watch.in_contact)
            with pytest.raises(TimeoutError):
                watch.next(timeout=0.5)
            running.enter_context(huton.sync.open_node(other)).wait_ready(timeout=DEADLINE_S)
            wait_until(lambda: watch.in_contact)
            revision = node.bucket("b").set("k", b"2")
            while not (batch := watch.next(timeout=DEADLINE_S)).changes:
                pass
            assert (batch.revision, batch.reset) == (revision, False)


@pytest.mark.slow
async def test_an_election_ends_no_stream(tmp_path: Path) -> None:
    async with open_servers(tmp_path, size=3, election_timeout=2.0) as servers:
        leader = await servers.cluster.leader()
        follower = next(name for name in servers.cluster.names if name != leader)
        batches = HttpClient(servers.http[follower], timeout=DEADLINE_S).watch("b")
        assert (await in_thread(lambda: next(batches)))["reset"]
        await servers.cluster.stop(leader)
        await servers.cluster.leader()
        revision = await servers.cluster.node(follower).bucket("b").set("k", b"1")
        assert (await in_thread(lambda: next(batch for batch in batches if batch["changes"])))["revision"] == revision
        await in_thread(batches.close)


async def test_wakeups_without_a_batch_do_not_delay_the_keep_alive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watching, "KEEP_ALIVE_INTERVAL_S", 0.3)
    async with open_servers(tmp_path) as servers, await request(servers) as stream, trio.open_nursery() as nursery:

        async def keep_waking() -> None:
            while True:
                for watcher in servers.node._backend.replica.watchers._all:
                    watcher.wake()
                await asleep_at_least(0.01)

        nursery.start_soon(keep_waking)
        await read_through(stream, b"\n:\n\n")
        nursery.cancel_scope.cancel()


async def test_the_http_client_gives_up_on_a_silent_stream(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watching, "KEEP_ALIVE_INTERVAL_S", 600)
    monkeypatch.setattr("huton.cli.client.http_client.STREAM_TIMEOUT_S", 0.1)
    async with open_servers(tmp_path) as servers:
        with pytest.raises(Unreachable, match="TimeoutError"):
            await in_thread(lambda: list(HttpClient(servers.http["n1"], timeout=600).watch("b")))


# ---------------------------------------------------------------------- EventSource


async def test_only_an_event_source_gets_200_without_a_leader(tmp_path: Path) -> None:
    async with open_servers(tmp_path, size=3, ready=False, request_timeout=0.05) as servers:
        for header in (b"Accept: text/event-stream\r\n", b"Last-Event-ID: 5\r\n"):
            async with await request(servers, header=header) as stream:
                response = await read_until(stream)
            assert response.startswith(b"HTTP/1.1 200")
            assert b"text/event-stream" in response
            assert response.endswith(b"\nretry: 1000\n\n")
        async with await request(servers) as stream:
            assert (await read_until(stream)).startswith(b"HTTP/1.1 503")
        async with await request(servers, b"?since=x", b"Accept: text/event-stream\r\n") as stream:
            assert (await read_until(stream)).startswith(b"HTTP/1.1 400")


async def test_an_event_source_gets_200_at_the_connection_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("huton._server.http.server.CONNECTIONS_MAX", 1)
    async with open_servers(tmp_path) as servers, await request(servers) as first:
        await read_through(first, b"data: ")
        async with await request(servers, header=b"Accept: text/event-stream\r\n") as second:
            response = await read_until(second)
        assert response.startswith(b"HTTP/1.1 200")
        assert response.endswith(b"\nretry: 1000\n\n")


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
@pytest.mark.usefixtures("_short_contact")
async def test_a_browser_resumes_after_an_outage(tmp_path: Path) -> None:
    script = """
        window.batches = []; window.errors = 0; window.source = new EventSource("/v1/buckets/b/watch");
        source.onmessage = (event) => batches.push(JSON.parse(event.data)); source.onerror = () => { errors++ }; 0
    """
    async with open_servers(tmp_path, size=3, request_timeout=1.0) as servers:

        async def write(value: bytes) -> int:
            timeouts = (huton.NoLeader, huton.OutcomeUnknown)
            return await until(lambda: servers.node.bucket("b").set("k", value), ignoring=timeouts)

        await write(b"0")
        with Chromium(tmp_path) as browser:

            async def see(expression: str) -> None:
                await in_thread(lambda: browser.wait_until(expression))

            await in_thread(lambda: browser.open(f"http://{servers.http['n1']}/"))
            await see("location.port && document.readyState === 'complete'")
            await in_thread(lambda: browser.run(script))
            await see("batches.length >= 1")
            await servers.cluster.stop("n2", "n3")
            # The stream ends, and then two reconnects find no leader.
            await see("errors >= 3")
            await servers.cluster.start("n2")
            await servers.cluster.ready()
            revision = await write(b"1")
            await see(f"batches.at(-1).revision === {revision} && !batches.slice(1).some((batch) => batch.reset)")


# ---------------------------------------------------------------------- another cluster


async def test_a_revision_from_another_cluster_gets_a_reset(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers, huton.connect(str(servers.node.address)) as client:
        cluster_id = servers.node.status().cluster_id
        since = await servers.node.bucket("b").set("x", b"1")
        await servers.node.bucket("b").set("y", b"1")
        http = HttpClient(servers.http["n1"], timeout=DEADLINE_S)
        for given, reset in ((None, False), (cluster_id, False), (OTHER_CLUSTER, True)):
            for bucket in (servers.node.bucket("b"), client.bucket("b", codec="json")):
                async with bucket.watch(since=since, cluster_id=given) as watch:
                    assert watch.cluster_id == (given or cluster_id), "it belongs with the last revision"
                    batch = await next_changes(watch)
                    assert (batch.reset, len(batch.changes), watch.cluster_id) == (reset, 1 + reset, cluster_id)
            batches = http.watch("b", since=since, cluster_id=given)
            first = await in_thread(batches.__next__)
            assert (first["reset"], first["cluster_id"]) == (reset, cluster_id)
            await in_thread(batches.close)
        async with await request(servers, b"?since=%d&cluster_id=%b" % (since, OTHER_CLUSTER.encode())) as stream:
            await read_through(stream, b'"reset":true')
        for bad in ("", "x" * 32, b"0" * 32, 5):
            for node in (servers.node, client):
                with pytest.raises(huton.InvalidRequest, match="cluster_id"):
                    node.bucket("b").watch(cluster_id=bad)


async def test_a_remote_watch_resets_when_its_cluster_is_replaced(tmp_path: Path) -> None:
    address, known = free_address(), {}
    async with local_cluster(tmp_path, 1, start=False) as cluster:
        config = attrs.evolve(cluster.configs["n1"], bind=address, peers=())
        cluster.configs["n1"] = config
        await cluster.start()
        await cluster.ready()
        await cluster.node("n1").bucket("b").set("old", b"1")
        async with huton.connect(str(address)) as client, client.bucket("b").watch() as watch:
            (await watch.next()).update(known)
            await cluster.stop()
            cluster.configs["n1"] = attrs.evolve(config, data_dir=tmp_path / "new")
            await cluster.start()
            await cluster.ready()
            for key in "xyz":
                await cluster.node("n1").bucket("b").set(key, b"1")
            while b"z" not in known:
                (await next_changes(watch)).update(known)
            assert sorted(known) == [b"x", b"y", b"z"]
            assert watch.cluster_id == cluster.node("n1").status().cluster_id
