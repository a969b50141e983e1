"""Real programs that share a directory, in services that stop as systemd's units do. Linux only."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import huton
from tests.support.waiting import DEADLINE_S, wait_until

RESTORE = {"restore": "backups", "backup_dir": "backups"}

PROGRAM = f"""
import os, signal, sys, huton

if sys.argv[2] == "True":
    signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"draining\\n"))
with huton.sync.open("data", request_timeout={DEADLINE_S}, **eval(sys.argv[1])) as node:
    bucket = node.bucket("b")
    print("open", flush=True)
    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except huton.HutonError as error:
            print(type(error).__name__, flush=True)
"""


class Program:
    """A program that evaluates each line of its input, and closes the directory at the end.

    Args:
        drains: whether it keeps running after SIGTERM.
    """

    def __init__(self, root, service, python, drains, settings):
        self.drains, self._log = drains, root / f"{service}.log"
        with self._log.open("a") as log:
            self.process = subprocess.Popen(
                [*python, "-c", PROGRAM, repr(settings), str(drains)],
                cwd=root,
                env=os.environ | {"SERVICE": str(root / service)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    @property
    def log(self):
        return self._log.read_text()

    def expect(self, line):
        assert self.process.stdout.readline().strip() == line, self.log

    def call(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def write(self):
        return self.call("bucket.increment('n')")

    def close(self):
        self.process.communicate(timeout=DEADLINE_S)
        assert self.process.returncode == 0, self.log


class Host:
    """The services of one machine. A process belongs to the service whose environment it has inherited."""

    def __init__(self, root):
        self.root, self.data, self.backups = root, root / "data", root / "backups"
        self.programs = []
        self.backups.mkdir()

    def start(self, service, python=(sys.executable,), *, drains=False, **settings):
        self.programs.append((service, program := Program(self.root, service, python, drains, settings)))
        program.expect("open")
        return program

    def processes(self, service):
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if f"SERVICE={self.root / service}\0".encode() in (process / "environ").read_bytes():
                    found.append(int(process.name))
        return found

    def signal(self, service, number):
        for pid in self.processes(service):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def terminate(self, service):
        """Send SIGTERM to all processes of *service*, and wait until its draining programs have handled that."""
        self.signal(service, signal.SIGTERM)
        for name, program in self.programs:
            if name == service and program.drains and program.process.poll() is None:
                # Python postpones the handler of a signal that arrives just before a read blocks, so end that read.
                wait_until(lambda it=program: it.call("None") == "draining", "the handler of SIGTERM")
                program.expect("None")

    def wait_for_stop(self, service):
        wait_until(lambda: not self.processes(service), self.node_log)

    def node_log(self):
        return (self.data / "shared.log").read_text()

    def restore(self):
        """Return the number of writes that would survive if the machine were lost now."""
        with TemporaryDirectory(dir=self.root) as copy:
            source = Path(copy, "backups")
            wait_until(lambda: shutil.copytree(self.backups, source, dirs_exist_ok=True), ignoring=OSError)
            with huton.sync.open(Path(copy, "data"), restore=source, shared=False, request_timeout=DEADLINE_S) as node:
                return int(node.bucket("b").get("n") or 0)


@contextmanager
def running_host(root):
    host = Host(root)
    try:
        yield host
    finally:
        for service, program in host.programs:
            with program.process, suppress(OSError):
                wait_until(lambda: host.signal(service, signal.SIGKILL) or not host.processes(service))  # noqa: B023  # it is called at once
