"""``huton backup`` against a real agent."""

from __future__ import annotations

import gzip
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from huton.cli.client.http_client import KeyValuePair
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A single-node agent process with 1,000 keys."""
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        child.client.set_many("b", [KeyValuePair(b"%05d" % number, bytes(100)) for number in range(1_000)])
        yield child


def run_huton(agent: Agent, *arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return huton(*arguments, stdin=stdin, environment={"HUTON_HTTP": str(agent.http)})


@pytest.mark.slow
def test_backup_replaces_file_only_when_complete(agent: Agent, tmp_path: Path) -> None:
    """The new file has mode 0600, and a symlink to it is preserved."""
    file, link = tmp_path / "old", tmp_path / "link"
    file.write_bytes(b"old")
    link.symlink_to(file)

    unreachable = huton("backup", str(link), environment={"HUTON_HTTP": "127.0.0.1:1"})
    assert (unreachable.returncode, file.read_bytes()) == (3, b"old")

    done = run_huton(agent, "backup", str(link))
    assert done.stdout.startswith(b"1,000 keys at revision 1, written 2"), done.stderr
    assert done.stdout == run_huton(agent, "backup", "--verify", str(file)).stdout
    assert link.is_symlink()
    assert file.stat().st_mode & 0o777 == 0o600
    assert {each.name for each in tmp_path.iterdir()} == {"link", "old"}


@pytest.mark.slow
def test_backup_and_verify_work_through_pipes(agent: Agent) -> None:
    """A backup can be written to standard output and verified from standard input."""
    backup = run_huton(agent, "backup", "--local", "-")
    assert backup.stderr == b""
    assert run_huton(agent, "backup", "--verify", "-", stdin=backup.stdout).stdout.startswith(b"1,000 keys")
    assert run_huton(agent, "backup", "/dev/null").stdout == b"written to /dev/null\n"

    cut = run_huton(agent, "backup", "--verify", "-", stdin=backup.stdout[:-9])
    assert (cut.returncode, cut.stdout) == (2, b"")
    assert f"truncated at byte {len(backup.stdout) - 9}".encode() in cut.stderr


@pytest.mark.slow
def test_unwritable_target_exits_with_code_2(agent: Agent, tmp_path: Path) -> None:
    """The message names the file and the reason."""
    done = run_huton(agent, "backup", str(tmp_path / "nowhere" / "file"))
    assert done.returncode == 2
    assert b"nowhere/file: No such file or directory" in done.stderr
    full = run_huton(agent, "backup", "/dev/full")
    assert (full.returncode, full.stderr) == (2, b"Error: cannot write /dev/full: No space left on device\n")


@pytest.mark.slow
def test_backup_to_dev_stdout_or_stderr_is_valid(agent: Agent) -> None:
    """The stream contains only the backup, with no summary line."""
    for name in ("/dev/stdout", "/dev/stderr"):
        done = run_huton(agent, "backup", name)
        data = done.stdout if name == "/dev/stdout" else done.stderr
        assert run_huton(agent, "backup", "--verify", "-", stdin=gzip.compress(data)).stdout.startswith(b"1,000 keys")


@contextmanager
def running_backup(target: str, response: bytes) -> Iterator[tuple[subprocess.Popen[bytes], socket.socket]]:
    """Run ``huton backup`` against a server that sends *response* and keeps the connection open."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE_S)
        command = [sys.executable, "-m", "huton", "backup", target, f"--address=127.0.0.1:{server.getsockname()[1]}"]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        with process, server.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(response)
            yield process, connection


@pytest.mark.slow
def test_sigterm_leaves_no_partial_file(tmp_path: Path) -> None:
    with running_backup(str(tmp_path / "night"), b"HTTP/1.1 200 OK\r\n\r\nhuton-backup 1\n") as (process, _):
        wait_until(lambda: any(tmp_path.iterdir()))
        process.terminate()
        assert b"SIGTERM" in process.communicate(timeout=DEADLINE_S)[1]

    assert process.returncode == -signal.SIGTERM
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("to_file", [True, False])
@pytest.mark.parametrize("chunked", [True, False])
def test_truncated_transfer_is_reported(agent: Agent, tmp_path: Path, to_file: bool, chunked: bool) -> None:
    """Truncation is detected even if the response looks complete, as it can behind a proxy."""
    part = b"".join(agent.client.backup())[:-9]
    body = b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" % (len(part), part) if chunked else b"\r\n" + part
    with running_backup(str(tmp_path / "night") if to_file else "-", b"HTTP/1.1 200 OK\r\n" + body) as (
        process,
        connection,
    ):
        connection.shutdown(socket.SHUT_WR)
        assert (b"interrupted" if chunked else b"at byte") in process.communicate(timeout=DEADLINE_S)[1]

    assert process.returncode == (3 if chunked else 2)
    assert list(tmp_path.iterdir()) == []
