"""A program with restore on start that gets SIGTERM, and whose node is then killed as in a container."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

import huton
from huton._server.shared.process import KILL_DELAY_S_MAX
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

PROGRAM = f"""
import os, shutil, signal, sys, huton, huton._api.sigterm
huton._api.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

def finish_request(*_):
    db.bucket("b").increment("orders")
    shutil.copytree("backups", "at-kill")
    db.close()

if shared := sys.argv[1] == "shared":
    signal.signal(signal.SIGTERM, finish_request)
settings = dict(backup_log_interval=3600, shared=shared, request_timeout={DEADLINE_S})
db = huton.sync.open("data", restore="backups", backup_dir="backups", **settings)
db.bucket("b").increment("orders")
signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.parametrize(
    ("mode", "code", "source", "orders"),
    [("shared", 0, "at-kill", b"2"), ("embedded", -signal.SIGTERM, "backups", b"1")],
)
def test_backups_have_each_acknowledged_write(tmp_path, mode, code, source, orders):
    (tmp_path / "backups").mkdir()
    result = subprocess.run([sys.executable, "-c", PROGRAM, mode], cwd=tmp_path, timeout=2 * DEADLINE_S)

    with huton.sync.open(tmp_path / "new", restore=tmp_path / source, shared=False, request_timeout=DEADLINE_S) as db:
        assert (result.returncode, db.bucket("b").get("orders")) == (code, orders)


SLOW_EXIT = f"""
import os, signal, sys, huton, huton._api.sigterm
huton._api.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

class Finalizer:
    def __del__(self, read=os.read, write=os.write):
        write(1, b"exiting")
        read(0, 1)

signal.signal(signal.SIGTERM, lambda *_: None)
db = huton.sync.open("data", restore="backups", backup_dir="backups", backup_log_interval=3600)
signal.raise_signal(signal.SIGTERM)
sys.finalizer = Finalizer()  # Python clears this module last.
"""


def test_writes_wait_for_the_backup_until_the_process_has_ended(tmp_path):
    (backups := tmp_path / "backups").mkdir()
    settings = {"restore": backups, "backup_dir": backups, "backup_log_interval": 3600, "handle_sigterm": False}
    command, pipes = [sys.executable, "-c", SLOW_EXIT], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        huton.sync.open(tmp_path / "data", request_timeout=DEADLINE_S, **settings) as db,
        subprocess.Popen(command, cwd=tmp_path, **pipes) as program,
    ):
        assert program.stdout.read(7) == b"exiting"
        sleep_at_least(3 * KILL_DELAY_S_MAX)
        db.bucket("b").increment("orders")
        shutil.copytree(backups, tmp_path / "at-kill")

    with huton.sync.open(
        tmp_path / "new", restore=tmp_path / "at-kill", shared=False, request_timeout=DEADLINE_S
    ) as db:
        assert db.bucket("b").get("orders") == b"1"


TRIO_PROGRAM = f"""
import os, shutil, signal, sys, trio, huton, huton._api.sigterm
huton._api.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

def exit_at_once(*_):
    shutil.copytree("backups", "at-kill")
    os._exit(0)

async def main():
    interval = None if "scheduled" in sys.argv else 3600
    settings = dict(backup_log_interval=interval, shared="shared" in sys.argv, request_timeout={DEADLINE_S})
    async with huton.open("data", restore="backups", backup_dir="backups", **settings) as db:
        while True:
            print(orders := await db.bucket("b").increment("orders"), flush=True)
            if orders == 20:
                signal.raise_signal(signal.SIGTERM)

if "handler" in sys.argv:
    signal.signal(signal.SIGTERM, exit_at_once)
trio.run(main)
"""


@pytest.mark.parametrize("mode", ["embedded scheduled", "embedded handler", "shared handler"])
def test_busy_trio_program_loses_no_acknowledged_write(tmp_path, mode):
    (tmp_path / "backups").mkdir()
    command = [sys.executable, "-c", TRIO_PROGRAM, *mode.split()]
    result = subprocess.run(command, cwd=tmp_path, timeout=2 * DEADLINE_S, stdout=subprocess.PIPE)
    if "shared" in mode:  # End the node's process.
        huton.sync.open(tmp_path / "data", request_timeout=DEADLINE_S).close()

    code, source = (0, "at-kill") if "handler" in mode else (-signal.SIGTERM, "backups")
    with huton.sync.open(tmp_path / "new", restore=tmp_path / source, shared=False, request_timeout=DEADLINE_S) as db:
        assert int(db.bucket("b").get("orders")) >= int(result.stdout.split()[-1]) >= 20
    assert result.returncode == code


def test_receiver_of_a_trio_program_gets_the_signal_after_the_backup(tmp_path, monkeypatch):
    monkeypatch.setattr("huton._runtime.backups.service.AUDIT_WAIT_S", DEADLINE_S)

    async def main():
        settings = {"restore": backups, "backup_dir": backups, "backup_log_interval": 3600}
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            before = signal.getsignal(signal.SIGTERM)
            async with huton.open(tmp_path / "data", shared=False, request_timeout=DEADLINE_S, **settings) as db:
                await db.bucket("b").increment("orders")
                signal.raise_signal(signal.SIGTERM)
                await anext(signals)
                assert (await db.metrics()).backups.log_lag == 0
            assert signal.getsignal(signal.SIGTERM) is before

    (backups := tmp_path / "backups").mkdir()
    trio.run(main)


def test_call_from_a_later_handler_returns_and_explains_why(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("huton._api.sigterm.STILL_RUNNING_S", 0)
    (backups := tmp_path / "backups").mkdir()
    with huton.sync.open(tmp_path / "data", shared=False, restore=backups, backup_dir=backups):
        previous = signal.signal(signal.SIGTERM, lambda *arguments: previous(*arguments))
        signal.raise_signal(signal.SIGTERM)
        signal.signal(signal.SIGTERM, previous)

    wait_until(lambda: "install that handler before you open the node" in caplog.text)


def test_program_that_looks_for_the_default_action_finds_it(tmp_path):
    """Such a program installs its own handler, or exits from it, as it would without huton's."""
    (backups := tmp_path / "backups").mkdir()
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with huton.sync.open(tmp_path / "data", shared=False, restore=backups, backup_dir=backups):
            found = signal.getsignal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)

    assert (found == signal.SIG_DFL, found == signal.SIG_IGN, bool(found)) == (True, False, False)
    assert callable(found), "uvicorn restores this handler, and then repeats the signal"


THREAD_PROGRAM = f"""
import signal, sys, huton, huton._api.sigterm, huton.tasks
from concurrent.futures import ThreadPoolExecutor
huton._api.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

settings = dict(restore="backups", backup_dir="backups", shared=False, request_timeout={DEADLINE_S})
if "member" in sys.argv:
    settings |= dict(name="site", bind="127.0.0.1:0", expect=1)
if "django" in sys.argv:
    import django.conf, django.core.asgi, huton.contrib.django
    cache = dict(BACKEND="huton.contrib.django.HutonCache", LOCATION="data", OPTIONS=settings)
    django.conf.settings.configure(INSTALLED_APPS=["huton.contrib.django"], CACHES=dict(default=cache))
    django.core.asgi.get_asgi_application()
    (db := huton.contrib.django.get_node()).wait_ready()
else:
    tasks = huton.tasks.Tasks("data", **settings)
    db = ThreadPoolExecutor().submit(lambda: tasks.node).result()
while db.metrics().backups.file is None:
    pass
db.bucket("b").increment("orders")
signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.parametrize("owner", ["tasks", "django", "django member"])
def test_integration_that_opens_its_node_in_a_thread_has_a_handler(tmp_path, owner):
    (backups := tmp_path / "backups").mkdir()
    result = subprocess.run(
        [sys.executable, "-c", THREAD_PROGRAM, *owner.split()], cwd=tmp_path, timeout=2 * DEADLINE_S
    )

    with huton.sync.open(tmp_path / "new", restore=backups, shared=False, request_timeout=DEADLINE_S) as db:
        assert (result.returncode, db.bucket("b").get("orders")) == (-signal.SIGTERM, b"1")


def test_thread_that_cannot_install_the_handler_says_so(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("huton._api.sigterm._handlers", set())
    (backups := tmp_path / "backups").mkdir()
    with ThreadPoolExecutor() as pool:
        pool.submit(
            huton.sync.open, tmp_path / "data", shared=False, restore=backups, backup_dir=backups
        ).result().close()

    assert "outside the main thread" in caplog.text


LOCKING_PROGRAM = f"""
import logging, signal, sys, time, huton, huton._api.sigterm
huton._api.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

class Interrupted:
    def __str__(self):
        signal.raise_signal(signal.SIGTERM)
        return ""

def interrupt_wakeup(frame, *_):
    if frame.f_code.co_name == "wakeup_thread_and_signal_safe":
        sys.setprofile(None)
        signal.raise_signal(signal.SIGTERM)

settings = dict(backup_interval=30 * 86_400, shared=False, request_timeout={DEADLINE_S})
db = huton.sync.open("data", restore="backups", backup_dir="backups", **settings)
while db.metrics().backups.file is None:
    time.sleep(0.01)
db.bucket("b").increment("orders")
logging.basicConfig()
logging.getLogger("huton.backup").setLevel("INFO")
if sys.argv[1] == "logging":
    logging.warning(Interrupted())
else:
    sys.setprofile(interrupt_wakeup)
    while sys.getprofile():
        db.metrics()
time.sleep({DEADLINE_S})
"""


@pytest.mark.parametrize("lock", ["logging", "trio"])
def test_signal_may_interrupt_the_holder_of_a_lock(tmp_path, lock):
    (backups := tmp_path / "backups").mkdir()
    command = [sys.executable, "-c", LOCKING_PROGRAM, lock]
    result = subprocess.run(command, cwd=tmp_path, timeout=2 * DEADLINE_S, capture_output=True, text=True)

    assert "did not respond" not in result.stderr
    assert (result.returncode, len(list(backups.glob("*.backup")))) == (-signal.SIGTERM, 2)


@pytest.mark.parametrize(
    ("change", "is_handled"), [({}, True), ({"handle_sigterm": False}, False), ({"restore": None}, False)]
)
def test_only_an_open_node_with_restore_on_start_has_a_handler(tmp_path, change, is_handled):
    (backups := tmp_path / "backups").mkdir()
    before = signal.getsignal(signal.SIGTERM)
    with huton.sync.open(tmp_path / "data", shared=False, **{"restore": backups, "backup_dir": backups} | change):
        assert (signal.getsignal(signal.SIGTERM) is not before) == is_handled

    assert signal.getsignal(signal.SIGTERM) is before
