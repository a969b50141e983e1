"""What becomes of the writes of a program that ends without ``close``."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

import huton.sync
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


LOGGING_THAT_ENDS_FIRST = {
    "file": 'logging.basicConfig(filename="program.log", filemode="w")',
    "listener": """
listener = logging.handlers.QueueListener(records := queue.Queue(), logging.FileHandler("program.log"))
logging.getLogger().addHandler(logging.handlers.QueueHandler(records))
listener.start()
atexit.register(listener.stop)
""",
}


def run(tmp_path, settings, rest, log="file"):
    (tmp_path / "backups").mkdir()
    program = f"""
import huton.sync, atexit, logging.handlers, os, queue, signal
{LOGGING_THAT_ENDS_FIRST[log]}
db = huton.sync.open("data", backup_dir="backups", request_timeout={DEADLINE_S}, **{settings})
db.bucket("orders").set("1", b"paid")
{rest}
"""
    return subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("shared", [True, False])
def test_a_failed_final_backup_reaches_standard_error(tmp_path, shared):
    result = run(tmp_path, {"shared": shared}, 'os.rename("backups", "unmounted"); db.bucket("orders").set("2", b"")')

    assert "the final backup failed" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize("shared", [True, False])
def test_a_failed_last_segment_reaches_standard_error_after_the_log_listener_has_stopped(tmp_path, shared):
    rest = 'os.rename("backups", "unmounted"); open("backups", "w").close(); db.bucket("orders").set("2", b"")'
    result = run(tmp_path, {"shared": shared, "backup_log_interval": 60}, rest, "listener")

    assert "the final backup failed" in result.stderr


def test_restore_on_start_needs_no_handler_for_sigterm(tmp_path):
    rest = "assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL; signal.raise_signal(signal.SIGTERM)"
    assert run(tmp_path, {"shared": False, "restore": "backups"}, rest).returncode == -signal.SIGTERM

    with huton.sync.open(
        tmp_path / "new", restore=tmp_path / "backups", shared=False, request_timeout=DEADLINE_S
    ) as db:
        assert db.bucket("orders").get("1") == b"paid"
