"""An S3 server in memory, which delays and counts its requests. It runs in a process of its own."""

from __future__ import annotations

import multiprocessing
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from threading import Thread
from typing import ClassVar
from urllib.parse import parse_qsl, unquote, urlsplit

PAGE_OBJECTS = 1_000


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    delay_s: ClassVar[float]
    objects: ClassVar[defaultdict[str, dict[str, bytes]]] = defaultdict(dict)
    counts: ClassVar[defaultdict[str, Counter[str]]] = defaultdict(Counter)

    def respond(self) -> None:
        url, content = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        bucket, _, key = unquote(url.path[1:]).partition("/")
        objects, status, body = self.objects[bucket], 200, b""
        self.counts[bucket][self.command if key else "LIST"] += 1
        time.sleep(self.delay_s)
        if not key:
            body = _list(objects.copy(), dict(parse_qsl(url.query))).encode()
        elif self.command == "PUT":
            objects[key] = content
        elif self.command == "DELETE":
            objects.pop(key, None)
        else:
            status, body = (200, objects[key]) if key in objects else (404, b"")
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"0"')
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_PUT = do_DELETE = respond  # noqa: N815  # named by the base class


def _list(objects: dict[str, bytes], query: dict[str, str]) -> str:
    prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
    names = {name for name in objects if name.startswith(prefix)}
    if "delimiter" in query:
        names = {prefix + "".join(name.removeprefix(prefix).partition("/")[:2]) for name in names}
    page = sorted(name for name in names if name > after)[:PAGE_OBJECTS]
    items = [
        f"<Contents><Key>{name}</Key><Size>{len(objects[name])}</Size>"
        "<LastModified>2000-01-01T00:00:00Z</LastModified></Contents>"
        for name in page
        if name in objects
    ]
    items += [f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>" for name in page if name not in objects]
    if len(page) == PAGE_OBJECTS:
        items.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
    return f"<ListBucketResult>{''.join(items)}</ListBucketResult>"


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, request: object, client_address: object) -> None:
        """A node that closes abandons its requests."""


def _serve(delay_s: float, pipe: Connection) -> None:
    _Handler.delay_s, server = delay_s, _Server(("127.0.0.1", 0), _Handler)
    Thread(target=server.serve_forever, daemon=True).start()
    pipe.send(server.server_port)
    while bucket := pipe.recv():
        pipe.send(_Handler.counts.pop(bucket, Counter()))


class S3Mock:
    """The server at the other end of *pipe*. It has every bucket, and takes no object of more than one part."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe, self._port = pipe, pipe.recv()

    def url(self, bucket: str) -> str:
        return f"s3://{bucket}/shop?endpoint=http://127.0.0.1:{self._port}&region=test"

    def take_counts(self, bucket: str) -> Counter[str]:
        """Return the requests of each kind since the last call."""
        self._pipe.send(bucket)
        return Counter(self._pipe.recv())


@contextmanager
def run_s3_mock(delay_s: float) -> Iterator[S3Mock]:
    context = multiprocessing.get_context("spawn")
    near, far = context.Pipe()
    process = context.Process(target=_serve, args=(delay_s, far), daemon=True)
    process.start()
    far.close()
    try:
        yield S3Mock(near)
    finally:
        process.kill()
        process.join()
