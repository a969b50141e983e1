"""The locks of SQLite and of files: waits are virtual, and a crash releases them."""

from __future__ import annotations

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from huton.testing import open_cluster, simulate

pytestmark = pytest.mark.slow


@pytest.fixture
def connect(tmp_path):
    def connect(**options):
        return closing(sqlite3.connect(tmp_path / "app.db", **options))

    with connect() as db:
        db.executescript("create table t (n); insert into t values (1), (2), (3)")
    return connect


def hold(node, connect, *statements):
    with connect() as db:
        cursors = [db.execute(statement) for statement in statements]
        try:
            time.sleep(3)  # virtual
        finally:
            db.commit()
        cursors.clear()


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_transactions_are_atomic_under_crashes(connect, journal) -> None:
    def write(node, committed) -> None:
        with connect(timeout=600) as db:
            db.execute("pragma synchronous = off")
            for begin in (
                lambda: db.execute("insert into t values (1)"),
                lambda: db.cursor().executemany("insert into t values (?)", iter([(1,)])),
                lambda: db.executescript("create temp table once (n default ';'); begin; insert into t values (1)"),
            ):
                with db:
                    begin()
                    node.bucket("a").set("b", b"")
                    db.execute("insert into t values (-1)")
                committed.append(None)

    @simulate(seeds=4, faults="crash pause")
    def check(cluster) -> None:
        committed = []
        with connect() as db:
            db.executescript(f"pragma journal_mode = {journal}; delete from t")
            cluster.start(write, committed).wait(600)
            assert db.execute("select count(*), sum(n) from t").fetchone() == (2 * len(committed), 0)

    check()


@pytest.mark.parametrize(
    "statements", [["delete from t"], ["select * from t"], ["pragma locking_mode = exclusive", "delete from t"]]
)
def test_crash_rolls_back_and_frees_the_database(connect, statements) -> None:
    with connect(timeout=0) as db:
        with open_cluster(nodes=1) as cluster:
            cluster.start(hold, connect, *statements)
            cluster.sleep(1)
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                db.execute("begin exclusive")
            cluster.kill("n1")
            db.executescript("begin exclusive; commit")
        assert db.execute("select count(*) from t").fetchone() == (3,)


@pytest.mark.parametrize(
    ("script", "seconds"), [("", 1), ("pragma busy_timeout = 2000", 2), ("begin; select * from t", 0)]
)
def test_writer_gives_up_when_sqlite_would(connect, huton_cluster, script, seconds) -> None:
    def write(node) -> float:
        began = time.monotonic()
        with connect(timeout=1) as db, pytest.raises(sqlite3.OperationalError, match="locked"):
            db.executescript(script).execute("delete from t")
        return time.monotonic() - began

    huton_cluster.start(hold, connect, "delete from t", on="n1")
    huton_cluster.sleep(0.5)
    assert huton_cluster.start(write, on="n2").wait()["n2"] == pytest.approx(seconds)


def test_connection_keeps_its_class_and_its_thread(connect, huton_cluster) -> None:
    class Own(sqlite3.Connection):
        def execute(self, sql):
            return super().execute(sql).fetchall()

    def program(node) -> None:
        with connect(factory=Own) as db, ThreadPoolExecutor() as pool:
            assert db.execute("pragma busy_timeout") == [(5000,)]
            with pytest.raises(sqlite3.ProgrammingError, match="same thread"):
                pool.submit(db.execute, "select 1").result()

    huton_cluster.start(program, on="n1").wait()


@pytest.mark.parametrize("function", ["flock", "lockf"])
def test_file_lock_excludes_others_until_its_holder_crashes(tmp_path, huton_cluster, function) -> None:
    fcntl, holders = pytest.importorskip("fcntl"), []

    def program(node) -> None:
        with (tmp_path / "lock").open("w") as file:
            getattr(fcntl, function)(file, fcntl.LOCK_EX)
            holders.append(node.name)
            time.sleep(100)  # virtual

    huton_cluster.start(program)
    for count in (1, 2):
        huton_cluster.sleep(1)
        assert len(holders) == count
        huton_cluster.kill(holders[-1])
