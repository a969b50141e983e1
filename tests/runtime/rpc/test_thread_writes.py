"""A thread's writes on the direct link take effect exactly once, whatever happens to the link."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest
import trio

import huton
from huton._api.bridge.threads import call
from huton._api.bridge.trio_thread import TrioLoop
from huton._runtime.rpc import thread_writes
from huton.core.kv.commands import Set, encode_command
from huton.core.replica.sessions.encoding import encode_close_client_session
from huton.core.wire.rpc import ClientKeepAlive, encode_client_frame
from tests.api.bridge.every_call import make_every_call
from tests.api.bridge.interrupts import Injection, Interrupt, interrupt
from tests.runtime.rpc.direct_links import LosesReplies, open_link
from tests.support.shared_nodes import open_directory, owner_pid
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def open_links_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_writes, "OPEN_AFTER_WRITES", 1)
    monkeypatch.setattr(thread_writes, "IDLE_S", 600)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[huton.sync.Node]:
    with open_directory(tmp_path, shared=False, bind="127.0.0.1:0", client_token="secret") as node:
        yield node


@pytest.fixture
def client(server: huton.sync.Node) -> Iterator[huton.sync.Node]:
    with huton.sync.connect(server.address, token="secret", request_timeout=DEADLINE_S) as node:
        yield node


def silence() -> bytes:
    raise BlockingIOError


def test_writes_start_no_task(client: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    open_link(client)
    with monkeypatch.context() as patch:
        patch.delattr(TrioLoop, "submit")
        make_every_call(client)
        revision = client.bucket("b").set("large", bytes(4 << 20))
    assert client._inner._backend.connection.client.calls.min_read_revision() >= revision


@pytest.mark.parametrize("data", [b"", b"garbage"])
def test_a_write_whose_reply_is_lost_is_applied_once(client: huton.sync.Node, data: bytes) -> None:
    link = LosesReplies(open_link(client), lambda: data)
    assert [client.bucket("b").increment("n") for _ in range(2)] == [1, 2]
    assert link.has_lost_a_reply


def test_a_silent_link_is_replaced(client: huton.sync.Node) -> None:
    link = open_link(client)

    def age() -> bytes:
        link._progress_at -= link._timeout_ns // 2
        return silence()

    LosesReplies(link, age)
    assert client.bucket("b").increment("n") == 1
    assert open_link(client) is not link


def test_a_waiting_write_follows_the_main_connection(client: huton.sync.Node) -> None:
    link = open_link(client)
    link._timeout_ns *= 100

    def break_main_connection() -> bytes:
        with socket.socket(fileno=os.dup(link._main_connection._fileno)) as main:
            main.shutdown(socket.SHUT_RDWR)
        return silence()

    LosesReplies(link, break_main_connection)
    assert client.bucket("b").increment("n", timeout=DEADLINE_S) == 1


def test_the_link_is_avoided_only_while_many_threads_write(client: huton.sync.Node) -> None:
    async def write_at_once() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(client._inner._backend.thread_writer.write, encode_command(Set(b"b", b"k", b"")))

    loan = open_link(client).loan
    call(client._loop, None, write_at_once)
    assert client.bucket("b").set("k", b"") > loan.revision
    wait_until(lambda: client.bucket("b").set("k", b"") <= loan.revision)


def test_crowded_calls_run_in_a_task(client: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each call counts ``crowding`` down. At 0, calls run in their own thread again."""
    in_caller = []

    def record_thread(key: str) -> bytes:
        in_caller.append(threading.current_thread() is caller)
        return key.encode()

    caller, writer = threading.current_thread(), client._inner._backend.thread_writer
    monkeypatch.setattr("huton._api.bucket.key_bytes", record_thread)
    writer.crowding = 2

    for _ in range(4):
        client.bucket("b").set("k", b"")

    assert (in_caller, writer.crowding) == ([False, False, True, True], 0)


def test_timeouts(client: huton.sync.Node) -> None:
    LosesReplies(open_link(client), silence)
    with pytest.raises(TimeoutError, match=r"after 0\.05 s"):
        client.bucket("b").set("k", b"", timeout=0.05)
    LosesReplies(link := open_link(client), silence)
    link._timeout_ns = 1
    with pytest.raises(huton.OutcomeUnknown, match="no reply"):
        client.bucket("b").set("k", b"")
    assert client.bucket("b").increment("n") == 1


def test_a_keep_alive_restarts_the_timeout(client: huton.sync.Node) -> None:
    link = open_link(client)

    def keep_alive() -> bytes:
        link._progress_at -= link._timeout_ns
        return encode_client_frame(ClientKeepAlive(0))

    LosesReplies(link, keep_alive)
    with pytest.raises(TimeoutError, match=r"after 0\.5 s"):
        client.bucket("b").set("k", b"", timeout=0.5)


def test_tls(tmp_path: Path) -> None:
    with (
        open_directory(
            tmp_path / "data", name="a", shared=False, bind="127.0.0.1:0", tls=make_tls(tmp_path / "one", "a")
        ) as server,
        huton.sync.connect(server.address, tls=make_tls(tmp_path / "web", "web"), request_timeout=DEADLINE_S) as client,
    ):
        link, deque = open_link(client), client.bucket("b").as_deque("d")
        deque.append(bytes(1 << 20))
        assert deque.pop() == bytes(1 << 20)
        assert not link._user


def test_closing_leaves_a_sent_write_in_doubt(client: huton.sync.Node) -> None:
    link = open_link(client)
    link._wait = lambda *_: client.close()
    link._reader.feed = link._reader.whole_payload = lambda *_: None
    with pytest.raises(huton.OutcomeUnknown, match="closed"):
        client.bucket("b").set("k", b"")


def test_an_evicted_session_is_replaced(client: huton.sync.Node, server: huton.sync.Node) -> None:
    evicted = open_link(client).loan.session.id
    command, results = encode_close_client_session(evicted), []
    server._loop.run_sync(server._inner._backend.core.driver.start_write, command, results.append)
    wait_until(lambda: results)
    assert [client.bucket("b").increment("n") for _ in range(2)] == [1, 2]
    assert open_link(client).loan.session.id != evicted


def test_an_idle_link_is_closed(client: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_writes, "IDLE_S", 0.01)
    client.bucket("b").set("k", b"")
    wait_until(lambda: client._inner._backend.thread_writer._writes_left > 0)


@pytest.mark.parametrize("remote", [False, True])
def test_an_interrupt_at_any_line(client: huton.sync.Node, server: huton.sync.Node, remote: bool) -> None:
    bucket = (client if remote else server).bucket("b")
    for number in count():
        if remote:
            open_link(client)
        injection = Injection(
            number,
            interrupt,
            ("_api/bridge/single_command", "_runtime/rpc/thread_writes", "_runtime/node/thread_writes"),
        )
        try:
            with injection.active():
                bucket.increment(str(number))
        except Interrupt:
            assert bucket.increment(str(number), 10) in (10, 11)
        else:
            assert injection.where is None
            break
    assert number > 20


def test_threads_survive_a_handover_and_a_kill(tmp_path: Path) -> None:
    def increment_until_moved(pid: int) -> list[int]:
        values = []
        while new._inner._backend.connection.client.welcome.process == pid:
            values.append(new.bucket("b").increment("n"))
        return values

    with open_directory(tmp_path, max_value_bytes=1000) as old, open_directory(tmp_path, max_value_bytes=3000) as new:
        seen = []
        for move in (old.close, lambda: os.kill(owner_pid(tmp_path), signal.SIGKILL)):
            open_link(new)
            with ThreadPoolExecutor(3) as pool:
                results = pool.map(increment_until_moved, [owner_pid(tmp_path)] * 3)
                move()
            seen += [value for values in results for value in values]
        assert sorted(seen) == list(range(1, new.bucket("b").increment("n")))


def test_a_deleted_directory_is_reported(tmp_path: Path) -> None:
    with open_directory(tmp_path / "data") as node:
        open_link(node)
        shutil.rmtree(tmp_path / "data", ignore_errors=True)
        for _ in range(2):
            with pytest.raises(huton.StorageError, match="deleted, moved or replaced"):
                node.bucket("b").set("k", b"")


FORKING = """
import os, sys, huton.sync
node = huton.sync.connect(sys.argv[1], token="secret", request_timeout=120)
bucket = node.bucket("b")
while node._inner._backend.thread_writer.link is None:
    bucket.set("k", b"")
child = os.fork()
for _ in range(30):
    bucket.increment("n")
if child:
    assert os.wait()[1] == 0
"""


def test_a_forked_child_has_its_own_session(server: huton.sync.Node) -> None:
    subprocess.run([sys.executable, "-c", FORKING, str(server.address)], check=True, timeout=4 * DEADLINE_S)
    assert server.bucket("b").get("n") == b"60"
