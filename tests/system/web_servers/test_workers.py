"""Four gunicorn or uvicorn workers share a data directory, with the servers started in their documented way."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.system.web_servers.server import SERVERS, Client, counting, kill, serving

pytestmark = pytest.mark.real_time


def wait_for_progress(clients: list[Client]) -> None:
    """Wait until 20 more requests have succeeded."""
    before = sum(len(client.ended_at) for client in clients)
    wait_until(lambda: sum(len(client.ended_at) for client in clients) >= before + 20)


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="finds the workers in /proc")
@pytest.mark.parametrize("kind", [kind for kind in SERVERS if kind != "gunicorn"])
def test_no_acknowledged_write_is_lost_or_duplicated_after_kills(kind: str, tmp_path: Path) -> None:
    """Kill the shared node process, a worker, and the next node process. All processes exit at the end.

    ``nox -s tests -- workers`` runs the same test for gunicorn without ``--preload``.
    """
    with serving(kind, tmp_path) as server, counting(server, 3) as clients:
        for victim in (server.owner, lambda: server.workers()[0], server.owner):
            wait_for_progress(clients)
            kill(victim())
        wait_for_progress(clients)

    assert [wrong for client in clients for wrong in client.wrong] == []
