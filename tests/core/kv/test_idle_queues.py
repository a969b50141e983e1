"""Empty queues do not accumulate."""

import pytest

from huton.core.kv.queues.audit import audit_queues
from huton.core.kv.queues.commands import DeleteJobs, PutJobs, TakeJobs
from huton.core.kv.queues.reads import queue_counts, scan_queue_names
from huton.core.kv.queues.state import IDLE_NS
from tests.core.kv.call_harness import CallHarness


def use_once(harness, numbers):
    for number in numbers:
        name = b"export-%d" % number
        harness.apply(PutJobs(name, (b"",)))
        harness.apply(DeleteJobs(name, (harness.apply(TakeJobs(name)).jobs[0].id,)))


def queues_after(harness, delay_ns):
    harness.state.cluster_time += delay_ns
    harness.sweep()
    assert audit_queues(harness.state) == []
    return dict(scan_queue_names(harness.state, b"", 1_000))


@pytest.mark.parametrize(("version", "used", "kept"), [(10, 250, 100), (10, 100, 100), (9, 150, 150)])
def test_idle_queues_beyond_100_are_deleted(version, used, kept):
    harness = CallHarness(version)
    use_once(harness, range(used))
    assert len(queues_after(harness, IDLE_NS - 1)) == used
    assert len(queues_after(harness, 1)) == kept


def test_queue_in_use_keeps_its_jobs_and_totals():
    harness = CallHarness()
    use_once(harness, range(120))
    queues_after(harness, IDLE_NS - 1)
    use_once(harness, [0])
    harness.apply(PutJobs(b"export-1", (b"",)))
    assert queues_after(harness, 1)[b"export-1"]
    assert queue_counts(harness.state, b"export-0", 0).added == 2


def test_queues_from_before_the_upgrade_go_with_the_next_idle_one():
    harness = CallHarness(9)
    use_once(harness, range(150))
    queues_after(harness, IDLE_NS)
    harness.version = 10
    use_once(harness, [150])
    assert len(queues_after(harness, IDLE_NS)) == 100
