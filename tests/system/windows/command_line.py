"""Checks of commands with the pipes, devices, drives and signals of Windows: ``command_line.py FUNCTION``."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

from huton._util.pytest_session import configs
from huton.cli.commands.backup import _write_file
from huton.testing.search.rerun import current_test_id
from tests.support.waiting import wait_until
from tests.system.windows.embedded import VALUE, open_embedded

HUTON = (sys.executable, "-m", "huton")


def backup_is_restored_from_a_pipe() -> None:
    with open_embedded("a") as node:
        node.bucket("b").set("k", VALUE)
        backup = subprocess.check_output([*HUTON, "backup", "-", "--data-dir", "a"])
    subprocess.run([*HUTON, "restore", "-", "--data-dir", "b"], input=backup, check=True)
    with open_embedded("b") as node:
        assert node.bucket("b").get("k") == VALUE


def device_is_not_standard_output() -> None:
    with open_embedded("a"):
        output = subprocess.check_output([*HUTON, "backup", os.devnull, "--data-dir", "a"])
    assert output == b"written to nul\n", output


def interrupted_backup_leaves_no_file() -> None:
    def chunks() -> Iterator[bytes]:
        yield VALUE
        signal.raise_signal(signal.SIGBREAK)

    with suppress(KeyboardInterrupt):
        _write_file(Path("backup"), chunks())
    assert list(Path().iterdir()) == []


def recovery_replaces_the_directory() -> None:
    with (
        open_embedded("a", name="a", bind="127.0.0.1:0", expect=1) as node,
        open_embedded("b", name="b", bind="127.0.0.1:0", join=[str(node.address)]),
    ):
        wait_until(lambda: [member.role for member in node.status().members] == ["voter", "voter"])
        node.bucket("b").set("k", VALUE)
    subprocess.run([*HUTON, "recover", "--data-dir", "a", "--take-over"], check=True)
    with open_embedded("a", name="a", bind="127.0.0.1:0", expect=1) as node:
        assert node.bucket("b").get("k") == VALUE


def failed_test_may_be_on_another_drive() -> None:
    os.environ["PYTEST_CURRENT_TEST"] = "test_a.py::test_a (call)"
    Path("test_a.py").touch()
    configs.append(SimpleNamespace(rootpath=Path.cwd(), invocation_params=SimpleNamespace(dir=Path("Q:/"))))
    assert current_test_id(wait_until) == str(Path.cwd() / "test_a.py::test_a")


if __name__ == "__main__":
    globals()[sys.argv[1]]()
