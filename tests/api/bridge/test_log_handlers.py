"""A program's log handlers and filters cannot stop huton, whatever they do."""

from __future__ import annotations

import asyncio
import logging
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton._api.bridge.trio_thread import run_in_task
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton._runtime.node.logs.events import log
from huton._runtime.shared.directory import LOG_FILE
from huton._util.system import loggers
from huton._util.system.loggers import deferring_log, flush_log
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S, sleep_at_least, until, wait_until

pytestmark = pytest.mark.real_time

MODES = ["embedded", pytest.param("connect", marks=pytest.mark.slow), pytest.param("shared", marks=pytest.mark.slow)]


@pytest.fixture(autouse=True)
def patient_close(monkeypatch):
    monkeypatch.setattr(loggers, "HANDLER_TIMEOUT_S", DEADLINE_S)


@contextmanager
def handling(action, place="handler"):
    """Call *action* with each record whose message starts with "test". Provide the messages that it was called with."""
    seen = []

    def receive(record):
        if record.getMessage().startswith(("test", "dropped")):
            try:
                action(record)
            finally:
                seen.append(record.getMessage())
        return True

    handler = logging.Handler()
    handler.emit = receive if place == "handler" else lambda record: None
    filtered = {"filter": handler, "logger filter": logging.getLogger("huton.node")}.get(place, logging.Filterer())
    filtered.addFilter(receive)
    logging.root.addHandler(handler)
    try:
        yield seen
    finally:
        logging.root.removeHandler(handler)
        filtered.removeFilter(receive)


@contextmanager
def opener(mode, path):
    """Provide a function that opens a node of *mode* through ``huton``, ``huton.sync`` or ``huton.aio``."""
    if mode == "connect":
        with huton.sync.open(path, shared=False, bind="127.0.0.1:0") as server:
            yield lambda api: api.connect(server.address, request_timeout=DEADLINE_S)
    else:
        yield lambda api: api.open(path, shared=mode == "shared", request_timeout=DEADLINE_S)


@pytest.fixture
def node(request, tmp_path):
    with opener(getattr(request, "param", "embedded"), tmp_path) as open_with, open_with(huton.sync) as opened:
        yield opened


def log_in_loop(node, *messages):
    for message in messages:
        node._loop.run_sync(log.warning, "%s", message)


def log_in_node_process(path, message):
    with (path / LOG_FILE).open("a") as file:
        file.write(f"2026-01-01 00:00:00 1 ERROR huton.node: {message}\n")


def fail(record):
    raise LookupError("the handler is broken")


@pytest.mark.parametrize("node", MODES, indirect=True)
@pytest.mark.parametrize("place", ["handler", "filter", "logger filter"])
@pytest.mark.parametrize("habit", ["writes", "blocks", "raises", "exits", "closes"])
def test_the_node_keeps_working_and_records_arrive_in_order_before_close_returns(node, place, habit, capsys):
    has_written, results = threading.Event(), []
    actions = {
        "writes": lambda record: results.append(node.bucket("log").increment("n")),
        "blocks": lambda record: (has_written.wait(DEADLINE_S), sleep_at_least(0.01)),
        "raises": fail,
        "exits": lambda record: sys.exit("the handler is broken"),
        "closes": lambda record: (has_written.wait(DEADLINE_S), node.close()),
    }
    with handling(actions[habit], place) as seen:
        log_in_loop(node, "test 1", "test 2", "test 3")
        assert node.bucket("b").increment("n") == 1
        assert habit not in ("blocks", "closes") or not seen
        has_written.set()
        if habit == "closes":
            wait_until(lambda: seen)
            flush_log()
        node.close()

        assert seen == ["test 1", "test 2", "test 3"]
    assert results == ([1, 2, 3] if habit == "writes" else [])
    printed = capsys.readouterr().err
    assert ("WARNING huton.node: test 3" in printed) == (habit in ("raises", "exits")), printed


@pytest.mark.parametrize("mode", MODES)
def test_records_arrive_before_an_asyncio_close_returns(mode, tmp_path):
    async def main():
        has_written = threading.Event()
        with handling(lambda record: (has_written.wait(DEADLINE_S), sleep_at_least(0.01))) as seen:
            async with open_with(huton.aio) as node:
                log_in_loop(node, "test 1", "test 2")
                assert await node.bucket("b").increment("n") == 1
                assert not seen
                has_written.set()
            assert seen == ["test 1", "test 2"]

    with opener(mode, tmp_path) as open_with:
        asyncio.run(main())


def test_a_handler_can_write_through_the_asyncio_loop_that_is_closing_the_node(tmp_path):
    async def main():
        loop = asyncio.get_running_loop()

        def write(record):
            results.append(asyncio.run_coroutine_threadsafe(node.bucket("log").increment("n"), loop).result())

        with handling(write):
            async with huton.aio.open(tmp_path, shared=False) as node:
                log_in_loop(node, "test 1", "test 2")

    results = []
    asyncio.run(main())

    assert results == [1, 2]


def test_a_worker_thread_of_the_node_calls_no_handler(node):
    threads = []
    with handling(lambda record: threads.append(threading.current_thread().name)):
        offload = node._inner._backend.core.env.offload
        run_in_task(node._loop, lambda: offload.run_sync(lambda: log.warning("test")), None, None)
        flush_log()

    assert threads == ["huton-log"]


@pytest.mark.slow
@pytest.mark.parametrize("node", ["shared"], indirect=True)
def test_a_handler_can_store_the_last_records_of_a_shared_node(node, tmp_path):
    results = []
    with handling(lambda record: results.append(node.bucket("log").increment("n"))):
        log_in_node_process(tmp_path, "test")
        node.close()

    assert results == [1]


@pytest.mark.slow
@pytest.mark.parametrize("place", ["handler", "filter", "logger filter"])
def test_a_trio_program_survives_an_error_in_logging(place, tmp_path, monkeypatch):
    monkeypatch.setattr("huton._runtime.backend.remote.open.FILES_POLL_S", 0.01)

    async def main():
        async with huton.open(tmp_path, request_timeout=DEADLINE_S) as node:
            log_in_node_process(tmp_path, "test 1")
            await until(lambda: seen)
            assert await node.bucket("b").increment("n") == 1
            log_in_node_process(tmp_path, "test 2")

    with handling(fail, place) as seen:
        trio.run(main)

    assert seen == ["test 1", "test 2"]


def test_a_record_arrives_although_the_record_factory_raises(node, capsys):
    factory = logging.getLogRecordFactory()
    with handling(lambda record: None) as seen, ExitStack() as stack:
        stack.callback(logging.setLogRecordFactory, factory)
        logging.setLogRecordFactory(lambda *args: fail(None))
        log_in_loop(node, "test")
        flush_log()

    assert seen == ["test"]
    assert "the handler is broken" in capsys.readouterr().err


def test_a_late_record_describes_the_moment_when_it_was_logged(node):
    release, records, members = threading.Event(), [], ["a"]

    def report():
        try:
            fail(None)
        except LookupError:
            log.exception("test %s", members)

    with handling(lambda record: (release.wait(DEADLINE_S), records.append(record))) as seen:
        log_in_loop(node, "test")
        node._loop.run_sync(report)
        members.append("b")
        sleep_at_least(0.001)
        logged = time.time()
        release.set()
        flush_log()

    assert seen == ["test", "test ['a']"]
    assert (records[0].msg, records[0].args) == ("%s", ("test",))
    assert (records[1].funcName, records[1].threadName, records[1].exc_info[0]) == ("report", "huton", LookupError)
    assert records[1].created < logged


def test_a_full_backlog_drops_records_and_counts_them(monkeypatch):
    monkeypatch.setattr(loggers, "BACKLOG_MAX", 2)
    release = threading.Event()
    with handling(lambda record: release.wait(DEADLINE_S)) as seen:
        with deferring_log():
            for number in range(5):
                log.warning("test %d", number)
        release.set()
        flush_log()

    assert seen == ["test 0", "test 1", "dropped 3 log records, because the log handlers are too slow"]


def test_close_returns_although_each_record_causes_another(node):
    def log_again(record):
        if not is_closed:
            with deferring_log():
                log.warning("test")

    is_closed = False
    with handling(log_again) as seen:
        log_in_loop(node, "test")
        wait_until(lambda: len(seen) > 2)
        node.close()
        is_closed = True
        flush_log(), flush_log()


def test_close_gives_up_on_a_handler_that_waits_for_the_caller(node, monkeypatch):
    monkeypatch.setattr(loggers, "HANDLER_TIMEOUT_S", 0.01)
    is_closed = threading.Event()
    with handling(lambda record: is_closed.wait(DEADLINE_S)) as seen:
        log_in_loop(node, "test")
        node.close()
        assert not seen
        is_closed.set()
        flush_log(DEADLINE_S)


@pytest.mark.skipif(sys.platform == "win32", reason="fork")
def test_close_does_not_wait_for_the_handler_that_has_called_it(node):
    def close(record):
        if record.getMessage() == "test program":
            log_in_loop(node, "test loop")
            node.close()
            order.append(list(seen))

    order = []
    with handling(close) as seen:
        logging.getLogger("program").warning("test program")
        flush_log()

    assert (order, seen) == ([[]], ["test program", "test loop"])


def test_a_slow_handler_does_not_keep_the_node_open(node, monkeypatch):
    """In an outage, each write of a handler would take a whole request timeout."""
    monkeypatch.setattr("huton._api.bridge.trio_thread.OPEN_NODE_LOG_S", 0.01)
    guard = node._inner._backend.guard
    with handling(lambda record: wait_until(lambda: guard.is_closed)) as seen:
        log_in_loop(node, "test 1", "test 2")
        node.close()

    assert seen == ["test 1", "test 2"]


def test_a_forked_child_delivers_only_its_own_records():
    release = threading.Event()

    def in_child():
        release.set()
        with deferring_log():
            log.warning("test child")
        flush_log()
        assert seen == ["test child"]

    with handling(lambda record: release.wait(DEADLINE_S)) as seen:
        with deferring_log():
            log.warning("test parent")
        with forked_child(in_child):
            release.set()
        flush_log()

    assert seen == ["test parent"]


AT_EXIT = """
import logging, sys, threading, time, huton.sync
from huton._runtime.node.logs.events import log
node = huton.sync.open(sys.argv[1], shared={shared}, request_timeout={timeout})
huton._api.bridge.trio_thread.OPEN_NODE_LOG_S = {timeout}
class Handler(logging.Handler):
    def emit(self, record):
        time.sleep(0.1)
        print(record.msg, node.bucket("log").increment("n"))
logging.root.addHandler(Handler())
start = threading.Thread.start
def refuse(thread):
    if thread.name == "huton-log":
        raise RuntimeError("can't create new thread at interpreter shutdown")
    start(thread)
if not {has_threads}:
    threading.Thread.start = refuse
node._loop.run_sync(log.warning, "first")
node._loop.run_sync(log.warning, "second")
"""


@pytest.mark.slow
@pytest.mark.parametrize(("shared", "has_threads"), [(False, False), (True, True)])
def test_a_handler_can_write_at_interpreter_exit(tmp_path, shared, has_threads):
    code = AT_EXIT.format(shared=shared, has_threads=has_threads, timeout=DEADLINE_S)

    result = subprocess.run([sys.executable, "-c", code, tmp_path], capture_output=True, text=True, timeout=DEADLINE_S)

    assert (result.stdout, result.stderr) == ("first 1\nsecond 2\n", "")


WAITING_CALLS = {
    "set": lambda node, bucket: bucket.set("k", b"2"),
    "take": lambda node, bucket: node.queue("q").take(timeout=0),
    "transact": lambda node, bucket: node.transact(lambda transaction: transaction.bucket("b").set("k", b"2")),
    "lock": lambda node, bucket: node.lock("l").acquire(),
    "connect": lambda node, bucket: huton.sync.connect(node.address).__enter__(),
    "close": lambda node, bucket: node.close(),
}


@pytest.mark.parametrize("node", MODES, indirect=True)
def test_a_call_in_the_loop_raises_instead_of_waiting_for_it(node):
    """A destructor can run in any thread."""
    bucket = node.bucket("b")
    bucket.set("k", b"1")

    for call in WAITING_CALLS.values():
        with pytest.raises(huton.WrongThread, match="huton's own thread"):
            node._loop.run_sync(call, node, bucket)

    assert bucket.increment("k") == 2


@pytest.mark.parametrize("node", ["embedded", MODES[2]], indirect=True)
def test_direct_reads_work_in_the_loop(node):
    bucket = node.bucket("b")
    bucket.set("k", b"1")

    assert node._loop.run_sync(lambda: bucket.get_local("k")) == b"1"


def test_a_thread_that_reuses_the_id_of_a_dead_loop_may_wait():
    with ThreadPoolExecutor(1) as pool:
        guard = pool.submit(ThreadGuard).result()
    guard.thread_id[0] = threading.get_ident()

    guard.check_may_wait()

    assert guard.in_loop_thread


def test_an_iterator_can_be_finalized_in_the_loop(node):
    chunks = node.backup()
    next(chunks)

    node._loop.run_sync(chunks.close)

    assert b"".join(node.backup())


def test_modules_log_through_guarded_loggers():
    """The exceptions configure their loggers, or never log in a program's event loop."""
    package = Path(huton.__file__).parent
    plain = {
        path.relative_to(package).as_posix()
        for path in package.rglob("*.py")
        if re.search(r"^\w+(: Final)? = .*logging\.getLogger", path.read_text(encoding="utf-8"), re.MULTILINE)
    }

    allowed = ("_server/shared/", "contrib/django/management/")
    assert [name for name in sorted(plain) if not name.startswith(allowed)] == []
