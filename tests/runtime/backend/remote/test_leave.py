"""How long a program that closes a shared directory waits for the node's process."""

from __future__ import annotations

from math import inf

import pytest
import trio

from huton._runtime.backend.remote.leave import RELEASE_TIMEOUT_S, release_directory
from huton._runtime.shared.directory import RELEASE_FILE
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton.config import make_directory_config
from tests.runtime.backend.remote.scripted_owner import ScriptedDirectory

LONG_S = RELEASE_TIMEOUT_S + FINAL_BACKUP_TIMEOUT_S


@pytest.mark.parametrize(
    ("settings", "running", "exit_s", "waited_s"),
    [
        ({}, {}, 2, 2),
        ({}, {}, inf, RELEASE_TIMEOUT_S),
        ({"backup_dir": "/backups"}, {}, inf, LONG_S),
        ({"backup_url": "s3://bucket"}, {}, inf, LONG_S),
        ({}, {"backup_dir": '"/backups"'}, inf, LONG_S),
    ],
)
def test_last_program_waits_for_the_exit_and_longer_for_a_backup(tmp_path, settings, running, exit_s, waited_s) -> None:
    directory = ScriptedDirectory(tmp_path)

    async def exit_later(_: object) -> None:
        await trio.sleep(exit_s)

    async def leave() -> float:
        directory.serve(RELEASE_FILE, exit_later)
        with trio.CancelScope(deadline=0):  # A cancelled program closes in the same way.
            await release_directory(make_directory_config(tmp_path, settings), running)
        return trio.current_time()

    assert directory.run(leave) == waited_s


def test_unusable_socket_is_no_error(tmp_path) -> None:
    (tmp_path / RELEASE_FILE).symlink_to(RELEASE_FILE)

    assert trio.run(release_directory, make_directory_config(tmp_path, {})) is None
