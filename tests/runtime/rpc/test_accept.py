"""Listening sockets survive failed ``accept`` calls and cleaners of temporary files."""

from __future__ import annotations

import errno
import os
import resource
import socket
import stat
import sys
from contextlib import closing
from pathlib import Path

import pytest

import huton
from huton._runtime.shared.directory import LOG_FILE, SOCKET_FILE, SharedDirectory, inspection_socket_location
from huton.cli.client.local_node import LocalNodeClient
from tests.support.shared_nodes import make_config, owner_pid
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.mark.parametrize("code", [errno.EMFILE, errno.EINVAL, errno.EBADF])
def test_a_node_survives_a_failed_accept(
    code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """This covers both its TCP port and its Unix socket."""
    real, failed = socket.socket._accept, set()

    def accept(listening: socket.socket) -> object:
        if listening.family not in failed:
            failed.add(listening.family)
            raise OSError(code, os.strerror(code))
        return real(listening)

    monkeypatch.setattr(socket.socket, "_accept", accept)
    with huton.sync.open_node(make_config(tmp_path, shared=False)) as node:
        directory, name = inspection_socket_location(tmp_path)
        wait_until((directory.path / name).exists)
        with huton.sync.connect(str(node.address), request_timeout=DEADLINE_S) as far:
            far.bucket("b").set("k", b"1")
        assert LocalNodeClient(tmp_path, timeout=DEADLINE_S).get("b", b"k") == b"1"

    assert failed == {socket.AF_INET, socket.AF_UNIX}
    assert os.strerror(code) in caplog.text


@linux_only
def test_the_shared_process_survives_without_file_descriptors(tmp_path: Path) -> None:
    with huton.sync.open_node(make_config(tmp_path)) as node:
        node.wait_ready()
        owner = owner_pid(tmp_path)
        limits = resource.prlimit(owner, resource.RLIMIT_NOFILE)
        resource.prlimit(owner, resource.RLIMIT_NOFILE, (3, limits[1]))
        connection = SharedDirectory(tmp_path).connect()
        assert connection is not None
        with closing(connection):
            wait_until(lambda: os.strerror(errno.EMFILE) in (tmp_path / LOG_FILE).read_text())
        resource.prlimit(owner, resource.RLIMIT_NOFILE, limits)

        with huton.sync.open_node(make_config(tmp_path)) as other:
            other.bucket("b").set("k", b"1")
        assert owner_pid(tmp_path) == owner
        assert (tmp_path / SOCKET_FILE).stat().st_mode & stat.S_ISVTX


@linux_only
def test_the_socket_in_tmp_is_sticky(tmp_path: Path) -> None:
    """systemd-tmpfiles does not remove files with that bit."""
    with huton.sync.open_node(make_config(tmp_path, shared=False)):
        directory, name = inspection_socket_location(tmp_path)
        wait_until((directory.path / name).exists)

        assert (directory.path / name).stat().st_mode & stat.S_ISVTX
