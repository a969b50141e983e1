"""What counts as a hang. The tests trigger each check themselves; ``test_hung_node.py`` hangs real processes."""

from __future__ import annotations

import gc
import os
import threading
import weakref
from contextlib import contextmanager, suppress
from functools import partial
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from huton._server.shared import watchdog
from huton._server.shared.watchdog import (
    HANG_TIMEOUT_S,
    INTERVAL_S,
    NEEDED_HEARTBEAT,
    RECOVERY_S,
    TIMEOUT_FILE,
    Heartbeat,
    Silence,
    Watchdog,
    _find_storage_waits,
    load_timeout,
)
from huton._util.system.process_usage import Activity
from huton._util.system.processes import read_available
from tests.runtime.node.polling import Clock, advance, run_beside
from tests.support.waiting import DEADLINE_S

CHECKS = round(HANG_TIMEOUT_S / INTERVAL_S)
"""The number of checks without a heartbeat that make a hang."""


def test_looking_for_a_deadlock_keeps_no_variable_alive() -> None:
    """A node rarely collects garbage, and a forgotten transaction would keep the store from reusing its pages."""

    def use_transaction() -> weakref.ref:
        transaction = Silence(0)
        assert _find_storage_waits() == {}
        return weakref.ref(transaction)

    gc.disable()
    try:
        assert use_transaction()() is None
    finally:
        gc.enable()


def checks_until_hung(silence: Silence, state: str | None = None, cpu_share: float = 0) -> int | None:
    for number in range(1, 1000):
        if silence.extend(state and Activity(state, number * INTERVAL_S * cpu_share)):
            return number
    return None


@pytest.mark.parametrize(
    ("state", "cpu_share", "checks"),
    [(None, 0, 10), ("waiting", 0, 10), ("running", 2, 11), ("running", 1 / 8, 81), ("held", 0, None)],
)
def test_only_time_in_which_the_node_could_run_counts(state: str | None, cpu_share: float, checks: int | None) -> None:
    assert checks_until_hung(Silence(HANG_TIMEOUT_S), state, cpu_share) == checks


@pytest.mark.parametrize(("heartbeats", "checks"), [(1, 20), (int(RECOVERY_S / INTERVAL_S), 10)])
def test_a_heartbeat_ends_the_silence_and_many_restore_the_timeout(heartbeats: int, checks: int) -> None:
    silence = Silence(2 * HANG_TIMEOUT_S)
    assert not any(silence.extend(None) for _ in range(19))

    for _ in range(heartbeats):
        silence.end()

    assert checks_until_hung(silence) == checks


@pytest.mark.parametrize(("text", "timeout_s"), [(None, 30), ("", 30), ("1\n", 30), ("120.0\n", 120)])
def test_a_stored_timeout_can_only_be_longer(tmp_path, text, timeout_s) -> None:
    if text is not None:
        (tmp_path / TIMEOUT_FILE).write_text(text)

    assert load_timeout(tmp_path) == timeout_s


def is_open(fd: int) -> bool:
    with suppress(OSError):
        return bool(os.fstat(fd))
    return False


# ------------------------------------------------------------------ the standby

SILENT = [b""] * (CHECKS - 1)


@pytest.mark.parametrize(
    ("is_needed", "heartbeats", "takes_over", "kills"),
    [
        (True, [], True, False),
        (False, [b"."], False, False),
        (False, [b"." + NEEDED_HEARTBEAT, b"."], True, False),
        (True, [*SILENT, b".", *SILENT], True, False),
        (True, [b".", *SILENT, b""], True, True),
        (False, [*SILENT, b""], False, True),
    ],
)
def test_standby_kills_only_a_silent_owner(tmp_path, monkeypatch, caplog, is_needed, heartbeats, takes_over, kills):
    """The owner exits after its *heartbeats*. If no standby takes over, a file passes the longer timeout on."""
    (read_end, write_end), due, killed, waits = os.pipe(), list(heartbeats), [], []
    owner = os.fdopen(write_end, "wb", buffering=0)

    def wait_readable(_fd: int, timeout_s: float) -> None:
        waits.append(timeout_s)
        owner.write(due.pop(0)) if due else owner.close()

    monkeypatch.setattr(watchdog, "wait_readable", wait_readable)
    monkeypatch.setattr(watchdog, "read_activity", lambda _: None)
    monkeypatch.setattr(watchdog, "kill_process", killed.append)
    standby = Watchdog(tmp_path, read_end, 4711, HANG_TIMEOUT_S, is_needed=is_needed)
    with owner:
        assert standby.watch() == takes_over

    assert (killed, "killed process 4711" in caplog.text) == ([4711] * kills, kills)
    assert waits == [INTERVAL_S] * (len(heartbeats) + (not kills))
    assert standby.next_timeout_s == HANG_TIMEOUT_S * (1 + kills)
    assert load_timeout(tmp_path) == HANG_TIMEOUT_S * (1 + (kills and not takes_over))
    assert not is_open(read_end)


# ------------------------------------------------------------------ the owner


class Owner:
    """A ``Heartbeat`` whose thread checks the process only when the test says so.

    Attributes:
        exits: the calls that would have ended the process.
    """

    def __init__(self, directory, patch) -> None:
        self.directory, self.heartbeat, self.has_standby, self.exits = directory, Heartbeat(), False, []
        self.pipe, self.write_end = os.pipe()
        self._cpu_s, self._threads, self._asleep, self._wakeups = 100.0, set(), SimpleQueue(), SimpleQueue()
        system = {"getpid": os.getpid, "write": os.write, "close": os.close, "_exit": self.exits.append}
        patch.setattr(watchdog, "os", SimpleNamespace(**system))
        patch.setattr(watchdog, "time", SimpleNamespace(sleep=self._sleep, process_time=lambda: self._cpu_s))
        patch.setattr(watchdog, "exit_after", lambda _: self.exits.append("alarm"))
        patch.setattr(watchdog, "read_activity", lambda _: None)
        patch.setattr(watchdog, "system_clock", Clock)

    def _sleep(self, _seconds: float) -> None:
        self._threads.add(threading.current_thread())
        self._asleep.put(None)
        self._wakeups.get(timeout=DEADLINE_S)

    def check(self, count: int = 1, *, cpu_share: float = 0, module: str = "program") -> bytes:
        """Let *count* intervals pass while the event loop is blocked in *module*, and return the heartbeats."""

        def block() -> None:
            for _ in range(count):
                self._cpu_s += cpu_share * INTERVAL_S
                self._wakeups.put(None)
                self._asleep.get(timeout=DEADLINE_S)

        exec("block()", {"__name__": module, "block": block})
        return read_available(self.pipe)

    async def work(self, count: int = 1) -> bytes:
        """Like ``check``, while the event loop runs."""
        heartbeats = b""
        for _ in range(count):
            await advance(INTERVAL_S)
            heartbeats += self.check(cpu_share=1)
        return heartbeats

    def run(self, test) -> None:
        async def start_and_test() -> None:
            self._asleep.get(timeout=DEADLINE_S)
            self.heartbeat.send_to(self.write_end)
            assert await self.work() == b"."
            await test()

        try:
            run_beside(partial(self.heartbeat.run, self.directory, lambda: self.has_standby), start_and_test)
        finally:
            self._wakeups.put(None)
        (thread,) = self._threads
        thread.join(DEADLINE_S)
        assert (thread.daemon, thread.is_alive()) == (True, False)
        for fd in (self.pipe, self.write_end):
            os.close(fd)


@pytest.fixture
def owner(tmp_path, monkeypatch) -> Owner:
    return Owner(tmp_path, monkeypatch)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("module", "cpu_share", "is_alive"),
    [
        ("program", 0, False),
        ("program", 1, False),
        ("huton._lmdb.journal", 0.01, True),
        ("logging", 0, True),
        ("huton._lmdb.journal", 0.03, False),
        ("bdb", 1, True),
    ],
)
def test_blocked_loop_is_alive_only_at_the_disk_or_a_breakpoint(owner: Owner, module, cpu_share, is_alive) -> None:
    @owner.run
    async def _() -> None:
        assert owner.check(2, module=module, cpu_share=cpu_share) == b".." * is_alive
        assert await owner.work() == b"."


@contextmanager
def thread_in_storage(code: str):
    """Keep a thread in storage *code*, which waits for ``lock`` itself or calls ``wait``."""
    lock, started = threading.Lock(), SimpleQueue()

    def wait() -> None:
        started.put(None)
        lock.acquire()

    names = {"__name__": "huton._lmdb.faulty", "lock": lock, "started": started, "wait": wait}
    with lock:
        (thread := threading.Thread(target=exec, args=(code, names))).start()
        started.get(timeout=DEADLINE_S)
        yield
    thread.join()


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("code", "switches", "heartbeats"),
    [
        pytest.param("started.put(None); lock.acquire()", [7, 7, 7], b".", id="deadlock"),
        pytest.param("started.put(None); lock.acquire()", [7, 8, 9], b"...", id="contention"),
        pytest.param("started.put(None); lock.acquire()", [None] * 3, b"...", id="slow disk"),
        pytest.param("wait()", [7, 7, 7], b"...", id="lock of other code"),
    ],
)
def test_running_loop_does_not_hide_a_storage_deadlock(owner: Owner, monkeypatch, code, switches, heartbeats) -> None:
    due = iter(switches)
    monkeypatch.setattr(watchdog, "read_lock_wait", lambda _: next(due))

    @owner.run
    async def _() -> None:
        with thread_in_storage(code):
            assert await owner.work(3) == heartbeats


@pytest.mark.real_time
def test_standby_learns_at_once_that_it_is_needed_and_so_does_the_next(owner: Owner) -> None:
    @owner.run
    async def _() -> None:
        for expected in (NEEDED_HEARTBEAT, b""):
            owner.heartbeat.request_successor()
            assert read_available(owner.pipe) == expected
        previous, (owner.pipe, owner.write_end) = owner.pipe, os.pipe()
        owner.heartbeat.send_to(owner.write_end)

        assert (read_available(previous), await owner.work()) == (None, NEEDED_HEARTBEAT)
        os.close(previous)


@pytest.mark.real_time
def test_process_ends_itself_only_without_a_standby(owner: Owner, caplog) -> None:
    owner.directory.chmod(0o770)

    @owner.run
    async def _() -> None:
        owner.has_standby = True
        owner.check(2 * CHECKS)
        owner.has_standby = False
        owner.check(CHECKS - 1)
        await owner.work()
        owner.check(CHECKS - 1)
        assert not owner.exits
        owner.check()

    assert owner.exits == ["alarm", 1]
    assert "in block" in caplog.text, "the log shows where the event loop hangs"
    assert load_timeout(owner.directory) == 2 * HANG_TIMEOUT_S
    assert (owner.directory / TIMEOUT_FILE).stat().st_mode & 0o060 == 0o060


@pytest.mark.real_time
def test_longer_timeout_lasts_until_the_process_has_recovered(owner: Owner) -> None:
    (owner.directory / TIMEOUT_FILE).write_text(f"{2 * HANG_TIMEOUT_S}")

    @owner.run
    async def _() -> None:
        owner.check(2 * CHECKS - 1)
        owner.has_standby = True
        owner.check(round(RECOVERY_S / INTERVAL_S) - 2)
        assert load_timeout(owner.directory) == 2 * HANG_TIMEOUT_S
        owner.check()
        assert load_timeout(owner.directory) == HANG_TIMEOUT_S

    assert not owner.exits


def test_node_runs_unwatched_if_no_thread_can_start(tmp_path, monkeypatch, caplog) -> None:
    def start(_thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", start)
    monkeypatch.setattr(watchdog, "system_clock", Clock)
    run_beside(partial(Heartbeat().run, tmp_path), partial(advance, INTERVAL_S))

    assert "can't start new thread" in caplog.text
    with pytest.raises(RuntimeError):
        Heartbeat().send_to(-1)
