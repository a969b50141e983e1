"""``GET /v1/backup`` streams a backup while it is created."""

from __future__ import annotations

import io
import logging
from pathlib import Path

import pytest

from huton.core.kv.backup import BackupReader
from huton.errors import NoLeader, RequestError
from tests.runtime.node.cluster import write
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

REQUEST = b"%b /v1/backup%b HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.mark.slow
async def test_backup_is_streamed(tmp_path: Path) -> None:
    """The CLI's HTTP client reads the whole backup, and a HEAD request leaves no snapshot open."""
    async with open_servers(tmp_path) as servers:
        await write(servers.node, 2_000)
        client = servers.http_client()
        backup = b"".join(await in_thread(lambda: list(client.backup())))
        assert BackupReader(io.BytesIO(backup)).check() == 2_000

        async with await servers.connect_http() as stream:
            await stream.send_all(REQUEST % (b"HEAD", b""))
            head = await read_until(stream, b"\r\n\r\n")
            assert b"200 OK" in head
            assert b"application/octet-stream" in head
            assert not servers.node._backend.core._read_snapshots._deadlines
            await stream.send_all(REQUEST % (b"GET", b"?bucket=b"))
            assert b"400 Bad Request" in await read_until(stream, b"}\n")


async def test_only_local_backup_works_without_quorum(tmp_path: Path) -> None:
    """The failure has an error status, because no data was sent before it."""
    async with open_servers(tmp_path, size=2, request_timeout=0.5) as servers:
        await until(lambda: servers.node.bucket("b").set(b"k", b"v"), ignoring=RequestError)
        await servers.cluster.stop("n2")
        client = servers.http_client()
        with pytest.raises(NoLeader):
            await in_thread(lambda: list(client.backup()))
        copy = b"".join(await in_thread(lambda: list(client.backup(local=True))))
        assert BackupReader(io.BytesIO(copy)).check() <= 1


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
async def test_stalled_client_gets_truncated_backup(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The node releases the snapshot and logs a warning, and the response has no final chunk."""
    async with open_servers(tmp_path, view_age_max=0.5) as servers:
        for number in range(40):
            await servers.node.bucket("b").set(b"%d" % number, bytes(1 << 20))
        async with await servers.connect_http() as stream:
            await stream.send_all(REQUEST % (b"GET", b""))
            pins = servers.node._backend.core._read_snapshots._deadlines
            assert (await stream.receive_some(100)).startswith(b"HTTP/1.1 200 ")
            await until(lambda: not pins, "the snapshot to be released")
            received = await read_until(stream)
        assert not received.endswith(b"0\r\n\r\n")
    assert [record.levelno for record in caplog.records if "view_age_max" in record.message] == [logging.WARNING]
