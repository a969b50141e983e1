"""Complete the cluster of two waiting agents, and serve one of its keys over HTTP. README.md has the commands."""

import argparse
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import huton.sync


class Handler(BaseHTTPRequestHandler):
    """POST stores the request body, or "value" if it is empty. GET returns the stored text."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        bucket.set("text", body or b"value")  # When this returns, a quorum has the text on disk.
        self._reply(200, b"stored\n")

    def do_GET(self) -> None:
        text = bucket.get("text")  # This sees every write that any member has acknowledged.
        self._reply(404 if text is None else 200, text or b"nothing is stored yet\n")

    def _reply(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(body)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--name", default="three")
parser.add_argument("--data-dir", default="data/three")
parser.add_argument("--bind", default="127.0.0.1:7440")
parser.add_argument("--peers", default="127.0.0.1:7420,127.0.0.1:7430")
parser.add_argument("--port", type=int, default=8080)
options = parser.parse_args()

with (
    suppress(KeyboardInterrupt),
    huton.sync.open(
        options.data_dir, name=options.name, bind=options.bind, autopilot=True, expect=3, peers=options.peers
    ) as node,
    ThreadingHTTPServer(("127.0.0.1", options.port), Handler) as server,
):
    bucket = node.bucket("example")
    print(f"one of {len(node.members())} members; try curl -X POST http://127.0.0.1:{options.port}/")
    server.serve_forever()
