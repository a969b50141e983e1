"""The last release restores an archive whose segments this version has merged."""

from __future__ import annotations

import subprocess
import time

import pytest

import huton.sync
from huton.core.archive import commits
from tests.support.releases import LAST_DATA_VERSION, released_python
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

pytestmark = [pytest.mark.long, pytest.mark.real_time]

SETTINGS = {"shared": False, "timeout": DEADLINE_S, "request_timeout": DEADLINE_S}

INCREMENT = """
import sys, huton.sync
with huton.sync.open(sys.argv[1], **eval(sys.argv[2])) as node:
    print(node.bucket("b").increment("n"))
"""


def test_last_release_restores_a_moment_within_a_merged_segment_and_continues_the_archive(tmp_path, monkeypatch):
    monkeypatch.setattr(commits, "MERGE_AFTER", 10)
    (backups := tmp_path / "backups").mkdir()
    (tmp_path / "release").mkdir()
    python, moments = released_python(tmp_path / "release"), []
    settings = SETTINGS | {"restore": str(backups), "backup_dir": str(backups)}
    with huton.sync.open(tmp_path / "new", data_version=LAST_DATA_VERSION, **settings) as node:
        for _ in range(20):
            node.bucket("b").increment("n")
            moments.append(time.time() + 0.01)
            sleep_at_least(0.02)
        wait_until(lambda: len(list(backups.rglob("*.segment"))) < 15)

    def increment(name, settings):
        return int(subprocess.check_output([*python, "-c", INCREMENT, tmp_path / name, repr(settings)], cwd=tmp_path))

    restore = ["restore", backups, "--at", f"{moments[4]:.3f}", "--data-dir", tmp_path / "moment"]
    subprocess.run([*python, "-m", "huton", *restore], cwd=tmp_path, check=True)
    assert increment("moment", SETTINGS) == 6
    assert increment("old", settings) == 21
    with huton.sync.open(tmp_path / "newer", **settings) as node:
        assert node.bucket("b").increment("n") == 22
