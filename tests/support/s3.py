"""A real S3 server for tests: SeaweedFS on loopback, with dummy keys and without telemetry."""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

from obstore.exceptions import BaseError
from obstore.store import S3Store

from huton.cli.agent_process import free_addresses
from tests.support.waiting import wait_until

KEY_ID: Final = "dummy-key-id"
SECRET: Final = "dummy-secret-key"
BUCKET: Final = "backups"


def open_bucket(endpoint: str, prefix: str) -> S3Store:
    keys = {"access_key_id": KEY_ID, "secret_access_key": SECRET}
    options = {"client_options": {"allow_http": True}, "retry_config": {"max_retries": 0}}
    return S3Store(BUCKET, prefix=prefix, endpoint=endpoint, **keys, **options)


@contextmanager
def run_s3_server(directory: Path) -> Iterator[str]:
    """Run a server that has ``BUCKET``, and yield its endpoint."""
    identity = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    ports = {name: str(each).rpartition(":")[2] for name, each in zip(names, free_addresses(8), strict=True)}
    command = [
        *("weed", "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
        *("-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=f.sock"),
        *("-master.volumeSizeLimitMB=100", "-volume.max=30", "-volume.minFreeSpace=0", "-master.electionTimeout=1s"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    endpoint, log = f"http://127.0.0.1:{ports['s3.port']}", directory / "log"

    def is_ready() -> bool:
        assert server.poll() is None, log.read_text()
        try:
            open_bucket(endpoint, "ready").put("ready", b"yes")  # The first write creates the bucket.
        except BaseError, OSError:
            return False
        return True

    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as server:
        try:
            wait_until(is_ready, log.read_text)
            yield endpoint
        finally:
            server.kill()


class FaultyProxy(ThreadingHTTPServer):
    """Forwards requests to the server at *upstream*.

    Attributes:
        fault: takes the request line, and may block. If it returns true, the request is refused with an error that
            quotes its headers, as S3 does for a wrong signature.
        status: the status of such an error.
        loses_reply: takes the request line. If it returns true, the request takes effect, but gets no reply.
    """

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.upstream = upstream.removeprefix("http://")
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.fault: Callable[[str], object] = lambda _: False
        self.loses_reply: Callable[[str], object] = lambda _: False
        self.status = 403
        self.hanging, self.released = threading.Event(), threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def hang_on(self, text: str) -> None:
        """Hold the requests whose first line contains *text* until ``released`` is set."""

        def hang(request: str) -> None:
            if text in request:
                self.hanging.set()
                self.released.wait()

        self.fault = hang

    def server_close(self) -> None:
        self.released.set()
        self.shutdown()
        super().server_close()


class _Forwarder(BaseHTTPRequestHandler):
    def forward(self) -> None:
        with suppress(OSError), closing(HTTPConnection(self.server.upstream)) as upstream:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.server.fault(self.requestline):
                status, headers = self.server.status, []
                body = f"<Error><Code>AccessDenied</Code>{self.headers.items()}</Error>".encode()
            else:
                upstream.request(self.command, self.path, body, dict(self.headers))
                reply = upstream.getresponse()
                status, headers, body = reply.status, reply.getheaders(), reply.read()
                if self.server.loses_reply(self.requestline):
                    return
            self.send_response_only(status)
            for name, value in headers:
                if name != "Transfer-Encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815  # named by the base class
