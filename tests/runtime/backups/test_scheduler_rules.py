"""When a member writes a backup, and what it records. The members are fakes that share one state, on virtual time."""

from __future__ import annotations

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from huton import Closed
from huton._runtime.backups.directory import BackupFile
from huton._runtime.backups.scheduler import BackupScheduler
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.version import DATA_VERSION
from huton.core.kv.backup_schedule import read_schedule
from huton.errors import CorruptRecord, NoLeader, NotUpgraded, OutcomeUnknown, ViewExpired
from tests.core.kv.machine_harness import MachineHarness
from tests.runtime.node.mock_time import EPOCH_S, MockTime, on_mock_time, run_for

FULL = OSError(errno.ENOSPC, "No space left on device")


class Target:
    """The backups of one member.

    Attributes:
        started: when each backup began.
        errors: what the next call of a method raises, by its name.
        deletions: each call of ``prune`` or ``trim``, with the revision of its backup.
        incomplete: the members whose crashes have left a file.
    """

    path = Path("/backups")

    def __init__(self):
        self.files, self.started, self.errors, self.deletions, self.incomplete = [], [], {}, [], set()
        self.seconds, self.conflict = 0.03, None

    async def _call(self, method):
        await trio.lowlevel.checkpoint()
        if method in self.errors:
            raise self.errors.pop(method)

    async def remove_incomplete(self, member=None):
        await self._call("remove_incomplete")
        self.incomplete -= {member} if member else self.incomplete

    async def find(self, start_ns, stop_ns):
        return next((file for file in self.files if start_ns <= file.written_ns < stop_ns), None)

    async def has(self, revision):
        return any(file.revision == revision for file in self.files)

    async def save(self, blocks, confirm):
        self.started.append(trio.current_time())
        file = await anext(blocks)
        await trio.sleep(self.seconds)
        await self._call("save")
        await confirm()
        self.files.append(file)
        return file

    async def prune(self, newest):
        await self._call("prune")
        self.deletions.append(("prune", newest.revision))

    async def trim(self, newest):
        await self._call("trim")
        self.deletions.append(("trim", newest.revision))

    async def find_conflict(self):
        return self.conflict


class Member:
    """The backend and the replica of a member. With *beside*, it joins the cluster of that member.

    Attributes:
        errors: what its next commands raise.
        delay_s: how long its commands take to arrive.
    """

    data_version = DATA_VERSION

    def __init__(self, interval=100, *, beside=None, **options):
        self.machine, self.names = (beside.machine, beside.names) if beside else (MachineHarness(DATA_VERSION), [])
        self.name = self.leader = "ab"[len(self.names)]
        self.names.append(self.name)
        self.clock, self.target, self.replica = MockTime(), Target(), self
        self.revision = self.last_write = self.delay_s = 0
        self.errors, self.is_disputed, self.has_state, self.has_quorum = [], False, True, True
        self.scheduler = BackupScheduler(self, self.target, interval * 10**9, **options)
        self.run = self.scheduler.run

    @property
    def cluster_time(self):
        return self.clock.now()

    @property
    def schedule(self):
        return read_schedule(self.machine.state)

    def write(self):
        self.last_write = self.revision = self.revision + 1

    def state(self):
        if not self.has_state:
            raise NoLeader("the node is receiving a snapshot")
        return self.machine.state

    def status(self):
        return SimpleNamespace(members=self.names, leader=self.leader)

    async def submit(self, encode):
        await trio.sleep(self.delay_s)
        if self.errors:
            raise self.errors.pop(0)
        self.machine.now = self.cluster_time
        return self.machine.apply_bytes(encode())

    async def backup(self, *, local):
        if not (local or self.has_quorum):
            raise NoLeader("there is no quorum")
        yield BackupFile(f"backup-{self.revision}", self.clock.utc(), self.revision, size=100, keys=7)

    async def finish(self, ship_log=None):
        return await self.scheduler.finish(trio.lowlevel.checkpoint, ship_log)


def change_at(seconds, target, **attributes):
    async def change():
        await trio.sleep_until(seconds)
        vars(target).update(attributes)

    return change


# ------------------------------------------------------------------ the schedule


@pytest.mark.parametrize(("interval", "delay_max"), [(1, 0.1), (20, 1)])
@on_mock_time
async def test_each_interval_begins_with_a_backup_that_is_recorded(interval, delay_max, caplog):
    member = Member(interval)
    member.write()
    await run_for(3.5 * interval, member.run)

    assert [time // interval for time in member.target.started] == [0, 1, 2, 3]
    assert max(time % interval for time in member.target.started) <= delay_max
    last, file = member.schedule.last, member.target.files[-1]
    assert (last.file, last.written, last.size, last.keys, last.revision) == (file.name, file.written_ns, 100, 7, 1)
    assert (last.duration, member.schedule.completed) == (pytest.approx(0.03e9), 4)
    assert member.target.deletions == [("prune", 1)] * 4
    assert not caplog.records


@on_mock_time
async def test_a_late_backup_does_not_delay_the_next_one():
    await trio.sleep(95)
    await run_for(7, (member := Member()).run)

    assert member.target.started == [95, pytest.approx(100, abs=1)]


@pytest.mark.parametrize(("interval", "delay"), [(4, 1), (40, 5)])
@on_mock_time
async def test_the_last_writer_keeps_its_turn_until_it_is_late(interval, delay):
    await run_for(1, (first := Member(interval)).run)
    second, first.delay_s = Member(interval, beside=first), delay / 4

    async def stop_in_the_third_interval():
        await run_for(2.7 * interval - 1, first.run)

    await run_for(3.7 * interval - 1, second.run, stop_in_the_third_interval)

    assert len(first.target.files) == 3
    (started,) = second.target.started
    assert delay <= started - 3 * interval <= delay + 2 * min(1, interval / 10)


@pytest.mark.parametrize(("interval", "ttl"), [(2, 1), (20, 5), (100, 10)])
@on_mock_time
async def test_the_claim_of_a_crashed_member_expires(interval, ttl):
    await run_for(0.01, (crashed := Member(interval)).run)
    await run_for(ttl + min(1, interval / 10) / 2, (other := Member(interval, beside=crashed)).run)

    assert (crashed.target.started, other.target.started) == ([0], [pytest.approx(ttl + 0.01)])


@on_mock_time
async def test_a_backup_that_outlasts_its_interval_keeps_its_claim_and_causes_a_warning(caplog):
    slow = Member(10)
    other, slow.target.seconds = Member(10, beside=slow), 12
    other.delay_s = 0.01
    await run_for(12.005, slow.run, other.run)

    assert (len(slow.target.files), other.target.started) == (1, [])
    assert "12.0 s" in caplog.text


@pytest.mark.parametrize(("delay_s", "started"), [(1, 0), (15, 1)], ids=["before its start", "during it"])
@on_mock_time
async def test_a_member_that_loses_the_claim_stores_no_backup_and_records_no_failure(delay_s, started):
    loser = Member()
    winner, loser.target.seconds = Member(beside=loser), 12
    loser.delay_s, winner.delay_s = (0, 0.01) if started else (delay_s, 0)
    await run_for(40, loser.run, winner.run, change_at(0.5, loser, delay_s=delay_s))

    assert (len(loser.target.started), loser.target.files, len(winner.target.files)) == (started, [], 1)
    assert (winner.schedule.completed, winner.schedule.failures) == (1, 0)


@pytest.mark.parametrize(("ahead_s", "backups"), [(-1, 1), (0, 0), (159, 0), (160, 1)])
@on_mock_time
async def test_a_backup_from_the_near_future_covers_the_interval(ahead_s, backups):
    (skewed := Member()).clock.skew_s = ahead_s
    await run_for(1, skewed.run)
    await run_for(10, (other := Member(beside=skewed)).run)

    assert len(other.target.files) == backups


@pytest.mark.parametrize(("written_s", "revision", "is_adopted"), [(199, 1, True), (199, 0, False), (200, 1, False)])
@on_mock_time
async def test_only_a_current_backup_of_the_interval_is_adopted(written_s, revision, is_adopted):
    (member := Member()).write()
    await run_for(1, member.run)
    member.target.files.append(BackupFile("unrecorded", (EPOCH_S + written_s) * 10**9, revision, 1, 1))
    await trio.sleep(100)
    await run_for(1, member.run)

    assert (member.schedule.completed, member.schedule.last.file == "unrecorded") == (2, is_adopted)


@on_mock_time
async def test_a_member_removes_the_incomplete_files_of_others_only_while_it_has_the_claim():
    writer = Member()
    other = Member(beside=writer)
    for member in (writer, other):
        member.target.incomplete = {"a", "b"}
        await run_for(1, member.run)

    assert (writer.target.incomplete, other.target.incomplete) == (set(), {"a"})


# ------------------------------------------------------------------ failures


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (FULL, "/backups: No space left"),
        (FileNotFoundError(errno.ENOENT, "No such file", "/backups"), "mount its disk"),
        (FileNotFoundError(errno.ENOENT, "No such file", "/backups/file"), "No such file"),
        (ViewExpired("expired"), "view_age_max"),
        (CorruptRecord("bad checksum"), "verification failed: bad checksum"),
        (OSError("long " * 100 + "cause"), "long " * 50 + "cause"),
        (OSError("not UTF-8: \udcff"), "not UTF-8"),
    ],
    ids=["full", "no directory", "no file", "slow", "damaged", "long", "surrogate"],
)
@on_mock_time
async def test_a_failure_is_logged_and_recorded_with_its_cause(error, reason, caplog):
    (member := Member()).target.errors["save"] = error
    await run_for(1, member.run)

    assert (member.schedule.completed, member.schedule.failures) == (0, 1)
    assert reason in member.schedule.failure.reason
    assert reason in caplog.text


@pytest.mark.parametrize(
    ("error", "interval", "pause", "failures"),
    [(FULL, 10, 5, 1), (FULL, 1000, 60, 1), (RuntimeError("a bug"), 10, 5, 0), (NoLeader("election"), 1000, 1, 0)],
)
@on_mock_time
async def test_a_failed_backup_is_repeated_after_a_pause(error, interval, pause, failures, caplog):
    (member := Member(interval)).target.errors["save"] = error
    await run_for(pause + 1, member.run)

    assert member.target.started == [0, pytest.approx(pause + 0.03)]
    assert (member.schedule.completed, member.schedule.failures) == (1, failures)
    assert bool(caplog.records) == (not isinstance(error, NoLeader))


@pytest.mark.parametrize(("error", "pause"), [(OutcomeUnknown("timeout"), 1), (NotUpgraded("an old member"), 50)])
@on_mock_time
async def test_a_failed_command_is_repeated_after_a_pause(error, pause):
    (member := Member()).errors.append(error)
    await run_for(pause + 1, member.run)

    assert (member.target.started, member.schedule.completed) == ([pause], 1)


@pytest.mark.parametrize("lacks", ["has_state", "has_quorum"])
@on_mock_time
async def test_a_scheduled_backup_waits_for_the_current_state(lacks, caplog):
    setattr(member := Member(), lacks, False)
    await run_for(4, member.run, change_at(2.5, member, **{lacks: True}))

    assert [file.written_ns // 10**9 - EPOCH_S for file in member.target.files] == [3]
    assert (member.schedule.failures, caplog.records) == (0, [])


@on_mock_time
async def test_a_target_that_is_missing_at_the_start_causes_a_warning(caplog):
    (member := Member()).target.errors["remove_incomplete"] = FULL
    await run_for(1, member.run)

    assert (member.schedule.completed, FULL.strerror in caplog.text) == (1, True)


@pytest.mark.parametrize("during", ["command", "backup"])
@on_mock_time
async def test_the_schedule_ends_with_the_node(during, caplog):
    member = Member()
    if during == "command":
        member.errors.append(Closed("closed"))
    else:
        member.target.errors["save"] = Closed("closed")

    with pytest.raises(trio.ClosedResourceError), trio.fail_after(1):
        await member.run()
    assert (member.schedule.failures, caplog.records) == (0, [])


@pytest.mark.parametrize("is_disputed_at_once", [True, False])
@on_mock_time
async def test_a_disputed_member_stores_no_backup(is_disputed_at_once):
    (member := Member()).is_disputed = is_disputed_at_once
    member.write()
    await run_for(1, member.run, change_at(0.01, member, is_disputed=True))

    assert "disputed" in member.schedule.failure.reason
    assert "disputed" in await member.finish()
    assert (member.target.files, len(member.target.started)) == ([], 1 - is_disputed_at_once)


@pytest.mark.parametrize(
    ("conflict", "error", "reason"),
    [
        ("a rival", None, "a rival"),
        ("a rival", FULL, "a rival"),
        ("long " * 100 + "rival", None, "long " * 50 + "rival"),
        (None, FULL, "cannot delete"),
        (None, NoLeader("election"), "cannot delete"),
    ],
    ids=["conflict", "both", "long", "storage", "cluster"],
)
@on_mock_time
async def test_a_problem_after_a_good_backup_counts_as_a_failure(conflict, error, reason, caplog):
    member = Member(10)
    member.target.conflict, member.target.errors = conflict, {"prune": error} if error else {}
    await run_for(1, member.run)

    assert (member.schedule.completed, member.schedule.failures) == (1, 1)
    assert reason in member.schedule.failure.reason
    assert reason in caplog.text


# ------------------------------------------------------------------ the final backup


@pytest.mark.parametrize(
    ("writes", "stored", "is_needed"),
    [(0, [], False), (1, [], True), (5, [4], True), (5, [5], False), (5, [7], False)],
)
@on_mock_time
async def test_a_final_backup_is_written_unless_one_has_the_writes(writes, stored, is_needed):
    """It needs no quorum. Two commands that are no writes have raised the revision."""
    member = Member()
    member.last_write, member.revision, member.has_quorum, member.leader = writes, writes + 2, False, None
    member.target.files = [BackupFile("stored", 0, revision, 1, 1) for revision in stored]
    member.target.incomplete = {"a", "b"}

    assert await member.finish() is None
    assert len(member.target.files) - len(stored) == is_needed
    assert member.target.incomplete == ({"b"} if is_needed else {"a", "b"})


@pytest.mark.parametrize("saved_by", ["another member", "an unrecorded backup"])
@on_mock_time
async def test_a_member_remembers_that_its_writes_are_saved(saved_by):
    member = Member()
    other = Member(beside=member)
    member.write()
    other.write()
    if saved_by == "another member":
        await run_for(1, other.run)
    else:
        member.delay_s = 1
        await run_for(2.5, member.run)
    assert (len(member.target.files), member.schedule.completed) in [(1, 0), (0, 1)]
    member.target.files.clear()

    assert (await member.finish(), member.target.files) == (None, [])


@pytest.mark.parametrize(
    ("scheduled", "deletions"),
    [
        ("never", [("trim", 1), ("prune", 1)]),
        ("completely", [("prune", 0), ("trim", 1)]),
        ("without pruning", [("trim", 1), ("prune", 1)]),
    ],
)
@on_mock_time
async def test_a_final_backup_applies_the_retention_only_if_the_interval_has_not(scheduled, deletions):
    member = Member()
    if scheduled == "without pruning":
        member.target.errors["prune"] = FULL
    if scheduled != "never":
        await run_for(1, member.run)
    member.write()
    await member.finish()
    await member.scheduler.prune_overdue()

    assert member.target.deletions == deletions


@pytest.mark.parametrize("error", [FULL, NoLeader("election")])
@on_mock_time
async def test_a_failed_deletion_does_not_fail_the_final_backup(error, caplog):
    (member := Member()).write()
    member.target.errors["trim"] = error

    assert await member.finish() is None
    assert "cannot delete old backups" in caplog.text


@pytest.mark.parametrize("cause", ["No space left", "longer than", "another copy"])
@on_mock_time
async def test_a_failed_final_backup_is_logged_and_returned(cause, caplog):
    member = Member(describe_conflict=lambda: "another copy")
    member.write()
    member.target.errors = {"save": FULL} if cause == "No space left" else {}
    member.target.seconds = 1000 if cause == "longer than" else 1

    assert cause in await member.finish()
    assert cause in caplog.text
    assert trio.current_time() <= FINAL_BACKUP_TIMEOUT_S


@pytest.mark.parametrize("is_shipped", [True, False])
@on_mock_time
async def test_a_final_backup_follows_the_last_write_and_survives_a_cancellation(is_shipped):
    async def drain_writes():
        await trio.sleep(1)
        member.write()

    async def ship_log():
        return is_shipped

    member = Member()
    with trio.move_on_after(0):
        assert await member.scheduler.finish(drain_writes, ship_log) is None

    assert [file.revision for file in member.target.files] == ([] if is_shipped else [1])


@on_mock_time
async def test_the_final_backup_ends_the_schedule():
    member = Member()
    member.target.seconds = 1000
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(member.run)
            await trio.sleep(1)
            assert await member.finish() is None

    assert member.target.started == [0]
