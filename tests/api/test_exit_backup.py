"""What becomes of the writes of a program that ends without ``close``."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

import huton.sync
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


def run(tmp_path, settings, rest):
    (tmp_path / "backups").mkdir()
    program = f"""
import huton.sync, logging, os, signal
logging.basicConfig(filename="program.log", filemode="w")
db = huton.sync.open("data", backup_dir="backups", request_timeout={DEADLINE_S}, **{settings})
db.bucket("orders").set("1", b"paid")
{rest}
"""
    return subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("shared", [True, False])
def test_a_failed_final_backup_reaches_standard_error(tmp_path, shared):
    result = run(tmp_path, {"shared": shared}, 'os.rename("backups", "unmounted"); db.bucket("orders").set("2", b"")')

    assert "the final backup failed" in result.stderr


def test_restore_on_start_needs_no_handler_for_sigterm(tmp_path):
    rest = "assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL; signal.raise_signal(signal.SIGTERM)"
    assert run(tmp_path, {"shared": False, "restore": "backups"}, rest).returncode == -signal.SIGTERM

    with huton.sync.open(
        tmp_path / "new", restore=tmp_path / "backups", shared=False, request_timeout=DEADLINE_S
    ) as db:
        assert db.bucket("orders").get("1") == b"paid"
