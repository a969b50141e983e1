"""Starting and stopping the trio thread behind ``huton.aio`` and ``huton.sync``."""

from __future__ import annotations

import select
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import pytest
import trio

import huton
from huton._api.bridge.trio_thread import LoopCall, TrioLoop, enter_block
from huton.sync import open_node
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


@pytest.mark.slow
def test_opening_fails_without_file_descriptors_and_recovers(tmp_path: Path) -> None:
    """Opening raises 'Too many open files' instead of hanging, and does not block later attempts."""
    program = f"""
import resource, sys, huton.sync
config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, request_timeout={DEADLINE_S})
soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
for _ in range(3):
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        huton.sync.open_node(config).__enter__()
    except huton.HutonError as error:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        print(error)
    with huton.sync.open_node(config): pass  # Completes the imports.
with huton.sync.open_node(config) as node:
    print(node.bucket("b").increment("n"))
"""
    command = [sys.executable, "-c", program, str(tmp_path)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    importing, first, second, opened = result.stdout.splitlines()
    assert importing == "cannot import the rest of huton: Too many open files"
    assert first == second == "the event loop of huton.aio and huton.sync can't start: [Errno 24] Too many open files"
    assert (opened, result.stderr) == ("1", "")


@pytest.mark.parametrize("replaced", ["threads", "select"])
def test_gevent_monkey_patching_raises_a_helpful_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, replaced: str
) -> None:
    """trio would block all greenlets in the thread, and gevent's select has no epoll."""
    with monkeypatch.context() as patched:
        if replaced == "threads":
            patched.setattr(threading, "get_native_id", lambda: 1)
        else:
            for name in ("epoll", "kqueue"):
                patched.delattr(select, name, raising=False)
        with pytest.raises(huton.HutonError, match=r"gevent or eventlet.*gthread.*huton agent"):
            open_node(single_node_config(tmp_path)).__enter__()
    with open_node(single_node_config(tmp_path)) as node:
        node.wait_ready(timeout=DEADLINE_S)


def test_call_during_loop_shutdown_raises_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The call arrives after the last node has closed, but before the loop has stopped."""
    loop, late = TrioLoop.enter(), []
    close = loop.guard.close

    def call_and_close() -> None:
        late.append(loop.submit(LoopCall(trio.sleep_forever, lambda: None)))
        close()

    monkeypatch.setattr(loop.guard, "close", call_and_close)
    loop.release()

    assert late[0].done
    with pytest.raises(huton.Closed):
        late[0].result()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_crashed_loop_is_replaced(tmp_path: Path) -> None:
    """Nodes in the crashed loop raise Closed, and the next node gets a new loop."""

    def fail() -> None:
        raise LookupError("an unexpected error in the loop")

    with open_node(single_node_config(tmp_path / "1")) as broken:
        broken.wait_ready(timeout=DEADLINE_S)
        loop = TrioLoop.enter()
        loop.call_soon(fail)
        loop._thread.join(DEADLINE_S)
        with pytest.raises(huton.Closed):
            broken.buckets()
        with open_node(single_node_config(tmp_path / "2")) as node:
            node.wait_ready(timeout=DEADLINE_S)
        loop.release()


def test_a_block_is_closed_if_its_caller_stops_waiting_after_it_was_entered():
    manager = mock.MagicMock()
    call = LoopCall(lambda: enter_block(manager), lambda: None)
    trio.run(call.run)
    assert not manager.close.called

    call.abandon()

    assert manager.close.called
