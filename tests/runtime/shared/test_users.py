"""One data directory and several users: root, a service, and members of a group."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import huton
from huton._lmdb.permissions import inherit_access_recursively
from huton._runtime.shared.directory import inspection_socket_location
from tests.support.shared_nodes import make_config, owner_pid
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users"), pytest.mark.real_time]

SERVICE, OTHER, GROUP = 61001, 61002, 61003

INCREMENT = """
import sys, huton
config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, shared=True, request_timeout=120)
with huton.sync.open_node(config) as node:
    print(node.bucket("0").increment("n"), flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def path(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """An empty data directory owned by the service user, inside a temporary directory that other users can access."""
    root = Path(tempfile.mkdtemp())
    root.chmod(0o1777)
    monkeypatch.setenv("TMPDIR", str(root))
    monkeypatch.setattr(tempfile, "tempdir", str(root))
    (root / "data").mkdir(mode=0o700)
    os.chown(root / "data", SERVICE, GROUP)
    yield root / "data"
    shutil.rmtree(root, ignore_errors=True)


def start_as(user: int, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd="/",
        user=user,
        group=user,
        extra_groups=[GROUP],
    )


def run_as(user: int, *arguments: str) -> str:
    with start_as(user, *arguments) as process:
        return process.communicate(timeout=DEADLINE_S)[0].strip()


def foreign_files(path: Path) -> list[Path]:
    return [found for found in (path, *path.rglob("*")) if found.lstat().st_uid != SERVICE]


@pytest.mark.parametrize("shared", [False, True])
def test_files_created_by_root_belong_to_the_service_user(path: Path, shared: bool) -> None:
    with huton.sync.open_node(make_config(path, shared=shared)) as node:
        node.bucket("b").set("k", b"1")
        runtime_dir, name = inspection_socket_location(path)
        wait_until((runtime_dir.path / name).exists)

        assert foreign_files(path) == foreign_files(runtime_dir.path) == []
    assert foreign_files(path) == []


@pytest.mark.slow
@pytest.mark.parametrize("log_interval", [None, 1])
def test_backups_of_root_belong_to_the_owner_of_their_directory(path: Path, log_interval: int | None) -> None:
    settings = {"restore": path, "backup_dir": path, "backup_log_interval": log_interval, "request_timeout": DEADLINE_S}
    with huton.sync.open(path.parent / "node", shared=False, **settings) as node:
        node.bucket("b").set("k", b"1")

    assert any(path.iterdir())
    assert foreign_files(path) == []


def test_root_repairs_file_ownership_left_by_an_older_version(path: Path) -> None:
    os.chown(path, 0, 0)
    with huton.sync.open_node(make_config(path, shared=False)) as node:
        node.bucket("b").set("k", b"1")
    os.chown(path, SERVICE, GROUP)
    (path / "notes").touch()

    with huton.sync.open_node(make_config(path, shared=False)):
        assert foreign_files(path) == [path / "notes"]


def test_ownership_repair_does_not_follow_links(path: Path) -> None:
    outside = path.parent / "outside"
    outside.mkdir()
    (outside / "file").touch()
    (path / "symbolic").symlink_to(outside)
    (path / "hard").hardlink_to(outside / "file")

    inherit_access_recursively(path)

    assert (outside.stat().st_uid, (outside / "file").stat().st_uid) == (0, 0)


def test_a_directory_that_is_not_shared_stays_private(path: Path) -> None:
    path.chmod(0o777)
    with huton.sync.open_node(make_config(path, shared=False)) as node:
        node.bucket("b").set("k", b"1")

    assert [(path / name).stat().st_mode & 0o077 for name in ("log", "state.0", "snapshots")] == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, OTHER])
def test_members_of_the_group_connect_and_take_over(path: Path, first: int) -> None:
    try:
        if run_as(SERVICE, "-c", "import huton._server.shared.process; print('ok')") != "ok":
            pytest.skip("other users cannot import huton")
    except PermissionError:
        pytest.skip("other users cannot run this Python")
    path.chmod(0o770)

    with start_as(first, "-c", INCREMENT, str(path)) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "1\n"
        assert run_as(SERVICE, "-c", INCREMENT, str(path)) == "2"
        assert run_as(SERVICE, "-m", "huton", "get", "n", "--data-dir", str(path)) == "2"
    os.killpg(os.getpgid(owner_pid(path)), signal.SIGKILL)

    assert run_as(SERVICE, "-c", INCREMENT, str(path)) == "3"
    assert run_as(OTHER, "-c", INCREMENT, str(path)) == "4"
