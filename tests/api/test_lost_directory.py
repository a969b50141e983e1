"""A node whose data directory is deleted, moved or replaced raises an error, and never uses another database."""

from __future__ import annotations

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from pathlib import Path

import pytest
import trio

import huton
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.web_servers.server import node_processes, wait_for_node_exit

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


def open_directory(path: Path, *, shared: bool = True) -> huton.sync.Node:
    return huton.sync.open(path, shared=shared, timeout=DEADLINE_S, request_timeout=DEADLINE_S)


def reports_loss(kind: type[Exception] = huton.StorageError) -> AbstractContextManager[object]:
    return pytest.raises(kind, match="was deleted, moved or replaced")


def move(path: Path) -> Path:
    return path.rename(path.with_name("moved"))


def replace_with_copy(path: Path) -> None:
    shutil.copytree(move(path), path, ignore=shutil.ignore_patterns("shared.*"))


def delete_contents(path: Path) -> None:
    for child in path.iterdir():
        shutil.rmtree(child) if child.is_dir() else child.unlink(missing_ok=True)


def delete(path: Path) -> None:
    while path.exists():  # A standby may be starting, and creating its log.
        shutil.rmtree(path, ignore_errors=True)


@pytest.mark.parametrize("change", [delete, move, replace_with_copy, delete_contents])
@pytest.mark.parametrize("shared", [True, False], ids=["shared", "embedded"])
def test_calls_fail_from_the_first_write_on(tmp_path: Path, change, shared: bool) -> None:
    path = tmp_path / "data"
    node = open_directory(path, shared=shared)
    try:
        bucket = node.bucket("b")
        bucket.set("k", b"1")
        assert bucket.get("k") == b"1"
        change(path)

        with reports_loss(huton.HutonError):
            bucket.set("k", b"2")
        for call in (bucket.get, bucket.get_local, bucket.scan, bucket.increment):
            with reports_loss():
                call("k")
        wait_until(lambda: not node_processes(tmp_path))
    finally:
        with suppress(huton.StorageError):
            node.close()
    assert path.exists() == (change in (replace_with_copy, delete_contents))


def test_waiting_calls_and_both_processes_end(tmp_path: Path) -> None:
    """The moved directory keeps its data."""
    path = tmp_path / "data"
    with ThreadPoolExecutor(3) as pool, open_directory(path) as node:
        node.bucket("b").set("k", b"1")
        with node.bucket("b").watch() as watch, node.subscribe("news") as messages:
            waiting = [pool.submit(list, watch), pool.submit(list, messages), pool.submit(node.queue("q").work, print)]
            wait_until(lambda: len(node_processes(tmp_path)) == 2)
            moved = move(path)
            for call in waiting:
                with reports_loss(huton.HutonError):
                    call.result(DEADLINE_S)
        wait_for_node_exit(moved)
    with open_directory(moved, shared=False) as node:
        assert node.bucket("b").get("k") == b"1"


def test_idle_embedded_node_ends_its_block(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.open(tmp_path / "data", shared=False):
            move(tmp_path / "data")
            await trio.sleep(DEADLINE_S)

    with reports_loss():
        trio.run(main)


def test_simultaneous_failures_become_one_error(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.open(tmp_path / "data", shared=False) as node:
            core = node._backend.core

            async def check() -> None:
                core.check_directory()

            core.start_soon(check)
            core.start_soon(check)
            move(tmp_path / "data")
            await trio.sleep(DEADLINE_S)

    with reports_loss():
        trio.run(main)


FORKING = """
import os, huton
with huton.sync.open("data", timeout=120, request_timeout=120) as node:
    bucket, (replaced, say_replaced) = node.bucket("b"), os.pipe()
    children = []
    for call in (bucket.get_local, bucket.increment):
        children.append(os.fork())
        if not children[-1]:
            os.read(replaced, 1)
            try:
                result = call("k")
            except huton.StorageError:
                result = "refused"
            os.write(1, f"{result} ".encode())
            os._exit(0)
    os.rename("data", "moved")
    with huton.sync.open("data", timeout=120, request_timeout=120) as other:
        other.bucket("b").set("k", b"7")
        os.write(say_replaced, b"11")
        for child in children:
            os.waitpid(child, 0)
"""


def test_forked_child_does_not_reach_the_new_database(tmp_path: Path) -> None:
    output = subprocess.check_output([sys.executable, "-W", "ignore", "-c", FORKING], cwd=tmp_path, text=True)

    assert output == "refused refused "
