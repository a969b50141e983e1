"""What dashboards read: SLOWLOG and INFO."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.core.access.harness import log_in, open_secured, resp
from tests.server.harness import read_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LOG_ALL = "CONFIG SET slowlog-log-slower-than 0"


async def test_entries_have_keys_but_no_secrets(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers, await log_in(servers, "write") as client:
        await resp(servers, "admin", LOG_ALL)
        await client.send_all(b"*3\r\n$3\r\nSET\r\n$4\r\nfast\r\n$9\r\nhunter2\r\n\r\n")
        await read_until(client, b"+OK\r\n")
        await resp(servers, "write", "MSET a hunter2 b hunter2", "hunter2", "EVAL hunter2 0", "BLPOP l 0.01")
        await resp(servers, "write", "HELLO 2 AUTH write hunter2")

        log = b" ".join(line for line in await resp(servers, "admin", "SLOWLOG GET -1") if not line.startswith(b"$"))

        assert b"SET fast (redacted)" in log
        assert b"MSET a (redacted) b (redacted)" in log
        assert b"AUTH (redacted) (redacted)" in log
        assert b"hunter2" not in log
        assert b"BLPOP" not in log


async def test_log_is_bounded_and_only_for_administrators(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers:
        assert [line[:7] for line in await resp(servers, "write", LOG_ALL, "SLOWLOG LEN")] == [b"-NOPERM"] * 2
        assert b"from 0 to 1024" in (await resp(servers, "admin", "CONFIG SET slowlog-max-len 1025"))[0]
        await resp(servers, "admin", f"{LOG_ALL} slowlog-max-len 2", "TIME", "TIME")
        assert await resp(servers, "admin", "SLOWLOG LEN") == [b":2"]
        lines = await resp(servers, "admin", f"DEL {'k' * 130}{' k' * 40}", "SLOWLOG GET 1")
        assert {b"k" * 128 + b"... (2 more bytes)", b"... (11 more arguments)"} <= set(lines)
        lines = await resp(servers, "admin", "CONFIG SET slowlog-log-slower-than -1", "SLOWLOG RESET", "SLOWLOG LEN")
        assert lines == [b"+OK", b"+OK", b":0"]


async def test_info_has_the_fields_of_dashboards(tmp_path: Path) -> None:
    async with open_secured(tmp_path) as servers, await log_in(servers, "read") as subscriber:
        await subscriber.send_all(b"SSUBSCRIBE x y\r\n")
        await read_until(subscriber, b":2\r\n")
        await resp(servers, "write", "GET", "EVAL \"return {err='private:1 x'}\" 0")

        lines = await resp(servers, "monitor", "INFO")

        assert {b"uptime_in_days:0", b"process_id:%d" % os.getpid(), b"total_error_replies:2"} <= set(lines)
        assert {b"pubsub_clients:1", b"pubsub_channels:0", b"pubsubshard_channels:2"} <= set(lines)
        assert [line for line in lines if line.startswith(b"errorstat")] == [b"errorstat_ERR:count=1"]
