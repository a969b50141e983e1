"""Tests of the sample program against a simulated cluster."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule
from jobs import work, work_in_a_thread, work_on_asyncio

from huton.testing import Cluster, SyncCluster, simulate
from huton.testing.machine import ClusterMachine
from huton.testing.strategies import Run, runs


@simulate(seeds=5, faults="crash partition")
async def test_on_trio(cluster: Cluster) -> None:
    done: list[str] = []
    cluster.start(work, done)
    await cluster.finished()
    assert len(done) == len(set(done))


@simulate(seeds=5, faults="pause", loop="asyncio")
async def test_on_asyncio(cluster: Cluster) -> None:
    done: list[str] = []
    cluster.start(work_on_asyncio, done)
    await cluster.finished()
    assert sorted(done) == ["a", "b", "c"]


@simulate(seeds=2, faults="")
def test_in_threads(cluster: SyncCluster) -> None:
    done: list[str] = []
    cluster.start(work_in_a_thread, done)
    cluster.finished()
    assert sorted(done) == ["a", "b", "c"]


def test_with_a_fixture(huton_cluster: SyncCluster) -> None:
    done: list[str] = []
    huton_cluster.start(work, done)
    huton_cluster.kill("n1", back_after=3)
    huton_cluster.finished()
    assert sorted(done) == ["a", "b", "c"]


@settings(deadline=None, max_examples=5)
@given(run=runs(faults="crash"), workers=st.integers(1, 3))
def test_with_hypothesis(run: Run, workers: int) -> None:
    run(each_job_is_done, workers)


async def each_job_is_done(cluster: Cluster, workers: int) -> None:
    done: list[str] = []
    cluster.start(work, done, on=cluster.names[:workers])
    await cluster.finished()
    assert len(done) == len(set(done))


class Jobs(ClusterMachine):
    """No job runs twice, whichever workers start and whichever faults occur."""

    def __init__(self) -> None:
        super().__init__()
        self.done: list[str] = []

    @rule(member=st.sampled_from(("n1", "n2", "n3")))
    def start_worker(self, member: str) -> None:
        self.cluster.start(work, self.done, on=member)

    @invariant()
    def no_job_is_done_twice(self) -> None:
        assert len(self.done) == len(set(self.done))


TestJobs = Jobs.TestCase
TestJobs.settings = settings(deadline=None, max_examples=5, stateful_step_count=10)
