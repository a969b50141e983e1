"""A node warns about the jobs that it refuses."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton._runtime.node.jobs.admission import RefusalLog
from huton.errors import StorageFull


def test_refusals_are_logged_at_most_once_a_minute(caplog):
    def refuse(_command, _pending_bytes):
        raise StorageFull("no room")

    seconds = [0, 1, 59, 60, 61, 500]
    refusals = RefusalLog(SimpleNamespace(now=(second * 10**9 for second in seconds).__next__), refuse)

    for _ in seconds:
        with pytest.raises(StorageFull):
            refusals.admit(b"", 0)

    assert caplog.messages == [f"refused a push or put ({count} so far): no room" for count in (1, 4, 6)]
