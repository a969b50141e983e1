"""A client that reaches a running node through its data directory, for nodes without an HTTP port."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec

from huton.api.status import NodeStatus
from huton.cli.http_client import KeyValuePair, Unreachable
from huton.errors import InvalidRequest, StorageError
from huton.kv.queries import ScanQuery, ValueQuery, encode_query
from huton.rpc.blocking_client import BlockingClient
from huton.rpc.shared_directory import SharedDirectory, inspection_socket_location

__all__ = ["LocalNodeClient"]

PAGE_KEYS: Final = 1_000
"""Number of keys to read per page. ``scan`` halves the page size if a reply would be too large."""


@attrs.frozen
class LocalNodeClient:
    """A client for the running node whose data directory is *path*.

    The methods match those of ``huton.cli.http_client.HttpClient``.
    """

    path: Path
    timeout: float = 15.0

    def status(self) -> dict[str, Any]:
        with closing(self._connect()) as reads:
            return attrs.asdict(msgspec.msgpack.decode(reads.call_node("status"), type=NodeStatus))

    def get(self, bucket: str, key: bytes) -> bytes | None:
        query = ValueQuery(os.fsencode(bucket), key)
        with closing(self._connect()) as reads:
            return query.decode_result(reads.query(encode_query(query), None))

    def scan(self, bucket: str, prefix: bytes = b"", *, limit: int | None = None) -> Iterator[KeyValuePair]:
        start, remaining, page_size = prefix, limit, PAGE_KEYS
        with closing(self._connect()) as reads:
            while remaining is None or remaining > 0:
                count = page_size if remaining is None else min(page_size, remaining)
                query = ScanQuery(os.fsencode(bucket), prefix, start, None, count, False)
                try:
                    page = query.decode_result(reads.query(encode_query(query), None))
                except InvalidRequest:
                    if count == 1:
                        raise
                    page_size = count // 2
                    continue
                for entry in page:
                    yield KeyValuePair(entry.key, entry.value)
                if len(page) < count:
                    return
                start, remaining = page[-1].key + b"\0", None if remaining is None else remaining - len(page)

    def _connect(self) -> BlockingClient:
        def connect() -> socket.socket | None:
            # A shared node may run as another user in the directory's group. Its socket is then not in our /tmp.
            with suppress(StorageError):
                if connection := SharedDirectory(self.path).connect():
                    return connection
            try:
                directory, name = inspection_socket_location(self.path)
            except OSError as error:
                raise Unreachable(f"{self.path}: {error.strerror or error}") from None
            connection = directory.connect(name)
            if connection is None:
                raise Unreachable(f"no running node has {self.path} open")
            return connection

        return BlockingClient(connect, self.timeout, lambda: f"the node that has {self.path} open")
