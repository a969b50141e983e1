"""Open the direct link of a thread, and make it lose replies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import huton
from huton._runtime.rpc.thread_writes import DirectLink
from tests.support.waiting import wait_until


def open_link(node: huton.sync.Node) -> DirectLink:
    writer = node._inner._backend.thread_writer
    wait_until(lambda: node.bucket("warm").set("k", b"") and writer.link is not None and not writer.link._user)
    return writer.link


class LosesReplies:
    """Replaces the socket of *link*. Each reply is dropped, and *on_reply* decides what the caller sees instead."""

    def __init__(self, link: DirectLink, on_reply: Callable[[], bytes]) -> None:
        self._link, self._socket, self._on_reply = link, link._socket, on_reply
        self.has_lost_a_reply, link._socket = False, self

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)

    def recv(self, size: int) -> bytes:
        self._socket.recv(size)
        self.has_lost_a_reply = True
        return self._on_reply()

    def close(self) -> None:
        self._link._socket = self._socket
        self._socket.close()
