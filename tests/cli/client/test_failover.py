"""``--address`` with several agents: requests fail over, and no write is sent twice."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import attrs
import pytest
from click.testing import CliRunner

from huton.cli import main
from huton.cli.client.failover import PROBE_TIMEOUT_S
from huton.cli.client.http_client import HttpClient
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


@contextmanager
def fake_agent(behavior: str, received: list[str]) -> Iterator[str]:
    """Yield the address of a server with *behavior*. It appends that to *received* for each request for a key."""
    if behavior in ("down", "hung"):
        with socket.socket() as idle:
            idle.bind(("127.0.0.1", 0))
            if behavior == "hung":
                idle.listen()
            yield f"127.0.0.1:{idle.getsockname()[1]}"
        return

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            if self.path == "/ready":
                self.reply(503 if behavior == "not-ready" else 200, "not-ready")
                return
            received.append(behavior)
            if behavior in ("works", "not-ready"):
                self.reply(200 if self.command == "GET" else 204, "")
            elif behavior == "bad-gateway":
                self.send_error(502)
            elif behavior != "hangs-up":
                self.reply(403 if behavior == "forbidden" else 503, behavior)

        do_PUT = do_GET  # noqa: N815  # named by http.server

        def reply(self, status: int, error: str) -> None:
            self.send_response(status)
            self.send_header("X-Huton-Mod-Revision", "7")
            self.end_headers()
            if status >= 400:
                self.wfile.write(json.dumps({"error": error, "message": error}).encode())

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize(
    ("command", "agents", "code", "expected"),
    [
        ("set k v", "works no-leader", 0, "works"),
        ("set k v", "down hung not-ready works", 0, "works"),
        ("set k v", "no-leader overloaded works", 0, "no-leader overloaded works"),
        ("set k v", "hangs-up works", 4, "hangs-up"),
        ("set k v", "outcome-unknown works", 4, "outcome-unknown"),
        ("set k v", "bad-gateway works", 3, "bad-gateway"),
        ("set k v", "forbidden works", 2, "forbidden"),
        ("get k", "hangs-up bad-gateway works", 0, "hangs-up bad-gateway works"),
        ("get k", "down not-ready", 0, "not-ready"),
        ("get k", "down no-leader", 3, "no-leader"),
    ],
)
def test_which_agents_receive_a_request(
    command: str, agents: str, code: int, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def probe(client: HttpClient, is_ready=HttpClient.is_ready) -> bool:
        """Let the probe of a hung agent time out at once, and no other."""
        assert client.timeout == PROBE_TIMEOUT_S
        is_hung = agents.split()[addresses.index(str(client.address))] == "hung"
        return is_ready(attrs.evolve(client, timeout=0.01 if is_hung else DEADLINE_S))

    monkeypatch.setattr(HttpClient, "is_ready", probe)
    received: list[str] = []
    with ExitStack() as stack:
        addresses = [stack.enter_context(fake_agent(behavior, received)) for behavior in agents.split()]
        result = CliRunner().invoke(main, [*command.split(), "--address", ", ".join(addresses)])

    assert (result.exit_code, received) == (code, expected.split()), result.output
    if "no agent" in result.stderr:
        assert all(address in result.stderr for address in addresses)
