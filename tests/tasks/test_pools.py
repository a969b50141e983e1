"""``pool_suite`` on the pools of ``huton worker``."""

from __future__ import annotations

import runpy
from contextlib import closing

import pytest

from tests.support.waiting import DEADLINE_S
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
