"""Checks of embedded nodes, the command line and ``huton.testing``. ``windows_check.py`` runs them in one process."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import huton.sync
import huton.testing
from huton._lmdb.directory import DataDirectory
from huton._lmdb.env import LmdbEnvironment, create_environment
from huton._util.system import files
from huton.errors import CorruptRecord, DirectoryLocked
from tests.support.waiting import DEADLINE_S, asleep_at_least, wait_until

MIB = 1 << 20
VALUE = bytes(range(256)) * 1024

open_embedded = partial(huton.sync.open, shared=False, timeout=DEADLINE_S, request_timeout=DEADLINE_S)


def largest_file_bytes(directory: str) -> int:
    return max(file.stat().st_size for file in Path(directory).glob("*/data.mdb"))


def files_grow_with_the_data_and_reach_a_new_member() -> None:
    small_log = {"checkpoint_bytes": MIB, "log_bytes_kept": MIB}
    with open_embedded("a", name="a", bind="127.0.0.1:0", expect=1, **small_log) as first:
        for number in range(20):
            first.bucket("b").set(str(number), VALUE)
        assert largest_file_bytes("a") < 300 * MIB
        with suppress(DirectoryLocked):
            DataDirectory(Path("a"), lambda: None)
            raise AssertionError("opened twice")
        with open_embedded("b", name="b", bind="127.0.0.1:0", join=[str(first.address)]) as second:
            assert second.bucket("b").get("0") == VALUE
    assert largest_file_bytes("a") < 30 * MIB


def closing_returns_the_space_of_deleted_keys() -> None:
    keys = [str(number) for number in range(60)]
    with open_embedded("aged") as node:
        node.bucket("b").set_many(dict.fromkeys(keys, VALUE))
        wait_until(lambda: node.metrics().data > 15 * MIB)
    with open_embedded("aged") as node:
        node.bucket("b").delete(*keys[1:])
    assert sum(file.stat().st_size for file in Path("aged").glob("state.*/data.mdb")) < 2 * MIB
    with open_embedded("aged") as node:
        assert dict(node.bucket("b").items()) == {b"0": VALUE}


def truncated_file_is_refused_at_each_start() -> None:
    create_environment(Path("cut"), MIB, {b"key": VALUE})
    os.truncate("cut/data.mdb", len(VALUE) // 2)
    for _ in range(2):
        with suppress(CorruptRecord):
            LmdbEnvironment(Path("cut"), 64 * MIB, readahead=False)
            raise AssertionError("opened")


def replacement_waits_for_a_reader() -> None:
    old, new = Path("old"), Path("new")
    new.write_bytes(b"new")
    files.IN_USE_TIMEOUT_S = DEADLINE_S
    threading.Timer(0.1, old.open("wb").close).start()
    files.replace(new, old)
    assert old.read_bytes() == b"new"


def leftovers_wait_for_a_reader() -> None:
    with closing(DataDirectory(Path("a"), lambda: None)) as directory:
        threading.Timer(0.2, (directory.prepare_replacement() / "leftover").open("wb").close).start()
        assert list(directory.prepare_replacement().iterdir()) == []


def command_line_keeps_text_and_backups_are_scheduled() -> None:
    Path("backups").mkdir()
    with open_embedded("c", backup_dir="backups") as node:
        node.bucket("b").set("*", "数据".encode())
        command = [sys.executable, "-m", "huton", "scan", "*", "--bucket", "b", "--data-dir", "c"]
        assert (output := subprocess.check_output(command)) == "*\t数据\n".encode(), output
        wait_until(lambda: any(Path("backups").glob("*.backup")))


@huton.testing.simulate(seeds=1, faults="", loop="asyncio")
async def virtual_timers_are_exact(cluster) -> None:
    await cluster.bucket("b").set("key", b"value")
    later = asyncio.create_task(asleep_at_least(0.005))
    await asleep_at_least(0.001)
    for _ in range(3):
        await asyncio.sleep(0)
    assert not later.done()
    await later


if __name__ == "__main__":
    files_grow_with_the_data_and_reach_a_new_member()
    closing_returns_the_space_of_deleted_keys()
    truncated_file_is_refused_at_each_start()
    replacement_waits_for_a_reader()
    leftovers_wait_for_a_reader()
    command_line_keeps_text_and_backups_are_scheduled()
    virtual_timers_are_exact()
