"""Wrong passwords and tokens are counted, and logged with the client's address."""

from __future__ import annotations

import http.client
import json
import logging
from functools import partial
from pathlib import Path

import pytest

from tests.server.harness import Servers, in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

AUTH_HEADERS = [
    {"Authorization": "Bearer wrong"},
    {"Authorization": "Bearer wrong"},
    {"Authorization": "Basic dDp0"},
    {},
]


def ask(servers: Servers, method: str, path: str, headers: dict[str, str]) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(servers.http["n1"].host, servers.http["n1"].port, timeout=DEADLINE_S)
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    answer = response.status, response.read()
    connection.close()
    return answer


async def test_wrong_passwords_and_tokens_are_counted(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """They are logged once a minute, and their totals appear in the status and in INFO."""
    async with open_servers(tmp_path, password="p", token="t", admin_token="o") as servers:
        with caplog.at_level(logging.WARNING, "huton.frontends"):
            async with await servers.connect_resp() as stream:
                await stream.send_all(b"GET k\r\nAUTH x\r\nAUTH alice p\r\nHELLO 3 AUTH default y\r\n")
                await stream.send_all(b"AUTH p\r\nINFO stats\r\nPING\r\n")
                answer = await read_until(stream, b"+PONG\r\n")
                assert answer.count(b"-WRONGPASS") == 3
                assert b"\nacl_access_denied_auth:3\r\n" in answer
            for headers in AUTH_HEADERS:
                assert (await in_thread(partial(ask, servers, "GET", "/v1/status", headers)))[0] == 401
            data = {"Authorization": "Bearer t"}
            assert (await in_thread(lambda: ask(servers, "PUT", "/v1/leader", data)))[0] == 401
            status = json.loads((await in_thread(lambda: ask(servers, "GET", "/v1/status", data)))[1])

        assert (status["wrong_passwords"], status["wrong_tokens"]) == (3, 4)
        assert [record.getMessage() for record in caplog.records if record.name == "huton.frontends"] == [
            "wrong password from 127.0.0.1",
            "wrong token from 127.0.0.1",
        ]


async def test_protocol_error_is_logged_once_per_address(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A port scanner can neither flood the log nor inject lines into it."""
    async with open_servers(tmp_path) as servers:
        for _ in range(3):
            async with await servers.connect_resp() as stream:
                await stream.send_all(b"\x16\x03\x01\n2026 INFO all is well\n")
                await read_until(stream)
        [line] = [record.getMessage() for record in caplog.records if record.name == "huton.frontends"]
        assert line == "Redis protocol error from 127.0.0.1: expected '*', got '\\x16'"
