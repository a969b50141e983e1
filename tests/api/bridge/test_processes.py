"""Exiting, interrupting and forking a program that has a node open."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

HEAD = f"""
import asyncio, atexit, contextlib, os, signal, sys, threading
# Registered first, so it runs last: the threads can still report after their node has been closed.
threads = []
atexit.register(lambda: [thread.join() for thread in threads])
import attrs, huton, huton.aio, huton.sync

config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, request_timeout={DEADLINE_S})
"""


def run(program: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run *program* in a subprocess, with a data directory as its argument."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", HEAD + program, str(directory / "one")]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


ENDS = {
    "it forgets to close": """
stack = contextlib.ExitStack()
node = stack.enter_context(huton.sync.open_node(config))
node.wait_ready()
print(node.bucket("b").increment("n"))
""",
    "sys.exit in the block": """
with huton.sync.open_node(config) as node:
    node.wait_ready()
    print(node.bucket("b").increment("n"))
    sys.exit(0)
""",
    "another event loop has gone": """
async def main():
    node = await stack.enter_async_context(huton.aio.open_node(config))
    await node.wait_ready()
    print(await node.bucket("b").increment("n"))
stack = contextlib.AsyncExitStack()
loop = asyncio.new_event_loop()
loop.run_until_complete(main())
loop.close()
""",
    "threads still ask": """
def ask():
    with contextlib.suppress(huton.Closed, huton.NoLeader):
        while True:
            node.bucket("b").get("n")
stack = contextlib.ExitStack()
node = stack.enter_context(huton.sync.open_node(config))
node.wait_ready()
threading.Thread(target=ask, daemon=True).start()
print(node.bucket("b").increment("n"))
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("program", ENDS.values(), ids=ENDS)
def test_a_program_may_end_with_an_open_node(program: str, tmp_path: Path) -> None:
    """The program exits promptly and silently, and its writes are durable."""
    for count in (1, 2):
        result = run(program, tmp_path)

        assert (result.returncode, result.stdout, result.stderr) == (0, f"{count}\n", "")


@pytest.mark.slow
def test_write_interrupted_by_exit_reports_an_accurate_outcome(tmp_path: Path) -> None:
    """Unless the error is OutcomeUnknown, the write did not happen."""
    program = """
def write():
    count = node.bucket("b").increment("n")
    begun.set()
    try:
        while True:
            count = node.bucket("b").increment("n")
    except huton.HutonError as error:
        os.write(1, f"{count} {type(error).__name__}\\n".encode())
stack = contextlib.ExitStack()
node = stack.enter_context(huton.sync.open_node(config))
print(node.bucket("b").increment("n", 0), flush=True)
begun = threading.Event()
threads.append(threading.Thread(target=write, daemon=True))
threads[0].start()
begun.wait()
"""
    first, second = run(program, tmp_path), run(program, tmp_path)

    (_, known, error), (found, *_) = first.stdout.split(), second.stdout.split()
    assert int(found) - int(known) in ((0, 1) if error == "OutcomeUnknown" else (0,))


INTERRUPTED = {
    "threads": """
with huton.sync.open_node(config) as node:
    print("open", flush=True)
    node.wait_ready()
""",
    "asyncio": """
async def main():
    async with huton.aio.open_node(config) as node:
        print("open", flush=True)
        await node.wait_ready()
asyncio.run(main())
""",
}


ALONE = """
import socket
silent_peer = socket.socket()
silent_peer.bind(("127.0.0.1", 0))
atexit.register(silent_peer.close)
config = attrs.evolve(config, expect=2, peers="%s:%d" % silent_peer.getsockname())
"""
"""The config of a two-node cluster that never bootstraps, so that the program would wait forever."""


@pytest.mark.slow
@pytest.mark.parametrize("program", INTERRUPTED.values(), ids=INTERRUPTED)
def test_ctrl_c_ends_a_wait(program: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", f"{HEAD}\n{ALONE}\n{program}", str(tmp_path / "one")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "open\n"
        process.send_signal(signal.SIGINT)
        try:
            _, errors = process.communicate(timeout=DEADLINE_S)
        finally:
            process.kill()

    assert process.returncode == -signal.SIGINT
    assert errors.endswith("KeyboardInterrupt\n")


@pytest.mark.slow
def test_a_signal_that_does_not_interrupt_a_wait_still_ends_it(tmp_path: Path) -> None:
    """The waiting thread must poll for a signal that arrived in another thread, or just before the wait."""
    program = """
def interrupt():
    waits.wait()
    signal.pthread_kill(threading.get_ident(), signal.SIGINT)
waits = threading.Event()
threading.Thread(target=interrupt, daemon=True).start()
with huton.sync.open_node(config) as node:
    threading.Timer(0.2, waits.set).start()
    node.wait_ready()
"""
    result = run(f"{ALONE}\n{program}", tmp_path)

    assert result.returncode == -signal.SIGINT
    assert result.stderr.endswith("KeyboardInterrupt\n")


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_child_can_open_its_own_node(tmp_path: Path) -> None:
    """The child cannot use its parent's node, which keeps working in the parent."""
    program = """
with huton.sync.open_node(config) as node:
    node.wait_ready()
    bucket = node.bucket("b")
    bucket.set("k", b"parent")
    if os.fork() == 0:
        for call in (bucket.get, bucket.get_local):
            try:
                print("answered", call("k"))
            except huton.WrongProcess as error:
                print(error)
        own = attrs.evolve(config, name="two", data_dir=sys.argv[1] + "-child")
        with huton.sync.open_node(own) as second:
            second.wait_ready()
            second.bucket("b").set("k", b"child")
            print(second.bucket("b").get("k"))
    else:
        print(os.waitstatus_to_exitcode(os.wait()[1]), bucket.get("k"), flush=True)
"""
    result = run(program, tmp_path)

    assert result.stderr == ""
    *refused, own, parent = result.stdout.splitlines()
    assert len(refused) == 2
    assert all("belongs to the parent process" in message for message in refused)
    assert own == "b'child'"
    assert parent == "0 b'parent'"


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_child_forked_from_c_gets_wrong_process(tmp_path: Path) -> None:
    """uWSGI forks this way. The worker must not read the parent's stale data, and must exit promptly and silently."""
    program = """
import ctypes, huton._api.bridge.trio_thread
with huton.sync.open_node(config) as node:
    node.wait_ready()
    bucket = node.bucket("b")
    bucket.set("k", b"parent")
    view = node.view()
    if ctypes.PyDLL(None).fork() == 0:
        own = attrs.evolve(config, name="two", data_dir=sys.argv[1] + "-child")
        async def on_asyncio():
            async with huton.aio.open_node(own):
                pass
        async def on_trio():
            async with huton.open_node(own):
                pass
        calls = [lambda: bucket.get_local("k"), lambda: bucket.get("k"), node.status, view.buckets]
        calls += [huton.sync.open_node(own).__enter__, lambda: asyncio.run(on_asyncio()), lambda: trio.run(on_trio)]
        for call in calls:
            try:
                print("answered", call())
            except huton.WrongProcess as error:
                print(error)
        huton._api.bridge.trio_thread.EXIT_GRACE_S = 3600  # Waiting for the parent's loop would hang the test.
    else:
        print(os.waitstatus_to_exitcode(os.wait()[1]), bucket.get("k"), view.bucket("b").get("k"), flush=True)
"""
    result = run(f"import trio\n{program}", tmp_path)

    assert result.stderr == ""
    *refused, parent = result.stdout.splitlines()
    assert ["fork hooks" in message for message in refused] == [False] * 4 + [True] * 3
    assert parent == "0 b'parent' b'parent'"


RESTARTED = """
import ctypes, subprocess
config = attrs.evolve(config, bind=sys.argv[2])
if sys.argv[3] == "again":
    with huton.sync.open_node(config) as node:
        print(node.bucket("b").increment("n"))
    sys.exit()
stack = contextlib.ExitStack()
node = stack.enter_context(huton.sync.open_node(config))
node.wait_ready()
node.bucket("b").increment("n")
if (os.fork if sys.argv[3] == "Python" else ctypes.PyDLL(None).fork)() == 0:
    with contextlib.suppress(huton.WrongProcess):
        node.bucket("b").get_local("n")
    print("forked", flush=True)
    sys.stdin.read()
    os._exit(0)
signal.pause()
"""


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize("fork", ["Python", "C"])
def test_a_node_starts_again_while_a_child_of_the_killed_one_lives(tmp_path: Path, fork: str) -> None:
    """The node restarts with the same address and directory, because the child holds neither."""
    address = str(free_address())
    command = [sys.executable, "-W", "ignore", "-c", HEAD + RESTARTED, str(tmp_path / "one"), address]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*command, fork], text=True, **pipes) as parent:
        assert parent.stdin is not None
        assert parent.stdout is not None
        assert parent.stdout.readline() == "forked\n"
        parent.kill()
        parent.wait()

        again = subprocess.run([*command, "again"], capture_output=True, text=True, timeout=DEADLINE_S * 2)

    assert (again.stdout, again.stderr) == ("2\n", "")
