"""``pool_suite`` on the pools of ``huton worker``."""

from __future__ import annotations

import runpy
from contextlib import closing

import pytest

from huton._runtime.backend.leases.job_ledger import Ledger
from huton.tasks._worker.command import WorkerCommand
from huton.tasks._worker.registered import RegisteredTasks
from tests.support.waiting import DEADLINE_S, wait_until
from tests.tasks.pool_suite import Command, PoolSuite

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module", params=["threads", "async", "async --loop trio", "processes"])
def pool(request, tmp_path_factory):
    """The declarations of ``pool_jobs`` for a new data directory, and the options of its worker."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("POOL_DATA", str(tmp_path_factory.mktemp("pool")))
        jobs = runpy.run_module("tests.tasks.pool_jobs")
        with jobs["tasks"].node:
            yield jobs, request.param.split()


@pytest.fixture(scope="module")
def command(pool):
    arguments = ["tests.tasks.pool_jobs:tasks", "--pool", *pool[1]]
    with closing(Command("huton", "worker", *arguments)) as command:
        yield command


@pytest.fixture
def enqueue(pool, tmp_path):
    yield lambda name: pool[0][name].enqueue(str(tmp_path))
    pool[0]["tasks"].node.queue("tasks/default").purge()


class TestPools(PoolSuite):
    """See the base class."""

    def test_hooks_run_in_the_process_of_the_task(self, enqueue):
        assert enqueue("check_hooks").result(DEADLINE_S) == [1, True]

    def test_a_keyboard_interrupt_of_a_task_fails_only_its_run(self, enqueue, worker):
        run = enqueue("interrupt")

        wait_until(lambda: run.info().finished_at or worker.poll() is not None)

        assert (run.info().status, worker.poll()) == ("failed", None)


def load_application():
    from tests.tasks.pool_jobs import tasks

    return RegisteredTasks(tasks._connection, tasks.registered)


@pytest.mark.long
def test_a_child_ends_its_job_in_a_commit_of_its_parent(tmp_path, monkeypatch):
    sent, send = [], Ledger.send
    monkeypatch.setattr(Ledger, "send", lambda *args: (sent.append(args[2].action), send(*args)))
    monkeypatch.setenv("POOL_DATA", str(tmp_path))
    jobs = runpy.run_module("tests.tasks.pool_jobs")
    tasks = jobs["tasks"]
    application = RegisteredTasks(tasks._connection, tasks.registered)
    command = WorkerCommand(
        pool="processes", concurrency=1, max_jobs=None, grace=DEADLINE_S, burst=True, reload=False, owns_process=False
    )

    with tasks.node:
        runs = jobs["check_hooks"].enqueue_many([("",)] * 3)
        command.run(application, load_application, ["default"], "worker", "here")
        counts = tasks.node.queue("tasks/default").counts()
        assert [run.result(0) for run in runs] == [[1, True]] * 3

    assert (counts.ready + counts.leased, sent.count("ack")) == (0, 0)
