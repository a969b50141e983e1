"""The continuous backup that 0.5.0 wrote, ``format-10/archive.tgz``, restores to each of its moments."""

from __future__ import annotations

import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

import huton.sync
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.mark.parametrize(
    ("options", "orders", "jobs"),
    [
        pytest.param(["--at", "2026-12-31T15:34:00Z"], {b"1": b"new"}, 0, marks=pytest.mark.long),
        (["--at", "2026-12-31T15:34:03Z"], {b"1": b"paid", b"2": b"new"}, 1),
        pytest.param([], {b"2": b"new", b"count": b"7"}, 1, marks=pytest.mark.long),
    ],
)
def test_archive_restores(tmp_path, options, orders, jobs):
    with tarfile.open(Path(__file__).parent / "format-10" / "archive.tgz") as sample:
        sample.extractall(tmp_path)
    restore = ["restore", tmp_path / "archive", *options, "--data-dir", tmp_path / "data"]

    subprocess.run([sys.executable, "-m", "huton", *restore], check=True)

    with huton.sync.open(tmp_path / "data", shared=False, timeout=DEADLINE_S, request_timeout=DEADLINE_S) as node:
        assert {entry.key: entry.value for entry in node.bucket("orders").scan()} == orders
        assert node.queue("mail").counts().ready == jobs
