"""The programs that the check runs in its processes: nodes, and clients that record what they see.

Each process appends JSON lines to a history file of its own, so a kill loses nothing that it has written.
"""

from __future__ import annotations

import errno
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import attrs
import trio

import huton
import huton.sync
from huton._api.node import serve_shared_directory
from huton._lmdb.mapped.publisher import ChangePublisher
from huton._lmdb.state import LmdbState
from huton._lmdb.storage import LmdbStorage
from huton._runtime.node.direct_reads import DirectReads
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.shared.directory import SharedDirectory
from huton._util.declined import DECLINED
from huton.errors import RequestError
from tests.support.waiting import sleep_at_least, wait_until

KEYS = ("k0", "k1", "k2")
VIOLATION_FILE = "violation"
FLUSH_INTERVAL_NS = 20_000_000
READ_TIMEOUT_S = 0.005
"""Readers abandon a read that waits for the node, so that they keep trying the direct path while it restarts."""

rng = Random()


class History:
    """The history file *path* of this process. Counts the reads that the direct paths answer."""

    def __init__(self, path: Path) -> None:
        self.name = path.stem
        self._path = path
        self.direct = {"mapped": 0, "embedded": 0}
        self._fd = os.open(path, os.O_WRONLY | os.O_APPEND)
        self._count_answers(MappedReader, "mapped")
        self._count_answers(DirectReads, "embedded")

    def add(self, *fields: object) -> None:
        os.write(self._fd, json.dumps(fields).encode() + b"\n")

    def add_violation(self, text: str) -> None:
        self.add("violation", text)
        self._path.with_name(VIOLATION_FILE).touch()

    def _count_answers(self, reader: Any, path: str) -> None:
        try_get = reader.try_get

        def counted(self_: object, bucket: bytes, key: bytes, min_revision: int | None) -> object:
            value = try_get(self_, bucket, key, min_revision)
            self.direct[path] += value is not DECLINED and min_revision is None
            return value

        reader.try_get = counted


def write_forever(bucket: huton.sync.Bucket, history: History, *, is_shared: bool) -> None:
    """Write unique values to the contended keys, and rising numbers to keys that only this process writes."""
    name = history.name
    for number in count(1):
        key, tag = rng.choice(KEYS), f"{name}-{number}"
        history.add("set", key, tag, time.monotonic_ns())
        with suppress(RequestError):
            bucket.set(key, tag.ljust(20_000 if rng.random() < 0.01 else 40).encode())
            history.add("done", tag, time.monotonic_ns())
            if number % 4 == 0:
                keys = (f"{name}-first", *(f"filler-{filler}" for filler in range(80)), f"{name}-last")
                bucket.set_many(dict.fromkeys(keys, b"%d" % number))
                if is_shared and (found := int(bucket.get_local(keys[0], 0))) != number:
                    history.add_violation(f"{name} wrote {number}, and then get_local returned {found}")


def read_forever(bucket: huton.sync.Bucket, history: History) -> None:
    """Read the contended keys. Of consecutive reads with the same result, the first and the last imply the rest."""
    latest: dict[str, tuple[object, ...]] = {}
    name, flushed_at = history.name, 0
    while True:
        for key in KEYS:
            with suppress(RequestError, TimeoutError):
                call = time.monotonic_ns()
                if rng.random() < 0.7:
                    value = bucket.get(key, timeout=READ_TIMEOUT_S)
                else:
                    value = (entry := bucket.get_entry(key, timeout=READ_TIMEOUT_S)) and entry.value
                read = ("get", key, value and value.decode().rstrip(), call, time.monotonic_ns())
                if key in latest and latest[key][2] != read[2]:
                    history.add(*latest[key])
                    history.add(*read)
                latest[key] = read
                first = int(bucket.get(f"{name}-first", 0, timeout=READ_TIMEOUT_S))
                if first > (last := int(bucket.get(f"{name}-last", 0, timeout=READ_TIMEOUT_S))):
                    history.add_violation(f"{name} saw half of a write: first {first}, and then {last}")
                entries = bucket.get_many([f"{name}-first", f"{name}-last"], timeout=READ_TIMEOUT_S)
                if len({entry and entry.value for entry in entries}) > 1:
                    history.add_violation(f"{name} saw half of a write in one query: {entries}")
        if time.monotonic_ns() > flushed_at + FLUSH_INTERVAL_NS:
            flushed_at = time.monotonic_ns()
            for read in latest.values():
                history.add(*read)
            history.add("direct", history.direct)
        sleep_at_least(0.002)


def read_locally_forever(bucket: huton.sync.Bucket, history: History) -> None:
    """Check that this process's local reads never go back in time, without waiting for a node that is down."""
    highest, key = 0, f"{history.name}-last".encode()
    while True:
        found = bucket._inner._try_get(key, 0)
        if found is not DECLINED:
            if (number := int(found or 0)) < highest:
                history.add_violation(f"{history.name} read {highest} locally, and then {number}")
            highest = number
        sleep_at_least(0.002)


def run_clients(node: huton.sync.Node, history: History, *, is_shared: bool) -> None:
    def run(function: Callable[..., None], **options: bool) -> None:
        try:
            function(node.bucket("b"), history, **options)
        except Exception:
            history.add_violation(f"{history.name} failed: {traceback.format_exc()}")

    for function in (read_forever, read_locally_forever) if is_shared else (read_forever, read_forever):
        threading.Thread(target=run, args=(function,), daemon=True).start()
    run(write_forever, is_shared=is_shared)


def slow_down_node() -> None:
    """Widen the time windows in which a missing safeguard shows, and imitate a CPU that reorders stores."""

    def pause_before(owner: Any, method: str, seconds: float, chance: float) -> None:
        original, calls = getattr(owner, method), count()

        def paused(*args: Any) -> object:
            if next(calls) < 3 or rng.random() < chance:
                sleep_at_least(seconds)
            return original(*args)

        setattr(owner, method, paused)

    pause_before(LmdbStorage, "persist", 0.02, 0.003)
    pause_before(LmdbState, "write", 0.08, 0.3)
    write, records = ChangePublisher._write, []

    def write_out_of_order(self: ChangePublisher, data: bytes, offset: int) -> None:
        if offset:
            records.append((data, offset))
            return
        pending, records[:] = records[:], []
        if rng.random() < 0.003:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if rng.random() < 0.1:
            write(self, data, 0)
            sleep_at_least(0.001)
            for record, at in pending:
                write(self, record[:-20], at)
            sleep_at_least(0.001)
        for record, at in pending:
            write(self, record, at)
        write(self, data, 0)

    ChangePublisher._write = write_out_of_order


# ---------------------------------------------------------------------- the programs


def run_program(program: Callable[[huton.Config, History], None], config: huton.Config, history: Path) -> None:
    """Run *program* until it is killed, or until the check's own process has ended."""

    def exit_with_parent(parent: int) -> None:
        while os.getppid() == parent:
            sleep_at_least(0.5)
        os._exit(1)

    threading.Thread(target=exit_with_parent, args=(os.getppid(),), daemon=True).start()
    program(config, History(history))


def shared_node(config: huton.Config, _: History) -> None:
    """Run a node as `huton agent --shared` does."""

    async def serve() -> None:
        directory = SharedDirectory(config.data_dir)
        directory.claim_for_agent(shared=True)
        async with huton.open_node(config) as node:
            await serve_shared_directory(node, directory)

    slow_down_node()
    trio.run(serve)


def embedded_node(config: huton.Config, history: History) -> None:
    """Run a node with clients in threads. Like an older version, this node publishes nothing."""
    slow_down_node()
    sys.setswitchinterval(0.0001)
    with huton.sync.open_node(config) as node:
        if config.learner:
            threading.Thread(target=promote_on_request, args=(node, config.data_dir.with_name("promote"))).start()
        run_clients(node, history, is_shared=False)


def worker(config: huton.Config, history: History) -> None:
    """Run clients of the shared node in another process."""
    with huton.sync.open_node(attrs.evolve(config, shared=True)) as node:
        run_clients(node, history, is_shared=True)


def promote_on_request(node: huton.sync.Node, request: Path) -> None:
    """Once the file *request* exists, make the learner *node* a voter, and then remove the file."""

    def promote() -> bool:
        node.promote_member(node.name)
        return all(member.role == "voter" for member in node.members())

    wait_until(request.exists)
    wait_until(promote, ignoring=RequestError)
    request.unlink()
