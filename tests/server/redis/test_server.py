"""The Redis server of real nodes, with real and with misbehaving clients."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from resource import RLIM_INFINITY
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import redis
import trio
from hypothesis import given, settings

from huton._runtime.backend import submit as port
from huton._runtime.backend.monitoring.status import MemberStatus, NodeStatus
from huton._server.common import listener
from huton._server.common.listener import ConnectionStats
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis import client_io as resp_client
from huton._server.redis import connection as resp_connection
from huton._server.redis import server as resp
from huton._server.redis.command_table import listed_commands
from huton._server.redis.server_state import LOADING_NS, ServerState
from huton.core.kv.limits import LIMITS
from huton.errors import NoLeader
from tests.runtime.backend.fake_backend import FakeBackend
from tests.server.harness import Servers, in_thread, open_servers, read_until, wait_until_only_client
from tests.server.redis.model import LONG_KEY, Model, pipelines
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

needs_redis_tools = pytest.mark.skipif(shutil.which("redis-cli") is None, reason="needs redis-cli (redis-tools)")

EXCHANGES: list[tuple[tuple[Any, ...], Any]] = [
    (("PING",), True),
    (("PING hello",), b"hello"),
    (("ECHO", b"\x00\r\n\xff"), b"\x00\r\n\xff"),
    (("GET", "ada"), None),
    (("SET", "ada", b"\x00\r\n\xff"), True),
    (("GET", "ada"), b"\x00\r\n\xff"),
    (("SET", "empty", ""), True),
    (("GET", "empty"), b""),
    (("STRLEN", "ada"), 4),
    (("STRLEN", "missing"), 0),
    (("TYPE", "ada"), b"string"),
    (("TYPE", "missing"), b"none"),
    (("MSET", "a", "1", "b", "2", "a", "3"), True),
    (("MGET", "a", "b", "missing", "a"), [b"3", b"2", None, b"3"]),
    (("EXISTS", "a", "a", "missing"), 2),
    (("DEL", "a", "a", "missing"), 1),
    (("UNLINK", "b"), 1),
    (("INCR", "n"), 1),
    (("INCRBY", "n", "9223372036854775806"), 9223372036854775807),
    (("DECR", "n"), 9223372036854775806),
    (("DECRBY", "n", "9223372036854775807"), -1),
    (("SET", "n", "2", "NX"), None),
    (("SET", "m", "2", "nx"), True),
    (("SET", "missing", "2", "XX"), None),
    (("SET", "m", "3", "XX"), True),
    (("SET m 4 GET",), b"3"),
    (("SET m 5 NX GET",), b"4"),
    (("SET new 5 NX GET",), None),
    (("SET missing 5 XX GET",), None),
    (("GETSET", "m", "6"), b"4"),
    (("SETNX", "m", "7"), 0),
    (("SETNX", "fresh", "7"), 1),
    (("KEYS", "*"), [b"ada", b"empty", b"fresh", b"m", b"n", b"new"]),
    (("KEYS", "[mn]*"), [b"m", b"n", b"new"]),
    (("DBSIZE",), 6),
    (("SELECT", "users"), True),
    (("DBSIZE",), 0),
    (("CLIENT SETNAME", "me"), True),
    (("COMMAND COUNT",), len(listed_commands())),
    (("SELECT", "0"), True),
    (("DBSIZE",), 6),
]

INVALID_COMMANDS = [
    (("GET",), "wrong number of arguments for 'get' command"),
    (("get", "a", "b"), "wrong number of arguments for 'get' command"),
    (("MSET", "a", "1", "b"), "wrong number of arguments for 'mset' command"),
    (("HTTL", "a", "b"), "unknown command 'HTTL', with args beginning with: 'a' 'b'"),
    (("SET", "a", "1", "NX", "XX"), "syntax error"),
    (("SET", "a", "1", "SOON"), "syntax error"),
    (("SET", "", "1"), "8192 bytes, got 0"),
    (("SET", "k" * 8193, "1"), "8192 bytes, got 8193"),
    (("SET", "k", b"v" * ((8 << 20) + 1)), "bytes, got 8388609"),
    (("INCRBY", "n", "1.5"), "value is not an integer or out of range"),
    (("INCRBY", "n", "9223372036854775808"), "value is not an integer or out of range"),
    (("DECRBY", "n", "-9223372036854775808"), "decrement would overflow"),
    (("INCRBY", "most", "1"), "increment or decrement would overflow"),
    (("DECRBY", "most", "-1"), "increment or decrement would overflow"),
    (("INCR", "text"), "value is not an integer or out of range"),
    (("SELECT", "b" * 65), "bucket name"),
    (("SCAN", "x"), "invalid cursor"),
    (("SCAN", "12345"), "invalid cursor"),
    (("SCAN", "0", "COUNT", "0"), "syntax error"),
    (("SCAN", "0", "MATCH"), "syntax error"),
    (("CLIENT", "SETNAME", "a b"), "Client names cannot contain spaces"),
    (("CLIENT", "KILL", "x"), "for 'KILL': CLIENT supports ID"),
    (("CONFIG", "SET", "save", ""), "for 'SET': CONFIG supports GET"),
    (("COMMAND", "GETKEYS"), "for 'GETKEYS': COMMAND supports COUNT"),
    (("HELLO", "4"), "unsupported protocol version"),
    (("HELLO", "3", "AUTH", "me", "secret"), "invalid username-password pair"),
    (("AUTH", "me", "secret"), "invalid username-password pair"),
    (("AUTH", "secret"), "without any password configured"),
]


@pytest.mark.parametrize("protocol", [2, 3])
async def test_replies_match_redis(tmp_path: Path, protocol: int) -> None:
    """The commands in ``EXCHANGES`` run in sequence, over RESP2 and RESP3."""
    async with open_servers(tmp_path) as servers:

        def run_commands() -> list[Any]:
            with servers.redis(protocol=protocol, single_connection_client=True) as client:
                return [client.execute_command(*command) for command, _ in EXCHANGES]

        answers = await in_thread(run_commands)

    assert [(command, answer) for (command, _), answer in zip(EXCHANGES, answers, strict=True)] == EXCHANGES


async def test_invalid_commands_get_redis_errors(tmp_path: Path) -> None:
    """An invalid command changes nothing, and the connection remains usable."""
    async with open_servers(tmp_path) as servers:

        def err() -> list[str]:
            reported = []
            with servers.redis(protocol=2, single_connection_client=True) as client:
                client.mset({"text": "x", "most": (1 << 63) - 1})
                for command, _ in INVALID_COMMANDS:
                    with pytest.raises((redis.ResponseError, redis.AuthenticationError)) as caught:
                        client.execute_command(*command)
                    reported.append(str(caught.value))
                assert client.keys() == [b"most", b"text"]
            return reported

        reported = await in_thread(err)

    for (command, expected), text in zip(INVALID_COMMANDS, reported, strict=True):
        assert expected in text, command


async def test_inline_commands(tmp_path: Path) -> None:
    """Command names are case-insensitive, and the connection commands work inline too."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b'set "a key" \'1 2\'\r\nget "a key"\nclient setname me\r\nhello 3\r\nclient getname\r\n')
        await stream.send_all(b"get absent\r\nselect caf\xc3\xa9\r\nclient info\r\nreset\r\nclient getname\r\nquit\r\n")
        received = await read_until(stream)
    assert received.startswith(b"+OK\r\n$3\r\n1 2\r\n+OK\r\n%7\r\n$6\r\nserver\r\n$5\r\nhuton\r\n")
    assert {b"name=me", b"db=-1", b"bucket=caf%C3%A9", b"resp=3"} <= set(received.split())
    assert b"$2\r\nme\r\n_\r\n+OK\r\n" in received
    assert received.endswith(b"\r\n+RESET\r\n$-1\r\n+OK\r\n")


@pytest.mark.slow
async def test_every_node_serves_writes_and_reads(tmp_path: Path) -> None:
    """A write that one node has acknowledged is visible on all nodes."""
    async with open_servers(tmp_path, size=3) as servers:

        def write_and_read() -> None:
            for writer in servers.resp:
                with servers.redis(writer) as client:
                    client.set("who", writer)
                for reader in servers.resp:
                    with servers.redis(reader) as client:
                        assert client.get("who") == writer.encode()

        await in_thread(write_and_read)


async def test_set_with_get_is_atomic(tmp_path: Path) -> None:
    """Many connections swap one key concurrently, and each value is returned exactly once."""
    async with open_servers(tmp_path) as servers:
        taken: list[bytes] = []

        async def swap(who: int) -> None:
            async with await servers.connect_resp() as stream:
                for number in range(10):
                    await stream.send_all(b"SET hot %d:%d GET\r\n" % (who, number))
                    reply = await read_until(stream, b"\r\n")
                    if reply != b"$-1\r\n":
                        reply = reply.partition(b"\r\n")[2] or await read_until(stream, b"\r\n")
                    taken.append(reply.removesuffix(b"\r\n"))

        async with trio.open_nursery() as nursery:
            for who in range(6):
                nursery.start_soon(swap, who)
        last = servers.node.bucket("0").get_local(b"hot") or b""
    put = {b"%d:%d" % (who, number) for who in range(6) for number in range(10)}
    assert sorted([*taken, last]) == sorted([*put, b"$-1"])


# ------------------------------------------------------------------- pipelines


@pytest.mark.slow
async def test_pipeline_is_equivalent_to_sequential_commands(tmp_path: Path) -> None:
    """Batching changes neither effects nor replies."""
    async with open_servers(tmp_path) as servers:

        @settings(max_examples=60)
        @given(pipelines)
        def check(sent: list[tuple[str, ...]]) -> None:
            model = Model()
            with servers.redis() as client:
                client.delete("a", "b", "c")
                with client.pipeline(transaction=False) as pipeline:
                    for command in sent:
                        pipeline.execute_command(*command)
                    replies = pipeline.execute(raise_on_error=False)
            found = ["error" if isinstance(reply, redis.ResponseError) else reply for reply in replies]
            assert found == [model.answer(command) for command in sent]

        await in_thread(check)


async def test_only_the_invalid_command_of_a_batch_fails(tmp_path: Path) -> None:
    """The other commands succeed and keep their order."""
    async with open_servers(tmp_path) as servers:

        def pipe() -> list[Any]:
            with servers.redis() as client, client.pipeline(transaction=False) as pipeline:
                pipeline.incr("n").set("a", "1").set(LONG_KEY, "x").set("b", "2").delete("a").set("c", "3")
                pipeline.get("a").get(LONG_KEY).get("b").get("c").get("n")
                replies: list[Any] = pipeline.execute(raise_on_error=False)
                return replies

        replies = await in_thread(pipe)

    assert [reply if not isinstance(reply, Exception) else "error" for reply in replies] == [
        *[1, True, "error", True, 1, True],
        *[None, "error", b"2", b"3", b"1"],
    ]


@pytest.mark.slow
async def test_a_long_pipeline_is_answered_in_order(tmp_path: Path) -> None:
    """10,000 commands exceed every batch limit and the socket buffers."""
    async with open_servers(tmp_path) as servers:

        def pipe() -> None:
            with servers.redis() as client, client.pipeline(transaction=False) as pipeline:
                for number in range(5_000):
                    pipeline.set(f"key:{number:04}", str(number) * 50)
                for number in range(5_000):
                    pipeline.get(f"key:{number:04}")
                pipeline.mget([f"key:{number:04}" for number in range(0, 5_000, 5)])
                pipeline.mset({f"key:{number:04}": "" for number in range(1_000)})
                pipeline.set("key:0000", "last").get("key:0999").get("key:0000")
                replies = pipeline.execute()
            values = [str(number).encode() * 50 for number in range(5_000)]
            assert replies == [True] * 5_000 + values + [values[::5], True, True, b"", b"last"]

        await in_thread(pipe)


async def test_replies_do_not_wait_for_a_long_pipeline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that waits too long for the first reply would time out and resend everything."""
    monkeypatch.setattr(resp_connection, "FLUSH_INTERVAL_NS", 0)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b"INCR a\r\nGET a\r\n" * 500)
        assert len(await stream.receive_some(1 << 20)) < 1000


async def test_total_size_of_a_read_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A short command can request the same key thousands of times."""
    monkeypatch.setattr(port, "VALUES_BYTES_MAX", 10_000)
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.set("k", bytes(1000))
                assert client.mget(["k"] * 10) == [bytes(1000)] * 10
                with pytest.raises(redis.ResponseError, match="11 keys exceed 10000 bytes"):
                    client.mget(["k"] * 11)

        await in_thread(ask)


@pytest.mark.slow
async def test_client_that_does_not_read_gets_backpressure(tmp_path: Path) -> None:
    """No further command runs until the client reads. Then all replies arrive in order."""
    value = b"x" * 1_000_000
    count = 40
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("0").set(b"long", value)
        async with await servers.connect_resp() as stream, trio.open_nursery() as nursery:
            before = servers.node.status().commit_index

            async def ask() -> None:
                await stream.send_all(b"GET long\r\n" * count + b"INCR done\r\n")
                await stream.send_all(b"GET long\r\n" * count + b"INCR done\r\n")

            nursery.start_soon(ask)
            await asleep_at_least(0.5)
            assert servers.node.status().commit_index == before, "40 MB of unread replies were buffered"
            received = await read_until(stream, b":2\r\n")
    replies = (b"$%d\r\n%b\r\n" % (len(value), value)) * count
    assert received == replies + b":1\r\n" + replies + b":2\r\n"


PIPELINE = b"SET n 0\r\n" + b"INCR n\r\nSET m 1 NX\r\nDEL m\r\nDECR n\r\nINCR n\r\n" * 10 + b"QUIT\r\n"
IN_ORDER = (
    b"+OK\r\n" + b"".join(b":%d\r\n+OK\r\n:1\r\n:%d\r\n:%d\r\n" % (n + 1, n, n + 1) for n in range(10)) + b"+OK\r\n"
)


async def test_pipeline_sent_before_bootstrap_keeps_its_order(tmp_path: Path) -> None:
    """A client may connect before the cluster exists."""
    options: dict[str, Any] = {"size": 3, "ready": False}
    async with open_servers(tmp_path, **options) as servers, await servers.connect_resp() as stream:
        await stream.send_all(PIPELINE)
        await servers.cluster.start("n2", "n3")
        assert await read_until(stream) == IN_ORDER


@pytest.mark.slow
async def test_a_pipeline_that_waits_for_a_leader_keeps_its_order(tmp_path: Path) -> None:
    """Commands sent while there is no leader reach the next leader in order."""
    async with open_servers(tmp_path, size=3) as servers:
        await servers.cluster.leader()
        await servers.cluster.stop("n2", "n3")
        await until(lambda: servers.node.status().leader is None, "quorum loss")
        async with await servers.connect_resp() as stream:
            await stream.send_all(PIPELINE)
            await servers.cluster.start("n2")
            assert await read_until(stream) == IN_ORDER


async def test_client_that_never_reads_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An unread reply must not hold memory forever."""
    monkeypatch.setattr(listener, "SEND_TIMEOUT_S", 0.05)
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("0").set(b"long", b"x" * 1_000_000)
        async with await servers.connect_resp() as silent:
            await silent.send_all(b"GET long\r\n" * 40)
            await silent.receive_some(1)
            await wait_until_only_client(servers)


async def test_oversized_command_gets_an_error(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The client sends the whole command before it reads. The node logs the error too."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis(retry=None) as client:
                with pytest.raises(redis.ResponseError, match="at most 33554432 bytes"):
                    client.set("k", bytes(50_000_000))
                assert client.get("k") is None

        await in_thread(ask)
    assert "at most 33554432 bytes" in caplog.text


async def test_client_startup_queries_are_answered(tmp_path: Path) -> None:
    """Libraries send these when they connect. CLIENT INFO works for any bucket name."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis(username="default", password="any", single_connection_client=True) as client:
                assert client.execute_command("AUTH", "default", "another")
                assert client.config_get("databases") == {"databases": "16"}
                told = client.info()
                assert (told["arch_bits"], told["cluster_enabled"]) == (64, 0)
                assert client.info("cluster") == {"cluster_enabled": 0}
                assert client.client_info()["db"] == 0
                for name, number, shown in ((b"12", 12, "12"), (b"my users=\xff", -1, "my%20users%3D%FF")):
                    client.execute_command("SELECT", name)
                    info = client.client_info()
                    assert (info["db"], info["bucket"]) == (number, shown)
                    # Older versions of redis-py require these fields.
                    assert {"age", "idle", "sub", "psub", "multi", "qbuf", "qbuf-free"} <= info.keys()
                    assert {"argv-mem", "obl", "oll", "omem", "tot-mem"} <= info.keys()

        await in_thread(ask)


# ----------------------------------------------------------------- KEYS and SCAN


@pytest.mark.slow
async def test_scan_returns_each_stable_key_exactly_once(tmp_path: Path) -> None:
    """This holds across connections and while other keys are created and deleted."""
    stay = {b"%b%04d" % (b"k" * 396, number) for number in range(300)}
    async with open_servers(tmp_path) as servers:

        def scan() -> list[bytes]:
            found: list[bytes] = []
            with servers.redis() as client:
                client.mset(dict.fromkeys(stay, b"v"))
            cursor, step = 0, 0
            while step == 0 or cursor:
                with servers.redis() as client:
                    cursor, some = client.scan(cursor, count=7)
                    for name in (b"a", b"k" * 300, b"k" * 396 + b"%03db" % step, b"z"):
                        client.set(name, b"") if step % 2 else client.delete(name)
                found += some
                step += 1
            return found

        found = await in_thread(scan)

    assert len(found) == len(set(found))
    assert stay <= set(found)


async def test_scan_supports_match_and_type(tmp_path: Path) -> None:
    """The pattern's prefix narrows the scan, and TYPE matches only strings."""
    async with open_servers(tmp_path) as servers:

        def scan() -> list[list[bytes]]:
            with servers.redis() as client:
                client.mset({f"{kind}:{number}": "v" for kind in ("item", "user") for number in range(50)})
                return [
                    sorted(client.scan_iter(match="user:?")),
                    list(client.scan_iter(match="user:7")),
                    list(client.scan_iter(match="item:*", _type="hash")),
                    list(client.scan_iter(match="missing*")),
                ]

        users, one, hashes, no_matches = await in_thread(scan)

    assert users == [b"user:%d" % number for number in range(10)]
    assert (one, hashes, no_matches) == ([b"user:7"], [], [])


async def test_keys_returns_a_limited_number_of_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond the limit, the error recommends SCAN."""
    monkeypatch.setattr(LIMITS, "reply_elements", 10)
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.mset({f"{kind}{number}": "v" for kind in "ab" for number in range(8)})
                assert len(client.keys("a*")) == 8
                with pytest.raises(redis.ResponseError, match="use SCAN"):
                    client.keys("*")

        await in_thread(ask)


async def test_scan_continues_after_explicit_select(tmp_path: Path) -> None:
    """Some connections of a pool send SELECT 0, while others use the default."""
    async with open_servers(tmp_path) as servers:

        def scan() -> None:
            with servers.redis() as first, servers.redis() as second:
                first.mset({f"k{number}": "v" for number in range(50)})
                cursor, _ = first.scan(0)
                with second.client() as connection:
                    connection.execute_command("SELECT", 0)
                    cursor, _ = connection.scan(cursor)
                assert first.scan(cursor)[1]

        await in_thread(scan)


async def test_a_cursor_belongs_to_its_bucket(tmp_path: Path) -> None:
    """A cursor from another bucket is rejected, because it would silently skip keys."""
    async with open_servers(tmp_path) as servers:

        def scan() -> None:
            with servers.redis(single_connection_client=True) as client:
                client.mset({f"k{number}": "v" for number in range(50)})
                cursor, first = client.scan(0)
                assert client.scan(cursor)[1] == client.scan(cursor)[1] != first
                client.execute_command("SELECT", "users")
                with pytest.raises(redis.ResponseError, match="invalid cursor"):
                    client.scan(cursor)

        await in_thread(scan)


# -------------------------------------------------------------------- redis-tools


def run_tool(*command: object) -> Callable[[], subprocess.CompletedProcess[str]]:
    words = [str(word) for word in command]
    return lambda: subprocess.run(words, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


@needs_redis_tools
async def test_redis_cli_works(tmp_path: Path) -> None:
    """redis-cli works with RESP2 and RESP3, including its startup queries."""
    async with open_servers(tmp_path) as servers:
        port = servers.resp["n1"].port
        for option in ("-2", "-3"):
            done = await in_thread(run_tool("redis-cli", option, "-p", port, "SET", "ada", "1815"))
            assert (done.stdout, done.stderr) == ("OK\n", "")
            done = await in_thread(run_tool("redis-cli", option, "-p", port, "GET", "ada"))
            assert done.stdout == "1815\n"
        done = await in_thread(run_tool("redis-cli", "-p", port, "--scan"))
        assert done.stdout == "ada\n"
        done = await in_thread(run_tool("redis-cli", "-p", port, "INFO", "huton"))
        assert "role:leader" in done.stdout


async def test_hello_and_info_report_the_same_version(tmp_path: Path) -> None:
    """Clients use either one to detect features."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis(protocol=3) as client:
                version = client.info("server")["redis_version"]
                assert client.execute_command("HELLO", "3")[b"version"] == version.encode()

        await in_thread(ask)


@pytest.mark.slow
@needs_redis_tools
async def test_redis_benchmark_works(tmp_path: Path) -> None:
    """The startup queries and all commands succeed, with and without pipelining."""
    async with open_servers(tmp_path) as servers:
        port = servers.resp["n1"].port
        for depth in (1, 16):
            command = ["redis-benchmark", "-p", port, "-n", 500, "-c", 5, "-P", depth, "-q"]
            done = await in_thread(run_tool(*command, "-t", "ping,set,get,incr,mset"))
            assert done.returncode == 0, done
            assert done.stderr == ""
            assert done.stdout.count("requests per second, p50") == 6
            assert "rror" not in done.stdout


# ------------------------------------------------------------------- bad clients


@pytest.mark.parametrize(
    ("noise", "answer"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00", b"-ERR Protocol error: expected '*', got '\\x16'\r\n"),
        (b"\x16" * 500_000, b"-ERR Protocol error: expected '*', got '\\x16'\r\n"),
        (b"*1\r\n$999999999\r\n", b"-ERR Protocol error: invalid bulk length"),
        (b"PING\r\n*1\r\n$4\r\nPING!\r\n", b"+PONG\r\n-ERR Protocol error: expected CRLF"),
        (b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET a b\r\n", b"-ERR this port speaks the Redis protocol, not HTTP\r\n"),
        (b"QUIT\r\nSET a b\r\n", b"+OK\r\n"),
    ],
)
async def test_malformed_input_closes_only_its_own_connection(tmp_path: Path, noise: bytes, answer: bytes) -> None:
    """The client gets an error, and no later command of it is executed."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as other:
        await other.send_all(b"PI")
        async with await servers.connect_resp() as stream:
            await stream.send_all(noise)
            assert (await read_until(stream)).startswith(answer)
        await other.send_all(b"NG\r\nEXISTS a\r\n")
        assert await read_until(other, b"0\r\n") == b"+PONG\r\n:0\r\n"


async def test_client_that_stalls_mid_command_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A partial command holds memory. Between commands, a client may be idle indefinitely."""
    monkeypatch.setattr(resp_client, "PARTIAL_COMMAND_TIMEOUT_S", 0.05)
    async with (
        open_servers(tmp_path) as servers,
        await servers.connect_resp() as idle,
        await servers.connect_resp() as slow,
    ):
        await idle.send_all(b"PING\r\n")
        assert await read_until(idle, b"\r\n") == b"+PONG\r\n"
        await slow.send_all(b"*2\r\n$3\r\nGET\r\n$5\r\nab")
        assert await read_until(slow) == b""
        await idle.send_all(b"PING\r\n")
        assert await read_until(idle, b"\r\n") == b"+PONG\r\n"


async def test_unlimited_open_files_keep_the_default_client_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``RLIM_INFINITY`` is -1 on some systems and must not be treated as a low limit."""
    monkeypatch.setattr("resource.getrlimit", lambda kind: (RLIM_INFINITY, RLIM_INFINITY))
    async with (
        open_servers(tmp_path) as servers,
        await servers.connect_resp() as first,
        await servers.connect_resp() as second,
    ):
        for stream in (first, second):
            await stream.send_all(b"PING\r\n")
            assert await read_until(stream, b"\r\n") == b"+PONG\r\n"


@pytest.mark.slow
async def test_randomkey_returns_varied_keys(tmp_path: Path) -> None:
    """This holds even if most keys share a prefix."""
    keys = {b"settings"} | {b"user:%d" % number for number in range(60)}
    async with open_servers(tmp_path) as servers:

        def call() -> None:
            with servers.redis() as client:
                client.mset(dict.fromkeys(keys, b"v"))
                found = client.pipeline(transaction=False)
                for _ in range(200):
                    found.randomkey()
                drawn = set(found.execute())
                assert drawn <= keys
                assert len(drawn) > len(keys) // 2

        await trio.to_thread.run_sync(call)


async def test_set_with_past_expiry_does_not_delete_a_later_write(tmp_path: Path) -> None:
    """The deletion takes the SET's place in the pipeline's order."""
    async with open_servers(tmp_path) as servers:

        def call() -> None:
            with servers.redis() as client:
                for options in ({}, {"nx": True}, {"get": True}):
                    pipeline = client.pipeline(transaction=False)
                    pipeline.delete("k").set("k", "old", exat=1, **options).set("k", "new")
                    pipeline.execute()
                    assert client.get("k") == b"new"

        await trio.to_thread.run_sync(call)


def long_pipeline(servers: Servers) -> None:
    """Send a pipeline whose commands and replies both exceed the socket buffers, and only then read."""
    with servers.redis(retry=None, socket_timeout=DEADLINE_S) as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(120):
            pipeline.set("long", bytes([number]) * 100_000).get("long")
        assert pipeline.execute()[1::2] == [bytes([number]) * 100_000 for number in range(120)]


@pytest.mark.slow
async def test_pipeline_may_exceed_the_socket_buffers(tmp_path: Path) -> None:
    """redis-py sends the whole pipeline before it reads, so the server must read ahead."""
    async with open_servers(tmp_path) as servers:
        await trio.to_thread.run_sync(long_pipeline, servers)


@pytest.mark.slow
async def test_client_that_only_sends_is_evicted_when_others_need_the_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its read-ahead is limited, and is kept only while no other client waits."""
    budget = resp_client.PipelineBudget()
    monkeypatch.setattr(resp, "PipelineBudget", lambda: budget)
    monkeypatch.setattr(resp_client, "READ_AHEAD_BYTES_MAX", 16 << 20)
    monkeypatch.setattr(resp_client, "TOTAL_READ_AHEAD_BYTES_MAX", 16 << 20)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as idle:
        await idle.send_all(b"SET k " + b"v" * 10_000 + b"\r\n")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(idle.send_all, b"GET k\r\n" * 10_000_000)
            await until(lambda: budget.size >= 16 << 20, "a full budget")
            nursery.cancel_scope.cancel()
        monkeypatch.setattr(resp_client, "SLOW_CLIENT_TIMEOUT_S", 1.0)
        await trio.to_thread.run_sync(long_pipeline, servers)
        with trio.fail_after(DEADLINE_S), suppress(trio.BrokenResourceError):
            while await idle.receive_some(1 << 20):
                pass


@pytest.mark.parametrize("files", [10_000, listener.RESERVED_FILES + 2])
async def test_connection_over_the_limit_gets_an_error(
    files: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A low open file limit lowers the client limit, to leave descriptors for peers."""
    monkeypatch.setattr(resp, "CONNECTIONS_MAX", 1 if files == 10_000 else 1_000)
    monkeypatch.setattr(listener, "open_files_limit", lambda: files)
    async with open_servers(tmp_path) as servers:
        async with await servers.connect_resp() as first:
            await first.send_all(b"INFO clients\r\nCONFIG GET maxclients\r\n")
            assert b"\r\nmaxclients:1\r\n" in await read_until(first, b"$10\r\nmaxclients\r\n$1\r\n1\r\n")
            async with await servers.connect_resp() as second:
                assert await read_until(second) == b"-ERR max number of clients reached\r\n"

        async def is_served() -> bool:
            async with await servers.connect_resp() as third:
                await third.send_all(b"PING\r\n")
                return await third.receive_some(100) == b"+PONG\r\n"

        await until(is_served)


async def test_number_of_concurrent_refusals_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each refusal holds a file descriptor, so further connections are closed silently."""
    monkeypatch.setattr(resp, "CONNECTIONS_MAX", 0)
    monkeypatch.setattr(listener, "REFUSED_MAX", 1)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as told:
        assert await read_until(told, b"\r\n") == b"-ERR max number of clients reached\r\n"
        async with await servers.connect_resp() as extra_connection:
            assert await read_until(extra_connection) == b""


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs /proc/net/tcp to read socket timers")
async def test_idle_connection_uses_tcp_keepalive(tmp_path: Path) -> None:
    """A client whose machine has vanished would otherwise keep its slot forever."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b"PING\r\n")
        await read_until(stream, b"\r\n")
        ours = [f":{port:04X}" for port in (servers.resp["n1"].port, stream.socket.getsockname()[1])]

        def timer() -> str:
            """Return the timer state of the server's socket. 02 is the keepalive timer."""
            rows = (row.split() for row in Path("/proc/net/tcp").read_text().splitlines()[1:])
            return next(row[5] for row in rows if [row[1][-5:], row[2][-5:]] == ours)

        await until(lambda: timer().startswith("02:"), "the keepalive timer")


# ------------------------------------------------------------------- no quorum


async def test_commands_before_bootstrap_get_noleader(tmp_path: Path) -> None:
    """Commands that do not need the cluster still work."""
    options: dict[str, Any] = {"size": 3, "ready": False, "request_timeout": 0.2}
    async with open_servers(tmp_path, **options) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b"SET a 1\r\nGET a\r\nINCR a\r\nDBSIZE\r\nPING\r\nINFO huton\r\n")
        received = await read_until(stream, b"cluster_id:\r\n\r\n")
        await stream.send_all(b"INFO\r\n")
        everything = (await read_until(stream, b"cluster_id:\r\n\r\n")).split(b"\r\n")
        names = [line.partition(b":")[0] for line in everything if b":" in line]
        assert len(names) == len(set(names))
        assert b"role:slave" in everything, "health checks use the role to find a writable node"
    lines = received.split(b"\r\n")
    assert all(line.startswith(b"-NOLEADER ") for line in lines[:4])
    assert lines[4] == b"+PONG"
    assert b"role:unborn" in lines
    assert b"raft_role:unborn" in lines


@attrs.define
class Leaderless:
    """A fake node that reports a status without a leader."""

    reachable: int
    commit_index: int = 7
    others: tuple[MemberStatus, ...] = ()

    def status(self) -> NodeStatus:
        members = tuple(MemberStatus(f"n{n}", "", "", leader=False, reachable=n < self.reachable) for n in range(3))
        return NodeStatus("n0", "follower", 1, None, self.commit_index, self.commit_index, "c", members + self.others)


def test_loading_is_returned_only_while_an_election_is_possible() -> None:
    """LOADING makes clients retry. It requires a reachable quorum and lasts at most ``LOADING_NS``."""
    now = 0

    class Clock:
        def now(self) -> int:
            return now

    node = Leaderless(reachable=2)
    env = SimpleNamespace(clock=Clock(), random=Random(1))
    server = ServerState(FakeBackend(), node.status, env, ConnectionStats(), ReplyBudget(), version="1")

    def word() -> str:
        return server.error_reply(NoLeader("nothing was written")).message.split()[0]

    assert word() == "LOADING"
    now = LOADING_NS - 1
    assert word() == "LOADING"
    now = LOADING_NS
    assert word() == "NOLEADER"
    node.commit_index += 1  # There was a leader meanwhile.
    assert word() == "LOADING"
    node.reachable = 1
    assert word() == "NOLEADER"


@pytest.mark.parametrize("part", ["learner", "joining"])
@pytest.mark.parametrize(("voters", "others", "word"), [(2, False, "LOADING"), (1, True, "NOLEADER")])
def test_only_voters_can_elect_a_leader(part: str, voters: int, others: bool, word: str) -> None:
    """Members without a vote neither add to the quorum nor count against it."""
    members = tuple(MemberStatus(f"m{n}", "", "", leader=False, reachable=others, part=part) for n in range(2))
    env = SimpleNamespace(clock=SimpleNamespace(now=lambda: 0), random=Random(1))
    server = ServerState(
        FakeBackend(), Leaderless(voters, others=members).status, env, ConnectionStats(), ReplyBudget(), version="1"
    )

    assert server.error_reply(NoLeader("nothing was written")).message.split()[0] == word


@pytest.mark.slow
async def test_write_with_unknown_outcome_gets_outcomeunknown(tmp_path: Path) -> None:
    """The leader appended the write but lost its followers before committing it."""
    async with open_servers(tmp_path, size=3, request_timeout=0.5) as servers:
        _, _, stream = await servers.stop_followers()
        async with stream:
            await stream.send_all(b"SET a 1\r\n")
            assert (await read_until(stream, b"\r\n")).startswith(b"-OUTCOMEUNKNOWN ")
