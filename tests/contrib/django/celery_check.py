"""The cache works in Celery's prefork workers. ``nox -s django -- servers`` installs Celery and runs this file."""

from __future__ import annotations

import pickle
from pathlib import Path
from typing import Final

import pytest

import huton
from tests.contrib.django.servers import running, start
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

APP: Final = "tests.contrib.django.celery_app"


@pytest.mark.parametrize("open_before_fork", ["", "yes"])
def test_prefork_workers_share_the_cache(open_before_fork: str, tmp_path: Path) -> None:
    """Each worker process is replaced after five tasks."""
    (tmp_path / "queue").mkdir()
    send = f"python -c 'from {APP} import count; [count.delay() for _ in range(20)]'"
    assert start(send, tmp_path, OPEN_BEFORE_FORK="").wait(DEADLINE_S) == 0

    worker = f"celery --app {APP} worker --pool prefork --concurrency 2 --max-tasks-per-child 5 --without-mingle"
    with (
        running(worker, tmp_path, OPEN_BEFORE_FORK=open_before_fork),
        huton.sync.open(tmp_path / "data/django", request_timeout=DEADLINE_S) as node,
    ):
        cache = node.bucket("django")
        wait_until(lambda: cache.get(":1:tasks") == b"20")
        assert len(pickle.loads(cache.get(":1:pids", b""))) >= 4
