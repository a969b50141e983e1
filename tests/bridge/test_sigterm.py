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


@pytest.mark.parametrize(
    ("change", "is_handled"), [({}, True), ({"handle_sigterm": False}, False), ({"restore": None}, False)]
)
def test_only_an_open_node_with_restore_on_start_has_a_handler(tmp_path, change, is_handled):
    (backups := tmp_path / "backups").mkdir()
    before = signal.getsignal(signal.SIGTERM)
    with huton.sync.open(tmp_path / "data", shared=False, **{"restore": backups, "backup_dir": backups} | change):
        assert (signal.getsignal(signal.SIGTERM) is not before) == is_handled

    assert signal.getsignal(signal.SIGTERM) is before
