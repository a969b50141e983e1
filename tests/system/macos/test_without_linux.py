"""The main paths work as on macOS: without ``/proc`` and Linux's names in ``os``, ``select`` and ``socket``."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

import huton
from huton._util.system import local_sockets
from huton._util.system.fsync import sync_file
from tests.system.macos.like_macos import LIKE_MACOS

EMBEDDED = """
import os, subprocess, sys
import huton, huton._lmdb.snapshots
assert not hasattr(os, "fdatasync")

def use(node, name):
    bucket = node.bucket(name)
    with bucket.watch() as watch, node.lock(name, ttl=120) as lock:
        watch.next()
        bucket.set("k", b"1", holding=lock)
        assert watch.next().changes
    node.transact(lambda transaction: transaction.bucket(name).set("k", b"2"))
    with node.view() as view:
        assert view.bucket(name).get("k") == b"2"
    assert b"".join(node.backup())

def config(name, **more):
    return huton.Config(name=name, data_dir=name, bind="127.0.0.1:0", request_timeout=120, view_age_max=120, **more)
"""

PROGRAMS = {
    "cluster": """
with huton.sync.open_node(config("a", expect=1)) as a:
    use(a, "embedded")
    with huton.sync.connect(str(a.address), request_timeout=120) as far:
        use(far, "connected")
with huton.sync.open_node(config("a")) as a:
    assert a.bucket("embedded").get("k") == b"2"
    subprocess.run([sys.executable, "-m", "huton", "status", "--data-dir", "a"], check=True)
    with huton.sync.open_node(config("b", join=[str(a.address)])) as b:
        b.wait_ready()
        assert b.bucket("connected").get("k") == b"2"
""",
    "shared": """
with huton.sync.open_node(config("a", expect=1, shared=True)) as node:
    use(node, "parent")
    if not os.fork():
        use(node, "child")
        os._exit(0)
    assert os.wait()[1] == 0
""",
}


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(sys.platform != "linux", reason="other systems have no such names to remove")
@pytest.mark.parametrize("program", PROGRAMS)
def test_main_paths(program: str, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(LIKE_MACOS)
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    command = [sys.executable, "-c", EMBEDDED + PROGRAMS[program]]

    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=240, check=False)

    assert result.returncode == 0, result.stderr


@pytest.mark.real_time
def test_a_long_socket_path_needs_no_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The link goes to the first temporary directory that is short and usable, and does not stay there."""
    (directory := tmp_path / ("long" * 30)).mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setattr(local_sockets, "SHORT_TEMPORARY_DIRECTORIES", ("/missing", "/tmp"))
    monkeypatch.setattr(Path, "exists", lambda _: False)
    path = directory / "socket"

    assert local_sockets.connect(path) is None
    with local_sockets.listen(path, lambda _: None) as listening, local_sockets.connect(path) as connection:
        assert (list(directory.iterdir()), connection.send(b"x")) == ([path], 1)
        assert not os.path.lexists(Path(listening.getsockname()).parents[1])

        monkeypatch.setattr(local_sockets, "SHORT_TEMPORARY_DIRECTORIES", ())
        with pytest.raises(OSError, match="set TMPDIR to a short, writable directory"):
            local_sockets.connect(path)


def test_only_one_module_syncs() -> None:
    package = Path(huton.__file__).parent
    calls = ("os.fsync(", "os.fdatasync(")
    found = [path for path in package.rglob("*.py") if any(call in path.read_text() for call in calls)]

    # The simulation of real nodes calls its own replacement for the system call.
    assert sorted(found) == [package / "_util/system/fsync.py", package / "testing/real_nodes/host.py"]


@pytest.mark.parametrize(("code", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_full_sync_falls_back_only_if_unsupported(code: int, falls_back: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second sync after an I/O error could report success for lost data."""

    def fail(fd: int, command: int) -> None:
        raise OSError(code, os.strerror(code))

    synced: list[int] = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)

    if falls_back:
        sync_file(7)
    else:
        with pytest.raises(OSError, match=os.strerror(code)):
            sync_file(7)
    assert synced == [7] * falls_back
