"""A worker that reports back after its lease has expired undoes the expiry."""

from __future__ import annotations

import random
from itertools import permutations
from types import SimpleNamespace

import pytest

from huton.core.kv.queues.audit import audit_queues
from huton.core.kv.queues.commands import JobSettings, PutJobs, ReviveDeadJobs, SettleJobs, Settlement, TakeJobs
from huton.core.kv.queues.fields import FAIR_TRIES_SINCE
from huton.core.kv.queues.state import LEASE_EXPIRED, WORKER_BLOCKED
from huton.sim.limits import LimitOptions
from huton.sim.workloads.queues.model import QueuesModel
from huton.sim.workloads.queues.stored import stored_queues
from tests.core.kv.call_harness import CallHarness

Q = b"q"
LEASE_NS = 10


class ExpiredJob:
    """A job with a deduplication key, whose first lease has expired."""

    def __init__(self, tries):
        self.harness, self.tries = CallHarness(), tries
        self.id, self.fence = self.put(), self.take()
        self.harness.state.cluster_time += LEASE_NS
        self.harness.sweep()

    def put(self):
        return self.harness.apply(PutJobs(Q, (b"",), JobSettings(LEASE_NS, self.tries), key=b"k")).id

    def take(self):
        return self.harness.apply(TakeJobs(Q)).jobs[0].fence

    def settle(self, action, reason="", fence=None):
        """Return the job's state, attempts and reason after the settlement, or None if it is finished."""
        self.harness.apply(SettleJobs(Q, (Settlement(self.id, fence or self.fence, action, reason),)))
        assert audit_queues(self.harness.state) == []
        job = stored_queues(self.harness.state).queue(Q).jobs.get(self.id)
        return job and (job.state, job.attempts, job.reason)


@pytest.mark.parametrize(
    ("action", "reason", "expected"),
    [
        ("release", "", ("ready", 0, "")),
        ("ack", "", None),
        ("retry", "error", ("dead", 1, "error")),
        ("retry", WORKER_BLOCKED, ("dead", 1, LEASE_EXPIRED)),
        ("renew", "", ("dead", 1, LEASE_EXPIRED)),
    ],
)
def test_worker_settles_the_job_that_its_expiry_made_dead(action, reason, expected):
    job = ExpiredJob(tries=1)

    assert job.settle(action, reason) == job.settle(action, reason) == expected
    assert (job.put() == job.id) == (action == "release")


def test_job_stays_dead_if_a_newer_job_has_its_key():
    job = ExpiredJob(tries=1)
    job.put()

    assert job.settle("release") == ("dead", 1, LEASE_EXPIRED)


@pytest.mark.parametrize("action", ["release", "ack"])
def test_try_is_refunded_once_while_another_worker_keeps_the_job(action):
    job = ExpiredJob(tries=2)
    fence = job.take()

    assert job.settle(action) == job.settle(action) == ("leased", 1, "")
    assert job.settle("ack", fence=fence) is None


@pytest.mark.parametrize(("action", "expected"), [("retry", ("ready", 1, "error")), ("fail", ("dead", 2, "error"))])
def test_refund_revives_a_job_only_if_it_ran_out_of_tries(action, expected):
    job = ExpiredJob(tries=2)
    job.settle(action, "error", job.take())

    assert job.settle("release") == expected


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_several_expiries_are_undone_in_any_order(order):
    job = ExpiredJob(tries=3)
    fences = [job.fence]
    for _ in range(2):
        fences.append(job.take())
        job.harness.state.cluster_time += LEASE_NS
        job.harness.sweep()

    states = [job.settle("release", fence=fences[position]) for position in order]

    assert states == [("ready", 2, LEASE_EXPIRED), ("ready", 1, LEASE_EXPIRED), ("ready", 0, "")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_random_settlements_match_the_reference_model(seed):
    choice, harness, model, leases = random.Random(seed).choice, CallHarness(), QueuesModel(), [(1, 1)]
    for _ in range(250):
        harness.state.cluster_time = now = harness.state.cluster_time + choice([0, 0, 1, LEASE_NS])
        action = choice(["ack", "renew", "retry", "fail", "release", "release"])
        reason = choice(["x", "x", "x", LEASE_EXPIRED, WORKER_BLOCKED])
        settle = SettleJobs(Q, (Settlement(*choice(leases[-4:]), action, reason, choice([0, 3])),))
        put = PutJobs(Q, (b"",), JobSettings(LEASE_NS, choice([1, 2, 3])), key=choice([b"a", b"b"]))
        command = choice([put, TakeJobs(Q), settle, settle] * 10 + [ReviveDeadJobs(Q, limit=1)])

        result = harness.apply(command)

        context = SimpleNamespace(revision=harness.index, cluster_time=now, version=FAIR_TRIES_SINCE)
        assert result == model.execute(command, context, LimitOptions())
        assert (stored_queues(harness.state), audit_queues(harness.state)) == (model, [])
        leases += [(job.id, job.fence) for job in getattr(result, "jobs", ())]
