"""Run web servers as child processes, and send them requests as one user with a session."""

from __future__ import annotations

import ast
import http.client
import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any, Final

import pytest

from huton._runtime.shared.directory import OWNER_FILE
from huton.config import Address
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

ROOT: Final = Path(__file__).parents[3]
SITE: Final = ROOT / "examples/django_site"


class User:
    """An HTTP client that keeps its session cookie."""

    def __init__(self) -> None:
        self.cookies = SimpleCookie()

    def request(self, server: Address, path: str) -> tuple[http.client.HTTPResponse, bytes]:
        connection = http.client.HTTPConnection(server.host, server.port, timeout=DEADLINE_S)
        try:
            cookies = "; ".join(f"{name}={cookie.value}" for name, cookie in self.cookies.items())
            connection.request("GET", path, headers={"Cookie": cookies})
            response = connection.getresponse()
            body = response.read()
        finally:
            connection.close()
        self.cookies.load(response.headers.get("Set-Cookie", ""))
        return response, body

    def get(self, server: Address, path: str) -> Any:
        """Return the JSON of a successful response."""
        response, body = self.request(server, path)
        assert response.status == 200, (path, response.status, body[:500])
        return json.loads(body)


def start(command: str, directory: Path, log_name: str = "server.log", **variables: str) -> subprocess.Popen[bytes]:
    """Start *command* in its own process group, in *directory*. The directory gets a link to the examples."""
    if not (directory / "examples").exists():
        (directory / "examples").symlink_to(ROOT / "examples")
    program, *arguments = shlex.split(command)
    environment = {**os.environ, **long_timeout_variables(SITE, ROOT), **variables}
    with (directory / log_name).open("ab") as log:
        return subprocess.Popen(
            [sys.executable, *(() if program == "python" else ("-m", program)), *arguments],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def wait_until_serving(process: subprocess.Popen[bytes], server: Address) -> None:
    def answers() -> bool:
        assert process.poll() is None, f"the server exited with code {process.returncode}"
        return User().request(server, "/missing")[0].status == 404

    wait_until(answers, ignoring=(OSError, http.client.HTTPException))


def kill_group(group: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)


def node_pid(data_dir: Path) -> int:
    """Return the pid of the process that runs the shared node in *data_dir*."""
    return int((data_dir / OWNER_FILE).read_text())


def kill_node(data_dir: Path) -> None:
    """Kill the node process of *data_dir* and its standby, which have a process group of their own."""
    with suppress(FileNotFoundError, ProcessLookupError, ValueError):
        pid = node_pid(data_dir)
        # The node may have exited, and another process may have its pid by now.
        if any(data_dir.resolve() in fd.resolve().parents for fd in Path(f"/proc/{pid}/fd").iterdir()):
            kill_group(os.getpgid(pid))


@contextmanager
def running(command: str, directory: Path, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run *command* during the block, and check that it prints no traceback."""
    process = start(command, directory, **variables)
    try:
        yield process
        process.terminate()
        process.wait(DEADLINE_S)
        assert "Traceback" not in (directory / "server.log").read_text()
    except BaseException as error:
        error.add_note((directory / "server.log").read_text()[-4000:])
        raise
    finally:
        kill_group(process.pid)
        process.wait()
        for data_dir in directory.glob("data/*"):
            kill_node(data_dir)


LONG: Final = [pytest.mark.slow, pytest.mark.long]


def commands(program: Path) -> list[str]:
    """Return the shell commands in the module docstring of *program*."""
    return (ast.get_docstring(ast.parse(program.read_text())) or "").split("\n\n", 1)[1].splitlines()


RUNSERVER, GUNICORN, UVICORN, TEST = commands(SITE / "manage.py")
