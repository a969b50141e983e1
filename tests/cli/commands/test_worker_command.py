"""``huton worker``, with real processes."""

from __future__ import annotations

import os
import runpy
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from huton.cli import main
from huton.tasks import TaskFailed
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


SHOP = f"""
import asyncio, ctypes, multiprocessing, os, subprocess, time, trio
from pathlib import Path
from huton.tasks import Tasks

tasks = Tasks(Path(__file__).parent / "data", request_timeout={DEADLINE_S})

@tasks.task(tries=1)
def pid():
    return os.getpid()

@tasks.task(tries=2, backoff=0)
def crash():
    os.kill(os.getpid(), 9)

@tasks.task
def hang():
    Path("pids").write_text(f"{{os.getpid()}} {{subprocess.Popen(['sleep', '600']).pid}}")
    ctypes.PyDLL(None).sleep(600)  # This holds the GIL.

limited = tasks.task(hang.function, name="limited", tries=1, timeout=0.2)

@tasks.task(tries=1)
def wait_for_file():
    while not Path("go").exists():
        time.sleep(0.02)

@tasks.task
def terminate_child():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=({DEADLINE_S},))
    child.start()
    child.terminate()
    child.join()
    return child.exitcode

@tasks.task(tries=1)
async def hang_in_thread(loop):
    await (asyncio.to_thread if loop == "asyncio" else trio.to_thread.run_sync)(time.sleep, 600)
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    path = tmp_path_factory.mktemp("worker") / "shop.py"
    path.write_text(SHOP)
    shop = SimpleNamespace(**runpy.run_path(str(path)), path=path)
    with shop.tasks.node:
        yield shop


@pytest.fixture
def start(shop, tmp_path, monkeypatch):
    """Start a worker in the current directory. ``log()`` returns its output."""
    monkeypatch.chdir(shop.path.parent)
    path, processes = tmp_path / "log", []

    def start(arguments):
        with path.open("ab") as log:
            command = [sys.executable, "-P", "-m", "huton", "worker", "shop", *arguments.split()]
            processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        processes[-1].log = path.read_text
        return processes[-1]

    Path("pids").write_text("")
    Path("go").unlink(missing_ok=True)
    shop.path.write_text(SHOP)
    yield start
    for process in processes:
        process.kill()
        process.wait()
        print(process.log())
    shop.tasks.node.queue("tasks/default").purge()


def hung_processes():
    wait_until(Path("pids").read_text)
    return Path("pids").read_text().split()


def is_alive(pid):
    """The main thread can be a zombie while others still exit. The parent learns of the exit only after the last."""
    with suppress(OSError):
        status = Path(f"/proc/{pid}/status").read_text()
        return "State:\tZ" not in status or int(status.split("Threads:")[1].split()[0]) > 1
    return False


def test_children_that_crash_hang_or_have_run_enough_jobs_are_replaced(shop, start):
    pids = [shop.pid.enqueue() for _ in range(3)]
    crash, limited = shop.crash.enqueue(), shop.limited.enqueue()

    assert start("--pool processes --max-jobs 2 --burst").wait(DEADLINE_S) == 0

    first, second, third = (run.result() for run in pids)
    assert first == second != third
    assert ["was killed by signal 9" in error for error in crash.info().errors] == [True, True]
    with pytest.raises(TaskFailed, match=r"TaskTimeout.* 0\.2 s"):
        limited.result()
    wait_until(lambda: not any(map(is_alive, [first, third, *Path("pids").read_text().split()])))


def test_a_killed_worker_leaves_no_process(shop, start):
    shop.hang.enqueue()
    worker, pids = start("--pool processes"), hung_processes()
    assert all(map(is_alive, pids))

    worker.kill()

    wait_until(lambda: not any(map(is_alive, pids)))


def test_a_signal_to_all_processes_lets_the_running_task_finish(shop, start):
    child, terminated = shop.pid.enqueue(), shop.terminate_child.enqueue()
    running, waiting = shop.wait_for_file.enqueue(), shop.pid.enqueue()
    worker = start(f"--pool processes --grace {DEADLINE_S}")
    wait_until(lambda: running.info().status == "running")

    for pid in (child.result(), worker.pid):
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: "received SIGTERM" in worker.log())
    Path("go").touch()

    assert worker.wait(DEADLINE_S) == 0
    assert (running.info().status, waiting.info().status) == ("successful", "ready")
    assert terminated.result() == -signal.SIGTERM


@pytest.mark.parametrize(
    ("pool", "loop"), [("threads", "asyncio"), ("async", "asyncio"), ("async", "trio"), ("processes", "trio")]
)
def test_the_worker_exits_after_the_grace_period(shop, start, pool, loop):
    run, worker = shop.hang_in_thread.enqueue(loop), start(f"--pool {pool} --loop {loop} --grace 0.3")
    wait_until(lambda: run.info().status != "ready")

    worker.send_signal(signal.SIGINT)

    assert worker.wait(DEADLINE_S) == 0
    assert (run.info().status, run.info().errors) == ("ready", [])
    assert "Traceback" not in worker.log()


@pytest.mark.long
def test_cancelling_a_run_kills_its_process(shop, start):
    run = shop.hang.enqueue()
    start("--pool processes")
    pids = hung_processes()

    run.cancel()

    assert shop.pid.enqueue().result(timeout=DEADLINE_S)
    assert not any(map(is_alive, pids))


@pytest.mark.long
def test_a_child_that_cannot_start_uses_no_try(shop, start):
    worker = start("--pool processes")
    child = shop.pid.enqueue().result(timeout=DEADLINE_S)
    shop.path.write_text("broken")
    os.kill(child, signal.SIGKILL)
    wait_until(lambda: not is_alive(child))

    run = shop.pid.enqueue()
    wait_until(lambda: "cannot start a child process: cannot import shop" in worker.log())
    shop.path.write_text(SHOP)

    assert run.result(timeout=DEADLINE_S) != child


def test_a_signal_to_the_worker_and_its_reloader_counts_once(shop, start):
    child, running = shop.pid.enqueue(), shop.wait_for_file.enqueue()
    reloader = start(f"--reload --grace {DEADLINE_S}")
    wait_until(lambda: running.info().status == "running")

    reloader.terminate()
    wait_until(lambda: "received SIGTERM" in reloader.log())
    os.kill(child.result(), signal.SIGTERM)
    Path("go").touch()

    assert (reloader.wait(DEADLINE_S), running.info().status) == (0, "successful")


def test_a_second_signal_to_the_reloader_ends_the_worker_at_once(shop, start):
    child, running = shop.pid.enqueue(), shop.wait_for_file.enqueue()
    reloader = start("--reload --grace 3600")
    wait_until(lambda: running.info().status == "running")

    reloader.terminate()
    wait_until(lambda: "received SIGTERM" in reloader.log())
    reloader.terminate()

    assert reloader.wait(DEADLINE_S) == -signal.SIGTERM
    wait_until(lambda: not is_alive(child.result()))


def test_reloading_survives_an_error_and_runs_a_task_that_was_unknown(shop, start):
    run, worker = shop.tasks.task(lambda: 0, name="new", tries=1).enqueue(), start("--reload")
    wait_until(lambda: "does not know the task 'new'" in worker.log())

    shop.path.write_text("def broken(")
    wait_until(lambda: "restarts when a file changes" in worker.log())
    shop.path.write_text(f"{SHOP}\ntasks.task(pid.function, name='new')")
    child = run.result(timeout=DEADLINE_S)
    worker.terminate()

    assert (worker.wait(DEADLINE_S), is_alive(child)) == (0, False)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("shop.py", "expected MODULE or MODULE:NAME"),
        ("no_such_module", "No module named 'no_such_module'"),
        ("os", "os has no attribute 'tasks'"),
        ("os:sep", "Tasks object, got str"),
        ("os --concurrency 0", "--concurrency is 0"),
        ("os --grace -1", "--grace is -1"),
        ("os --grace soon", "--grace is 'soon'"),
        ("os --max-jobs 5", "with --pool processes"),
        ("os --reload --burst", "without --burst"),
    ],
)
def test_wrong_arguments_are_explained(monkeypatch, arguments, message):
    monkeypatch.setattr(sys, "path", list(sys.path))

    result = CliRunner().invoke(main, ["worker", *arguments.split()])

    assert result.exit_code == 2
    assert message in result.stderr
