"""The choice of the queues that /metrics reports."""

import re

import pytest

from huton._runtime.backend.monitoring import status_builder
from tests.server.harness import open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_empty_queues_do_not_hide_a_queue_with_jobs(tmp_path, monkeypatch):
    monkeypatch.setattr(status_builder, "QUEUES_MAX", 2)
    monkeypatch.setattr(status_builder, "QUEUE_SCAN_STEP", 2)
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        for name in "abcde":
            await servers.node.queue(name).put(b"")
            await (await servers.node.queue(name, lease=DEADLINE_S).take()).ack()
        await servers.node.queue("mail").put(b"")
        await stream.send_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        text = (await read_until(stream)).decode()
    assert set(re.findall(r'queue="(\w+)"', text)) == {"a", "mail"}
    assert "\nhuton_queues_omitted 1" in text
