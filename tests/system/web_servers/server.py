"""A web server whose workers share a data directory, and clients that increment counters through it."""

from __future__ import annotations

import http.client
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from huton._runtime.shared.directory import LOG_FILE, OWNER_FILE
from huton._util.system.locks import open_lock, try_lock
from huton.cli.agent_process import free_addresses
from huton.config import Address
from tests.support.waiting import DEADLINE_S, wait_until

ROOT: Final = Path(__file__).parents[3]

SERVERS: Final = {
    "gunicorn": "gunicorn --workers 4 --bind {bind} {timeouts} tests.system.web_servers.wsgi:app",
    "gunicorn --preload": "gunicorn --preload --workers 4 --bind {bind} {timeouts} tests.system.web_servers.wsgi:app",
    "uvicorn": (
        "uvicorn --workers 4 --host {bind.host} --port {bind.port} --log-level warning"
        " tests.system.web_servers.asgi:app"
    ),
}


class Server:
    """A running web server and its shared data directory."""

    def __init__(self, process: subprocess.Popen[bytes], bind: Address, path: Path) -> None:
        self.process = process
        self.bind = bind
        self.path = path

    def owner(self) -> int:
        """Return the pid of the process that runs the shared node."""
        return int((self.path / OWNER_FILE).read_text())

    def workers(self) -> list[int]:
        """Return the pids of the web workers."""
        number = self.process.pid
        children = map(int, Path(f"/proc/{number}/task/{number}/children").read_text().split())
        # uvicorn also starts multiprocessing's resource tracker, which is not a worker.
        return [child for child in children if b"resource_tracker" not in Path(f"/proc/{child}/cmdline").read_bytes()]


@contextmanager
def serving(kind: str, directory: Path) -> Iterator[Server]:
    """Run a server of this *kind* during the block, then check that all its processes exit."""
    (bind,) = free_addresses(1)
    path = directory / "one"
    timeouts = f"--timeout {DEADLINE_S} --graceful-timeout {DEADLINE_S}"
    command = [
        str(Path(sys.executable).parent / word) if number == 0 else word
        for number, word in enumerate(SERVERS[kind].format(bind=bind, timeouts=timeouts).split())
    ]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "SHARED": str(path)}
    log = directory / "server.log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=output, stderr=output)
    server = Server(process, bind, path)
    try:
        wait_until(lambda: process.poll() is not None or Client(server, "first").count(), log.read_text)
        assert process.poll() is None, log.read_text()
        yield server
        process.terminate()
        process.wait(DEADLINE_S)
        owner = server.owner()
        with suppress(ProcessLookupError):
            os.kill(owner, signal.SIGTERM)  # Skip its idle timeout.
        wait_until(lambda: not Path(f"/proc/{owner}").exists(), "the shared node process to exit")
    finally:
        process.kill()
        process.wait()


class Client:
    """A client that increments its own counter and checks each result.

    Attributes:
        last_total: the last value that the server returned.
        unknown: the number of requests since then whose outcome is unknown.
        wrong: a message for each unexpected response.
        ended_at: the time of each successful response.
    """

    def __init__(self, server: Server, name: str) -> None:
        self.last_total = 0
        self.unknown = 0
        self.wrong: list[str] = []
        self.ended_at: list[float] = []
        self._server = server
        self._name = name

    def count(self) -> bool:
        """Send one increment, and return whether it succeeded."""
        bind = self._server.bind
        connection = http.client.HTTPConnection(bind.host, bind.port, timeout=DEADLINE_S)
        try:
            connection.request("POST", f"/{self._name}")
            response = connection.getresponse()
            body = response.read()
        except OSError, http.client.HTTPException:
            # The worker was killed, or the server is not listening yet.
            self.unknown += 1
            return False
        finally:
            connection.close()
        if response.status != 200:
            self.wrong.append(f"{self._name}: {response.status} {body!r}")
            self.unknown += 1
            return False
        total = int(body)
        if not self.last_total < total <= self.last_total + self.unknown + 1:
            self.wrong.append(f"{self._name}: {total} after {self.last_total}, with {self.unknown} in doubt")
        self.last_total, self.unknown = total, 0
        self.ended_at.append(time.monotonic())
        return True

    def count_until(self, done: threading.Event) -> None:
        while not done.is_set():
            self.count()


@contextmanager
def counting(server: Server, count: int) -> Iterator[list[Client]]:
    """Run *count* clients in threads during the block."""
    clients = [Client(server, f"client{number}") for number in range(count)]
    over = threading.Event()
    threads = [threading.Thread(target=client.count_until, args=[over]) for client in clients]
    for thread in threads:
        thread.start()
    try:
        yield clients
    finally:
        over.set()
        for thread in threads:
            thread.join()


def kill(process: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(process, signal.SIGKILL)


def node_processes(directory: Path) -> list[int]:
    """Return the pids of the node processes and standbys whose data directory is or was below *directory*."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            log = (process / "fd" / "2").readlink()
            if log.is_relative_to(directory) and log.name.startswith(LOG_FILE):
                found.append(int(process.name))
    return found


def wait_for_node_exit(data_dir: Path) -> None:
    """Wait until the node process and the standby of *data_dir* have exited, and another node can open it."""
    wait_until(lambda: not node_processes(data_dir))
    # A process that exits abruptly holds its locks for a moment after its descriptors have left /proc.
    lock = open_lock(data_dir)
    try:
        wait_until(lambda: try_lock(lock, shared=True), f"the lock on {data_dir}")
    finally:
        os.close(lock)
