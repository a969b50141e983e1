"""Resources that a forked child inherits, with and without Python's fork hooks."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from huton._runtime.node.system import system_env
from huton._util import fork_safety
from huton._util.system.forks import process_local_int
from huton.errors import WrongProcess
from tests.runtime.node.cluster import single_node_config
from tests.support.forking import FORKS, forked_child
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

every_fork = pytest.mark.parametrize("fork", FORKS.values(), ids=FORKS)


@every_fork
@pytest.mark.parametrize("platform", ["linux", "darwin"])
def test_process_local_int_is_zero_in_children(
    fork: Callable[[], int], platform: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds with and without ``MADV_WIPEONFORK``, and a child can set its own value."""
    monkeypatch.setattr(sys, "platform", platform)
    number = process_local_int(1 << 63)

    def look() -> None:
        assert number[0] == 0
        number[0] = 3
        assert number[0] == 3

    with forked_child(look, fork):
        assert number[0] == 1 << 63


def test_a_socket_is_closed_in_children() -> None:
    """The peer sees EOF when the parent closes the socket, although the child is still alive."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        fork_safety.close_in_children(ours)
        with forked_child(lambda: None):
            ours.close()
            theirs.settimeout(DEADLINE_S)
            assert theirs.recv(1) == b""


def test_write_to_inherited_socket_reaches_no_other_file(tmp_path: Path) -> None:
    """Cleanup code in a child may write to the socket's descriptor, so the number must not be reused."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        fork_safety.close_in_children(ours)

        def speak() -> None:
            with (tmp_path / "own").open("wb") as own:
                os.write(ours.fileno(), b"last words")
                assert own.fileno() != ours.fileno()
            assert (tmp_path / "own").read_bytes() == b""

        with forked_child(speak):
            theirs.setblocking(False)
            with pytest.raises(BlockingIOError):
                theirs.recv(1)


@every_fork
def test_a_port_is_free_once_it_is_closed(tmp_path: Path, fork: Callable[[], int]) -> None:
    """The port can be bound again while a child that never called huton is still alive."""

    async def listen_twice() -> None:
        network = system_env(single_node_config(tmp_path)).network
        (listener,) = await network.listen("127.0.0.1", 0)
        port = network.bound_port(listener)
        with forked_child(lambda: None, fork):
            await listener.aclose()
            (again,) = await network.listen("127.0.0.1", port)
            await again.aclose()

    trio.run(listen_twice)


@every_fork
def test_fork_without_python_hooks_is_detected(fork: Callable[[], int]) -> None:
    """Such a fork leaves thread objects without threads, and waiting for them would hang."""

    class Opened:
        def close_handles(self) -> None: ...

    opened = Opened()
    fork_safety.release_in_children(opened)

    def check() -> None:
        if fork is os.fork:
            fork_safety.check_fork()
        else:
            with pytest.raises(WrongProcess, match=r"fork hooks.*py-call-uwsgi-fork-hooks"):
                fork_safety.check_fork()
            with forked_child(fork_safety.check_fork):
                pass

    fork_safety.check_fork()
    with forked_child(check, fork):
        fork_safety.check_fork()


CHILD_HOOKS_ONLY = """
import os, sys, types, concurrent.futures.thread, logging

sys.modules["uwsgi"] = types.ModuleType("uwsgi")
register = os.register_at_fork
os.register_at_fork = lambda after_in_child=int, **_: register(after_in_child=after_in_child)
from huton._util.system.imports import import_soon

import_soon("huton._runtime.backend.remote.file_server", "huton._lmdb.map")
assert "huton._lmdb.map" in sys.modules, "a fork could interrupt the import"
if os.fork():
    os.wait()
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_fork_may_run_only_the_hooks_of_the_child() -> None:
    """uWSGI forks this way with ``py-call-osafterfork``."""
    result = subprocess.run([sys.executable, "-c", CHILD_HOOKS_ONLY], capture_output=True, timeout=DEADLINE_S)

    assert (result.returncode, result.stderr) == (0, b"")
