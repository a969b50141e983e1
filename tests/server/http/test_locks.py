"""The HTTP lock endpoints, and ``huton locks``."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from urllib.parse import quote

import pytest
import trio
import trio.testing

from huton._api.node import make_server_context
from huton._runtime.backend.submit import submit
from huton.core.kv.commands import Acquire, Release
from huton.core.kv.coordination.locks import LockRecord, get_lock
from huton.core.kv.results import ChangeResult
from huton.errors import LockLost
from tests.server.harness import in_thread, open_servers
from tests.server.http.client import Client, run_with_client
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LOCK = "/v1/locks/nightly"
KEY = "/v1/buckets/b/keys/k"


async def test_acquire_renew_and_release(tmp_path: Path) -> None:
    """The client chooses the token, which makes requests idempotent."""

    def ask(client: Client) -> None:
        def put(query: str) -> tuple[int, dict[str, object]]:
            status, _, body = client.request("PUT", f"{LOCK}?{query}")
            return status, json.loads(body)

        status, taken = put("token=mine-7&ttl=600&label=backup")
        fence = taken["fence"]
        assert (status, taken["ttl"]) == (200, 600)
        assert put("token=mine-7&ttl=600") == (200, taken)
        assert put(f"token=mine-7&fence={fence}") == (200, taken)
        assert put("token=other")[1]["error"] == "lock-taken"
        assert put("token=other&wait=0.01")[0] == 409
        assert put("token=other&fence=1")[1]["error"] == "lock-lost"

        assert client.request("PUT", f"{KEY}?lock=nightly&fence={fence}", "v")[0] == 204
        assert client.request("PUT", f"{KEY}?lock=nightly&fence=99", "v")[0] == 412
        assert client.request("DELETE", f"{KEY}?lock=nightly&fence=99")[0] == 412
        assert client.request("DELETE", f"{KEY}?lock=nightly")[0] == 400
        assert json.loads(client.request("PUT", f"{KEY}?lock=nightly&fence=99", "v")[2])["error"] == "lock-lost"

        (found,) = json.loads(client.request("GET", "/v1/locks")[2])["locks"]
        assert (found["name"], found["holder"]["label"], found["fence"]) == ("nightly", "backup", fence)
        assert 600 - DEADLINE_S < found["ttl"] <= 600
        assert b"mine-7" not in client.request("GET", LOCK)[2]
        assert client.request("DELETE", f"{LOCK}?token=other")[0] == 404
        assert client.request("DELETE", f"{LOCK}?token=mine-7&fence=99")[0] == 404
        assert client.request("DELETE", f"{LOCK}?token=other&fence={fence}")[0] == 404
        assert client.request("DELETE", f"{LOCK}?token=mine-7&fence={fence}")[0] == 204
        assert put("token=mine-7&ttl=600")[0] == 200
        assert client.request("DELETE", f"{LOCK}?token=mine-7")[0] == 204
        assert client.request("GET", LOCK)[0] == 404

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


@pytest.mark.slow
async def test_waiter_acquires_lock_after_forced_release(tmp_path: Path) -> None:
    """``huton locks`` shows the holder and the waiter, and frees the lock."""
    async with open_servers(tmp_path, size=3) as servers:
        environment = {"HUTON_HTTP": str(servers.http["n2"])}

        def command(*words: str) -> bytes:
            result = huton("locks", *words, environment=environment)
            return result.stdout or b"exit %d: %b" % (result.returncode, result.stderr)

        with pytest.raises(LockLost):
            async with servers.node.lock("nightly", label="report", ttl=3) as lock, trio.open_nursery() as nursery:

                async def next_one() -> None:
                    client = servers.http_client("n3")
                    answer = await in_thread(lambda: client._request("PUT", f"{LOCK}?token=next&wait=60&ttl=600"))
                    assert json.loads(answer.body)["fence"] > lock.fence

                nursery.start_soon(next_one)
                state = servers.cluster.node("n2")._backend.replica.state
                await until(lambda: (found := get_lock(state(), b"nightly")) and found.queue, "the waiter")
                assert b"1 waiting" in (seen := await in_thread(command))
                assert seen.startswith(b"nightly  held by n1 (report) for ")
                assert await in_thread(lambda: command("free", "nightly")) == b"nightly is free\n"
                await trio.sleep_forever()
        assert b"held by n3 for" in await in_thread(command)
        assert (await in_thread(lambda: command("free", "missing"))).startswith(b"exit 1: ")


async def test_disconnected_waiter_leaves_the_queue(tmp_path: Path) -> None:
    """This holds even if the client has already pipelined its next request."""
    async with open_servers(tmp_path) as servers, servers.node.lock("nightly", ttl=DEADLINE_S):

        def waiting() -> int:
            lock = get_lock(servers.node._backend.replica.state(), b"nightly")
            assert lock is not None
            return len(lock.queue)

        async with await servers.connect_http() as client:
            await client.send_all(b"PUT %b?token=b&wait=60 HTTP/1.1\r\nHost: localhost\r\n\r\n" % LOCK.encode())
            await until(lambda: waiting() == 1, "the client waits")
            await client.send_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
        await until(lambda: waiting() == 0, "it has left the queue")


async def test_lock_acquired_for_disconnected_client_is_released(tmp_path: Path) -> None:
    """The exception is a client that already held the lock and was renewing it."""
    async with open_servers(tmp_path) as servers:
        acquire = make_server_context(servers.node).acquire_lock

        def holder() -> LockRecord | None:
            return get_lock(servers.node._backend.replica.state(), b"nightly")

        async def taken(disconnected: Callable[[], Awaitable[object]]) -> int:
            return await acquire(Acquire(b"nightly", b"t", 600 * 10**9, "n1", "", True), 60, disconnected)

        async def once_it_is_taken() -> None:
            with trio.CancelScope(shield=True):
                await until(holder, "the lock is taken")

        with pytest.raises(trio.BrokenResourceError):
            await taken(once_it_is_taken)
        await until(lambda: holder() is None, "the lock is free")

        fence = await taken(trio.sleep_forever)
        with pytest.raises(trio.BrokenResourceError):
            await taken(trio.lowlevel.checkpoint)
        async with servers.node.lock("another", ttl=DEADLINE_S):
            pass  # All earlier releases are in the log by now.
        lock = holder()
        assert lock is not None
        assert lock.fence == fence


async def test_retry_on_another_node_keeps_lock_and_queue_position(tmp_path: Path) -> None:
    """The first node notices the disconnect late, and must not undo the retry."""
    async with open_servers(tmp_path) as servers, trio.open_nursery() as nursery:
        # Two server contexts are as independent as two nodes.
        first, second = make_server_context(servers.node).acquire_lock, make_server_context(servers.node).acquire_lock
        command = Acquire(b"nightly", b"t", 600 * 10**9, "n1", "", True)

        def tokens() -> list[bytes]:
            """Return the tokens of the holder and the waiters."""
            lock = get_lock(servers.node._backend.replica.state(), b"nightly")
            return [] if lock is None else [party.token for party in (lock.holder, *lock.queue)]

        async def ask_first(gone: trio.Event) -> None:
            async def disconnected() -> None:
                with trio.move_on_after(DEADLINE_S, shield=True):
                    await gone.wait()

            with pytest.raises(trio.BrokenResourceError):
                await first(command, 60, disconnected)

        async def disconnect(gone: trio.Event) -> None:
            gone.set()
            await trio.testing.wait_all_tasks_blocked()
            async with servers.node.lock("another", ttl=DEADLINE_S):
                pass  # All earlier releases are in the log by now.

        gone = trio.Event()
        async with servers.node.lock("nightly", ttl=DEADLINE_S):
            nursery.start_soon(ask_first, gone)
            await until(lambda: tokens()[1:], "the client waits")
            nursery.start_soon(second, command, 60, trio.sleep_forever)
            await disconnect(trio.Event())
            await disconnect(gone)
            assert tokens()[1:] == [b"t"]
        await until(lambda: tokens() == [b"t"], "the client has the lock")

        gone = trio.Event()
        await submit(servers.node._backend.replica, Release(b"nightly", b"t"), ChangeResult)
        nursery.start_soon(ask_first, gone)
        await until(lambda: tokens() == [b"t"], "the client has it again")
        await second(command, 60, trio.sleep_forever)
        await disconnect(gone)
        assert tokens() == [b"t"]


async def test_negative_durations_are_rejected(tmp_path: Path) -> None:
    """The errors match the Python API's. This includes unused TTLs and the TTLs of keys."""

    def ask(client: Client) -> None:
        def refusal(target: str) -> str:
            status, _, body = client.request("PUT", target, "v")
            assert (status, json.loads(body)["error"]) == (400, "invalid-request")
            return str(json.loads(body)["message"])

        for query in ("ttl=-5", "ttl=-0.5", "ttl=0", "ttl=-5&fence=1"):
            assert "expected more than 0" in refusal(f"{LOCK}?token=a&{query}")
        assert "ttl must be" in refusal(f"{KEY}?ttl=-5")
        assert refusal(f"{LOCK}?token=a&wait=-1") == "wait must be at least 0 seconds, got -1"

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("PUT", LOCK),
        ("PUT", f"{LOCK}?token="),
        ("PUT", f"{LOCK}?token=a%20b"),
        ("PUT", f"{LOCK}?token=a&ttl=0"),
        ("PUT", f"{LOCK}?token=a&wait=61"),
        ("PUT", f"{LOCK}?token=a&fence=x"),
        ("PUT", f"{LOCK}?token=a&label={'x' * 101}"),
        ("PUT", f"/v1/locks/{quote('x' * 401)}?token=a"),
        ("DELETE", LOCK),
        ("DELETE", f"{LOCK}?token=a&fence=x"),
        ("GET", "/v1/locks?limit=0"),
    ],
)
async def test_invalid_lock_request_is_rejected(tmp_path: Path, method: str, target: str) -> None:
    """The status is 400, and no lock is acquired."""

    def ask(client: Client) -> None:
        assert client.request(method, target)[0] == 400
        assert json.loads(client.request("GET", "/v1/locks")[2]) == {"locks": [], "more": False}

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


async def test_permits_are_listed_and_released_by_fence(tmp_path: Path) -> None:
    """A page ends only between names, because the next page starts after a name."""
    async with open_servers(tmp_path) as servers:
        node, agent = servers.node, servers.http_client()
        first, second = (node.semaphore("b", 2, ttl=DEADLINE_S, label=label) for label in ("first", "second"))
        for lock in (
            node.lock("c", ttl=DEADLINE_S),
            first,
            node.lock("b", ttl=DEADLINE_S),
            second,
            node.lock("a", ttl=DEADLINE_S),
        ):
            await lock.acquire()

        page = await in_thread(lambda: agent._get_json("/v1/locks?limit=2"))
        found = [(entry["name"], entry.get("permits"), entry["holder"]["label"]) for entry in page["locks"]]
        assert found == [("a", None, ""), ("b", None, ""), ("b", 2, "first"), ("b", 2, "second")]
        assert page["more"]

        assert [await in_thread(lambda: agent.free_lock("b", first.fence)) for _ in range(2)] == [True, False]
        await node.bucket("b").set("k", b"", holding=second)
        with pytest.raises(LockLost):
            await node.bucket("b").set("k", b"", holding=first)
