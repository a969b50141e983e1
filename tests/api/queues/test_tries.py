"""A job's own failure uses a try. A refusal by huton or another job's crash does not make it dead."""

from __future__ import annotations

import asyncio
import ctypes
import multiprocessing
import signal
import sys
import threading
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

import huton
from huton._runtime.backend.leases import job_ledger
from huton.testing import open_cluster
from tests.api.queues.runtimes import RUNTIMES
from tests.support.waiting import DEADLINE_S, wait_until

each_runtime = pytest.mark.parametrize("rt", RUNTIMES.values(), ids=RUNTIMES)
TRIO = RUNTIMES["trio"]


@pytest.fixture
def cluster():
    with open_cluster() as cluster:
        cluster.bucket("b").set("ready", b"")
        yield cluster


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with huton.sync.open(tmp_path_factory.mktemp("node"), bind="127.0.0.1:0") as node:
        yield node


@pytest.fixture
def queue(node):
    queue = node.queue("q", tries=2, backoff=0)
    queue.purge()
    return queue


@pytest.fixture
def on_sigterm():
    previous = signal.getsignal(signal.SIGTERM)
    yield partial(signal.signal, signal.SIGTERM)
    signal.signal(signal.SIGTERM, previous)


def run(rt, node, scenario):
    rt.run(lambda api: api.connect(node.address, request_timeout=DEADLINE_S), scenario)


def burst(rt, node, handle):
    run(rt, node, lambda rt, client: client.queue("q").work(handle, burst=True))


def start_workers(cluster, rt, handle, names=("q",), on="n1"):
    async def program(rt, node):
        async def call(job):
            await handle(node, job)

        works = [partial(node.queue(name).work, call, concurrency=4) for name in names]
        await (works[0]() if len(works) == 1 else rt.gather(*works))

    rt.start(cluster, program, on=on)


# ------------------------------------------------------------------- refusals


@pytest.mark.slow
@each_runtime
def test_full_disk_uses_no_try_unless_the_job_may_run_only_once(cluster, rt):
    attempts = []

    async def handle(node, job):
        attempts.append(job.attempt)
        await node.bucket("b").increment("n")

    cluster.queue("q", tries=2, backoff=0).put(b"")
    once = cluster.queue("q", tries=1).put(b"")
    cluster.fill_disk("*", 6)
    cluster.sleep(2)
    start_workers(cluster, rt, handle)
    cluster.sleep(7)

    assert (set(attempts), cluster.bucket("b").get("n")) == ({1}, b"1")
    assert 3 < len(attempts) < 10
    assert [job.id for job in cluster.queue("q").dead()] == [once]


def wrapped(cause):
    error = ValueError()
    error.__cause__ = cause
    return error


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("error", "state"),
    [
        (huton.Overloaded(""), "delayed"),
        (huton.OutcomeUnknown(""), "delayed"),
        (wrapped(huton.StorageFull("")), "delayed"),
        (ExceptionGroup("", [huton.StorageFull("")]), "delayed"),
        (ExceptionGroup("", [huton.StorageFull(""), ValueError()]), "dead"),
        (huton.InvalidRequest(""), "dead"),
        (SystemExit(2), "dead"),
        (asyncio.CancelledError(), "dead"),
        (KeyboardInterrupt(), "ready"),
    ],
    ids=repr,
)
def test_error_in_the_block_of_a_last_try(queue, monkeypatch, error, state):
    monkeypatch.setattr(job_ledger, "POSTPONE_MIN_NS", DEADLINE_S * 10**9)
    id = queue.put(b"")
    queue.take().retry()

    with pytest.raises(type(error)), queue.take():
        raise error

    assert queue.get(id).state == state


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize("size", [500, 50_000])
def test_backlog_that_filled_the_store_drains_with_its_writes_and_further_jobs(tmp_path, size):
    def handle(job):
        if job.value and job.id % 10 == 1:
            queue.put(b"")
        node.transact(lambda transaction: transaction.bucket("b").set(str(job.id), bytes(300)), finishing=job)

    with huton.sync.open(tmp_path, shared=False, map_size_bytes=4 << 20, request_timeout=DEADLINE_S) as node:
        queue = node.queue("q", tries=1)
        for count in (50_000 // size, 50_000 // size, 1, 1, 1):
            with suppress(huton.StorageFull):
                while True:
                    queue.put_many([bytes(size)] * count)
            node.bucket("b").set("other writes", b"continue")
        assert queue.counts().ready * size > 500_000
        queue.work(handle, concurrency=16, burst=True)

        assert queue.counts().finished == queue.counts().added
        queue.put(bytes(size))


# ------------------------------------------------------------------- crashes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rt", "names", "tries"), [(TRIO, "qr", 2), (RUNTIMES["asyncio"], "qr", 4), (RUNTIMES["threads"], "q", 3)]
)
def test_only_the_jobs_that_kill_their_workers_die(cluster, rt, names, tries):
    victim, fatal = next(name for name in cluster.names if name != cluster.leader), []

    async def handle(node, job):
        if job.value == b"poison":
            fatal.append(job.id)
        await rt.sleep(0.3)

    for name in names:
        cluster.queue(name, lease=0.5, tries=tries).put_many([b"", b"poison", b"", b"", b"", b"", b"poison"])
    start_workers(cluster, rt, handle, names, on=victim)
    seen = 0
    for _ in range(400):
        cluster.sleep(0.1)
        if len(fatal) > seen:
            seen = len(fatal)
            cluster.kill(victim, back_after=0.1)
        if seen == 2 * len(names) * tries:
            break
    cluster.sleep(4)

    for name in names:
        assert [(job.value, fatal.count(job.id)) for job in cluster.queue(name).dead()] == [(b"poison", tries)] * 2
        assert cluster.queue(name).counts().finished == 5


def make_suspects(cluster, count, *, tries, failures=0):
    """Add *count* jobs, and let their leases expire after *failures* ordinary failures."""

    async def program(rt, node):
        queue = node.queue("q", lease=0.5, tries=tries, backoff=0)
        await queue.put_many([b"suspect"] * count)
        for _ in range(failures):
            await (await queue.take()).retry()
        for _ in range(count):
            await queue.take()
        await trio.sleep(1)

    TRIO.start(cluster, program).wait()


@pytest.mark.parametrize(("tries", "state"), [(1, "dead"), (3, "ready")])
def test_first_crash_in_the_last_try_is_not_fatal_if_the_job_may_run_again(cluster, tries, state):
    make_suspects(cluster, 1, tries=tries, failures=tries - 1)

    assert cluster.queue("q").get(1).state == state


def test_other_jobs_pass_the_waiting_suspects(cluster):
    started = []

    async def handle(node, job):
        started.append(job.value)
        await trio.sleep(60 if job.value else 0)

    make_suspects(cluster, 3, tries=5)
    start_workers(cluster, TRIO, handle)
    cluster.sleep(1)
    cluster.queue("q").put_many([b""] * 20)
    cluster.sleep(1)

    assert started == [b"suspect", *[b""] * 20]


@pytest.mark.slow
def test_suspect_that_waits_for_another_job_does_not_block_it_forever(cluster, monkeypatch):
    async def handle(node, job):
        if job.value:
            id = await node.queue("r").put(b"")
            while await node.queue("r").get(id):
                await trio.sleep(1)

    monkeypatch.setattr(job_ledger, "ISOLATION_NS", 3 * 10**9)
    make_suspects(cluster, 1, tries=2)
    start_workers(cluster, TRIO, handle, "qr")
    cluster.sleep(2)
    assert cluster.queue("r").counts().ready == 1
    cluster.sleep(11)

    assert cluster.queue("q").counts().finished == 1


# ------------------------------------------------------------------- the job's own failures


@pytest.mark.real_time
@each_runtime
@pytest.mark.parametrize("error", [SystemExit(2), asyncio.CancelledError(), BaseExceptionGroup("", [SystemExit()])])
def test_job_that_exits_uses_its_tries_and_the_worker_continues(node, queue, rt, error):
    def handle(job):
        if job.value:
            raise error

    queue.put_many([b"bad", b""])
    burst(rt, node, handle)

    assert ([job.attempts for job in queue.dead()], queue.counts().finished) == ([2], 1)


@pytest.mark.real_time
def test_job_that_cancels_its_own_task_uses_its_tries(node, queue):
    async def handle(job):
        asyncio.current_task().cancel()
        await asyncio.sleep(DEADLINE_S)

    queue.put(b"")
    burst(RUNTIMES["asyncio"], node, handle)

    assert queue.counts().dead == 1


@pytest.mark.real_time
def test_exit_in_an_asyncio_subtask_uses_a_try_of_its_job_only(node, queue):
    async def leave():
        sys.exit(2)

    async def handle(job):
        await asyncio.gather(leave() if job.value else asyncio.sleep(DEADLINE_S))

    ids = queue.put_many([b"", b"bad"])
    with pytest.raises(SystemExit):
        asyncio.run(huton.aio.Node.from_sync(node).queue("q").work(handle, concurrency=2))

    assert [queue.get(id).attempts for id in ids] == [0, 1]


@pytest.mark.real_time
@pytest.mark.parametrize("runtime", ["trio", "asyncio"])
@pytest.mark.parametrize("handler", [lambda *_: sys.exit(), lambda number, frame: sys.exit()])
def test_exit_from_a_signal_handler_ends_the_worker_and_uses_no_try(node, queue, on_sigterm, runtime, handler):
    async def scenario(rt, client):
        with pytest.raises(SystemExit):
            await client.queue("q").work(lambda job: signal.raise_signal(signal.SIGTERM), burst=True)

    id = queue.put(b"")
    on_sigterm(handler)
    run(RUNTIMES[runtime], node, scenario)

    assert queue.get(id).attempts == 0


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.23, 0.4])
def test_job_that_holds_the_gil_runs_at_most_its_tries(tmp_path, seconds):
    runs, stop = [], threading.Event()

    def handle(job):
        runs.append(job.attempt)
        if len(runs) > 2:
            stop.set()
        for _ in range(round(1.2 / seconds)):
            ctypes.PyDLL(None).usleep(int(seconds * 1e6))  # PyDLL keeps the GIL.

    def run_job():
        node.queue("q").purge()
        node.queue("q", lease=1, tries=2).put(b"")
        node.queue("q").work(handle, stop=stop, burst=True)
        return runs

    with huton.sync.open(tmp_path, shared=False) as node:
        wait_until(run_job)  # A stall can end a lease before its job starts.

    assert runs in ([1], [2], [1, 2])


@pytest.mark.slow
def test_outage_that_outlasts_the_lease_of_a_running_job_uses_no_try(cluster):
    attempts = []

    async def handle(node, job):
        attempts.append(job.attempt)
        await trio.sleep(60)

    cluster.queue("q", lease=6).put(b"")
    start_workers(cluster, TRIO, handle)
    cluster.sleep(0.5)
    cluster.kill(["n2", "n3"], back_after=8)
    cluster.sleep(12)

    assert attempts == [1, 1]


@pytest.mark.slow
@pytest.mark.parametrize(("tries", "seconds", "runs"), [(1, 60, 2), (2, 60, 2), (1, 3, 1)])
def test_outage_makes_no_job_dead_and_keeps_its_acknowledgement(cluster, tries, seconds, runs):
    started = []

    async def handle(node, job):
        started.append(job.id)
        await trio.sleep(seconds)

    id = cluster.queue("q", lease=6, tries=tries).put(b"", key="k")
    for name in ("n1", "n2"):
        start_workers(cluster, TRIO, handle, on=name)
    cluster.sleep(0.5)
    cluster.partition(["n1"], ["n2"], ["n3"], seconds=8)
    cluster.sleep(13)

    job = cluster.queue("q").get(id)
    assert started == [id] * runs
    assert job is None if runs == 1 else (job.state, job.attempts, job.reason) == ("leased", 1, "")


# ------------------------------------------------------------------- child processes


@pytest.mark.real_time
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@each_runtime
def test_child_of_a_job_can_be_terminated_although_the_worker_handles_sigterm(node, queue, on_sigterm, rt):
    codes, handler = [], lambda *_: None

    def handle(job):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(DEADLINE_S,))
        child.start()
        child.terminate()
        child.join()
        codes.append(child.exitcode)

    queue.put_many([b"", b""])
    on_sigterm(handler)
    with queue.take() as job:
        handle(job)
    burst(rt, node, handle)

    assert codes == [-signal.SIGTERM] * 2
    assert (signal.getsignal(signal.SIGTERM), signal.pthread_sigmask(signal.SIG_BLOCK, [])) == (handler, set())
