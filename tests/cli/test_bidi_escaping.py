"""Bidirectional control characters in users' text are escaped on the terminal, in logs and on the status page."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from huton._util.log_format import EscapingFormatter
from huton._util.text import escape_controls, quote_bytes
from huton.cli.key_text import escape_bytes
from tests.server.harness import in_thread, open_servers
from tests.server.http.chromium import CHROMIUM, Chromium
from tests.support.waiting import DEADLINE_S

BIDI = "\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
ESCAPED = "".join(f"\\x{byte:02x}" for byte in BIDI.encode())


def test_terminal_output_and_logs_are_escaped() -> None:
    record = logging.makeLogRecord({"msg": "lock %s", "args": (BIDI,)})

    assert escape_controls(BIDI) == escape_bytes(BIDI.encode()) == ESCAPED
    assert quote_bytes(BIDI.encode()).isascii()
    assert EscapingFormatter().format(record) == f"lock {ESCAPED}"
    assert escape_controls("\u05d0\u200d\u0628") == "\u05d0\u200d\u0628"


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.anyio
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
async def test_the_status_page_escapes_lock_and_bucket_names(tmp_path: Path) -> None:
    def read(url: str) -> str:
        with Chromium(tmp_path) as browser:
            browser.open(url)
            return str(
                browser.wait_until("document.getElementById('all')?.textContent ?? ''", lambda text: "held-" in text)
            )

    async with open_servers(tmp_path) as servers:
        await servers.node.bucket(f"bucket{BIDI}").set(b"k", b"v")
        async with servers.node.lock(f"held-{BIDI}", ttl=DEADLINE_S):
            text = await in_thread(lambda: read(f"http://{servers.http['n1']}/"))

    assert f"held-{ESCAPED}" in text
    assert f"bucket{ESCAPED}" in text
    assert not set(text) & set(BIDI)
