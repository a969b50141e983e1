"""What a program that closes a shared directory waits for, starts and reports, for each behavior of the node."""

from __future__ import annotations

from contextlib import suppress
from math import inf

import attrs
import pytest
import trio

from huton._runtime.backend.remote.leave import RELEASE_TIMEOUT_S, leave_directory
from huton._runtime.shared.deployments import ON_START
from huton._runtime.shared.directory import (
    AGENT_FILE,
    CLOSING_PREFACE,
    LOG_FILE,
    OWNER_FILE,
    RELEASE_FILE,
    SAVED_FILE,
    SOCKET_FILE,
    STOPPING_FILE,
)
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton.config import make_directory_config
from huton.errors import StorageError
from tests.runtime.backend.remote.scripted_owner import ScriptedDirectory

PLAIN, BACKUPS, RESTORE = {}, {"backup_dir": "/backups"}, {"backup_dir": "/backups", "restore": "/backups"}
RESTORING_NODE = {"backup_dir": '"/backups"', "restore": ON_START}
LONG_S = RELEASE_TIMEOUT_S + FINAL_BACKUP_TIMEOUT_S


@attrs.frozen
class Outcome:
    """The reasons in the error and in the log, the whole seconds waited, and the number of processes started."""

    raised: str = ""
    logged: str = ""
    seconds: int = 0
    launches: int = 0


class Program:
    """A program that leaves a directory whose last owner was the process 7."""

    def __init__(self, path, caplog) -> None:
        self.directory, self.path, self.releases, self._caplog = ScriptedDirectory(path), path, 0, caplog
        (path / OWNER_FILE).write_text("7\n")

    def serve_releases(self, *replies: bytes, after_s: float = 0) -> None:
        """The last of the *replies* is repeated."""

        async def reply(stream: trio.SocketStream) -> None:
            self.releases += 1
            await trio.sleep(after_s)
            await stream.send_all(replies[min(self.releases, len(replies)) - 1])

        self.directory.serve(RELEASE_FILE, reply)

    def serve_backups(self, reply: bytes) -> None:
        """Send *reply* in two parts, a second apart. As in a real node, the connection then stays open."""

        async def back_up(stream: trio.SocketStream) -> None:
            with suppress(trio.BrokenResourceError):
                if await stream.receive_some() == CLOSING_PREFACE:
                    await stream.send_all(reply[:-1])
                    await trio.sleep(1)
                    await stream.send_all(reply[-1:])
                    await stream.receive_some()

        self.directory.serve(STOPPING_FILE, back_up)

    def crash(self) -> None:
        """Leave the socket of a node with restore on start behind."""
        self.directory.listen(STOPPING_FILE).close()

    def leave(self, settings, prepare=lambda: None, running=None, **options) -> Outcome:
        config = make_directory_config(self.path, settings)

        async def leave() -> Outcome:
            prepare()
            raised = ""
            try:
                with trio.CancelScope(deadline=0):  # A cancelled program closes in the same way.
                    flags = {"release": True, "flush": True, "confirm": True} | options
                    await leave_directory(config, self.directory, running or {}, **flags)
            except StorageError as error:
                raised = str(error)
            texts = (self._shorten(text) for text in (raised, "\n".join(self._caplog.messages)))
            return Outcome(*texts, int(trio.current_time()), len(self.directory.launches))

        return self.directory.run(leave)

    def _shorten(self, text: str) -> str:
        keywords = ("has not finished", "is gone", "without restore on start", LOG_FILE)
        return next((each for each in keywords if each in text), text.rpartition(": ")[2])


@pytest.fixture
def program(tmp_path, caplog) -> Program:
    return Program(tmp_path, caplog)


@pytest.mark.parametrize(
    ("settings", "running", "reply", "after_s", "outcome"),
    [
        (PLAIN, {}, b"", 2, Outcome(seconds=2)),
        (PLAIN, {}, b"", inf, Outcome(seconds=RELEASE_TIMEOUT_S)),
        (BACKUPS, {}, b"", inf, Outcome(seconds=LONG_S)),
        ({"backup_url": "s3://bucket"}, {}, b"", inf, Outcome(seconds=LONG_S)),
        (PLAIN, RESTORING_NODE, b"", inf, Outcome("", "has not finished", LONG_S)),
        (RESTORE, {}, b"", inf, Outcome("has not finished", "has not finished", LONG_S)),
        (RESTORE, {}, b"disk full", 0, Outcome("disk full")),
        (BACKUPS, RESTORING_NODE, b"disk full", 0, Outcome()),
    ],
)
def test_last_program_waits_for_the_exit_and_fails_only_with_restore_on_start(
    program: Program, settings, running, reply, after_s, outcome
) -> None:
    def prepare() -> None:
        program.serve_releases(reply, after_s=after_s)

    assert program.leave(settings, prepare, running, flush=bool(reply)) == outcome


@pytest.mark.parametrize(
    ("reply", "releases", "outcome", "count"),
    [
        (b"\n", [b""], Outcome(seconds=1), 1),
        (b"disk full\n", [b""], Outcome("", "disk full", 1), 2),
        (b"disk full\n", [b"", b"it exits"], Outcome("disk full", "disk full", 1), 2),
        (b"disk full\n", [], Outcome("", "disk full", 1), 0),
    ],
)
def test_failed_backup_is_raised_only_if_no_node_continues(program: Program, reply, releases, outcome, count) -> None:
    def prepare() -> None:
        program.serve_releases(*releases)
        program.serve_backups(reply)

    assert (program.leave(RESTORE, prepare, release=bool(releases)), program.releases) == (outcome, count)


@pytest.mark.parametrize("has_socket", [True, False], ids=["crash", "exit without a confirmation"])
@pytest.mark.parametrize(
    ("release", "outcome"), [(b"", Outcome("", "", 1, 1)), (b"it exits", Outcome(LOG_FILE, LOG_FILE, 1, 1))]
)
def test_program_starts_a_node_for_the_backup_and_releases_it(program: Program, has_socket, release, outcome) -> None:
    def start() -> bool:
        program.serve_releases(release)
        program.serve_backups(b"\n")
        return True

    program.directory.on_launch = start
    (program.path / SAVED_FILE).write_text("6\n")
    if has_socket:
        program.crash()

    assert (program.leave(RESTORE, confirm=not has_socket), program.releases) == (outcome, 1)


def test_program_tries_again_if_its_node_has_exited_without_a_confirmation(program: Program) -> None:
    def start() -> bool:
        (program.path / STOPPING_FILE).unlink(missing_ok=True)
        if len(program.directory.launches) == 2:
            program.serve_backups(b"\n")
        return True

    program.directory.on_launch = start
    program.crash()

    assert program.leave(RESTORE, confirm=False) == Outcome(seconds=1, launches=2)


@pytest.mark.parametrize("saved", [7, 8], ids=["first owner", "next owner"])
def test_confirmation_of_an_owner_ends_the_wait(program: Program, saved: int) -> None:
    """A program without restore on start cannot start a node for the backup, so it waits for the standby."""

    async def confirm() -> None:
        await trio.sleep(2)
        (program.path / OWNER_FILE).write_text("8\n")
        (program.path / SAVED_FILE).write_text(f"{saved}\n")

    program.crash()

    assert program.leave(PLAIN, lambda: program.directory.nursery.start_soon(confirm)) == Outcome(seconds=2)


def test_program_that_has_nothing_to_lose_starts_no_node(program: Program) -> None:
    assert program.leave(RESTORE, confirm=False) == program.leave(RESTORE, flush=False) == Outcome()
    (program.path / AGENT_FILE).touch()
    assert program.leave(RESTORE) == Outcome()


@pytest.mark.parametrize(("settings", "logged"), [(RESTORE, "without restore on start"), (PLAIN, "")])
def test_program_is_warned_if_the_node_continues_without_its_restore(program: Program, settings, logged) -> None:
    with program.directory.listen(SOCKET_FILE):
        assert program.leave(settings, confirm=bool(settings)) == Outcome(logged=logged)


def test_deleted_directory_is_not_created_again(program: Program) -> None:
    (program.path / OWNER_FILE).unlink()

    assert program.leave(RESTORE) == Outcome(raised="is gone", logged="is gone")


@pytest.mark.parametrize("error", [StorageError("no python"), OSError("no python")])
def test_failure_to_start_a_node_is_raised(program: Program, error: Exception) -> None:
    def fail() -> bool:
        raise error

    program.directory.on_launch = fail

    assert program.leave(RESTORE) == Outcome("no python", "no python", launches=1)


def test_unusable_socket_matters_only_for_a_backup(program: Program) -> None:
    (program.path / RELEASE_FILE).symlink_to(RELEASE_FILE)

    assert program.leave(RESTORE, flush=False) == Outcome()
    assert program.leave(RESTORE).raised.startswith("Too many levels")
