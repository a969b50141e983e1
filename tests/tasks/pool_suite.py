"""The guarantees of every pool, for ``huton worker`` and for Django's ``huton_worker``.

A subclass provides the fixtures ``command``, a ``Command``, and ``enqueue``, which takes the name of a task in
``pool_jobs`` and returns a ``Run``.
"""

from __future__ import annotations

import fcntl
import subprocess
import sys
from pathlib import Path

import pytest

from huton.tasks import TaskFailed
from huton.tasks._calls.supervisor import ABANDONED_THREADS_MIN
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.tasks.pool_options import TRIES


class Command:
    """A worker that the tests share, until one of them makes it exit."""

    def __init__(self, *arguments):
        self.arguments, self.process = [sys.executable, "-m", *arguments], None

    def start(self):
        if self.process is None or self.process.poll() is not None:
            self.process = subprocess.Popen(self.arguments, cwd=Path(__file__).parents[2], stdin=subprocess.DEVNULL)
        return self.process

    def close(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()


def is_unlocked(directory):
    with (directory / "lock").open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    return True


class PoolSuite:
    """The worker has a concurrency of 1."""

    @pytest.fixture(autouse=True)
    def worker(self, command):
        return command.start()

    def test_a_function_that_outlives_its_limit_delays_only_its_own_run(self, enqueue, tmp_path):
        run = enqueue("overrun")
        wait_until(lambda: run.info().errors)

        assert enqueue("leak").result(DEADLINE_S) == []
        sleep_at_least(1.2)
        (tmp_path / "go").touch()

        wait_until(lambda: run.info().finished_at)
        assert not (tmp_path / "overlap").exists()

    def test_the_time_limit_stops_an_async_function(self, enqueue, tmp_path):
        run = enqueue("overrun_in_loop")

        with pytest.raises(TaskFailed, match="TaskTimeout"):
            run.result(DEADLINE_S)
        wait_until(lambda: is_unlocked(tmp_path), ignoring=BlockingIOError)
        assert (len(run.info().errors), (tmp_path / "overlap").exists()) == (TRIES, False)

    def test_cancelling_stops_an_async_function(self, enqueue, tmp_path):
        run = enqueue("wait_forever")
        wait_until((tmp_path / "began").exists)

        assert run.cancel()

        wait_until(lambda: is_unlocked(tmp_path), ignoring=BlockingIOError)
        assert enqueue("leak").result(DEADLINE_S) == []

    def test_async_functions_share_an_event_loop(self, enqueue):
        assert [enqueue("count_loops").result(DEADLINE_S) for _ in range(3)] == [1, 1, 1]

    def test_no_context_reaches_the_next_task(self, enqueue):
        names = ["leak", "leak", "leak_in_loop", "leak_in_loop", "leak"]

        assert [enqueue(name).result(DEADLINE_S) for name in names] == [[]] * len(names)

    def test_too_many_hung_threads_end_the_worker(self, worker, enqueue):
        if "processes" in worker.args:  # It kills them instead.
            with pytest.raises(TaskFailed, match="TaskTimeout"):
                enqueue("hang").result(DEADLINE_S)
            return
        runs = []

        def has_exited():
            if not runs or runs[-1].info().errors:  # After a stall, a try can time out before its thread starts.
                runs.append(enqueue("hang"))
            return worker.poll() is not None

        wait_until(has_exited)
        assert worker.returncode == 1
        assert len(runs) > ABANDONED_THREADS_MIN
