"""The commands on streams."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
import redis
import trio

from huton._runtime.backend.waiting import group_waiter
from huton._runtime.eventloop import slices
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.parametrize("protocol", [2, 3])
async def test_entries_are_appended_trimmed_and_read(tmp_path: Path, protocol: int) -> None:
    def use(client: redis.Redis) -> None:
        with client.pipeline() as transaction:
            for number in range(200):
                transaction.xadd("log", {"n": number}, maxlen=150)
            ids = transaction.execute()
        assert len(set(ids)) == 200
        assert (client.xlen("log"), client.type("log")) == (150, b"stream")
        assert client.xrevrange("log", count=1) == [(ids[-1], {b"n": b"199"})]
        assert client.xrange("log", b"(" + ids[50], count=1) == [(ids[51], {b"n": b"51"})]
        last = [(ids[-1], {b"n": b"199"})]
        assert client.xread({"log": ids[-2], "absent": 0}) in ([[b"log", last]], {b"log": [last]})
        assert (client.xdel("log", ids[0], ids[60]), client.xtrim("log", maxlen=0)) == (1, 149)
        # The empty stream remembers its last id.
        with pytest.raises(redis.ResponseError, match="equal or smaller"):
            client.xadd("log", {"n": 0}, id=ids[-1])

    async with open_servers(tmp_path) as servers:
        with servers.redis(protocol=protocol) as client:
            await in_thread(lambda: use(client))


@pytest.mark.slow
async def test_one_entry_wakes_all_blocked_readers_on_another_node(tmp_path: Path) -> None:
    async with open_servers(tmp_path, size=3) as servers:
        with servers.redis("n1") as writer, servers.redis("n2") as observer:

            async def wait_until_blocked(count: int) -> None:
                await in_thread(lambda: wait_until(lambda: observer.info()["blocked_clients"] == count))

            await in_thread(lambda: writer.xadd("log", {"old": ""}, id="1-0"))
            readers = [await servers.connect_resp("n2") for _ in range(3)]
            for reader in readers:
                await reader.send_all(b"XREAD BLOCK 0 STREAMS absent log $ $\r\n")
            await wait_until_blocked(3)
            await readers.pop().aclose()
            await wait_until_blocked(2)
            await in_thread(lambda: writer.xadd("log:other", {"n": "1"}))
            await in_thread(lambda: writer.xadd("log", {"new": "!"}, id="2-0"))
            with trio.fail_after(DEADLINE_S):
                for reader in readers:
                    expected = b"*1\r\n*2\r\n$3\r\nlog\r\n*1\r\n*2\r\n$3\r\n2-0\r\n*2\r\n$3\r\nnew\r\n$1\r\n!\r\n"
                    assert await read_until(reader, b"!\r\n") == expected
                    await reader.send_all(b"XREAD BLOCK 10 STREAMS log 2\r\n")
                    assert await read_until(reader, b"\r\n") == b"*-1\r\n"
                    await reader.aclose()
            assert (await servers.cluster.node("n2").metrics()).watches == 0


@pytest.mark.slow
@pytest.mark.parametrize("options", [b"STREAMS old", b"BLOCK 0 STREAMS old", b"BLOCK 0 STREAMS new"])
async def test_long_read_runs_in_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: bytes) -> None:
    read_in_slices, sliced = slices.read_in_slices, []
    monkeypatch.setattr(slices, "read_in_slices", lambda *args: sliced.append(args) or read_in_slices(*args))
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as reader:
        with servers.redis() as client:
            for fields in ({"first": ""}, dict.fromkeys(range(2_000), ""), {"last": "!"}):
                await in_thread(partial(client.xadd, "old", fields))
            monkeypatch.setattr(slices, "DIRECT_S", 0)
            await reader.send_all(b"XREAD %b 0\r\n" % options)
            if options.endswith(b"new"):
                await in_thread(lambda: wait_until(lambda: client.info()["blocked_clients"] == 1))
                await in_thread(lambda: client.rename("old", "new"))
            assert b"first" in await read_until(reader, b"!\r\n")
    assert sliced


@pytest.mark.slow
async def test_read_of_too_many_keys_replies_but_does_not_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def use(client: redis.Redis) -> None:
        options = ["BLOCK", 0, "STREAMS", *["s"] * 1_025]
        commands = [("XREAD", *options, *[0] * 1_025), ("XREADGROUP", "GROUP", "g", "ada", *options, *[">"] * 1_025)]
        client.xgroup_create("s", "g", mkstream=True)
        for command in commands:
            with pytest.raises(redis.ResponseError, match="1,024 keys to wait for"):
                client.execute_command(*command)
        client.xadd("s", {"f": "v"})
        assert all(client.execute_command(*command) for command in commands)

    lookups = []  # These would hold up the event loop.
    monkeypatch.setattr(group_waiter, "_find_group", lambda *args: lookups.append(args))
    async with open_servers(tmp_path) as servers:
        with servers.redis() as client:
            await in_thread(lambda: use(client))
    assert not lookups


@pytest.mark.parametrize("protocol", [2, 3])
async def test_groups_work_in_transactions_and_scripts(tmp_path: Path, protocol: int) -> None:
    def use(client: redis.Redis) -> None:
        with client.pipeline() as transaction:
            transaction.xgroup_create("s", "g", mkstream=True).xgroup_create("s", "g")
            transaction.xreadgroup("g", "ada", {"s": ">"}, block=0).xadd("s", {"f": "v"}, id=1)
            created, busy, entries, _ = transaction.execute(raise_on_error=False)
        assert (created, str(busy).split()[0], len(entries)) == (True, "BUSYGROUP", 0)
        read = "return redis.pcall('XREADGROUP', 'GROUP', ARGV[1], 'ada', 'STREAMS', 's', '>')"
        assert client.eval(read, 0, "g") == [[b"s", [[b"1-0", [b"f", b"v"]]]]]
        assert client.eval(read + ".err", 0, "other").startswith(b"NOGROUP")
        assert client.xautoclaim("s", "g", "bob", 0) == [b"0-0", [(b"1-0", {b"f": b"v"})], []]
        assert client.xinfo_stream("s", full=True)["groups"][0]["pel-count"] == 1

    async with open_servers(tmp_path) as servers:
        with servers.redis(protocol=protocol) as client:
            await in_thread(lambda: use(client))


@pytest.mark.parametrize(("interval_ms", "writes"), [(3_600_000, 1), (0, 5)])
async def test_idle_consumer_writes_only_to_record_that_it_was_seen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, interval_ms: int, writes: int
) -> None:
    monkeypatch.setattr(group_waiter, "SEEN_INTERVAL_MS", interval_ms)
    async with open_servers(tmp_path) as servers:
        with servers.redis() as client:
            await in_thread(lambda: client.xgroup_create("s", "g", mkstream=True))
            for _ in range(5):
                assert not await in_thread(lambda: client.xreadgroup("g", "ada", {"s": ">"}, block=1))
        entry = await servers.cluster.node("n1").bucket("0").get_entry(b"s")
        assert entry.version == 1 + writes


@pytest.mark.slow
@pytest.mark.parametrize("command", ["DEL s", "XGROUP DESTROY s g", "FLUSHDB", "PEXPIRE s 1", "SET s text"])
async def test_blocked_consumers_learn_that_their_group_is_gone(tmp_path: Path, command: str) -> None:
    async with open_servers(tmp_path) as servers:
        with servers.redis() as client:
            await in_thread(lambda: client.xgroup_create("s", "g", mkstream=True))
            readers = [await servers.connect_resp("n1") for _ in range(2)]
            for reader in readers:
                await reader.send_all(b"XREADGROUP GROUP g ada BLOCK 0 STREAMS s >\r\n")
            await in_thread(lambda: wait_until(lambda: client.info()["blocked_clients"] == 2))
            await in_thread(lambda: client.execute_command(*command.split()))
            with trio.fail_after(DEADLINE_S):
                for reader in readers:
                    error = await read_until(reader, b"\r\n")
                    assert error.startswith(b"-WRONGTYPE" if command.startswith("SET") else b"-NOGROUP")
                    await reader.aclose()


@pytest.fixture
def real_redis(tmp_path: Path) -> Iterator[redis.Redis]:
    if shutil.which("redis-server") is None:
        pytest.skip("needs redis-server")
    path = tmp_path / "redis.sock"
    command = ["redis-server", "--port", "0", "--unixsocket", path.name, "--save", "", "--loglevel", "warning"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as server:
        try:
            with redis.Redis(unix_socket_path=str(path), protocol=2, socket_timeout=DEADLINE_S) as client:
                wait_until(lambda: path.exists() and client.ping(), ignoring=redis.ConnectionError)
                yield client
        finally:
            server.kill()


def random_command(random: Random, step: int) -> list[str]:
    """Return a command whose reply depends neither on the clock nor on approximate trimming."""
    pick, most = random.choice, str(2**64 - 1)

    def id() -> str:
        near = max(0, step // 4 - pick([0, 0, 1, random.randrange(60)]))
        return pick([f"{near}-{random.randrange(3)}"] * 9 + [f"{near}"] * 3 + ["0", "x", "1-", "-", f"{2**64}"])

    def bound() -> str:
        return pick([id(), id(), f"({id()}", "-", "+", "(-", "(0-0", f"({most}-{most}"])

    def trim() -> list[str]:
        strategy = pick([["MAXLEN", pick(["0", "40", "90", "-1", "x"])], ["minid", "=", id()], ["MAXLEN"]])
        return strategy + pick([[]] * 6 + [["LIMIT", "1"], ["LIMIT", "-1"], ["MAXLEN", "9"]])

    key = pick(["a", "a", "a", "b", "text"])
    count = pick([[], [], ["COUNT", pick(["0", "2", "-1", "x"])], ["COUNT"]])
    options = pick([[]] * 8 + [["NOMKSTREAM"], trim()])
    new_id = pick([id(), f"{step // 4}-*", f"{step // 4}-*", "1-1-*"])
    add = ["XADD", key, *options, new_id, *pick([["f", "v"], ["f", "v" * 200, "f", ""]] * 4 + [["f"]])]
    others = [
        ["XLEN", key],
        ["XRANGE", key, bound(), bound(), *count],
        ["XREVRANGE", key, bound(), bound(), *count],
        ["XREAD", *count, "STREAMS", key, "b", id(), pick([id(), "$"])],
        ["XDEL", key, id(), id()],
        pick([["XTRIM", key, *trim()], ["DEL", "b"], ["TYPE", key]]),
    ]
    return pick([add] * 6 + others)


@pytest.mark.slow
async def test_random_commands_get_the_replies_of_redis(tmp_path: Path, real_redis: redis.Redis) -> None:
    random = Random(1)
    commands = [["SET", "text", ""], *[random_command(random, step) for step in range(3000)]]

    def replies(client: redis.Redis) -> list[Any]:
        client.response_callbacks.clear()
        with client.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            found = pipeline.execute(raise_on_error=False)
        return [str(reply) if isinstance(reply, Exception) else reply for reply in found]

    async with open_servers(tmp_path) as servers:
        with servers.redis(protocol=2) as client:
            actual = await in_thread(lambda: replies(client))
    differences = [each for each in zip(commands, actual, replies(real_redis), strict=True) if each[1] != each[2]]
    assert not differences, repr(differences[0])
