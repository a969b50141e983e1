"""The server of ``huton ui``: a read-only proxy from a loopback port to a node's Unix socket.

The node grants full rights on that socket, and every user of the machine can reach the port. Each request for data
therefore needs the random token.

The token is in the fragment of the URL, which browsers send neither to servers nor in ``Referer``. The page passes it
on in the ``Authorization`` header. There is no cookie, so a request from another site carries no credential. The server
refuses such a request anyway, and checks ``Host`` against DNS rebinding; see ``huton._server.http.auth``.
"""

from __future__ import annotations

import hmac
import json
import secrets
import selectors
import socket
import socketserver
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from typing import Any, Final

from huton._server.http.auth import is_allowed_host
from huton._util.system.tcp import REUSE_ADDRESS
from huton.cli.client.local_node import LocalNodeClient
from huton.errors import HutonError

CONNECTIONS_MAX: Final = 32
"""Further connections are closed. The node accepts 64 on its socket, and other commands need some of them."""

TIMEOUT_S: Final = 10.0
"""A connection is closed if the browser is silent during its request, or does not read its response, for this long."""

FORWARDED_HEADERS: Final = ("Accept", "Last-Event-ID")

RECEIVE_BYTES: Final = 1 << 16


class UiServer(socketserver.ThreadingTCPServer):
    """Listens on *port* of 127.0.0.1, and forwards each authorized request to the node of *client*.

    Raises:
        OSError: the port cannot be bound.
    """

    allow_reuse_address = REUSE_ADDRESS
    daemon_threads = True
    request_queue_size = CONNECTIONS_MAX

    def __init__(self, client: LocalNodeClient, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.client: Final = client
        self.token: Final = secrets.token_urlsafe(32)
        self._slots = threading.Semaphore(CONNECTIONS_MAX)

    @property
    def url(self) -> str:
        """The address of the status page, with the token."""
        return f"http://127.0.0.1:{self.server_address[1]}/#token={self.token}"

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self._slots.acquire(blocking=False)

    def finish_request(self, request: Any, client_address: Any) -> None:
        try:
            with suppress(OSError):  # The browser or the node has disconnected.
                super().finish_request(request, client_address)
        finally:
            self._slots.release()


class _Handler(BaseHTTPRequestHandler):
    """Serves one request per connection. The base class rejects every method except GET."""

    server: UiServer
    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        host = self.headers.get("Host", "")
        authorization = self.headers.get("Authorization", "").encode("latin-1", "replace")
        is_same_origin = self.headers.get("Origin", f"http://{host}") == f"http://{host}"
        if not is_allowed_host(host, frozenset()):
            self._refuse(421, "unknown-host", "this host name is not allowed: use 127.0.0.1 or localhost")
        elif self.path == "/":
            self._forward({"Accept": "text/html"})  # The page itself contains no data.
        elif not is_same_origin or self.headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
            self._refuse(403, "forbidden", "requests from other sites are not allowed")
        elif not hmac.compare_digest(authorization, f"Bearer {self.server.token}".encode()):
            self._refuse(401, "unauthorized", "missing or wrong token: open the URL that huton ui has printed")
        else:
            self._forward({name: " ".join(self.headers.get(name, "").split()) for name in FORWARDED_HEADERS})

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, because a request may contain the token or the names of keys."""

    def _forward(self, headers: dict[str, str]) -> None:
        """Send the request to the node with *headers*, and relay the response until either side disconnects."""
        try:
            node = self.server.client.open_http_socket()
        except HutonError as error:
            self._refuse(503, "unavailable", str(error))
            return
        lines = [f"GET {self.path} HTTP/1.1", "Host: localhost", "Connection: close"]
        lines += [f"{name}: {value}" for name, value in headers.items() if value]
        with node, selectors.DefaultSelector() as selector:
            node.sendall("\r\n".join([*lines, "", ""]).encode("latin-1", "replace"))
            browser: socket.socket = self.connection
            selector.register(node, selectors.EVENT_READ)
            selector.register(browser, selectors.EVENT_READ)
            # A browser sends nothing while it waits, so a readable socket means that it has disconnected.
            while all(key.fileobj is node for key, _ in selector.select()) and (data := node.recv(RECEIVE_BYTES)):
                browser.sendall(data)

    def _refuse(self, status: int, error: str, message: str) -> None:
        body = json.dumps({"error": error, "message": message}).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        if status == 401:
            self.send_header("WWW-Authenticate", 'Bearer realm="huton"')
        self.end_headers()
        self.wfile.write(body)
