"""A member that stays unreachable causes a warning."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton._runtime.node.logs import outages as outage_log
from huton.core.raft.types import NodeId
from tests.runtime.node.cluster import local_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.slow
async def test_survivors_warn_about_a_dead_member_and_log_its_return(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(outage_log, "CHECK_INTERVAL_NS", 20_000_000)
    monkeypatch.setattr(outage_log, "WARN_AFTER_NS", 100_000_000)

    def warnings(text: str) -> int:
        return sum(record.levelname == "WARNING" and text in record.getMessage() for record in caplog.records)

    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n3")
        await until(lambda: warnings("member n3 has been unreachable") >= 2, "a warning from both survivors")
        await cluster.start("n3")
        await until(lambda: warnings("member n3 is reachable again") >= 2, "the end of the outage")


def test_warning_skips_short_outages_is_rate_limited_and_ends_on_removal(caplog: pytest.LogCaptureFixture) -> None:
    monitor = outage_log.OutageLogger(None, None, None)  # type: ignore[arg-type]  # check() uses none of them
    peer = NodeId("n3#" + "0" * 32)

    monitor.check(0, [peer], [peer])
    monitor.check(outage_log.WARN_AFTER_NS - 1, [peer], [peer])
    monitor.check(outage_log.WARN_AFTER_NS, [peer], [])
    assert not caplog.records

    for now in range(0, 2 * outage_log.REPEAT_INTERVAL_NS, outage_log.CHECK_INTERVAL_NS):
        monitor.check(outage_log.REPEAT_INTERVAL_NS + now, [peer], [peer])
    monitor.check(4 * outage_log.REPEAT_INTERVAL_NS, [], [])
    assert len(caplog.records) == 2


@pytest.mark.parametrize(("has_leader", "remedy"), [(True, "replace or remove it"), (False, "run huton recover")])
def test_warning_suggests_a_membership_change_only_with_a_leader(caplog, has_leader, remedy) -> None:
    monitor = outage_log.OutageLogger(None, None, None)
    peer = NodeId("n3#" + "0" * 32)

    for now in (0, outage_log.WARN_AFTER_NS):
        monitor.check(now, [peer], [peer], has_leader=has_leader)

    [message] = caplog.messages
    assert message.endswith(remedy)
