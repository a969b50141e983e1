"""The programs that ``windows_check.py`` runs on Windows, each in an empty directory: ``programs.py FUNCTION``.

If a process is killed within a socket call, Wine can keep that connection open forever. Windows closes it.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import trio

import huton.sync
from huton._runtime.shared import directory as shared_directory
from huton._util.system import local_sockets
from huton.tasks import Tasks
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

open_data = partial(huton.sync.open, "data", timeout=DEADLINE_S, request_timeout=DEADLINE_S)


@contextmanager
def python(*arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, *arguments], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def owner_pid() -> int:
    return int(Path("data/shared.owner").read_text().split()[0])


def has_exited(pid: int) -> bool:
    """The handle stays open, so that Windows does not reuse the id."""
    import _winapi

    with suppress(OSError):
        return _winapi.WaitForSingleObject(_winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid), 0) == 0
    return True


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGTERM)  # On Windows, this is TerminateProcess.
    wait_until(lambda: has_exited(pid))


PREPARED_NODE = """
import os, signal, threading
from huton._server.shared import process as shared_process
{setup}
shared_process._SharedNodeProcess._check_directory = lambda self: os.path.exists({path!r}) and {action}
shared_process.main()
"""


def prepare_node(action: str, setup: str = "") -> Callable[[], None]:
    """Return a function that makes the next node process of this program evaluate *action* in its event loop."""
    path = Path("trigger").absolute()
    shared_directory.NODE_PROCESS_CODE = PREPARED_NODE.format(setup=setup, path=str(path), action=action)
    return path.touch


# ---------------------------------------------------------------- data directories


def count_until_stopped() -> None:
    with open_data() as node:
        bucket, count = node.bucket("b"), 0
        while bucket.get("stop") is None:
            bucket.increment("count")
            count += 1
        print(count)


def two_processes_count_while_the_node_is_killed() -> None:
    kill_node = prepare_node("os.kill(os.getpid(), signal.SIGTERM)")  # Never within a socket call.
    with open_data() as node, python(__file__, "count_until_stopped") as other:
        bucket, first = node.bucket("b"), owner_pid()
        wait_until(lambda: bucket.get("count"))
        for turn in range(40):
            if turn == 20:
                kill_node()
                wait_until(lambda: has_exited(first))
            assert bucket.increment("count") <= int(bucket.get_local("count"))
        bucket.set("stop", b"yes")
        assert int(other.communicate()[0]) + 40 == int(bucket.get("count"))
    shutil.rmtree("data")  # This fails if any process still has a file open.


def write_forever() -> None:
    with open_data(shared=False, checkpoint_bytes=1 << 18) as node:
        for number in range(10**9):
            node.bucket("b").set(str(number), b"\r\n\x1a\n" * 1000)
            print(os.getpid(), flush=True)


def killed_program_loses_no_write() -> None:
    with python(__file__, "write_forever") as writer:
        acknowledged = [writer.stdout.readline() for _ in range(200)]
        kill(int(acknowledged[0]))
        acknowledged += writer.stdout.readlines()
    with open_data(shared=False) as node:
        for number in range(len(acknowledged)):
            assert node.bucket("b").get(str(number)) == b"\r\n\x1a\n" * 1000
        assert b"main" in subprocess.check_output([sys.executable, "-m", "huton", "status", "--data-dir", "data"])


def node_moves_to_new_settings() -> None:
    with open_data(max_value_bytes=2000):
        first, node = owner_pid(), open_data(max_value_bytes=4000)
    with node:
        wait_until(lambda: has_exited(first))
        node.bucket("b").get("k")  # The client learns the new limit when it has reconnected.
        node.bucket("b").set("k", bytes(3000))
    assert Path("data/shared.log").read_text(encoding="utf-8").count("handing over") == 1


def only_a_hung_node_is_replaced() -> None:
    hang = prepare_node("threading.Event().wait()", setup="shared_process.HANG_TIMEOUT_S = 6")
    with open_data() as node:
        first = owner_pid()
        node.bucket("b").increment("n")
        sleep_at_least(15)
        assert not has_exited(first)
        hang()
        wait_until(lambda: has_exited(first))
        assert node.bucket("b").increment("n") == 2


# ---------------------------------------------------------------- local sockets


def local_sockets_need_the_directory() -> None:
    """Wine has one user, so a user without write access is played by a directory with a copy of the socket's file."""
    ours, copy = Path("socket"), Path("other/socket")
    copy.parent.mkdir()
    with local_sockets.listen(ours, print) as listening:
        shutil.copy(ours, copy)
        address = ("127.0.0.1", int(ours.read_text()))
        assert local_sockets.connect(copy) is None
        with socket.create_connection(address), local_sockets.connect(ours) as client:  # The first one stays silent.
            accepted, _ = trio.run(listening.accept)
            assert accepted.getpeername() == client.getsockname()
            assert local_sockets.count_hung_up([accepted.fileno()]) == 0
        wait_until(lambda: local_sockets.count_hung_up([accepted.fileno()]))
    assert local_sockets.connect(ours) is None

    from huton._util.system.loopback import EVENT_NAME, kernel32

    with socket.create_server(("127.0.0.1", 0)) as stranger, ThreadPoolExecutor() as threads:
        ours.write_text(f"{stranger.getsockname()[1]:05}")
        kernel32.CreateEventW(None, False, False, EVENT_NAME.format(stranger.getsockname()[1]))
        result = threads.submit(local_sockets.connect, ours)
        with stranger.accept()[0] as connection:
            connection.send(b"\n")
            assert result.result() is None
    for damaged in ("", "99999", "text"):
        ours.write_text(damaged)
        assert local_sockets.connect(ours) is None
    assert list(Path().rglob("socket.*")) == []


# ---------------------------------------------------------------- Django and tasks


def django_caches_values_and_sessions() -> None:
    import django
    from django.conf import settings
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache
    from django.core.management import call_command

    location = {"LOCATION": str(Path("data").absolute()), "OPTIONS": {"request_timeout": DEADLINE_S}}
    caches = {"default": {"BACKEND": "huton.contrib.django.HutonCache", **location}}
    settings.configure(INSTALLED_APPS=["huton.contrib.django"], CACHES=caches)
    django.setup()
    call_command("check")
    cache.set("visits", 1)
    assert cache.incr("visits") == 2
    session = SessionStore()
    session["user"] = "ada"
    session.save()
    assert SessionStore(session.session_key)["user"] == "ada"


# The workers import a copy of this module under another name, so the tasks need names of their own.
tasks = Tasks("data", request_timeout=DEADLINE_S)


@tasks.task(name="crash_once", backoff=(0.1, 0.1))
def crash_once() -> tuple[int, int]:
    """Return the ids of this process, and of a program that the task leaves running."""
    if not Path("crashed").exists():
        Path("crashed").touch()
        os._exit(1)
    code = "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
    program = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
    # Under Wine, a process that is killed while it starts can hang in the loader, so wait until it runs.
    return os.getpid(), int(program.stdout.readline())


@contextmanager
def stopping_the_node() -> Iterator[None]:
    """Stop the node afterwards, because under Wine it may still have the connection of a killed process."""
    stop_node = prepare_node("self._shutdown.set()")
    try:
        with closing(tasks.node):
            yield
    finally:
        stop_node()


@stopping_the_node()
def worker_survives_a_crash_and_reloads() -> None:
    shutil.copy(__file__, "jobs.py")
    with python("-m", "huton", "worker", "jobs:tasks", "--pool", "processes", "--concurrency", "1", "--reload"):
        first = crash_once.enqueue().result(timeout=DEADLINE_S)
        assert not any(map(has_exited, first))
        Path("changed.py").touch()
        wait_until(lambda: all(map(has_exited, first)))
        second = crash_once.enqueue().result(timeout=DEADLINE_S)
    wait_until(lambda: all(map(has_exited, second)))


@tasks.task(name="double")
async def double(number: int) -> int:
    return 2 * number


@tasks.task(name="interrupt_worker")
def interrupt_worker(name: str) -> str:
    """Wine has no console here from which to send Ctrl-C or Ctrl-Break."""
    signal.raise_signal(signal.Signals[name])
    return name


@tasks.task(name="hang", timeout=0.5, tries=1)
def hang() -> None:
    sleep_at_least(600)


@stopping_the_node()
def each_pool_runs_tasks_and_stops() -> None:
    shutil.copy(__file__, "jobs.py")
    worker = (sys.executable, "-m", "huton", "worker", "jobs", "--pool")
    for pool, name in (("threads", "SIGINT"), ("async", "SIGBREAK"), ("async --loop trio", "SIGINT")):
        runs = double.enqueue(21), interrupt_worker.enqueue(name)
        subprocess.run([*worker, *pool.split()], check=True, timeout=DEADLINE_S)
        assert [run.result(timeout=DEADLINE_S) for run in runs] == [42, name]
    _, run = hang.enqueue(), double.enqueue(21)
    subprocess.run([*worker, "processes", "--burst"], check=True, timeout=DEADLINE_S)
    assert run.result(timeout=DEADLINE_S) == 42


def django_runs_tasks_in_each_pool() -> None:
    import django

    backend = {"BACKEND": "huton.contrib.django.HutonTaskBackend", "LOCATION": str(Path("data").absolute())}
    backends = {"default": {**backend, "OPTIONS": {"request_timeout": DEADLINE_S}}}
    Path("settings.py").write_text(f"INSTALLED_APPS = ['huton.contrib.django']\nTASKS = {backends}", "utf-8")
    Path("shop.py").write_text("from django.tasks import task\n@task\ndef add(a, b): return a + b")
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    sys.path.insert(0, str(Path.cwd()))
    django.setup()
    from shop import add

    for pool in ("threads", "async", "processes"):
        result = add.enqueue("数据", pool)
        subprocess.run([sys.executable, "-m", "django", "huton_worker", "--burst", "--pool", pool], check=True)
        assert add.get_result(result.id).return_value == f"数据{pool}"


if __name__ == "__main__":
    globals()[sys.argv[1]]()
