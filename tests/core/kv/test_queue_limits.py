"""The limits of work queues: their promises under random commands, their backups, and their cost."""

from __future__ import annotations

import random
from contextlib import suppress
from unittest import mock

import pytest

from huton.core.kv.commands import Sweep, encode_command, frees_space
from huton.core.kv.queries import HoldersQuery, LimitsQuery, QueueCountsQuery, SlotHoldersQuery
from huton.core.kv.queues import limiter
from huton.core.kv.queues import state as queue_state
from huton.core.kv.queues.audit import audit_queues
from huton.core.kv.queues.backup import iter_queue_records
from huton.core.kv.queues.commands import ChangeLimits, DeleteJobs, TakeJobs
from huton.core.kv.queues.limit_changes import Declare, Hold, Put, Release, Rules, Start
from huton.core.kv.queues.repair import repair_queues
from huton.core.kv.trees import tree
from huton.core.raft.types import DATA_VERSION
from huton.errors import CommandFailed
from huton.sim.workloads.queues.limits import LIMITED_QUEUE as Q
from huton.sim.workloads.queues.limits import LimitPromises, random_limit_command
from tests.core.kv.call_harness import CallHarness
from tests.core.kv.queue_harness import SECOND, ask, restored


def change(harness, *changes):
    return harness.apply(ChangeLimits(Q, changes))


def put(name, rules, key="", **fields):
    return Put(name, "api", key, rules, name.encode(), **fields)


def start_all(harness):
    """Start the ready jobs, and return the names of their holders."""
    starts = [Start(job.value.decode(), job.id) for job in harness.apply(TakeJobs(Q, 100)).jobs]
    change(harness, *starts)
    return "".join(start.holder for start in starts)


def pass_time(harness, duration):
    harness.state.cluster_time += duration
    harness.sweep()


def backed_up(state):
    return [record for record, _ in iter_queue_records(state, 1_000 * SECOND, 1 << 20)]


def play(seed, steps):
    """A third of the seeds begin at data version 11."""
    harness, rng = CallHarness(), random.Random(seed)
    promises = LimitPromises(harness.state)
    with (
        mock.patch.object(limiter, "ADVANCE_STEPS_MAX", rng.choice([1, 2, 256])),
        mock.patch.object(queue_state, "PUT_DUE_JOBS_MAX", rng.choice([1, 16])),
        mock.patch.object(tree, "PAGE_ENTRIES_MAX", 4),
    ):
        for step in range(steps):
            harness.version = 11 if seed % 3 == 0 and step < steps // 2 else DATA_VERSION
            harness.state.cluster_time += rng.choice([1, SECOND // 100, SECOND // 10])
            command = random_limit_command(harness.state, rng.randrange) if rng.randrange(6) else Sweep()
            with suppress(CommandFailed):
                harness.apply(command)
                broken = promises.follow(command, harness.state, harness.state.cluster_time, harness.version)
                assert broken == [], (seed, command)
    return harness, rng


def follow(harness, promises, *changes):
    change(harness, *changes)
    return promises.follow(ChangeLimits(Q, changes), harness.state, harness.state.cluster_time, DATA_VERSION)


def test_the_promises_allow_an_early_position_whose_job_the_same_command_replaces():
    harness, rules = CallHarness(), Rules(total=1)
    promises = LimitPromises(harness.state)
    assert follow(harness, promises, put("a", rules, delay=1)) == []
    harness.state.cluster_time += SECOND

    assert follow(harness, promises, put("b", rules), put("c", rules, delay=1), put("a", rules, delay=SECOND)) == []


def test_the_promises_allow_a_late_start_under_a_closed_limit_without_slots():
    harness = CallHarness()
    promises = LimitPromises(harness.state)
    assert follow(harness, promises, Declare("api", Rules(), SECOND), put("a", Rules())) == []
    (holder,) = ask(harness, HoldersQuery(Q, ("a",)))

    assert follow(harness, promises, Start("a", holder.job)) == []


def test_the_promises_allow_a_job_to_lose_its_turn_when_the_same_command_overfills_its_total():
    harness, rules = CallHarness(), Rules(total=3, starts=1, period=SECOND)
    promises = LimitPromises(harness.state)
    assert follow(harness, promises, *[put(name, rules, priority=5) for name in "abc"]) == []

    assert follow(harness, promises, Hold("d", "api", "", rules), put("a", rules, delay=SECOND)) == []
    assert start_all(harness) == "c"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_random_commands_keep_the_promises_and_survive_a_restore_and_a_repair(seed):
    harness, rng = play(seed, 200)
    copy = restored(harness)
    assert audit_queues(copy.state) == []
    pass_time(copy, 1)
    assert audit_queues(copy.state) == []

    damaged = harness.state.begin()
    for key, _ in list(damaged.scan(b"j\0", b"k")):
        if key[9:10] == b"p":  # A page of an index holds no data of its own.
            damaged.delete(key)
    assert repair_queues(damaged) == []
    assert backed_up(damaged) == backed_up(harness.state)

    for key, _ in list(damaged.scan(b"j\0", b"k")):
        if not rng.randrange(8):
            damaged.delete(key)
    repair_queues(damaged)
    damaged.commit()
    assert audit_queues(harness.state) == []


def test_a_restore_keeps_slots_positions_and_cool_downs():
    harness, rules = CallHarness(), Rules(total=2, starts=1, period=9 * SECOND)
    change(harness, put("a", rules), put("c", rules, delay=1), put("b", rules))
    assert start_all(harness) == "a"
    harness.apply(DeleteJobs(Q, (1,)))
    pass_time(harness, SECOND)

    harness, started = restored(harness), []
    for seconds in (7, 2, 10):
        pass_time(harness, seconds * SECOND)
        started.append(start_all(harness))

    assert started == ["", "b", ""]


def test_a_closed_limit_opens_by_itself_in_the_order_of_positions():
    harness, rules = CallHarness(), Rules(per_key=1, total=2)
    change(harness, Declare("api", rules, SECOND), *[put(name, rules, name, position=ord(name)) for name in "dcbeaf"])
    assert start_all(harness) == ""

    pass_time(harness, SECOND)

    assert start_all(harness) == "ab"


@pytest.mark.parametrize("rules", [Rules(total=1), Rules(starts=1, period=SECOND), Rules(1, 1, 1, SECOND)], ids=str)
@pytest.mark.parametrize(("version", "expected"), [(11, "acb"), (12, "cab")])
def test_an_urgent_job_takes_an_unused_slot_from_data_version_12(rules, version, expected):
    harness, started = CallHarness(version), ""
    change(harness, put("a", rules, "a"), put("b", rules, "b"))
    change(harness, put("c", rules, "c", priority=1))

    for _ in expected:
        started += start_all(harness)
        change(harness, Release(started[-1]))
        pass_time(harness, SECOND)

    assert started == expected


def test_a_holder_loses_its_unused_slot_with_its_priority():
    harness, rules = CallHarness(), Rules(total=1)
    change(harness, put("a", rules, priority=2), put("b", rules, priority=1))
    change(harness, put("a", rules))

    assert start_all(harness) == "b"


def test_a_leased_job_that_has_lost_its_slot_cannot_start():
    harness, rules = CallHarness(), Rules(total=1)
    change(harness, put("a", rules))
    (job,) = harness.apply(TakeJobs(Q)).jobs
    change(harness, put("b", rules, priority=1))

    with pytest.raises(CommandFailed):
        change(harness, Start("a", job.id))
    assert start_all(harness) == "b"


def test_an_urgent_job_does_not_take_the_slot_of_a_key():
    harness, rules = CallHarness(), Rules(per_key=1, total=1)
    change(harness, put("a", rules), put("b", rules, priority=1))

    assert start_all(harness) == "a"


@pytest.mark.slow
def test_sweeps_revoke_the_slots_that_one_command_leaves():
    harness, rules = CallHarness(), Rules(total=600)
    for priority in (0, 1):
        change(harness, *[put(f"{priority}/{number}", rules, priority=priority) for number in range(600)])
    assert sum(each.name < "1" for each in ask(harness, SlotHoldersQuery(Q, count=1_000))[0]) == 600 - 256

    pass_time(harness, 1)

    assert [job.priority for job in harness.apply(TakeJobs(Q, 1_000)).jobs] == [1] * 600


def test_readers_see_blocked_jobs_and_the_holders_of_slots():
    harness = CallHarness()
    change(harness, *[put(name, Rules(per_key=2)) for name in "abc"])

    counts, (first, after) = ask(harness, QueueCountsQuery(Q)), ask(harness, SlotHoldersQuery(Q, count=1))
    second, end = ask(harness, SlotHoldersQuery(Q, after))

    assert (counts.ready, counts.delayed, counts.blocked, ask(harness, LimitsQuery(Q))[0][0].blocked) == (2, 1, 1, 1)
    assert ([each.name for each in first + second], end) == (["a", "b"], b"")
    assert [each and each.waits_for for each in ask(harness, HoldersQuery(Q, ("a", "c", "d")))] == ["", "slot", None]


def test_limits_need_data_version_11_and_only_drain_on_a_full_disk():
    changes = [put("a", Rules()), Start("a", 1), Release("a")]

    assert [frees_space(encode_command(ChangeLimits(Q, (each,)))) for each in changes] == [False, True, True]
    with pytest.raises(CommandFailed):
        change(CallHarness(10), changes[0])


@pytest.mark.parametrize(
    "count", [pytest.param(5_000, marks=pytest.mark.slow), pytest.param(100_000, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("has_distinct_keys", [False, True])
def test_blocked_jobs_do_not_delay_another_key(count, has_distinct_keys):
    harness, rules = CallHarness(), Rules(per_key=1, total=2)
    for first in range(0, count, 1_000):
        change(harness, *[put(str(n), rules, str(n * has_distinct_keys)) for n in range(first, first + 1_000)])
    start_all(harness)

    with mock.patch.object(tree.Tree, "_search", autospec=True, side_effect=tree.Tree._search) as search:
        change(harness, put("x", rules, "other", priority=1), Release("1"))
        assert start_all(harness) == "x"

    assert search.call_count < 15
