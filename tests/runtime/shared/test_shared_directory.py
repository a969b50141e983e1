"""A directory's permissions control which local users can connect to a node's Unix sockets."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from huton._runtime.shared.directory import SOCKET_FILE, SharedDirectory, inspection_socket_location
from huton.errors import StorageError

pytestmark = pytest.mark.real_time


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("mode", [0o700, 0o770])
def test_socket_has_the_mode_of_the_shared_directory(tmp_path: Path, mode: int) -> None:
    """Connecting to a Unix socket requires write permission."""
    tmp_path.chmod(mode)
    with SharedDirectory(tmp_path).listen():
        assert mode_of(tmp_path / SOCKET_FILE) & 0o777 == mode


def test_inspection_socket_requires_a_private_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise another user could impersonate the node, or intercept requests."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    data = tmp_path / "data"
    data.mkdir()
    directory, name = inspection_socket_location(data)
    assert mode_of(directory.path) == 0o700
    with directory.listen(name), directory.connect(name) as connection:  # type: ignore[union-attr]  # not None here
        assert connection.fileno() > 0

    directory.path.chmod(0o755)
    with pytest.raises(StorageError, match="is not a private directory"):
        inspection_socket_location(data)
    (directory.path / name).unlink()
    directory.path.rmdir()
    directory.path.symlink_to(data)
    with pytest.raises(StorageError, match="is not a private directory"):
        inspection_socket_location(data)
