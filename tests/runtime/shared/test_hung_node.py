"""A node process or an agent that hangs is ended, and no other."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import huton
from huton._runtime.backend.remote import open as remote_open
from huton._runtime.shared import directory as shared_directory
from huton._runtime.shared.directory import LOG_FILE
from huton._util.system.process_usage import read_activity
from huton.config import make_directory_config
from tests.support.shared_nodes import open_directory, owner_pid
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.web_servers.server import node_processes

SILENCE_S = 6
"""Replaces ``HANG_TIMEOUT_S``. A stall of ``--stalls`` does not reach it."""

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

# Only the first node process runs this. It has a fault once the file of that name exists beside its directory.
NODE = """
import os, pathlib, sys, threading, time
from huton._util.pacing import pace
from huton.core.kv.machine import KeyValueMachine
from huton._runtime.node.system import _ThreadOffload
from huton._runtime.shared import directory as shared_directory
from huton._server import agent
from huton._server.shared import process as shared_process
from huton._server.shared import watchdog as shared_watchdog
from huton._lmdb import journal
from huton._lmdb.storage import LmdbStorage

first = os.getpid()

def before(owner, name, fault, action):
    def call(*args, real=getattr(owner, name), **kwargs):
        if os.getpid() == first and (file := pathlib.Path({directory!r}, fault)).exists():
            file.write_text("begun")
            action()
            file.unlink()
        return real(*args, **kwargs)
    setattr(owner, name, call)

def deadlock_in_storage():
    lock = threading.Lock()
    exec("with lock, lock: pass", {{"__name__": "huton._lmdb.faulty", "lock": lock}})

def stop_at_breakpoint():
    import pdb
    commands, user = os.pipe()
    threading.Timer({timeout} + 4, os.write, (user, b"continue\\n")).start()
    pdb.Pdb(stdin=open(commands), stdout=sys.stderr, nosigint=True).set_trace()
    pass

def spin():
    while True:
        pass

def work():
    for _ in range(({timeout} + 4) * 20):
        time.sleep(0.05)
        pace()

Process = shared_process._SharedNodeProcess
before(Process, "_check_directory", "deadlock", threading.Event().wait)
before(Process, "_unlock_standby", "deadlock while closing", threading.Event().wait)
before(journal, "sync_file", "endless loop", spin)
before(journal, "sync_file", "slow disk", lambda: time.sleep({timeout} + 4))
before(journal, "sync_file", "storage deadlock", deadlock_in_storage)
before(journal, "sync_file", "breakpoint", stop_at_breakpoint)
before(LmdbStorage, "__init__", "storage deadlock at start", deadlock_in_storage)
before(LmdbStorage, "__init__", "slow disk at start", lambda: time.sleep({timeout} + 4))
before(Process, "_prepare", "deadlock at start", threading.Event().wait)
before(agent, "warn_if_insecure", "deadlock of an agent", threading.Event().wait)
before(KeyValueMachine, "apply", "long command", work)
_ThreadOffload.may_run_inline = True

def watch(watchdog, real=shared_watchdog.Watchdog.watch):
    def end(real_end=watchdog._silence.end):
        real_end()
        if watchdog._is_needed and not (file := pathlib.Path({directory!r}, "standby")).exists():
            file.write_text(str(os.getpid()))
    watchdog._silence.end = end
    return real(watchdog)

shared_watchdog.Watchdog.watch = watch
shared_directory.NODE_PROCESS_CODE = (
    "import os, pathlib; from huton._server.shared.process import main;"
    "pathlib.Path({directory!r}, 'standby').write_text(str(os.getpid())); main()"
)
if pathlib.Path({directory!r}, "no fork").exists():
    shared_process.can_fork_safely = lambda: False
shared_watchdog.HANG_TIMEOUT_S = {timeout}
shared_watchdog.INTERVAL_S = 1.0
if sys.argv[1] == "agent":
    from huton.config import Config
    config = Config(name="a", data_dir=sys.argv[2], bind="127.0.0.1:0", expect=1, shared=True)
    agent.run_agent(config, agent.ListenAddresses(resp=None, http=None))
shared_process.main()
"""


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def node(data: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[huton.sync.Node]:
    """A shared node whose standby is ready to take over."""
    if getattr(request, "param", None) == "launched":
        (data.parent / "no fork").touch()
    with monkeypatch.context() as patch:
        patch.setattr(shared_directory, "NODE_PROCESS_CODE", NODE.format(directory=str(data.parent), timeout=SILENCE_S))
        node = open_directory(data)
    first = owner_pid(data)
    with node:
        try:
            wait_until((data.parent / "standby").read_text, ignoring=FileNotFoundError)
            yield node
        finally:
            if owner_pid(data) == first:
                with suppress(ProcessLookupError):
                    os.kill(first, signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(
    "fault",
    [
        "SIGSTOP",
        *(pytest.param(fault, marks=pytest.mark.long) for fault in ("deadlock", "endless loop")),
        pytest.param("storage deadlock", marks=[pytest.mark.long, needs_proc]),
    ],
)
def test_a_hung_node_is_replaced_and_each_write_is_applied_once(node: huton.sync.Node, data: Path, fault: str) -> None:
    first, bucket, counts = owner_pid(data), node.bucket("b"), []

    def count() -> None:
        while owner_pid(data) == first:
            counts.append(bucket.increment("n"))

    with node.lock("held", ttl=DEADLINE_S) as lock, ThreadPoolExecutor() as pool:
        writers = [pool.submit(count) for _ in range(3)]
        wait_until(lambda: len(counts) > 20)
        if fault == "SIGSTOP":
            os.kill(first, signal.SIGSTOP)
        else:
            (data.parent / fault).touch()
        for writer in writers:
            writer.result()
        counts.append(bucket.increment("n", holding=lock))

    assert sorted(counts) == list(range(1, len(counts) + 1))
    wait_until(lambda: f"killed process {first}, which hung for {SILENCE_S} s" in (data / LOG_FILE).read_text())


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
def test_a_node_that_hangs_while_it_closes_is_replaced(node: huton.sync.Node, data: Path) -> None:
    node.bucket("b").set("k", b"1")
    (fault := data.parent / "deadlock while closing").touch()
    node.close()
    wait_until(fault.read_text)

    with open_directory(data) as again:
        assert again.bucket("b").get("k") == b"1"


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.parametrize("cause", ["slow disk", "long command", "breakpoint", "suspended machine"])
def test_a_node_that_is_only_delayed_stays(node: huton.sync.Node, data: Path, cause: str) -> None:
    first = owner_pid(data)
    if cause != "suspended machine":
        (data.parent / cause).touch()
    else:
        os.killpg(os.getpgid(first), signal.SIGSTOP)
        sleep_at_least(SILENCE_S + 2)
        os.kill(int((data.parent / "standby").read_text()), signal.SIGCONT)
        sleep_at_least(0.2)  # The standby wakes first.
        os.kill(first, signal.SIGCONT)

    assert node.bucket("b").increment("n") == 1
    assert (owner_pid(data), (data.parent / cause).exists()) == (first, False)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.skipif(sys.platform != "linux", reason="finds the standby in /proc")
@pytest.mark.parametrize("node", ["forked", "launched"], indirect=True)
def test_the_replacement_gets_twice_the_time(node: huton.sync.Node, data: Path) -> None:
    for count in (1, 2):
        wait_until(lambda: len(node_processes(data)) == 2)
        os.kill(owner_pid(data), signal.SIGSTOP)
        assert node.bucket("b").increment("n") == count

    wait_until(lambda: f"which hung for {2 * SILENCE_S} s" in (data / LOG_FILE).read_text())


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
@pytest.mark.parametrize(
    ("fault", "forks"),
    [
        ("deadlock at start", False),
        pytest.param("deadlock at start", True, marks=needs_proc),
        pytest.param("storage deadlock at start", True, marks=needs_proc),
        ("slow disk at start", True),
    ],
)
def test_a_node_that_hangs_while_it_starts_is_replaced(
    data: Path, monkeypatch: pytest.MonkeyPatch, fault: str, forks: bool
) -> None:
    if not forks:
        (data.parent / "no fork").touch()
    (file := data.parent / fault).touch()
    code = NODE.format(directory=str(data.parent), timeout=SILENCE_S)
    monkeypatch.setattr(shared_directory, "NODE_PROCESS_CODE", code)
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(open_directory, data)
        wait_until(file.read_text)
        monkeypatch.undo()
        with opening.result() as node:
            assert node.bucket("b").increment("n") == 1

    report = f"which hung for {SILENCE_S} s" if forks else f"after a hang of {SILENCE_S} s"
    assert (report in (data / LOG_FILE).read_text()) == ("deadlock" in fault)
    if "deadlock" in fault:
        assert float((data / "shared.hung").read_text()) == 2 * SILENCE_S


@pytest.mark.slow
@pytest.mark.real_time
@needs_proc
def test_a_forked_standby_does_not_restart_a_node_that_crashes_while_it_starts(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = (
        "import os, sys; from huton._server.shared import process as it;"
        "it._SharedNodeProcess._prepare = lambda *_: (print('crash', flush=True), os._exit(1)); it.main()"
    )
    monkeypatch.setattr(shared_directory, "NODE_PROCESS_CODE", code)
    shared_directory.SharedDirectory(data).ensure_process(make_directory_config(data, {}))
    wait_until(lambda: "crash" in (data / LOG_FILE).read_text() and not node_processes(data))

    assert (data / LOG_FILE).read_text().count("crash") == 1


@pytest.mark.real_time
def test_opening_fails_if_the_node_process_never_listens(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote_open, "LISTEN_TIMEOUT_S", 0.1)
    data.mkdir()
    lock = shared_directory.SharedDirectory(data).try_lock()  # As a process that hangs in its imports holds it.
    try:
        with pytest.raises(huton.NoLeader, match="has not started"):
            huton.sync.open(data, request_timeout=0.1)
    finally:
        os.close(lock)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.real_time
def test_a_hung_agent_exits_and_its_next_run_gets_twice_the_time(data: Path) -> None:
    command = [sys.executable, "-c", NODE.format(directory=str(data.parent), timeout=SILENCE_S), "agent", str(data)]
    for timeout_s in (SILENCE_S, 2 * SILENCE_S):
        (data.parent / "deadlock of an agent").touch()
        agent = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

        assert agent.returncode == 1
        assert f"after a hang of {timeout_s} s" in agent.stderr
        assert "in _serve" in agent.stderr


@pytest.mark.real_time
@needs_proc
def test_the_activity_of_a_process_is_read() -> None:
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as process:
        try:
            wait_until(lambda: (now := read_activity(process.pid)).state == "running" and now.cpu_s > 0)
            process.send_signal(signal.SIGSTOP)
            wait_until(lambda: read_activity(process.pid).state == "waiting")
        finally:
            process.kill()
    assert read_activity(process.pid) is None
