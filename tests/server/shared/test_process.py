"""How a node process starts, fails, keeps a standby, hands over and exits, on the simulated host."""

from __future__ import annotations

import errno
import logging
import os
import shutil
import sys
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio

import huton
from huton._runtime.node import tls_reload
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.version_hold import VersionHold
from huton._runtime.shared import directory as shared_directory
from huton._runtime.shared.deployments import RESTART_GRACE_S, SETTLE_S
from huton._runtime.shared.directory import (
    HANDOVER_FILE,
    LOG_FILE,
    SAVED_FILE,
    SOCKET_FILE,
    STANDBY_FILE,
    STOPPING_FILE,
    Role,
    SharedDirectory,
)
from huton._runtime.shared.lifecycle import HEIR_DELAY_S, IDLE_TIMEOUT_S
from huton._server.shared import process, watchdog
from huton._util.version import DATA_VERSION
from huton.config import make_directory_config
from huton.core.wire.rpc import RPC_VERSION, ClientHello, encode_client_frame
from tests.guarantees.shared_directory.host import Host, NodeProcess
from tests.guarantees.shared_directory.programs import messages, protected, start_idle
from tests.support.tls import make_tls

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")]

HELLO = encode_client_frame(ClientHello(1, RPC_VERSION, 0, False, DATA_VERSION))

NEW = {"log_entries_kept": 7000}
"""A setting for which the node moves to a new process."""


@pytest.fixture
def host(tmp_path, monkeypatch):
    """The host's attribute ``records`` has what its node processes have logged at the level WARNING or above."""

    def record(source, entry):
        if isinstance(source, NodeProcess) and entry.levelno >= logging.WARNING:
            host.records.append(entry.getMessage())

    monkeypatch.setattr(f"{Host.__module__}.RUN_S_MAX", 120)
    host = Host(tmp_path, 0)
    host.records, host.on_log = [], record
    return host


class Faults:
    """Stands for ``open_embedded``.

    Attributes:
        at_start: for each of the next attempts to open the node, an error or an async function that runs first.
        attempts: the process id of each attempt.
    """

    def __init__(self, open_embedded):
        self.at_start, self.attempts, self._open = [], [], open_embedded

    @asynccontextmanager
    async def __call__(self, *args, **kwargs):
        self.attempts.append(os.getpid())
        if self.at_start:
            if isinstance(fault := self.at_start.pop(0), Exception):
                raise fault
            await fault()
        async with self._open(*args, **kwargs) as node:
            with trio.CancelScope() as scope:
                self._scope = scope
                yield node
        if scope.cancelled_caught:
            raise self._error

    def stop_node(self, error):
        self._error = error
        self._scope.cancel()


@pytest.fixture
def faults(monkeypatch):
    monkeypatch.setattr(process, "open_embedded", faults := Faults(process.open_embedded))
    return faults


def standby_of(host):
    (standby,) = (each for each in host.nodes if each is not host.owner)
    return standby


def leftovers(host):
    """Return the running node processes and the sockets."""
    return [*host.nodes, *(path.name for path in host.data.iterdir() if path.is_socket())]


def connect(host, name=SOCKET_FILE):
    return trio.socket.from_stdlib_socket(SharedDirectory(host.data).connect(name))


def caused_by(cause):
    error = huton.ConfigError("cannot listen")
    error.__cause__ = cause
    return error


# ------------------------------------------------------------------ start and exit


def test_node_outlasts_a_killed_program_briefly_and_leaves_no_socket(host):
    @host.run
    async def _():
        program, _ = await start_idle(host, **protected(host))
        program.kill()
        await trio.sleep(IDLE_TIMEOUT_S - 1)
        owner = host.owner
        await trio.sleep(2.5)

        assert (int((host.data / SAVED_FILE).read_text()), leftovers(host)) == (owner.pid, [])


@pytest.mark.parametrize(
    ("error", "raised", "is_retried"),
    [
        (huton.DirectoryLocked("still open"), huton.DirectoryLocked, True),
        (caused_by(OSError(errno.EADDRINUSE, "Address already in use")), huton.ConfigError, True),
        (caused_by(FileNotFoundError()), huton.ConfigError, False),
        (huton.AddressUnavailable("no such address"), huton.ConfigError, False),
        (ValueError("a bug"), huton.HutonError, False),
    ],
    ids=["directory locked", "port taken", "file missing", "address missing", "bug"],
)
def test_program_gets_the_error_of_a_failed_start(host, faults, error, raised, is_retried):
    """An exiting process may still hold the directory or the port, so those are tried until ``request_timeout``."""
    faults.at_start = [error] * 1000

    @host.run
    async def _():
        with pytest.raises(raised, match=str(error)):
            async with host.open(request_timeout=2):
                pass
        await trio.sleep(1.5)

        assert (leftovers(host), len(set(faults.attempts))) == ([], 1)
        assert len(faults.attempts) == (pytest.approx(2 / process.RETRY_DELAY_S, abs=2) if is_retried else 1)
        assert str(error) in (host.data / LOG_FILE).read_text()


def test_program_waits_for_a_start_that_takes_longer_than_a_request(host, faults):
    faults.at_start = [huton.DirectoryLocked("still open"), partial(trio.sleep, 8)]

    @host.run
    async def _():
        async with host.open(request_timeout=2) as node:
            assert await node.bucket("b").increment("n") == 1

        assert (len(faults.attempts), host.records) == (2, [])


def test_bug_in_serving_one_client_is_logged_and_ends_only_its_connection(host):
    async def fail(*_):
        raise ValueError("a bug")

    @host.run
    async def _():
        async with host.open() as node:
            with pytest.MonkeyPatch.context() as patch, connect(host) as client, suppress(ConnectionError):
                patch.setattr(process, "serve_shared_stream", fail)
                await client.send(HELLO)
                await client.recv(1)

            assert (await node.bucket("b").increment("n"), host.records) == (1, ["a client connection failed"])


@pytest.mark.parametrize("is_released", [True, False], ids=["closed", "killed"])
def test_next_process_is_ready_while_the_node_writes_its_final_backup(host, faults, is_released):
    """A program that arrives meanwhile must not wait in the backlog of the exiting process."""

    @host.run
    async def _():
        program, may_close = await start_idle(host, backup_dir=host.backups)
        await trio.sleep(1)
        owner, host.machine.latency_s = host.owner, 0.5
        async with host.open(backup_dir=host.backups) as node:
            await node.bucket("b").set("k", b"last")
        may_close.set() if is_released else program.kill()
        await trio.sleep(0.4 if is_released else IDLE_TIMEOUT_S + 0.5)

        assert (owner.is_running, SharedDirectory(host.data).connect()) == (True, None)
        assert (SOCKET_FILE in leftovers(host), HANDOVER_FILE in leftovers(host)) == (not is_released,) * 2
        async with host.open(backup_dir=host.backups) as node:
            assert await node.bucket("b").get("k") == b"last"
            assert (owner.is_running, len(faults.attempts)) == (False, 2)


def test_process_that_cannot_open_the_node_exits_after_its_last_program(host, faults):
    faults.at_start = [trio.sleep_forever]

    @host.run
    async def _():
        with trio.move_on_after(2):
            await start_idle(host)
        host.kernel.processes[1].kill()
        await trio.sleep(IDLE_TIMEOUT_S + 1)

        assert (len(faults.attempts), leftovers(host), host.records) == (1, [], [])


def test_node_removes_the_socket_for_backups_that_an_older_release_has_left(host):
    """Otherwise, that release's programs would wait for a reply."""

    @host.run
    async def _():
        host.data.mkdir()
        SharedDirectory(host.data).listen(STOPPING_FILE).close()
        async with host.open():
            assert STOPPING_FILE not in leftovers(host)


def test_processes_exit_when_the_directory_is_deleted(host):
    @host.run
    async def _():
        program, _ = await start_idle(host)
        program.suspend()
        await trio.sleep(1.5)
        shutil.rmtree(host.data)
        await trio.sleep(2)

        assert (host.nodes, host.data.exists(), len(host.records)) == ([], False, 1)


@pytest.mark.parametrize("when", ["starts", "waits"])
def test_process_does_not_open_a_directory_that_was_replaced_meanwhile(host, faults, when):
    @host.run
    async def _():
        (directory := SharedDirectory(host.data)).path.mkdir()
        owner_lock = directory.become_owner()
        directory.ensure_process(make_directory_config(host.data, {}))
        await trio.sleep(1 if when == "waits" else 0)
        shutil.rmtree(host.data)
        host.data.mkdir()
        os.close(owner_lock)
        await trio.sleep(1)

        assert (host.nodes, faults.attempts, [*host.data.iterdir()]) == ([], [], [])


def test_invalid_client_loses_only_its_own_connection(host):
    @host.run
    async def _():
        async with host.open() as node:
            with connect(host) as client, trio.fail_after(1), suppress(ConnectionError):
                await client.send(b"\xff" * 100)
                while await client.recv(1000):
                    pass
            with connect(host) as client:
                await client.send(HELLO)
            await trio.sleep(0.1)

            assert await node.bucket("b").increment("n") == 1
        assert [each.startswith("disconnecting a client") for each in host.records] == [True]


@pytest.mark.parametrize("error", [huton.AddressUnavailable("it has changed"), huton.DirectoryLocked("by another")])
def test_standby_replaces_a_node_that_stops_with_an_error_only_for_a_new_address(host, faults, error):
    @host.run
    async def _():
        program, _ = await start_idle(host)
        await trio.sleep(1.5)
        program.suspend()
        standby = standby_of(host)
        with pytest.MonkeyPatch.context() as patch:
            if isinstance(error, huton.AddressUnavailable):  # The host's exit would run ``finally`` blocks.
                patch.setattr(process, "exit_at_once", host.owner.kill)
            faults.stop_node(error)
            await trio.sleep(2)

        if isinstance(error, huton.AddressUnavailable):
            assert (host.owner, faults.attempts[1:], host.records) == (standby, [standby.pid], [])
        else:
            assert (leftovers(host), faults.attempts[1:], host.records) == ([], [], ["DirectoryLocked: by another"])


# ------------------------------------------------------------------ the standby


@pytest.mark.parametrize("fork", ["works", "fails", "is unsafe"])
def test_standby_is_replaced_and_takes_over_without_a_program(host, monkeypatch, fork):
    def fail(_):
        raise BlockingIOError

    host.can_fork = fork != "is unsafe"
    if fork == "fails":
        monkeypatch.setattr(NodeProcess, "fork", fail)

    @host.run
    async def _():
        program, may_close = await start_idle(host, take_over=True)
        await trio.sleep(1.5)
        owner, first, descriptors = host.owner, standby_of(host), len(host.owner.descriptors)
        assert first.is_forked == (fork == "works")
        first.kill()
        await trio.sleep(1.5)
        assert len(owner.descriptors) == descriptors
        program.suspend()
        (standby := standby_of(host)).terminate()
        owner.kill()
        await trio.sleep(0.1)
        assert (host.owner, standby.config.take_over) == (standby, False)
        program.resume()
        may_close.set()
        await program.ended.wait()

        assert (leftovers(host), host.records) == ([], [])


@pytest.mark.parametrize("can_fork", [True, False])
def test_hung_owner_is_killed_and_the_next_gets_twice_the_time(host, monkeypatch, can_fork):
    monkeypatch.setattr(watchdog, "INTERVAL_S", 1.5)
    monkeypatch.setattr(watchdog, "HANG_TIMEOUT_S", 4.5)
    host.can_fork = can_fork

    @host.run
    async def _():
        async with host.open(request_timeout=30) as node:
            for count in (1, 2):
                owner = host.owner
                await trio.sleep(6 / count)
                owner.suspend()
                suspended_at = host.now

                assert await node.bucket("b").increment("n") == count
                assert 4.5 * count - 1.5 <= owner.ended_at - suspended_at <= 4.5 * count


def test_owner_locks_a_deleted_standby_file_again(host):
    """A cleaner of temporary files may delete it."""

    @host.run
    async def _():
        async with host.open():
            await trio.sleep(1.5)
            (host.data / STANDBY_FILE).unlink()
            standby_of(host).kill()
            await trio.sleep(3)

            assert (standby_of(host).is_running, SharedDirectory(host.data).try_lock()) == (True, None)


@pytest.mark.parametrize("lack", ["descriptors", "processes"])
def test_owner_serves_without_a_standby_until_it_can_start_one(host, lack):
    def fail(*_, **__):
        raise OSError(f"out of {lack}")

    @host.run
    async def _():
        async with host.open() as node:
            owner = host.owner
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(*((os, "pipe") if lack == "descriptors" else (shared_directory, "Process")), fail)
                standby_of(host).kill()
                await trio.sleep(1.5)
                assert (await node.bucket("b").increment("n"), host.nodes) == (1, [owner])
            await trio.sleep(1.5)

            assert standby_of(host).is_running
            assert bool(host.records) == (lack == "processes")


def test_owner_without_a_thread_for_heartbeats_keeps_no_standby_that_would_kill_it(host, monkeypatch):
    def fail(*_, **__):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(NodeProcess, "create_thread", fail)
    host.can_fork = False

    @host.run
    async def _():
        async with host.open() as node:
            await trio.sleep(1.5)
            descriptors = len(host.owner.descriptors)
            await trio.sleep(3)

            assert (host.nodes, len(host.owner.descriptors)) == ([host.owner], descriptors)
            assert await node.bucket("b").increment("n") == 1


def test_node_stays_while_another_program_has_started_its_standby(host):
    """The owner cannot pass that standby's lock on to a successor."""

    @host.run
    async def _():
        async with host.open():
            await trio.sleep(1.5)
            owner, lock = host.owner, host.data / STANDBY_FILE
            lock.unlink()
            standby_of(host).kill()
            foreign = SharedDirectory(host.data).try_lock()
            await start_idle(host, **NEW)
            await trio.sleep(SETTLE_S + 2.5)

            assert (host.nodes, host.kernel.processes[-1].argv[1]) == ([owner], Role.SUCCESSOR)
            os.close(foreign)


def test_standby_starts_again_once_after_the_certificates_were_renewed(host, monkeypatch):
    monkeypatch.setattr(tls_reload, "POLL_INTERVAL_S", 0.5)
    reaped = []
    monkeypatch.setattr(NodeProcess, "wait", lambda child: reaped.append(child))

    @host.run
    async def _():
        async with host.open(tls=make_tls(host.root / "tls", "main")):
            first = standby_of(host)
            await trio.sleep(2)
            assert standby_of(host) is first
            make_tls(host.root / "tls", "main", "another.name")
            await trio.sleep(4)

            assert standby_of(host).pid == first.pid + 1
            assert reaped == [first], "the old standby does not remain as a zombie"


# ------------------------------------------------------------------ handovers


def test_successor_replaces_both_processes_and_stays(host, monkeypatch):
    monkeypatch.setattr(process, "SUCCESSOR_TIMEOUT_S", 2)

    @host.run
    async def _():
        async with host.open() as node:
            for count in (1, 2):
                previous = host.nodes
                await host.hand_over()
                owner = host.owner
                await trio.sleep(3)

                assert await node.bucket("b").increment("n") == count
                assert (host.nodes, any(each.is_running for each in previous)) == ([owner, standby_of(host)], False)
        assert not host.records


def test_handover_does_not_wait_for_a_backup_that_the_successor_continues(host):
    @host.run
    async def _():
        async with host.open(backup_dir=host.backups) as node:
            await trio.sleep(1)
            owner, before = host.owner, host.objects()
            await node.bucket("b").set("k", b"v")
            await host.hand_over(backup_dir=host.backups)

            assert before
            assert (host.objects(), host.owner is owner) == (before, False)


@pytest.mark.parametrize("fault", [huton.DirectoryLocked("by another"), trio.sleep_forever], ids=["fails", "hangs"])
def test_owner_reopens_the_node_if_its_successor_does_not(host, faults, monkeypatch, fault):
    monkeypatch.setattr(process, "SUCCESSOR_TIMEOUT_S", 2)
    reason = "by another" if isinstance(fault, Exception) else "exited or timed out"

    @host.run
    async def _():
        await start_idle(host)
        owner, faults.at_start = host.owner, [fault]
        async with host.open(**NEW) as node:
            for count in range(1, 9):
                assert await node.bucket("b").increment("n") == count
                await trio.sleep(0.9)

            assert [pid == owner.pid for pid in faults.attempts] == [True, False, True]
            assert host.nodes == [owner, standby_of(host)]
        assert [reason in each for each in messages(host).splitlines() if "previous code" in each] == [True]
        assert reason in host.records[-1]


def test_successor_exits_if_its_program_has_left(host, faults):
    @host.run
    async def _():
        async with host.open():
            nodes, (program, _) = host.nodes, await start_idle(host, **NEW)
            while host.nodes == nodes:  # on virtual time
                await trio.sleep(0.01)
            (successor := host.nodes[-1]).suspend()
            program.kill()
            await trio.sleep(1.5)
            successor.resume()
            await trio.sleep(1)

            assert (host.nodes, len(faults.attempts)) == (nodes, 1)


@pytest.mark.parametrize("has_sigterm", [False, True])
def test_handover_waits_for_a_view_but_without_a_limit_only_after_sigterm(host, monkeypatch, has_sigterm):
    views = []  # A real view would block the host's event loop.
    monkeypatch.setattr(LocalNode, "has_read_snapshots", property(lambda _: bool(views)))
    monkeypatch.setattr(process, "VIEWS_TIMEOUT_S", 3)
    monkeypatch.setattr(process, "DRAIN_POLL_S", 0.1)

    @host.run
    async def _():
        async with host.open():
            views.append(owner := host.owner)
            owner.terminate() if has_sigterm else await start_idle(host, **NEW)
            await trio.sleep((HEIR_DELAY_S if has_sigterm else SETTLE_S) + 2.5)
            assert (host.owner, len(host.nodes)) == (owner, 3)
            await trio.sleep(3)
            assert owner.is_running == has_sigterm
            views.clear()
            await trio.sleep(1)

            assert not owner.is_running


def test_program_learns_why_the_node_cannot_move_to_its_settings(host):
    @host.run
    async def _():
        _, may_close = await start_idle(host, **protected(host))
        async with host.open():
            may_close.set()
            await trio.sleep(RESTART_GRACE_S + 4)

        assert messages(host).count("would end the backups") == 1


def test_data_version_is_pinned_from_the_first_message_of_an_older_program(host, monkeypatch):
    """A process that takes over begins with the pin, because it does not know its programs yet."""
    pins = []
    monkeypatch.setattr(VersionHold, "pin", lambda _, ceiling: pins.append(ceiling is not None))

    @host.run
    async def _():
        async with host.open():
            assert set(pins) == {False}
            with connect(host) as older:
                await older.send(encode_client_frame(ClientHello(1, RPC_VERSION, 0, False, DATA_VERSION - 1)))
                await older.recv(1000)
                assert pins[-1]
            await trio.sleep(RESTART_GRACE_S + 2.5)
            assert not pins[-1]
        pins.clear()
        directory, config = SharedDirectory(host.data), make_directory_config(host.data, {})
        directory.launch(config, directory.try_lock(), Role.STANDBY)
        while not pins:  # on virtual time
            await trio.sleep(0.01)
        assert (pins, directory.owner_pid()) == ([True], host.owner.pid)
