"""Errors that end no program still fail a simulated test, and errors that code has handled do not."""

from __future__ import annotations

import asyncio
import logging
import runpy
import select
import selectors
import socket
import subprocess
import sys
import time
import traceback
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from types import ModuleType

import pytest
import trio

import huton
from huton.tasks import StepFailed, TaskFailed, Tasks
from huton.testing import FailedAssertionWarning, NotSimulatedWarning, TestFailed, open_cluster, simulate
from huton.testing.search import failure_report
from huton.testing.search.seed_search import SeedSearch

pytestmark = pytest.mark.slow


def fail(kind):
    raise kind("planted")


async def afail(kind):
    fail(kind)


def failing(kind=AssertionError):
    return pytest.raises(kind, match="planted")


# ------------------------------------------------------------------ tasks, futures and logs


async def forgotten_task(kind):
    task = asyncio.create_task(afail(kind))
    await asyncio.sleep(1)
    task.cancel()  # This keeps asyncio from logging the error.


async def forgotten_executor_job(kind):
    asyncio.get_running_loop().run_in_executor(None, fail, kind)
    await asyncio.sleep(1)


async def loop_callback(kind):
    asyncio.get_running_loop().call_soon(fail, kind)
    await asyncio.sleep(1)


def forgotten_future(kind):
    with ThreadPoolExecutor() as pool:
        pool.submit(fail, kind)


def future_callback(kind):
    with ThreadPoolExecutor() as pool:
        pool.submit(int).add_done_callback(lambda _: fail(kind))


async def gathered(kind):
    await asyncio.gather(afail(kind), return_exceptions=True)


def logged(kind):
    try:
        fail(kind)
    except Exception:
        logging.getLogger("app").warning("carrying on")


def printed(kind):
    try:
        fail(kind)
    except Exception:
        traceback.print_exc()


async def own_handler(kind):
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    await loop_callback(kind)


async def submitted(kind):
    asyncio.run_coroutine_threadsafe(afail(kind), asyncio.get_running_loop())
    await asyncio.sleep(1)


def mapped(kind):
    with ThreadPoolExecutor() as pool, suppress(kind):
        results = pool.map(fail, [kind, kind])
        list(results)


async def awaited(kind):
    late = asyncio.create_task(afail(kind))
    for each in (asyncio.create_task(afail(kind)), asyncio.to_thread(fail, kind), late):
        with suppress(kind):
            await each


UNRECEIVED = (forgotten_task, forgotten_executor_job, loop_callback, forgotten_future, future_callback, submitted)


@pytest.mark.parametrize("kind", [AssertionError, KeyError, huton.Overloaded])
@pytest.mark.parametrize("main", [*UNRECEIVED, gathered, logged, printed, own_handler, mapped, awaited])
def test_error_fails_the_test_unless_it_is_handled(main, kind):
    fails = {AssertionError: main is not awaited, KeyError: main in UNRECEIVED}.get(kind)
    factory = logging.getLogRecordFactory()
    with failing(kind) if fails else nullcontext(), open_cluster(nodes=1) as cluster:
        cluster.start_main(main, kind, loop="asyncio").wait()
    assert logging.getLogRecordFactory() is factory


def test_submitted_coroutine_returns_raises_and_can_be_cancelled():
    async def main():
        loop = asyncio.get_running_loop()
        coroutines = asyncio.sleep(1, "done"), afail(KeyError), asyncio.sleep(50)
        done, failed, slow = [asyncio.run_coroutine_threadsafe(each, loop) for each in coroutines]
        assert await asyncio.to_thread(done.result) == "done"
        with failing(KeyError):
            failed.result()
        tasks = len(asyncio.all_tasks())
        assert slow.cancel()
        await asyncio.sleep(1)
        assert len(asyncio.all_tasks()) == tasks - 1

    with open_cluster(nodes=1) as cluster:
        cluster.start_main(main, loop="asyncio").wait()


@pytest.mark.parametrize("kind", [AssertionError, KeyError])
def test_crash_excuses_an_unreceived_error_but_no_assertion(kind):
    with failing() if kind is AssertionError else nullcontext(), open_cluster(nodes=1) as cluster:
        cluster.start_main(forgotten_task, kind, loop="asyncio")
        cluster.sleep(0.5)
        cluster.kill("n1")


def test_fault_in_cleanup_code_does_not_hide_an_assertion():
    def program(node):
        with node.lock("a"):
            cluster.partition("n1")
            fail(AssertionError)

    with failing(), open_cluster() as cluster:
        cluster.start(program, on="n1")
        cluster.sleep(0.5)
        cluster.kill("n1")


def test_timeout_shows_the_hidden_error_that_came_first():
    with pytest.raises(TestFailed, match=r"(?s)Before that.*planted"), open_cluster(nodes=1) as cluster:
        cluster.start_main(forgotten_task, KeyError, loop="asyncio").wait(within=0.5)


def generator():
    yield


async def coroutine():
    pass


@pytest.mark.parametrize("check", [coroutine, generator, lambda: coroutine(), lambda: generator()])
def test_invariant_that_would_not_run_is_refused(check):
    with open_cluster(nodes=1) as cluster, pytest.raises(huton.InvalidRequest):
        cluster.always(check)
        cluster.start_main(time.sleep, 1).wait()


def test_invariant_that_reads_the_store_is_refused():
    with open_cluster(nodes=1) as cluster, pytest.raises(huton.InvalidRequest, match="cannot wait"):
        cluster.always(lambda: cluster.bucket("a").get("b"))
        cluster.start_main(time.sleep, 1).wait()


# ------------------------------------------------------------------ jobs and tasks

outcomes = pytest.mark.parametrize(
    ("kind", "failures", "reads", "expected"),
    [
        (AssertionError, 9, False, failing),
        (AssertionError, 9, True, nullcontext),
        (AssertionError, 1, False, lambda: pytest.raises(FailedAssertionWarning, match="a retry succeeded")),
        (KeyError, 9, False, nullcontext),
    ],
)


@outcomes
@pytest.mark.parametrize("loop", ["trio", "asyncio", None])
def test_assertion_in_a_job(loop, kind, failures, reads, expected):
    def handle(job):
        if job.value == b"bad" and job.attempt <= failures:
            fail(kind)

    def work(node):
        return node.queue("jobs").work(handle)

    async def awork(node):
        await work(node)

    with expected(), open_cluster(nodes=1) as cluster:
        queue = cluster.queue("jobs", tries=2, backoff=(0.1, 0.1))
        queue.put(b"bad")
        queue.put(b"good", delay=1)
        cluster.start(awork if loop else work, loop=loop)
        cluster.sleep(3)
        assert not reads or len(queue.dead()) == 1


@outcomes
@pytest.mark.parametrize("place", ["plain", "on_loop", "step", "step_with_tries", "parent"])
def test_assertion_in_a_task(place, kind, failures, reads, expected):
    tasks, left, options = Tasks("data"), [kind] * failures, {"tries": 2, "backoff": (0.1, 0.1)}

    def check():
        if left:
            fail(left.pop())

    @tasks.task(name="plain", **options)
    def plain():
        check()

    @tasks.task(name="on_loop", **options)
    async def on_loop():
        await asyncio.gather(asyncio.to_thread(check))

    @tasks.workflow(name="step", **options)
    def step(context):
        context.step("check", check)

    @tasks.workflow(name="step_with_tries", **options)
    def step_with_tries(context):
        with suppress(() if reads else StepFailed):  # The run succeeds, although the step may not.
            context.using(**options).step("check", check)

    @tasks.workflow(name="parent", **options)
    def parent(context):
        context.result(context.start("child", plain))

    def enqueue():
        run = tasks.registered[place].enqueue()
        time.sleep(2)
        if reads:
            with failing(TaskFailed):
                run.result()

    with expected(), open_cluster(nodes=1) as cluster:
        cluster.start_main(tasks.work)
        cluster.start_main(enqueue).wait()


# ------------------------------------------------------------------ the first run, and the test's own servers


def test_failure_of_the_run_without_faults_counts():
    left = [AssertionError]
    search = SeedSearch(lambda cluster: left and fail(left.pop()), ("crash",), None, 1, "trio", 600)
    failure = search.find_first_failure([1])
    assert (failure.seed, str(failure.error)) == (0, "planted")


def expects_a_crash(cluster):
    starts = []
    cluster.start(lambda node: (starts.append(1), node.bucket("b").set("key", b"")), on="n1").wait()
    assert len(starts) > 1


def test_test_that_needs_a_fault_must_allow_that(monkeypatch):
    simulate(seeds=[1], faults="crash", allow=FailedAssertionWarning)(expects_a_crash)()

    monkeypatch.setattr(failure_report, "check_reproducible", lambda *args: "")
    test = simulate(seeds=[1], faults="crash")(expects_a_crash)
    with pytest.raises(
        FailedAssertionWarning, match=r"(?s)raised AssertionError without them.*HUTON_SEED=0: "
    ) as caught:
        test()
    assert isinstance(caught.value.__cause__, AssertionError)

    monkeypatch.setenv("HUTON_SEED", "0:")
    with pytest.raises(AssertionError, match="1 > 1"):
        test()


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_assertion_that_a_handler_of_the_test_catches_fails(loop):
    async def handle(stream, writer=None):
        logged(AssertionError)
        if writer is not None:
            writer.close()

    async def test(cluster):
        logged(KeyError)
        if loop == "trio":
            async with trio.open_nursery() as nursery:
                await nursery.start(trio.serve_tcp, handle, 80)
                await (await trio.open_tcp_stream("test", 80)).receive_some()
                nursery.cancel_scope.cancel()
        else:
            async with await asyncio.start_server(handle, port=80):
                reader, writer = await asyncio.open_connection("test", 80)
                await reader.read()
                writer.close()

    error = SeedSearch(test, (), None, 1, loop, 600).find_first_failure([1]).error
    assert repr(error) == "FailedAssertionWarning('an assertion failed in a server, but its own code caught it')"


def test_assertion_that_a_server_library_catches_fails_the_test():
    from aiohttp import ClientSession, web

    async def handle(request):
        fail(AssertionError)

    async def test(cluster):
        async with (
            await asyncio.get_running_loop().create_server(web.Server(handle), port=80),
            ClientSession() as client,
        ):
            (await client.get("http://test/")).close()

    failure = SeedSearch(test, (), None, 1, "asyncio", 600).find_first_failure([1])
    assert str(failure.error) == "planted"


# ------------------------------------------------------------------ calls that are not simulated


def refused(*_):
    subprocess.run(["true"])


def caught(node):
    with suppress(Exception):
        refused()


def retried(node):
    node.queue("jobs").put(b"job")
    node.queue("jobs").work(refused, burst=True)


@pytest.mark.parametrize("program", [caught, retried])
def test_refusal_that_ends_no_program_fails_with_its_line(program):
    place = rf"a subprocess.*test_hidden_errors.py:{refused.__code__.co_firstlineno + 1}\)"
    with pytest.raises(NotSimulatedWarning, match=place), open_cluster(nodes=1) as cluster:
        cluster.start(program).wait()


@pytest.mark.parametrize(
    ("filter", "allow", "outcome"),
    [
        (("default", "", Warning), (), "raised"),
        (("ignore", "", Warning), (), "raised"),
        (("ignore", ".*", UserWarning), (), "raised"),
        (("ignore", ".*", NotSimulatedWarning), (), "silent"),
        (("error", "", NotSimulatedWarning), (), "raised"),
        (("ignore", "", FailedAssertionWarning), FailedAssertionWarning, "raised"),
        (("ignore", "another text", NotSimulatedWarning), (), "raised"),
        (("ignore", "", NotSimulatedWarning), (), "silent"),
        (("ignore", "NotSimulated was caught", Warning), (), "silent"),
        (("default", "", NotSimulatedWarning), (), "shown"),
        (("error", "", NotSimulatedWarning), NotSimulatedWarning, "silent"),
        (("error", "", Warning), [FailedAssertionWarning, NotSimulatedWarning], "silent"),
    ],
)
def test_only_the_option_or_a_specific_filter_permits_a_warning(filter, allow, outcome):
    with warnings.catch_warnings(record=True) as shown:
        warnings.resetwarnings()
        warnings.filterwarnings(*filter)
        expected = pytest.raises(NotSimulatedWarning, match="pass allow=") if outcome == "raised" else nullcontext()
        with expected, open_cluster(nodes=1, allow=allow) as cluster:
            cluster.start(caught).wait()
    assert [each.category for each in shown] == [NotSimulatedWarning] * (outcome == "shown")


@pytest.mark.parametrize("directory", ["site-packages", "project"])
def test_only_a_library_may_probe_the_system_during_its_import(directory, tmp_path):
    """urllib3 does that, in whichever run first imports it."""
    (module := tmp_path / directory / "probing.py").parent.mkdir()
    module.write_text("import socket\ntry:\n    socket.socket(socket.AF_INET6)\nexcept Exception:\n    pass\n")
    expected = pytest.raises(NotSimulatedWarning, match="a socket") if directory == "project" else nullcontext()
    with expected, open_cluster(nodes=1) as cluster:
        cluster.start_main(runpy.run_path, str(module)).wait()


def test_failure_that_only_the_application_reads_fails_the_test():
    def create_app():
        def app(environ, start_response):
            with huton.sync.open("data") as node:
                jobs = node.queue("jobs", tries=1)
                jobs.put(b"job")
                jobs.work(lambda job: fail(AssertionError), burst=True)
                start_response("200 OK", [])
                return [b"%d" % len(jobs.dead())]

        return app

    with pytest.raises(FailedAssertionWarning, match="the application read"), open_cluster(nodes=1) as cluster:
        assert cluster.serve(create_app).get("/").text == "1"


def test_refusal_of_a_node_fails_with_the_line_of_the_caller():
    def program(node):
        with suppress(Exception):
            node.metrics()

    with (
        pytest.raises(NotSimulatedWarning, match=r"no metrics.*test_hidden_errors\.py"),
        open_cluster(nodes=1) as cluster,
    ):
        cluster.start(program).wait()


def test_failure_names_an_earlier_refusal():
    with pytest.raises(AssertionError, match=r"(?s)Before that.*a subprocess"), open_cluster(nodes=1) as cluster:
        cluster.start(caught).wait()
        fail(AssertionError)


def test_refusal_that_the_test_receives_passes():
    with open_cluster(nodes=1) as cluster, pytest.raises(huton.testing.NotSimulated):
        cluster.start(refused).wait()
    simulate(seeds=1, faults="", nodes=1)(lambda cluster: caught(None))()


def with_select(fd):
    select.select([], [fd], [], 0)


def with_selector(fd):
    with selectors.DefaultSelector() as selector:
        selector.register(fd, selectors.EVENT_WRITE)


async def with_asyncio(fd):
    asyncio.get_running_loop().add_writer(fd, int)


async def with_trio(fd):
    with trio.move_on_after(0):
        await trio.lowlevel.wait_writable(fd)


@pytest.mark.parametrize("wait", [with_select, with_selector, with_asyncio, with_trio])
def test_waiting_for_the_descriptor_of_a_real_connection_fails(wait):
    """A driver that is written in C gives Python only the descriptor."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sock:
        with pytest.raises(NotSimulatedWarning, match="a real connection"), open_cluster(nodes=1) as cluster:
            cluster.start_main(wait, sock.fileno(), loop="trio" if wait is with_trio else "asyncio").wait()
        assert sock.getpeername() == server.getsockname()


def test_connect_of_a_known_driver_fails_unless_it_is_a_stub(monkeypatch):
    driver = ModuleType("psycopg2")
    exec("def connect(dsn): return dsn", vars(driver))
    real = driver.connect
    monkeypatch.setitem(sys.modules, "psycopg2", driver)
    with pytest.raises(NotSimulatedWarning, match="a real connection"), open_cluster(nodes=1) as cluster:
        assert cluster.start_main(lambda: driver.connect("shop")).wait() == {"n1": "shop"}
    assert driver.connect is real

    driver.connect = lambda dsn: "stub"
    with open_cluster(nodes=1) as cluster:
        assert cluster.start_main(lambda: driver.connect("shop")).wait() == {"n1": "stub"}
