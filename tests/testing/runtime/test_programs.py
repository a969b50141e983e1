"""A simulated program behaves like a real process, and one seed gives one run."""

from __future__ import annotations

import asyncio
import decimal
import json
import os
import random
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing, suppress
from contextvars import ContextVar, copy_context
from datetime import UTC, datetime
from pathlib import Path

import pytest
import time_machine
import trio
from hypothesis import given, settings, target
from hypothesis import strategies as st

from huton.testing import NotSimulated, NotSimulatedWarning, TestFailed, open_cluster, simulate
from tests.testing.runtime import programs
from tests.testing.runtime.programs import PROGRAMS, simulated_trace

pytestmark = pytest.mark.slow


def run_for_real(*arguments):
    done = subprocess.run(
        [sys.executable, "-m", programs.__name__, *arguments],
        cwd=Path(__file__).parents[3],
        env={**os.environ, "PYTHONHASHSEED": "12345"},
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.mark.parametrize("name", PROGRAMS)
def test_program_has_the_same_events_as_a_real_process(name):
    real = Counter(run_for_real(name))
    assert real
    assert [Counter(simulated_trace(name, seed)) for seed in (1, 2)] == [real, real]


def test_traces_repeat_in_a_second_process():
    assert run_for_real() == [{name: simulated_trace(name) for name in PROGRAMS}]


# ------------------------------------------------------------------ the end of a program


def test_threads_can_use_the_node_after_the_function_has_returned():
    with open_cluster(nodes=1) as cluster:
        cluster.start(lambda node: threading.Timer(1, node.bucket("b").set, ["key", b"late"]).start()).wait()
        assert cluster.bucket("b").get("key") == b"late"


def test_program_that_crashes_while_it_waits_for_a_thread_restarts():
    log = []
    with open_cluster(nodes=1) as cluster:
        cluster.start_main(lambda: (log.append("main"), threading.Timer(2, log.append, ["timer"]).start()))
        cluster.sleep(1)
        cluster.kill("n1", back_after=1)
        cluster.finished()
    assert log == ["main", "main", "timer"]


def leaves_a_thread(node):
    threading.Thread(target=threading.Event().wait).start()
    return "result"


async def leaves_a_job(node):
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(time.sleep, 900), 1)
    return "result"


@pytest.mark.parametrize("program", [leaves_a_thread, leaves_a_job])
@pytest.mark.parametrize(("within", "limit"), [(5, 3600), (60, 20)])
def test_thread_that_outlasts_the_wait_fails_the_test_at_its_end(program, within, limit, monkeypatch):
    monkeypatch.setattr("huton.testing.decorator.explain_failure", lambda *args, **kwargs: "")

    @simulate(seeds=1, faults="", nodes=1, loop="asyncio", limit=limit)
    async def test(cluster):
        handle = cluster.start(program)
        await cluster.sleep(2)
        assert handle.done
        assert await handle.wait(within) == {"n1": "result"}

    with pytest.raises(NotSimulatedWarning, match=r"stopped waiting for its threads.*test_programs\.py"):
        test()


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
@pytest.mark.parametrize(("name", "error"), [("sys.exit", SystemExit), ("os._exit", TestFailed)])
def test_only_status_0_passes(loop, name, error):
    async def main(node, status):
        (sys.exit if name == "sys.exit" else os._exit)(status)

    with open_cluster(nodes=1) as cluster:
        assert cluster.start(main, 0, loop=loop).wait() == {"n1": None}
        with pytest.raises((error, BaseExceptionGroup), match=r"3"):
            cluster.start(main, 3, loop=loop).wait()


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGUSR1")
@pytest.mark.parametrize("send", [lambda each: os.kill(os.getpid(), each), lambda each: signal.raise_signal(each)])
def test_signal_is_refused_only_if_it_would_end_the_runner(send):
    received = []
    previous = signal.signal(signal.SIGUSR1, lambda number, frame: received.append(number))
    try:
        with pytest.raises(NotSimulatedWarning, match="runner gets the signal"), open_cluster(nodes=1) as cluster:
            cluster.start_main(lambda: (send(signal.SIGUSR1), send(signal.SIGCONT), send(0))).wait()
        assert received == [signal.SIGUSR1]
        signal.signal(signal.SIGUSR1, signal.SIG_DFL)
        with open_cluster(nodes=1) as cluster, pytest.raises(NotSimulated, match="signals are not simulated"):
            cluster.start_main(send, signal.SIGUSR1).wait()
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_sqlite_functions_work_in_an_untrusted_schema_and_with_odd_arguments():
    def main():
        with closing(sqlite3.connect(":memory:")) as db:
            db.executescript("pragma trusted_schema = off; create view today as select date('now') as day")
            return db.execute("select day, strftime(), length(randomblob('x')) from today").fetchone()

    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(main).wait() == {"n1": ("2026-01-01", None, 1)}


def test_real_threads_do_not_draw_from_the_generators_of_the_run():
    async def draw():
        order = []

        async def add(number):
            order.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(add, number)
        return order, random.random()

    def run(*, has_real_thread):
        with open_cluster(nodes=1) as cluster:
            if has_real_thread:
                (thread := threading.Thread(target=trio.run, args=(draw,))).start()
                thread.join()
            return cluster.start_main(draw).wait()

    assert run(has_real_thread=True) == run(has_real_thread=False)


# ------------------------------------------------------------------ the test's own tools


def test_only_the_test_sees_the_context_of_its_fixtures():
    tenant = ContextVar("tenant", default="nobody")

    @simulate(seeds=2, faults="", nodes=1)
    async def test(cluster):
        assert tenant.get() == "shop"
        tenant.set("the next run must not see this")
        assert await cluster.start_main(lambda: tenant.get()) == {"n1": "nobody"}

    copy_context().run(lambda: (tenant.set("shop"), test()))


def test_decimal_precision_does_not_outlast_a_run():
    @simulate(seeds=2, faults="", nodes=1)
    def test(cluster):
        assert decimal.getcontext().prec == 9
        decimal.getcontext().prec = 5

    with decimal.localcontext(prec=9):
        test()


def test_simulated_test_can_travel_while_a_fixture_does():
    @simulate(seeds=1, faults="", nodes=1)
    def test(cluster):
        with time_machine.travel(datetime(2030, 6, 1, tzinfo=UTC)):
            cluster.sleep(1)
            assert datetime.now(UTC).year == 2030

    with time_machine.travel(datetime(2040, 6, 1, tzinfo=UTC)):
        test()


def test_time_travel_moves_only_the_clock_of_the_test():
    stored = datetime.now
    with time_machine.travel(datetime(2040, 6, 1, tzinfo=UTC), tick=False) as traveller, open_cluster() as cluster:
        assert cluster.start_main(lambda: stored(UTC).year, on="n1").wait() == {"n1": 2026}
        traveller.shift(365 * 86_400)
        assert (datetime.now(UTC).year, time.gmtime().tm_year) == (2041, 2041)


def test_program_can_travel_while_its_test_does():
    def program():
        with time_machine.travel(datetime(2030, 6, 1, tzinfo=UTC)):
            time.sleep(1)
            inside = datetime.now(UTC).year
        return inside, datetime.now(UTC).year

    with time_machine.travel(datetime(2040, 6, 1, tzinfo=UTC)), open_cluster(nodes=1) as cluster:
        assert cluster.start_main(program, on="n1").wait() == {"n1": (2030, 2026)}
        assert datetime.now(UTC).year == 2040
        with time_machine.travel(datetime(2050, 6, 1, tzinfo=UTC)):
            assert cluster.start_main(lambda: datetime.now(UTC).year, on="n1").wait() == {"n1": 2050}


def test_hypothesis_gets_the_highest_score_of_an_example(monkeypatch):
    scores = []

    def record(observation, *, label=""):
        scores.append((observation, label))

    monkeypatch.setattr("hypothesis.target", record)
    monkeypatch.setitem(globals(), "target", record)
    left = [1, 3, 2]

    @settings(max_examples=1, deadline=None, database=None)
    @given(st.none())
    @simulate(seeds=3, faults="", nodes=1)
    def test(cluster, _):
        target(left.pop(), label="size")

    test()
    assert scores == [(3, "size")]
    assert target is record
