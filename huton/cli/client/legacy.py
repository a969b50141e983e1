"""Read from a running node of version 0.2 or earlier, whose Unix sockets speak only the RPC protocol."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import attrs
import msgspec

from huton._runtime.backend.monitoring.status import NodeStatus
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._util.system.terminal import encode_argument
from huton.cli.client.http_client import PAGE_KEYS, KeyValuePair
from huton.core.kv.queries import ScanQuery, ValueQuery, encode_query
from huton.errors import InvalidRequest


@attrs.frozen
class OldNodeClient:
    """The three reads of ``NodeClient`` that an old node offers through its data directory.

    Attributes:
        connect: opens a connection to the node.
        target: describes the node in error messages.
    """

    connect: Callable[[], socket.socket]
    timeout: float
    target: str

    def status(self) -> dict[str, Any]:
        with closing(self._open()) as reads:
            return attrs.asdict(msgspec.msgpack.decode(reads.call_node("status"), type=NodeStatus))

    def get(self, bucket: str, key: bytes) -> bytes | None:
        query = ValueQuery(encode_argument(bucket), key)
        with closing(self._open()) as reads:
            return query.decode_result(reads.query(encode_query(query), None))

    def scan(self, bucket: str, prefix: bytes = b"", *, limit: int | None = None) -> Iterator[KeyValuePair]:
        start, remaining, page_size = prefix, limit, PAGE_KEYS
        with closing(self._open()) as reads:
            while remaining is None or remaining > 0:
                count = page_size if remaining is None else min(page_size, remaining)
                query = ScanQuery(encode_argument(bucket), prefix, start, None, count, False)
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

    def _open(self) -> BlockingClient:
        return BlockingClient(self.connect, self.timeout, lambda: self.target)
