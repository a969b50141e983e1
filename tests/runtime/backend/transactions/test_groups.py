"""Proposals that are merged into one command have the effect of separate transactions, and each learns its outcome."""

from __future__ import annotations

from math import inf
from random import Random

import pytest
import trio

import huton
from huton._runtime.backend.fencing import fencing_condition
from huton._runtime.backend.transactions import groups
from huton._runtime.backend.transactions.groups import (
    DELAY_MAX_S,
    PROPOSALS_MAX,
    ROUNDS_MAX,
    Proposal,
    propose,
    propose_and_wait,
)
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.conditions import AtRevision
from huton.core.kv.queues.commands import ChangeLimits, SettleJobs, Settlement, TakeJobs
from huton.core.kv.queues.fields import JobSettings
from huton.core.kv.queues.limit_changes import Release
from tests.runtime.backend.fake_cluster import S, on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow

REFUSALS = (
    huton.CommandFailed("code", ""),
    *[kind("") for kind in (huton.InvalidRequest, huton.NotUpgraded, huton.PermissionDenied, huton.StorageFull)],
)


def write(key, **fields):
    return Proposal(b"b", None, writes={key: (b"", None)}, **fields)


def on_job(job, action=None):
    ending = action and Settlement(job.id, job.token.fence, action)
    return Proposal(b"b", job.token, ending, [fencing_condition(job.token)], writes={b"%d" % job.id: (b"", None)})


async def commit(node, proposals):
    """Propose all *proposals* at once, and return which of them were committed."""
    events = [trio.Event() for _ in proposals]
    for each, event in zip(proposals, events, strict=True):
        each.wake = event.set
        propose(node.backend, each, lambda advance: advance())
    for event in events:
        await event.wait()
    return [each.is_committed for each in proposals]


def sizes(node):
    """Return the number of keys that each command sets."""
    return [sum(len(getattr(each, "items", ())) for each in command.then) for command in node.sent(TransactionCommand)]


# ------------------------------------------------------------------- effects


@on_fake_cluster
async def test_a_group_commits_exactly_the_proposals_that_are_valid_and_independent(cluster):
    keys, seen = [b"a/1", b"a/2", b"b/1", b"b/2", b"c", b"d", b"e"], set()
    node, random, stored = cluster.node(), Random(1), {}
    for _ in range(40):
        proposals, expected, written = [], [], set()
        for number in range(random.randint(1, 4)):
            values = [None, *[(b"%d" % number, ttl) for ttl in (None, 1000 * S, 2000 * S)]]
            each = Proposal(b"b", None, writes={random.choice(keys): random.choice(values)})
            each.reads = dict.fromkeys(random.sample(keys, random.randint(0, 1)))
            each.scanned, each.is_withdrawn = random.choice([None, None, b"a/"]), random.random() < 0.1
            revisions = random.choices([0, 1], [5, 1], k=random.randint(0, 2))
            each.conditions = [AtRevision(b"b", b"absent", (revision,)) for revision in revisions]
            causes = {
                "withdrawn": each.is_withdrawn,
                "read": bool(written & set(each.reads)),
                "written": bool(written & set(each.writes)),
                "scanned": bool(each.scanned) and any(key.startswith(each.scanned) for key in written),
            }
            if not any(causes.values()):
                written |= set(each.writes)
            found = [cause for cause, applies in {**causes, "unmet": any(revisions)}.items() if applies]
            seen.update(found if len(found) == 1 else ())
            proposals.append(each)
            expected.append(not found)
            stored |= {} if found else each.writes
        assert await commit(node, proposals) == expected
        assert [each.error for each in proposals] == [None] * len(proposals)
        entries = await node.bucket("b").scan()
        assert {e.key: (e.value, None if e.ttl == inf else round(e.ttl, -3) * S) for e in entries} == {
            key: value for key, value in stored.items() if value
        }
    assert seen == {"withdrawn", "read", "written", "scanned", "unmet"}


@on_fake_cluster
async def test_jobs_and_limit_changes_keep_their_queues_options_and_order(cluster):
    node, plain, urgent = cluster.node(), (b"q", JobSettings(), 0, 0), (b"q", JobSettings(tries=7), 5 * S, 3)
    first = write(b"1", jobs=[(plain, b"a"), (urgent, b"b")], limit_changes=[(b"q", Release("x"))])
    second = write(b"2", jobs=[(plain, b"c")], limit_changes=[(b"r", Release("y")), (b"q", Release("z"))])
    assert await commit(node, [first, second]) == [True, True]

    jobs = [await node.queue("q").get(id) for id in (1, 2, 3)]
    assert [(job.value, job.state, job.priority, job.tries) for job in jobs] == [
        (b"a", "ready", 0, 5),
        (b"c", "ready", 0, 5),
        (b"b", "delayed", 3, 7),
    ]
    [command] = node.sent(TransactionCommand)
    assert command.then[-2:] == (ChangeLimits(b"q", (Release("x"), Release("z"))), ChangeLimits(b"r", (Release("y"),)))


@pytest.mark.parametrize("wrong", [ROUNDS_MAX - 1, ROUNDS_MAX])
@on_fake_cluster
async def test_a_group_is_sent_a_limited_number_of_times(cluster, wrong):
    node, unmet = cluster.node(), [AtRevision(b"b", b"absent", (1,))]
    proposals = [write(b"good"), *[write(b"%d" % number, conditions=unmet) for number in range(wrong)]]

    assert await commit(node, proposals) == [wrong < ROUNDS_MAX] + [False] * wrong
    assert len(node.sent(TransactionCommand)) == ROUNDS_MAX


# ------------------------------------------------------------------- errors


def test_the_table_of_refusals_is_complete():
    assert set(map(type, REFUSALS)) == set(groups.REFUSALS)


@pytest.mark.parametrize("error", [*REFUSALS, huton.NoLeader(""), huton.OutcomeUnknown(""), KeyError()], ids=repr)
@on_fake_cluster
async def test_a_job_is_acknowledged_after_a_failed_commit_only_if_that_had_no_effect(cluster, error):
    node = cluster.node()
    await node.queue("q").put(b"")
    node.fail(error, TransactionCommand)
    async with await node.queue("q").take() as job:
        proposals = [on_job(job, "ack"), Proposal(b"b", job.token, writes={b"other": None})]
        assert await commit(node, proposals) == [False, False]

    assert [each.error for each in proposals] == [None if error in REFUSALS else error] * 2
    assert (await node.queue("q").counts()).failed == isinstance(error, huton.OutcomeUnknown | KeyError)


@on_fake_cluster
async def test_a_closed_node_answers_each_proposal(cluster):
    node = cluster.node()
    node.delay(inf, TransactionCommand)
    cluster.start(commit, node, [sent := write(b"sent")])
    await settle()
    gathered = cluster.start(commit, node, [write(b"%d" % number) for number in range(2)])
    await settle()
    with node.seen_from("thread"), pytest.raises(huton.WrongThread):
        await propose_and_wait(node.backend, write(b"thread"))
    await node.kill()

    assert isinstance(sent.error, huton.OutcomeUnknown)
    assert await gathered.result() == [False, False]
    assert await commit(node, late := [write(b"a"), write(b"b")]) == [False, False]
    assert ([each.error for each in late], node.backend.tasks) == ([None, None], [])


# ------------------------------------------------------------------- jobs


@on_fake_cluster
async def test_a_proposal_ends_only_a_job_that_its_process_holds(cluster):
    node, other = cluster.node(), cluster.node()
    queue = node.queue("q", lease=100)
    await queue.put_many([b""] * 6)
    acked, failed, running, deleted, releasing = [await queue.take() for _ in range(5)]
    foreign = await other.queue("q").take()
    await queue.delete(deleted.id)
    proposals = [on_job(acked, "ack"), on_job(failed, "fail"), on_job(running), on_job(deleted, "ack")]

    assert await commit(node, [*proposals, on_job(foreign, "ack"), write(b"k")]) == [True] * 3 + [False, True, True]
    assert sorted(sizes(node)) == [1, 4, 5], "a proposal without a lease has a command of its own"
    for job, message in ((acked, "acknowledged"), (failed, "failed")):
        with pytest.raises(huton.LeaseLost, match=message):
            job.check()
    assert await commit(cluster.node(), [on_job(running, "ack")]) == [True]
    counts = await queue.counts()
    assert (counts.finished, counts.dead, counts.leased) == (1, 1, 3)
    node.delay(inf, SettleJobs)
    cluster.start(releasing.release)
    await settle()
    assert await commit(node, [on_job(releasing, "ack")]) == [True], "only the cluster's lease counts"


@pytest.mark.parametrize("error", [None, huton.StorageFull])
@on_fake_cluster
async def test_a_slot_keeps_its_next_job_only_if_the_commit_succeeds(cluster, error):
    async def handle(job):
        if job.id == 1:
            node.fail(error, TransactionCommand, after=0.01)
            await propose_and_wait(node.backend, on_job(job, "ack"))
            await trio.sleep(1)

    node = cluster.node()
    await node.queue("q").put_many([b""] * 2)
    cluster.start(node.queue("q").work, handle)
    await trio.sleep(0.5)

    assert node.times(TakeJobs)[1] == node.times(TransactionCommand)[0]
    assert (await node.queue("q").get(2)).state == ("ready" if error else "leased")


@on_fake_cluster
async def test_slots_that_are_out_of_step_fall_into_step(cluster):
    async def handle(job):
        if job.id == 1:
            await propose_and_wait(node.backend, on_job(job))
        await propose_and_wait(node.backend, on_job(job))
        await propose_and_wait(node.backend, on_job(job, "ack"))

    node = cluster.node()
    await node.queue("q").put_many([b""] * 12)
    await node.queue("q").work(handle, concurrency=2, burst=True)

    endings = [sum(len(getattr(each, "settlements", ())) for each in c.then) for c in node.sent(TransactionCommand)]
    assert (sum(endings), endings[-7:-1]) == (12, [2, 0] * 3)


# ------------------------------------------------------------------- gathering


@on_fake_cluster
async def test_a_group_waits_only_for_the_callers_of_the_last_one(cluster):
    async def keep_writing(key, pause):
        for _ in range(4):
            await trio.sleep(pause)
            await propose_and_wait(node.backend, write(key))

    node = cluster.node()
    await keep_writing(b"alone", 0)
    assert trio.current_time() == pytest.approx(0.008)
    await commit(node, [write(key) for key in (b"a", b"b", b"c")])
    for call in [cluster.start(keep_writing, b"%d" % number, 0.0012 * number) for number in range(3)]:
        await call.result()
    assert trio.current_time() == pytest.approx(0.01 + 4 * 0.0044)
    await keep_writing(b"alone", 0)

    assert sizes(node) == [1] * 4 + [3] * 5 + [1] * 4
    assert trio.current_time() < 0.045
    await settle()
    assert node.backend.tasks == []


@pytest.mark.parametrize(
    ("delay", "count", "times"),
    [(0.03, 2, [0.034]), (1, 2, [DELAY_MAX_S + 0.01]), (1, PROPOSALS_MAX + 1, [0.01, 0.06])],
)
@on_fake_cluster
async def test_a_group_waits_briefly_for_the_previous_one_unless_it_is_full(cluster, delay, count, times):
    node = cluster.node()
    node.delay(delay, TransactionCommand)
    cluster.start(commit, node, [write(b"first")])
    await settle()
    with takes(times[-1] - 0.01):
        assert all(await commit(node, [write(b"%d" % number) for number in range(count)]))

    assert node.times(TransactionCommand)[1:] == pytest.approx(times, abs=0.003)
    assert sizes(node)[1] == min(count, PROPOSALS_MAX)
