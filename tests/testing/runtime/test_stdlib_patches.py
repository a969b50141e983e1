"""A simulation leaves classes alone, and leaves nothing patched in the test process."""

from __future__ import annotations

import datetime as dt
import importlib
import os
import pickle
import queue
import random
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import InterpreterPoolExecutor, ThreadPoolExecutor
from types import ModuleType

import msgspec
import pytest

from huton.testing import NotSimulated, open_cluster
from huton.testing.runtime import wall_clock

LATE_MODULE = """
import os
import random
from datetime import datetime
from threading import Lock
from time import monotonic, time

secret = os.urandom(8)
number = random.random()
lock = Lock()


class Timer:
    clock = monotonic
"""

LAZY_MODULE = """
lazy from sqlite3 import connect


def now():
    database = connect(":memory:")
    (seconds,) = database.execute("select unixepoch()").fetchone()
    database.close()
    return seconds
"""


@pytest.mark.parametrize("has_time_machine", [True, False])
def test_dates_are_virtual_and_keep_their_classes(has_time_machine, monkeypatch) -> None:
    monkeypatch.setattr(wall_clock, "HAS_TIME_MACHINE", has_time_machine)
    seen, stored_now, before = [], dt.datetime.now, dt.datetime.now(dt.UTC)

    def program(node) -> None:
        time.sleep(30)
        now = dt.datetime.now(dt.UTC)
        assert pickle.loads(pickle.dumps((now, dt.date.today(), time.time)))[0] == now
        assert msgspec.json.decode(msgspec.json.encode(now), type=dt.datetime) == now
        assert type(now) is dt.datetime
        assert abs(now.timestamp() - time.time()) < 1e-5
        assert dt.date.today() == dt.datetime.today().date() == dt.date.fromtimestamp(time.time())
        assert not has_time_machine or stored_now(dt.UTC) == now
        seen.append(now)

    with open_cluster() as cluster:
        cluster.start(program, on="n1")
        cluster.finished()
        in_the_test = dt.datetime.now(dt.UTC)

    assert 30 < seen[0].timestamp() - wall_clock.START_UNIX_TIME_S < 40
    assert before <= in_the_test <= dt.datetime.now(dt.UTC)


def test_a_thread_pool_runs_its_initializer() -> None:
    local, seen = threading.local(), []

    def program(node) -> None:
        with ThreadPoolExecutor(1, initializer=setattr, initargs=(local, "name", "ada")) as pool:
            seen.append(pool.submit(getattr, local, "name", None).result())

    with open_cluster(nodes=1) as cluster:
        cluster.start(program, on="n1")
        cluster.finished()

    assert seen == ["ada"]


def test_a_pool_of_interpreters_is_refused() -> None:
    with pytest.raises(NotSimulated, match="other interpreters"), open_cluster(nodes=1) as cluster:
        cluster.start(lambda node: InterpreterPoolExecutor().submit(int), on="n1")
        cluster.finished()


def test_uuid7_follows_the_seed_and_the_virtual_time(monkeypatch) -> None:
    monkeypatch.setattr(wall_clock, "HAS_TIME_MACHINE", False)

    def run() -> list[uuid.UUID]:
        ids = []
        uuid.uuid7()  # The standard library remembers the time of this one.
        with open_cluster(nodes=1) as cluster:
            cluster.start(lambda node: ids.extend(uuid.uuid7() for _ in range(20)), on="n1")
            cluster.finished()
        return ids

    ids = run()

    assert ids == sorted(set(ids)) == run()
    assert {each.version for each in ids} == {7}
    assert 0 <= ids[-1].time / 1000 - wall_clock.START_UNIX_TIME_S < 60


def test_a_lazy_import_that_is_resolved_between_runs_is_simulated(monkeypatch) -> None:
    module, seen = ModuleType("lazy_database"), []
    monkeypatch.setitem(sys.modules, module.__name__, module)
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "sqlite3")  # Python resolves the name at once if the module is loaded.
        exec(LAZY_MODULE, vars(module))
    with open_cluster(nodes=1):
        pass
    module.now()

    with open_cluster(nodes=1) as cluster:
        cluster.start(lambda node: seen.append(module.now()), on="n1")
        cluster.finished()

    assert 0 <= seen[0] - wall_clock.START_UNIX_TIME_S < 60


def patchable_state() -> list[object]:
    namespaces = (time, os, threading, threading.Thread, ThreadPoolExecutor, random.Random, dt, dt.datetime, dt.date)
    return [random.getstate(), list(sys.meta_path), *[dict(vars(each)) for each in (*namespaces, queue.SimpleQueue)]]


@pytest.mark.parametrize("has_time_machine", [True, False])
def test_nothing_stays_patched_when_clusters_close_out_of_order(has_time_machine, monkeypatch) -> None:
    monkeypatch.setattr(wall_clock, "HAS_TIME_MACHINE", has_time_machine)
    before, first = patchable_state(), open_cluster(nodes=1)
    first.__enter__()
    with open_cluster(nodes=1):
        first.__exit__(None, None, None)
        assert patchable_state() != before
    assert patchable_state() == before


def test_module_first_imported_by_a_program_keeps_nothing_simulated(tmp_path, monkeypatch) -> None:
    (tmp_path / "imported_late.py").write_text(LATE_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    modules = []
    for _ in range(2):
        with open_cluster(nodes=1) as cluster:
            cluster.start(lambda node: importlib.import_module("imported_late"))
            cluster.finished()
        modules.append(sys.modules.pop("imported_late"))

    late = modules[1]
    assert (late.datetime, late.time, late.monotonic, late.Lock) == (
        dt.datetime,
        time.time,
        time.monotonic,
        threading.Lock,
    )
    assert late.Timer().clock() <= time.monotonic()
    assert late.secret != modules[0].secret
    assert late.number != modules[0].number
    with late.lock:
        assert not late.lock.acquire(timeout=0.001)


@pytest.mark.slow
@pytest.mark.real_time
def test_pytest_does_not_warn_if_huton_was_imported_first(tmp_path) -> None:
    (tmp_path / "test_nothing.py").write_text("def test_nothing(): pass")
    code = "import huton.fixtures, pytest, sys; sys.exit(pytest.main(['-q', '-W', 'error']))"
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_stored_clocks_are_virtual_only_during_the_simulation() -> None:
    with open_cluster(nodes=1):
        pass  # The next simulation must notice the new references.
    clock = time.monotonic

    class Plain:
        shared = clock

    class Slotted:
        __slots__ = ("own",)

    plain, slotted = Plain(), Slotted()
    plain.own = slotted.own = clock

    def stored(default=clock, *, keyword=clock):
        return {default, keyword, clock, Plain.shared, plain.own, slotted.own}

    assert stored() == {time.monotonic}
    for _ in range(2):
        with open_cluster(nodes=1) as cluster:
            offsets = cluster.start(lambda node: {each() - time.monotonic() for each in stored()})
            assert offsets.wait() == {"n1": {0}}
        assert stored() == {time.monotonic}
