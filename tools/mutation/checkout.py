"""``Checkout``: a private clone with its own virtual environment, in which a mutant and its tests run."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import Event
from typing import Final

import psutil

ROOT: Final = Path(__file__).parents[2]

POLL_S: Final = 1


class Stopped(Exception):
    """The user has interrupted the run."""


def git(*arguments: str | Path, cwd: Path = ROOT) -> str:
    return subprocess.run(["git", *arguments], cwd=cwd, check=True, capture_output=True, text=True).stdout.strip()


class Checkout:
    """A clone of this repository at *path*, with the number *number* of *count* that run tests at the same time."""

    def __init__(self, path: Path, number: int, count: int, stop: Event) -> None:
        self.path: Final = path
        self.log: Final = path / ".git/pytest.log"
        self._bin: Final = path / ".venv/bin"
        self._ports: Final = {"PYTEST_XDIST_WORKER": f"gw{number}", "PYTEST_XDIST_WORKER_COUNT": str(count)}
        self._stop: Final = stop

    def prepare(self, commit: str, modules: Sequence[str]) -> None:
        """Check out *commit*, install it, and let each of its processes record the lines of *modules*."""
        if not self.path.exists():
            git("clone", "--quiet", "--shared", "--no-checkout", ROOT, self.path)
        git("checkout", "--quiet", "--force", "--detach", commit, cwd=self.path)
        (self.path / ".git/mutated-modules").write_text("\n".join(modules))
        uv = [sys.executable, "-m", "uv", "--quiet", "--directory", self.path]
        subprocess.run([*uv, "venv", "--allow-existing", "--python", sys.executable, ".venv"], check=True)
        packages = ["--editable", ".", "--group", "tests", "--group", "queues"]
        subprocess.run([*uv, "pip", "install", "--python", self._bin / "python", *packages], check=True)
        (site,) = self.path.glob(".venv/lib/*/site-packages")
        shutil.copy(Path(__file__).with_name("recorder.py"), site / "line_recorder.py")
        (site / "line_recorder.pth").write_text("import line_recorder\n")

    def write(self, module: str, source: str) -> None:
        path = self.path / module
        path.write_text(source, encoding="utf-8")
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python compares only size and seconds.
            cached.unlink()

    def pytest(self, arguments: Sequence[str | Path], cpu_s_max: float) -> tuple[int | None, float]:
        """Run pytest. Return its exit code, or None if it has used *cpu_s_max*, and the CPU seconds of all processes.

        Raises:
            Stopped: the event *stop* is set.
        """
        temporary = tempfile.mkdtemp(prefix="m", dir="/tmp")  # The directory of nox is too long for Unix sockets.
        Path(temporary).chmod(0o755)  # Some tests act as other users.
        variables = {"CI": "true", "TMPDIR": temporary, "PATH": f"{self._bin}{os.pathsep}{os.environ['PATH']}"}
        environment = {**os.environ, **self._ports, **variables}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        plugins = ["-p", "no:cacheprovider", "-p", "tools.mutation.plugin"]
        command = [self._bin / "python", "-m", "pytest", "-q", *plugins, *arguments]
        with self.log.open("w") as log:
            process = subprocess.Popen(
                command,
                cwd=self.path,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Ctrl-C must not look like a failed test.
            )
        used: dict[int, float] = {}
        others: set[int] = set()
        try:
            while (code := process.poll()) is None and sum(used.values()) < cpu_s_max:
                if self._stop.is_set():
                    raise Stopped
                with suppress(subprocess.TimeoutExpired):
                    process.wait(POLL_S)
                for each in _processes(temporary, others):
                    with suppress(psutil.Error):
                        used[each.pid] = sum(each.cpu_times()[:2])
        finally:
            process.kill()
            process.wait()
            while left := _processes(temporary, others):  # A standby may start another process at the last moment.
                for each in left:
                    with suppress(psutil.Error):
                        each.kill()
            shutil.rmtree(temporary, ignore_errors=True)
        return code, sum(used.values())


def _processes(temporary: str, others: set[int]) -> list[psutil.Process]:
    """Return the processes that have inherited the directory *temporary*. Shared nodes leave pytest's process tree.

    Args:
        others: the ids of the other processes at the last call, which this call updates.
    """
    found = []
    pids = set(psutil.pids())
    others &= pids
    for pid in pids - others:
        try:
            process = psutil.Process(pid)
            environment = process.environ()
        except psutil.Error, OSError:
            others.add(pid)
            continue
        if environment.get("TMPDIR") == temporary:
            found.append(process)
        elif environment:  # It is empty during an exec.
            others.add(pid)
    return found
