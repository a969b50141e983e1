"""EVAL, EVALSHA and SCRIPT through real connections. tests/core/kv/scripts has the details of their effects."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis
import trio

from huton.core.kv.scripts import operation
from tests.core.access.harness import open_secured, resp
from tests.server.harness import in_thread, open_servers, read_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

PUSH = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LRANGE', KEYS[1], 0, -1)"


@pytest.mark.slow
@pytest.mark.usefixtures("low_limits")
async def test_script_loaded_on_one_node_runs_on_the_others_and_in_transactions(tmp_path: Path) -> None:
    def use(first: redis.Redis, second: redis.Redis) -> None:
        name = first.script_load(PUSH)
        assert second.script_exists(name, "0" * 40) == [True, False]
        assert second.evalsha(name, 1, "jobs", "a") == [b"a"]
        with second.pipeline() as transaction:
            transaction.evalsha(name, 1, "jobs", "b").eval("redis.call('SET', 'x', 1) error('no')", 0).get("x")
            pushed, failed, kept = transaction.execute(raise_on_error=False)
        assert (pushed, type(failed), kept) == ([b"a", b"b"], redis.ResponseError, b"1")
        assert second.eval_ro("return redis.call('LLEN', 'jobs')", 0) == 2
        with pytest.raises(redis.ResponseError, match="not allowed from read-only scripts"):
            second.evalsha_ro(name, 1, "jobs", "c")
        with pytest.raises(redis.ResponseError, match=r"too much time or memory .*; nothing was written"):
            second.eval("redis.call('DEL', 'jobs') local s = 'x' while true do s = s:rep(1e6):sub(-1) end", 0)
        assert first.llen("jobs") == 2
        first.script_flush()
        with pytest.raises(redis.exceptions.NoScriptError):
            second.evalsha(name, 1, "jobs", "c")

    async with open_servers(tmp_path, size=3) as servers:
        with servers.redis("n1") as first, servers.redis("n2", protocol=3) as second:
            await in_thread(lambda: use(first, second))


async def test_scripts_that_do_not_fit_into_an_entry_run_once_in_a_later_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A later command of the same pipeline must still wait for the script."""
    monkeypatch.setattr(operation, "ENTRY_WORK_MAX", 0)
    script = b"EVAL \"return redis.call('INCR', KEYS[1])\" 1 %d\r\n"

    async def send(stream: trio.SocketStream, key: int) -> None:
        await stream.send_all(
            script % key + b"MULTI\r\nINCR %d\r\n" % key + script % key + b"EXEC\r\nINCR %d\r\n" % key
        )
        assert await read_until(stream, b":4\r\n") == b":1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n:3\r\n:4\r\n"

    async with open_servers(tmp_path) as servers:
        streams = [await servers.connect_resp() for _ in range(8)]
        async with trio.open_nursery() as nursery:
            for key, stream in enumerate(streams):
                nursery.start_soon(send, stream, key)
        for stream in streams:
            await stream.aclose()


async def test_scripts_have_the_role_and_the_buckets_of_their_credential(tmp_path: Path) -> None:
    leave, stay = (f"EVAL \"return redis.pcall('SELECT', '{name}')\" 0" for name in ("0", "own"))
    async with open_secured(tmp_path) as servers:

        async def words(user: str, *commands: str) -> str:
            return " ".join(line.split()[0].decode() for line in await resp(servers, user, "SELECT own", *commands))

        assert await words("write-own", leave, stay, "SCRIPT FLUSH") == "+OK -NOPERM +OK -NOPERM"
        assert await words("write-own", "MULTI", leave, stay, "EXEC") == "+OK +OK +QUEUED +QUEUED *2 -NOPERM +OK"
        assert await words("read-own", stay, "SCRIPT LOAD x") == "+OK -NOPERM -NOPERM"
        assert (
            await words("read-own", *[text.replace("EVAL", "EVAL_RO") for text in (leave, stay)]) == "+OK -NOPERM +OK"
        )
