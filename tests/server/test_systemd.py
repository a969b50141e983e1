"""systemd readiness notifications, received on sockets that the tests create."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest
import trio

from huton._server.systemd import notify
from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, asleep_at_least

pytestmark = pytest.mark.real_time


def listen(name: str) -> socket.socket:
    """Bind a notification socket, as a service manager does. *name* is the value of NOTIFY_SOCKET."""
    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.bind(f"\0{name[1:]}" if name.startswith("@") else name)
    manager.settimeout(DEADLINE_S)
    return manager


@pytest.mark.slow
@pytest.mark.parametrize("abstract", [False, True])
def test_agent_notifies_when_ready(abstract: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``Type=notify`` waits for this message."""
    if abstract and not Path("/proc/net/unix").exists():
        pytest.skip("only Linux has abstract sockets")
    name = f"@huton/{os.getpid()}" if abstract else str(tmp_path / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", name)
    (child,) = make_agents(["solo"], tmp_path)
    with listen(name) as manager, stop_on_exit([child]):
        child.start()

        assert manager.recv(4096) == b"READY=1\nSTATUS=ready: member of a cluster of 1"
        child.client.get("0", b"k")


@pytest.mark.parametrize(
    "name",
    ["/nowhere/notify", "/" + "long" * 100, "@" + "long" * 100, "vsock:2:1234", "@", "/", "ü", "\udcff"],
    ids=ascii,  # pytest-xdist needs ASCII ids.
)
def test_unusable_socket_is_only_logged(
    name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """``notify`` does not raise, so the node keeps running."""
    monkeypatch.setenv("NOTIFY_SOCKET", name)

    trio.run(notify, "READY=1")

    assert "cannot notify the service manager at NOTIFY_SOCKET=" in caplog.text


def test_notify_does_nothing_without_notify_socket(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """This is the case in a terminal."""
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)

    trio.run(notify, "READY=1")

    assert caplog.text == ""


def test_notify_waits_for_a_full_queue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If ``READY=1`` were dropped, the service would never finish starting."""
    name = str(tmp_path / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", name)

    async def notify_late() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(notify, "READY=1")
            await asleep_at_least(0.1)
            while await trio.to_thread.run_sync(manager.recv, 4096) != b"READY=1":
                pass

    with listen(name) as manager, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            while True:
                other.sendto(b"STATUS=busy", name)
        trio.run(notify_late)
