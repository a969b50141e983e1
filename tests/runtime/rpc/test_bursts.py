"""Clients that connect to the members' port at once, and connections that never authenticate or never read."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

import huton
import huton.sync
from huton._runtime.rpc import server
from huton.core.kv.queries import ValueQuery, encode_query
from huton.core.wire.frames import FrameReader
from huton.core.wire.rpc import (
    ClientChallenge,
    QueryRequest,
    decode_client_frame,
    encode_client_frame,
    encode_hello,
)
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


def test_unauthenticated_clients_use_all_slots_and_lock_out_no_client(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("huton._runtime.backend.remote.handlers.rpc_clients_max", lambda: 8)
    monkeypatch.setattr("huton._runtime.rpc.server.AUTH_TIMEOUT_S", 600.0)
    token = "a token of the tests"
    config = huton.Config(
        name="one", data_dir=tmp_path, bind="127.0.0.1:0", expect=1, client_token=token, request_timeout=DEADLINE_S
    )
    with huton.sync.open_node(config) as node, ExitStack() as stack:
        node.wait_ready()
        silent = [
            stack.enter_context(socket.create_connection((node.address.host, node.address.port), DEADLINE_S))
            for _ in range(8)
        ]
        for connection in silent:
            connection.sendall(encode_hello(0))
            reader = FrameReader()
            reader.feed(connection.recv(1 << 16))
            frame = reader.next_frame()
            assert frame is not None
            assert isinstance(decode_client_frame(frame.kind, frame.payload), ClientChallenge)

        with huton.sync.connect(str(node.address), token=token, request_timeout=DEADLINE_S) as client:
            assert client.bucket("b").increment("n") == 1
        assert silent[0].recv(1) == b""
        assert "evicted" in caplog.text


def test_a_client_that_dies_with_too_many_unread_replies_is_disconnected(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(server, "UNSENT_BYTES_MAX", 1 << 20)
    config = huton.Config(name="one", data_dir=tmp_path, bind="127.0.0.1:0", expect=1, request_timeout=DEADLINE_S)
    request = encode_client_frame(QueryRequest(1, encode_query(ValueQuery(b"b", b"k"))))
    with huton.sync.open_node(config) as node:
        node.bucket("b").set("k", bytes(8 << 20))
        core = node._inner._backend.core
        with socket.create_connection((node.address.host, node.address.port), DEADLINE_S) as client:
            client.sendall(encode_hello(0) + request * 2)
            (served,) = wait_until(lambda: server._connections_by_node.get(core))
            wait_until(served._is_busy)
            client.sendall(request)
            wait_until(lambda: not served._stream.is_receiving)

        wait_until(lambda: core not in server._connections_by_node)
