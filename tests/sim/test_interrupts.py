"""Ctrl-C ends each command of the simulator, and is never reported as a failure of a run."""

import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from multiprocessing import active_children
from subprocess import PIPE, STDOUT

import psutil
import pytest

from huton.sim.campaign import create_pool
from huton.sim.faults.generator import draw_schedule
from huton.sim.interrupts import interruptible, run_python
from huton.sim.options import MS, SECOND
from huton.sim.runner import run_world, simulate
from huton.sim.world import World
from huton.testing.real_nodes.clients import History
from huton.testing.real_nodes.scheduler import Scheduler
from tests.support.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the tests send POSIX signals")


@pytest.fixture(autouse=True)
def default_handler():
    """A shell ignores SIGINT in its background jobs, and their children inherit that."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    assert signal.signal(signal.SIGINT, previous) is signal.default_int_handler


def swallow():
    with suppress(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)


def fail_in_cleanup():
    try:
        signal.raise_signal(signal.SIGINT)
    finally:
        raise RuntimeError


def wrap_in_group():
    try:
        signal.raise_signal(signal.SIGINT)
    except KeyboardInterrupt as error:
        raise BaseExceptionGroup("", [ValueError(), error]) from None


@pytest.mark.parametrize("interrupted_code", [swallow, fail_in_cleanup, wrap_in_group])
def test_an_interrupted_run_has_no_report(interrupted_code):
    schedule = draw_schedule(1, profile="calm", duration_ns=10 * MS)
    world = World(schedule)
    world.call_later(MS, interrupted_code)

    with pytest.raises(KeyboardInterrupt):
        run_world(world, events_max=100)
    assert run_world(World(schedule), events_max=100).failure is None


def test_a_handler_of_the_program_stays_in_charge():
    received = []
    signal.signal(signal.SIGINT, lambda number, frame: received.append(number))

    with interruptible():
        signal.raise_signal(signal.SIGINT)

    signal.signal(signal.SIGINT, signal.default_int_handler)
    assert received == [signal.SIGINT]


def test_a_second_interrupt_is_not_deferred(capfd):
    survived = 0

    with pytest.raises(KeyboardInterrupt), interruptible(defer=True):
        for _ in range(3):
            signal.raise_signal(signal.SIGINT)
            survived += 1

    assert survived == 1
    assert "Press Ctrl-C again" in capfd.readouterr().err


@pytest.mark.slow
def test_an_interrupt_does_not_disturb_the_threads_of_real_nodes(monkeypatch):
    """The signal arrives while a node's thread runs, and the scheduler waits for it."""
    start_turn, turns, pid, kill = Scheduler.start_turn, [], os.getpid(), os.kill

    def interrupt_once(scheduler):
        turns.append(scheduler)
        if len(turns) == 20:
            kill(pid, signal.SIGINT)
        start_turn(scheduler)

    finished, threads = [], set(threading.enumerate())
    monkeypatch.setattr(Scheduler, "start_turn", interrupt_once)
    monkeypatch.setattr(History, "check", lambda history: finished.append(history))

    with pytest.raises(KeyboardInterrupt):
        simulate(draw_schedule(3, profile="real-node", nodes=1, duration_ns=SECOND // 10))

    assert not finished
    wait_until(lambda: threads.issuperset(threading.enumerate()))


@pytest.mark.slow
@pytest.mark.real_time
def test_a_starting_worker_ignores_an_interrupt(capfd):
    others = active_children()
    with create_pool(1) as pool:
        future = pool.submit(abs, -1)
        [worker] = set(active_children()) - set(others)
        os.kill(worker.pid, signal.SIGINT)

        assert future.result() == 1
    assert not capfd.readouterr().err


@pytest.mark.slow
@pytest.mark.real_time
def test_an_interrupt_ends_the_child_of_another_thread(tmp_path):
    program = "import pathlib, signal; pathlib.Path('started').write_text(input()); signal.pause()"

    with pytest.raises(KeyboardInterrupt), interruptible(), ThreadPoolExecutor() as pool:
        future = pool.submit(run_python, ["-c", program], tmp_path, os.environ, stdin="a")
        wait_until((tmp_path / "started").exists)
        signal.raise_signal(signal.SIGINT)

    assert isinstance(future.exception(), KeyboardInterrupt)


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(
    ("jobs", "send", "number"),
    [
        (2, "killpg", signal.SIGINT),
        *(pytest.param(*each, signal.SIGINT, marks=pytest.mark.long) for each in [(1, "killpg"), (2, "kill")]),
        *(pytest.param(*each, signal.SIGTERM, marks=pytest.mark.long) for each in [(2, "killpg"), (2, "kill")]),
        (1, "killpg", signal.SIGTERM),
    ],
)
def test_an_interrupt_ends_a_campaign_and_its_workers(tmp_path, jobs, send, number):
    """The runs are too long to end by themselves."""
    command = f"-m huton.sim campaign --profile real-node --seeds 99 --jobs {jobs} --time 99m"
    with psutil.Popen(
        [sys.executable, *command.split(), "--keep", tmp_path / "failures"],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=PIPE,
        stderr=STDOUT,
        start_new_session=True,
    ) as process:
        try:
            wait_until(lambda: len(list(tmp_path.glob("*/" * jobs + "n1"))) == jobs, ignoring=OSError)
            getattr(os, send)(process.pid, number)
            wait_until(lambda: process.poll() is not None)
            output = process.stdout.read()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    assert (process.returncode, output.rpartition(b"abandon it.\n")[2]) == (128 + number, b"Error: interrupted\n")
    assert not list(tmp_path.iterdir())
