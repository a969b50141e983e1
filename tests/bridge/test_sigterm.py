"""A program with restore on start that gets SIGTERM, and whose node is then killed as in a container."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

import huton
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

PROGRAM = f"""
import os, shutil, signal, sys, huton, huton.bridge.sigterm
huton.bridge.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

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


LOCKING_PROGRAM = f"""
import logging, signal, sys, time, huton, huton.bridge.sigterm
huton.bridge.sigterm.REPLY_TIMEOUT_S = {DEADLINE_S}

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
