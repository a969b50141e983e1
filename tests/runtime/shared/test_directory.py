"""The locks and files of a shared directory, and how it starts node processes."""

from __future__ import annotations

import errno
import io
import os
import stat
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from huton._runtime.shared import directory as shared_directory
from huton._runtime.shared import node_log
from huton._runtime.shared.config import decode_settings
from huton._runtime.shared.directory import (
    AGENT_FILE,
    FINGERPRINT_VARIABLE,
    HANDOVER_FILE,
    HEIR_VARIABLE,
    LAUNCHES_MAX,
    LOG_FILE,
    OWNER_FILE,
    SAVED_FILE,
    SOCKET_FILE,
    STANDBY_FILE,
    SUCCESSOR_FILE,
    Role,
    SharedDirectory,
)
from huton._util.system.processes import DAEMONIZE_CODE
from huton.config import make_directory_config
from huton.errors import DirectoryLocked, StorageError

pytestmark = pytest.mark.real_time

CONFIG = make_directory_config("link-to-data", {"take_over": True})


class Input(io.BytesIO):
    """The standard input of a process, which reads to its end."""

    def close(self) -> None:
        if not self.closed:
            self.received = self.getvalue()
        super().close()


@pytest.fixture
def directory(tmp_path: Path) -> SharedDirectory:
    tmp_path.chmod(0o770)
    return SharedDirectory(tmp_path, "installation")


@pytest.fixture
def launched(monkeypatch: pytest.MonkeyPatch) -> list[SimpleNamespace]:
    """Record each process instead of starting it, as if it exited at once."""
    processes = []

    def start(command, kind, **options):
        processes.append(SimpleNamespace(**options | {"command": command, "kind": kind, "stdin": Input()}))
        return processes[-1]

    monkeypatch.setattr(shared_directory, "Process", start)
    monkeypatch.setattr(shared_directory, "reap_launched", lambda process: setattr(process, "is_reaped", True))
    return processes


def open_descriptors() -> set[str]:
    return {path.name for path in Path("/dev/fd").iterdir()}


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_only_one_standby_and_one_successor_start_at_a_time(directory: SharedDirectory, launched) -> None:
    starts = {
        STANDBY_FILE: lambda: directory.ensure_process(CONFIG),
        SUCCESSOR_FILE: lambda: directory.launch_successor(CONFIG),
    }
    before = open_descriptors()
    for name, start in starts.items():
        lock = directory.try_lock(name)
        assert start() is False
        os.close(lock)
        assert start() is start() is True

    assert [each.is_reaped for each in launched] == [True] * 4
    assert open_descriptors() <= before


def test_client_gives_up_after_several_launches_without_a_connection(directory: SharedDirectory, launched) -> None:
    for round_number in (1, 2):
        for _ in range(LAUNCHES_MAX):
            directory.ensure_process(CONFIG)
        with directory.listen(HANDOVER_FILE):
            directory.connect(HANDOVER_FILE).close()
        with pytest.raises(StorageError, match="keeps exiting at startup"):
            directory.ensure_process(CONFIG)
        assert len(launched) == round_number * LAUNCHES_MAX
        with directory.listen():
            directory.connect().close()


@pytest.mark.parametrize("is_agent", [False, True])
def test_client_reaps_a_node_process_but_no_agent(directory: SharedDirectory, monkeypatch, is_agent: bool) -> None:
    """The first process of a container inherits the node process. An agent's parent waits for it."""
    monkeypatch.setattr(shared_directory, "reap_peer", (reaped := []).append)
    if is_agent:
        (directory.path / AGENT_FILE).touch()
    with directory.listen(), directory.connect() as connection:
        assert reaped == ([] if is_agent else [connection])


@pytest.mark.parametrize("role", Role)
def test_only_the_first_process_takes_over_and_only_a_standby_is_no_daemon(directory, launched, role: Role) -> None:
    is_standby = role is Role.STANDBY
    directory.launch(CONFIG, 7, role, (8, 30.0) if is_standby else None)

    (process,) = launched
    config, lock = decode_settings(process.stdin.received)
    code, *arguments = process.command[3:]
    assert (config.data_dir, config.take_over, lock) == (directory.path, role is Role.FIRST, 7)
    assert arguments == [role, "installation", *(["8", str(os.getpid()), "30.0"] if is_standby else [])]
    assert process.handles == ([7, 8] if is_standby else [7])
    assert (process.kind == "daemon") == (DAEMONIZE_CODE in code) == (not is_standby)
    assert (FINGERPRINT_VARIABLE in process.env, HEIR_VARIABLE in process.env) == (not is_standby, False)


def test_successor_learns_of_its_heir(directory: SharedDirectory, launched) -> None:
    directory.launch_successor(CONFIG, 2.5)

    assert launched[0].env[HEIR_VARIABLE] == f"{os.getpid()} 2.5"


def test_process_finds_the_programs_modules_although_its_directory_is_gone(directory, launched, monkeypatch) -> None:
    (release := directory.path / "release").mkdir()
    with monkeypatch.context() as patch:
        patch.chdir(release)
        patch.setattr(sys, "path", ["lib", "/site-packages"])
        config = make_directory_config(directory.path, {})
        directory.ensure_process(config)
        release.rmdir()
        directory.ensure_process(config)

    assert [each.env["PYTHONPATH"] for each in launched] == [f"{release}/lib:/site-packages", "/site-packages"]


def test_full_log_is_rotated_before_a_process_starts(directory: SharedDirectory, launched, monkeypatch) -> None:
    """A process that fails in its imports writes to the log, but never rotates it."""
    monkeypatch.setattr(node_log, "LOG_BYTES_MAX", 10)
    (directory.path / LOG_FILE).write_text("Traceback\n" * 2)
    directory.ensure_process(CONFIG)

    assert (directory.path / f"{LOG_FILE}.1").read_text() == "Traceback\n" * 2


@pytest.mark.parametrize(
    ("error", "module", "raised"),
    [
        (OSError(errno.ENOMEM, "Cannot allocate memory"), "unrelated", "Cannot allocate memory"),
        (TypeError("child watchers are only available on the default loop"), "gevent.monkey", "gevent"),
        (TypeError("a bug"), "unrelated", None),
    ],
)
def test_process_that_cannot_start_is_explained(directory, monkeypatch, error, module, raised) -> None:
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(shared_directory, "Process", fail)
    monkeypatch.setitem(sys.modules, module, SimpleNamespace())
    before = open_descriptors()
    with pytest.raises(StorageError if raised else TypeError, match=raised):
        directory.ensure_process(CONFIG)

    assert open_descriptors() <= before


def test_bundled_program_is_told_to_run_the_node_itself(directory: SharedDirectory, launched, monkeypatch) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(StorageError, match="shared=False"):
        directory.ensure_process(CONFIG)

    assert not launched


@pytest.mark.parametrize("name", [LOG_FILE, STANDBY_FILE])
@pytest.mark.parametrize("is_protected", [False, True])
def test_unusable_file_is_named(directory: SharedDirectory, launched, monkeypatch, name, is_protected) -> None:
    monkeypatch.setattr(shared_directory, "is_write_protected", lambda _: is_protected)
    (directory.path / name).mkdir()
    advice = ";.*read_only=True" if is_protected and name == STANDBY_FILE else ""
    with pytest.raises(StorageError, match=f"^{directory.path / name}: Is a directory{advice}$"):
        directory.ensure_process(CONFIG)

    assert not launched


def test_missing_socket_is_no_error_but_an_unusable_one_is(directory: SharedDirectory) -> None:
    assert directory.connect() is None
    (directory.path / SOCKET_FILE).symlink_to(SOCKET_FILE)
    with pytest.raises(StorageError, match=f"^{directory.path / SOCKET_FILE}: Too many levels"):
        directory.connect()


@pytest.mark.parametrize("is_agent", [False, True])
def test_new_directory_is_private(tmp_path: Path, launched, is_agent: bool) -> None:
    directory = SharedDirectory(tmp_path / "new" / "data")
    directory.claim_for_agent(shared=True) if is_agent else directory.ensure_process(CONFIG)

    assert mode_of(directory.path) == 0o700


def test_all_files_of_a_group_directory_are_open_to_the_group(directory: SharedDirectory, launched) -> None:
    directory.ensure_process(CONFIG)
    directory.claim_for_agent(shared=True)
    directory.record_saving(saves_each_write=True)
    directory.listen().close()

    names = [STANDBY_FILE, LOG_FILE, OWNER_FILE, AGENT_FILE, SAVED_FILE, SOCKET_FILE]
    assert [name for name in names if mode_of(directory.path / name) & 0o060 != 0o060] == []


@pytest.mark.parametrize("allows_sticky_bit", [True, False], ids=["Linux", "BSD"])
def test_socket_has_the_sticky_bit_if_the_system_allows_it(tmp_path: Path, monkeypatch, allows_sticky_bit) -> None:
    def set_mode(path: Path, mode: int) -> None:
        if mode & stat.S_ISVTX and not allows_sticky_bit:
            raise OSError("Inappropriate file type or format")
        modes.append(mode)

    modes = []
    tmp_path.chmod(0o2750)
    monkeypatch.setattr(shared_directory, "set_mode", set_mode)
    SharedDirectory(tmp_path).listen().close()

    assert modes == [0o1750 if allows_sticky_bit else 0o750]


def test_agent_marks_the_directory_until_it_stops_sharing_it(directory: SharedDirectory) -> None:
    (directory.path / OWNER_FILE).write_text("99999999999\n")
    directory.claim_for_agent(shared=True)
    assert (directory.is_agent_owned, directory.owner_pid()) == (True, os.getpid())
    with pytest.raises(DirectoryLocked, match=f"^process {os.getpid()}, "):
        directory.claim_for_agent(shared=True)

    for _ in range(2):
        directory.claim_for_agent(shared=False)
        assert not directory.is_agent_owned


def test_owner_is_unknown_until_it_has_written_its_id(directory: SharedDirectory) -> None:
    assert directory.owner_pid() is None
    (directory.path / OWNER_FILE).touch()

    assert (directory.owner_pid(), directory.describe_owner().startswith("the process that")) == (None, True)


def test_owner_replaces_the_confirmation_for_older_programs(directory: SharedDirectory) -> None:
    (directory.path / SAVED_FILE).write_text("1\n")
    directory.record_saving(saves_each_write=True)
    SharedDirectory(directory.path / "gone").record_saving(saves_each_write=True)

    assert int((directory.path / SAVED_FILE).read_text()) == os.getpid()
    directory.record_saving(saves_each_write=False)
    assert not (directory.path / SAVED_FILE).exists()


def test_lock_on_a_deleted_or_replaced_file_is_no_standby_lock(directory: SharedDirectory) -> None:
    lock = directory.try_lock()
    assert directory.is_standby_lock(lock)
    (directory.path / STANDBY_FILE).unlink()
    assert not directory.is_standby_lock(lock)
    (directory.path / STANDBY_FILE).touch()
    assert not directory.is_standby_lock(lock)
    os.close(lock)
