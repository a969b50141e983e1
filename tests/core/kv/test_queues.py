"""The work queue's state machine, compared with a plain model, and its backups, limits and sweeps."""

from __future__ import annotations

import random
from dataclasses import dataclass

import attrs
import msgspec
import pytest

from huton.core.access.policy import Permissions, Role
from huton.core.kv import backup, expiry
from huton.core.kv.commands import (
    Clear,
    Increment,
    Set,
    SetSizeLimit,
    SetWithOptions,
    Sweep,
    TransactionCommand,
    encode_command,
    frees_space,
)
from huton.core.kv.conditions import LeaseHeld
from huton.core.kv.coordination.turns import TURN_PREFIX
from huton.core.kv.keyspace import get_value
from huton.core.kv.limits import KEYS_MAX, TTL_NS_MAX
from huton.core.kv.queries import (
    DeadJobsQuery,
    JobQuery,
    MarkQuery,
    QueueCountsQuery,
    QueuesQuery,
    ReadContext,
    ReadyAtQuery,
)
from huton.core.kv.queues import reads
from huton.core.kv.queues.audit import audit_queues
from huton.core.kv.queues.backup import RESTORE_ID_GAP, JobsRecord, LastJobIdRecord, MarkRecord, QueueHeadRecord
from huton.core.kv.queues.commands import (
    CreateMark,
    DeleteDeadJobs,
    DeleteJobs,
    DeleteMark,
    JobSettings,
    PurgeQueue,
    PutJobs,
    ReviveDeadJobs,
    ReviveJobs,
    SettleJobs,
    Settlement,
    TakeJobs,
)
from huton.core.kv.queues.fields import JOB_BYTES_MAX, PRIORITY_MAX
from huton.core.kv.queues.reads import QueueCounts
from huton.core.kv.queues.state import LEASE_EXPIRED, QUEUE_NAMESPACE, READY, read_queue
from huton.core.kv.trees import tree
from huton.errors import CommandFailed, CorruptRecord, PermissionDenied
from tests.core.kv.backups import blocks_of, read
from tests.core.kv.call_harness import CallHarness
from tests.core.kv.queue_harness import SECOND, ask, restored

Q = b"mail"


@dataclass
class Job:
    """A job of the model."""

    id: int
    value: bytes
    key: bytes
    priority: int
    settings: JobSettings
    created_at: int
    at: int
    state: str
    holds_key: bool = True
    attempts: int = 0
    fence: int = 0
    until: int = 0
    reason: str = ""


class Model:
    """One queue, as a dict that every step searches from end to end."""

    def __init__(self):
        self.jobs, self.mark, self.expired = {}, None, set()
        self.added = self.finished = self.failed = 0

    def select(self, state):
        return [job for job in self.jobs.values() if job.state == state]

    def owner(self, key):
        return next((job.id for job in self.jobs.values() if key and job.key == key and job.holds_key), 0)

    def put(self, command, last_id, now):
        if command.schedule:
            if self.mark is not None and command.slot <= self.mark:
                return 0, 0
            self.mark = command.slot
        if owner := self.owner(command.key):
            return owner, 0
        state = "delayed" if command.delay else "ready"
        for id, value in enumerate(command.values, last_id + 1):
            self.jobs[id] = Job(
                id, value, command.key, command.priority, command.settings, now, now + command.delay, state
            )
            self.added += 1
        return last_id + 1, len(command.values)

    def fail(self, job, reason, now, at):
        self.failed += 1
        job.reason = reason
        if at is None or job.attempts == job.settings.tries:
            job.state, job.at, job.holds_key = "dead", now, False
        else:
            job.state, job.at = "delayed" if at > now else "ready", at

    def advance(self, now):
        for job in self.jobs.values():
            if job.state == "delayed" and job.at <= now:
                job.state = "ready"
            elif job.state == "leased" and job.until <= now:
                self.expired.add((job.id, job.fence))
                job.attempts -= job.reason != LEASE_EXPIRED and job.attempts == job.settings.tries > 1
                self.fail(job, LEASE_EXPIRED, now, job.at)

    def settle(self, settlement, now):
        job = self.jobs.get(settlement.id)
        if job is None or (job.state, job.fence) != ("leased", settlement.fence):
            return False
        if settlement.action == "ack":
            del self.jobs[job.id]
            self.finished += 1
        elif settlement.action == "renew":
            job.until = now + job.settings.lease
        elif settlement.action == "release":
            job.state, job.attempts = "ready", job.attempts - 1
            if settlement.delay:
                job.state, job.at = "delayed", now + settlement.delay
        else:
            delay = settlement.delay
            if delay is None:
                delay = min(job.settings.backoff_min * 2 ** (job.attempts - 1), job.settings.backoff_max)
            self.fail(job, settlement.reason, now, now + delay if settlement.action == "retry" else None)
        return True

    def take(self, count, fence, now):
        jobs = sorted(self.select("ready"), key=lambda job: (-job.priority, job.at, job.id))[:count]
        for job in jobs:
            job.state, job.fence, job.until, job.attempts = "leased", fence, now + job.settings.lease, job.attempts + 1
        return [(job.id, fence, job.value, job.attempts, job.key, job.created_at) for job in jobs]

    def revive(self, ids, now):
        count = 0
        for job in [self.jobs[id] for id in ids if id in self.jobs]:
            if job.state == "dead":
                job.state, job.attempts, job.at, job.holds_key = "ready", 0, now, not self.owner(job.key)
                count += 1
        return count

    def delete(self, ids):
        return sum(self.jobs.pop(id, None) is not None for id in ids)

    def restore(self, now):
        for job in self.jobs.values():
            job.at, job.created_at = job.at - now, job.created_at - now
            if job.state == "leased":
                job.state, job.attempts = "ready", job.attempts - 1

    def counts(self, now):
        age = max([now - job.at for job in self.select("ready")], default=0) / 1e9
        lengths = [len(self.select(state)) for state in ("ready", "delayed", "leased", "dead")]
        return QueueCounts(*lengths, age, self.added, self.finished, self.failed)


class Trial:
    """Applies random commands to two queues and to their models."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.harness = CallHarness()
        self.models = {Q: Model(), Q + b"2": Model()}
        self.leases, self.last_id = [(1, 1)], 0

    def step(self):
        name = self.random.choice(list(self.models))
        model, now = self.models[name], self.harness.state.cluster_time
        steps = {self.put: 25, self.take: 30, self.settle: 20, self.wait: 12, self.manage: 8, self.start_over: 1}
        [step] = self.random.choices(list(steps), list(steps.values()))
        was_ready = {job.id for job in model.select("ready")}
        step(name, model, now)
        if step not in (self.wait, self.start_over) and {job.id for job in model.select("ready")} - was_ready:
            assert [(change.namespace, change.key) for change in self.harness.changes] == [(QUEUE_NAMESPACE, name)]
        self.compare(name, self.models[name], self.harness.state.cluster_time)

    def put(self, name, model, now):
        choice = self.random.choice
        key = choice([b"", b"", b"a", b"b" * 400])
        values = tuple(self.random.randbytes(choice([0, 3, 256, 257])) for _ in range(1 if key else choice([1, 2, 9])))
        settings = JobSettings(choice([3, 20]), choice([1, 2, 4]), choice([0, 2]), choice([0, 5]))
        priority, slot = choice([0, 0, 1, -PRIORITY_MAX, PRIORITY_MAX]), (model.mark or 1) + choice([-1, 0, 1])
        command = PutJobs(name, values, settings, choice([0, 0, 1, 9]), priority, key, choice([b"", b"", b"s"]), slot)
        result = self.harness.apply(command)
        assert (result.id, result.count) == model.put(command, self.last_id, now)
        self.last_id += result.count

    def settlements(self):
        """An expired lease is only renewed here; see test_late_settlements.py."""
        choice, expired = self.random.choice, set().union(*[model.expired for model in self.models.values()])
        actions = ["ack", "ack", "renew", "retry", "retry", "fail", "release"]
        return tuple(
            Settlement(
                *lease, "renew" if lease in expired else choice(actions), choice("xy"), choice([None, None, 0, 4])
            )
            for lease in self.random.choices(self.leases[-12:], k=choice([0, 1, 6]))
        )

    def take(self, name, model, now):
        command = TakeJobs(name, self.random.choice([1, 2, 8]), self.settlements())
        result = self.harness.apply(command)
        assert list(result.settled) == [model.settle(settlement, now) for settlement in command.settlements]
        found = [(job.id, job.fence, job.value, job.attempt, job.key, job.created_at) for job in result.jobs]
        assert found == model.take(command.count, self.harness.index, now)
        assert result.ready == len(model.select("ready"))
        self.leases += [job[:2] for job in found]

    def settle(self, name, model, now):
        settlements = self.settlements()
        settled = self.harness.apply(SettleJobs(name, settlements)).settled
        assert list(settled) == [model.settle(settlement, now) for settlement in settlements]

    def wait(self, name, model, now):
        self.harness.state.cluster_time = now = now + self.random.choice([1, 2, 7])
        self.harness.sweep()
        for each in self.models.values():
            each.advance(now)

    def manage(self, name, model, now):
        ids = tuple(self.random.choices([*model.jobs, 0], k=3))
        dead = sorted(job.id for job in model.select("dead") if job.id > ids[0])
        next_after = dead[1] if len(dead) > 2 else 0
        command, expected = self.random.choice(
            [
                (ReviveJobs(name, ids), lambda: (model.revive(ids, now), 0)),
                (DeleteJobs(name, ids), lambda: (model.delete(ids), 0)),
                (ReviveDeadJobs(name, ids[0], 2), lambda: (model.revive(dead[:2], now), next_after)),
                (DeleteDeadJobs(name, ids[0], 2), lambda: (model.delete(dead[:2]), next_after)),
            ]
        )
        result = self.harness.apply(command)
        assert (result.count, result.next_after) == expected()

    def start_over(self, name, model, now):
        if self.random.random() < 0.4:
            assert self.harness.apply(PurgeQueue(name)).count == len(model.jobs)
            self.models[name] = Model()
            self.models[name].mark = model.mark
        elif self.last_id:
            self.harness, self.last_id = restored(self.harness), self.last_id + RESTORE_ID_GAP
            for each in self.models.values():
                each.restore(now)

    def compare(self, name, model, now):
        harness = self.harness
        assert ask(harness, QueueCountsQuery(name)) == model.counts(now)
        assert ask(harness, MarkQuery(name, b"s")) == model.mark
        due = [0 for _ in model.select("ready")] + [job.at - now for job in model.select("delayed")]
        due += [job.until - now for job in model.select("leased")]
        assert ask(harness, ReadyAtQuery(name)) == (min(due) / 1e9 if due else None)
        if harness.index % 10 == 0:
            assert audit_queues(harness.state) == []
            dead = [(job.id, job.value, job.attempts, job.reason) for job in ask(harness, DeadJobsQuery(name))[0]]
            assert dead == [(job.id, job.value, job.attempts, job.reason) for job in model.select("dead")]


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 40))])
def test_queues_match_a_plain_model(seed, monkeypatch):
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", 4)
    monkeypatch.setattr(backup, "BLOCK_BYTES", 2_000)
    monkeypatch.setattr(expiry, "SWEEP_KEYS_MAX", (1, 20, 256)[seed % 3])
    trial = Trial(seed)
    for _ in range(600):
        trial.step()

    for name in trial.models:
        trial.harness.apply(PurgeQueue(name))
        trial.harness.apply(DeleteMark(name, b"s"))
    trial.harness.state.cluster_time += 100
    trial.harness.sweep()
    assert [key for key, _ in trial.harness.state.scan(b"\1", None)] == [b"j"]


def test_lease_is_invalid_from_its_expiry_even_before_a_sweep():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"a",), JobSettings(lease=10)))
    [job] = harness.apply(TakeJobs(Q)).jobs
    fenced = TransactionCommand((LeaseHeld(Q, job.id, job.fence),), (Set(b"b", b"k", b"v"),))

    harness.state.cluster_time = 9
    assert harness.apply(fenced).unmet is None
    harness.state.cluster_time = 10
    assert harness.apply(fenced).unmet == 0
    assert harness.apply(SettleJobs(Q, (Settlement(job.id, job.fence, "renew"),))).settled == (False,)

    [again] = harness.apply(TakeJobs(Q)).jobs
    assert (again.id, again.attempt, harness.apply(fenced).unmet) == (job.id, 2, 0)


def test_transaction_finishes_and_puts_jobs_with_its_writes_or_not_at_all():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"a",)))
    harness.apply(Set(b"b", b"text", b"x"))
    [job] = harness.apply(TakeJobs(Q)).jobs
    held, parts = (
        (LeaseHeld(Q, job.id, job.fence),),
        (SettleJobs(Q, (Settlement(job.id, job.fence),)), PutJobs(Q, (b"b",))),
    )

    with pytest.raises(CommandFailed):
        harness.apply(TransactionCommand(held, (*parts, Increment(b"b", b"text"))))
    assert ask(harness, QueueCountsQuery(Q)) == QueueCounts(leased=1, added=1)

    finish = TransactionCommand(held, (*parts, Increment(b"b", b"n")))
    assert [harness.apply(finish).unmet for _ in range(2)] == [None, 0]
    assert ask(harness, QueueCountsQuery(Q)) == QueueCounts(ready=1, added=2, finished=1)
    assert get_value(harness.state, b"b", b"n") == b"1"


def test_clearing_and_evicting_a_bucket_of_the_same_name_keeps_the_jobs():
    harness = CallHarness()
    harness.apply(SetSizeLimit(Q, 200))
    harness.apply(PutJobs(Q, (b"x" * 1_000,)))
    harness.apply(Set(Q, Q, b"v"))
    harness.apply(Clear(Q))
    harness.sweep()

    assert ask(harness, JobQuery(Q, 1)).value == b"x" * 1_000
    assert ask(harness, JobQuery(b"other", 1)) is None


def test_each_command_changes_few_records_however_many_jobs_are_due():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"",) * 5_000, delay=5))
    harness.state.cluster_time = 7
    assert ask(harness, QueueCountsQuery(Q)) == QueueCounts(ready=5_000, oldest_age=2e-9, added=5_000)

    for command, changes_max in ((TakeJobs(Q), 100), (Sweep(), 100), (PurgeQueue(Q), 5), (Sweep(), 300)):
        before = harness.state.change_count
        harness.apply(command)
        assert 0 < harness.state.change_count - before < changes_max
    assert audit_queues(harness.state) == []


@pytest.mark.parametrize("backlog", ["purged queue", "cleared bucket", "expired keys", "due jobs"])
def test_backlog_of_other_sweeps_does_not_delay_due_jobs(backlog):
    """Waiting workers have no timers, so they would be idle until the sweeps had caught up."""
    harness, keys = CallHarness(), tuple((b"%d" % number, b"") for number in range(1_000))
    for command in {
        "purged queue": [PutJobs(b"other", (b"",) * 1_000), PurgeQueue(b"other")],
        "cleared bucket": [SetWithOptions(b"0", keys, 100, False, None, None), Clear(b"0")],
        "expired keys": [SetWithOptions(b"0", keys, 1, False, None, None)],
        "due jobs": [PutJobs(b"other", (b"",) * 1_000, delay=1)],
    }[backlog]:
        harness.apply(command)
    harness.apply(PutJobs(Q, (b"crashed",), JobSettings(lease=5)))
    harness.apply(TakeJobs(Q))
    harness.apply(PutJobs(Q, (b"delayed",), delay=5))
    harness.state.cluster_time = 5

    harness.apply(Sweep())

    assert (QUEUE_NAMESPACE, Q) in [(change.namespace, change.key) for change in harness.changes]
    assert len(read_queue(harness.state, Q).index(READY)) == 2
    assert audit_queues(harness.state) == []


def test_priority_counts_however_many_delayed_jobs_are_due():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"crashed",) * 100, JobSettings(lease=1), priority=-1))
    harness.apply(TakeJobs(Q, 100))
    harness.apply(PutJobs(Q, (b"bulk",) * 1_000, delay=2))
    harness.apply(PutJobs(Q, (b"ready",), priority=1))
    for value, delay, priority in ((b"second", 3, 2), (b"first", 4, 3), (b"not due", 6, 3)):
        harness.apply(PutJobs(Q, (value,), delay=delay, priority=priority))
    harness.apply(PutJobs(Q, (b"bulk",) * 1_000, delay=5))
    harness.state.cluster_time = 5
    assert ask(harness, QueueCountsQuery(Q)) == QueueCounts(2_003, 1, 100, 0, 5e-9, 2_104)

    taken = [harness.apply(TakeJobs(Q)).jobs[0].value for _ in range(4)]

    assert taken == [b"first", b"second", b"ready", b"bulk"]
    assert audit_queues(harness.state) == []


def test_take_from_an_empty_queue_changes_nothing():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"",), delay=5))
    before = harness.state.change_count

    assert [harness.apply(TakeJobs(name)).jobs for name in (Q, b"missing")] == [(), ()]
    assert harness.state.change_count == before


def test_largest_job_can_be_taken_and_listed_but_not_with_others():
    harness, large = CallHarness(), bytes(JOB_BYTES_MAX)
    for value in (b"", large, large):
        harness.apply(PutJobs(Q, (value,)))

    taken = [harness.apply(TakeJobs(Q, 10)).jobs for _ in range(3)]
    harness.apply(SettleJobs(Q, tuple(Settlement(job.id, job.fence, "fail") for [job] in taken)))

    jobs, more = ask(harness, DeadJobsQuery(Q))
    assert ([job.id for job in jobs], more) == ([1, 2], True)
    assert [(job.value, job.size) for job in ask(harness, DeadJobsQuery(Q, 2, value_bytes=2))[0]] == [
        (b"\0\0", len(large))
    ]
    assert ask(restored(harness), JobQuery(Q, 3)).value == large


def test_longest_durations_do_not_overflow():
    harness, longest = CallHarness(), JobSettings(TTL_NS_MAX, 1_000, TTL_NS_MAX, TTL_NS_MAX)
    harness.state.cluster_time = 10**18
    harness.apply(PutJobs(b"n" * 200, (b"",), longest, TTL_NS_MAX, schedule=b"s" * 200, slot=2**63 - 1))
    harness.apply(PutJobs(Q, (b"",), longest))
    for delay in [0] * 70 + [None]:
        [job] = harness.apply(TakeJobs(Q)).jobs
        harness.apply(SettleJobs(Q, (Settlement(job.id, job.fence, "retry", delay=delay),)))

    assert ask(restored(harness), ReadyAtQuery(Q)) == TTL_NS_MAX / 1e9


@pytest.mark.parametrize(
    "command",
    [
        PutJobs(b"", (b"",)),
        PutJobs(b"n" * 201, (b"",)),
        PutJobs(Q, ()),
        PutJobs(Q, (b"", b""), key=b"k", schedule=b"s"),
        PutJobs(Q, (b"",), key=b"k" * 401),
        PutJobs(Q, (b"",), priority=PRIORITY_MAX + 1),
        PutJobs(Q, (b"",), delay=-1),
        PutJobs(Q, (b"",), JobSettings(lease=0)),
        PutJobs(Q, (b"",), JobSettings(tries=0)),
        TakeJobs(Q, 0),
        TakeJobs(Q, 1_001),
        SettleJobs(Q, (Settlement(1, 1, "nack"),)),
        SettleJobs(Q, (Settlement(1, 1, "fail", "x" * 2_001),)),
        DeleteJobs(Q, (-1,)),
        TransactionCommand((), (TakeJobs(Q),)),
        TransactionCommand((), (PutJobs(Q, (b"",) * (KEYS_MAX // 2 + 1)),) * 2),
    ],
)
def test_invalid_command_fails(command):
    with pytest.raises(CommandFailed) as raised:
        CallHarness().apply(command)
    assert raised.value.code == "bad-command"


@pytest.mark.parametrize(
    "command",
    [TakeJobs(Q), TransactionCommand((), (PutJobs(Q, (b"",)),)), TransactionCommand((LeaseHeld(Q, 1, 1),), ())],
)
def test_queues_need_data_version_9(command):
    with pytest.raises(CommandFailed):
        CallHarness(version=8).apply(command)


def test_full_disk_refuses_only_puts():
    put, ack = PutJobs(Q, (b"",)), SettleJobs(Q, (Settlement(1, 1),))
    commands = [
        put,
        TransactionCommand((), (ack, put)),
        ack,
        TakeJobs(Q),
        PurgeQueue(Q),
        TransactionCommand((), (ack,)),
    ]
    assert [frees_space(encode_command(command)) for command in commands] == [False, False, True, True, True, True]


def test_listing_is_paged_and_limited_to_the_credentials_buckets(monkeypatch):
    harness, names = CallHarness(), [b"a", b"a-b/x", b"a/1", b"a/b/2", b"a/\xff", b"b/1", b"\xff"]
    for name in names:
        harness.apply(PutJobs(name, (b"",)))
    monkeypatch.setattr(reads, "PAGE_WORK", 50)
    limited = Permissions("shop", Role.READ, frozenset([b"a", b"a/b", b"a-b"]))

    for permissions, expected in ((Permissions("all", Role.READ), names), (limited, names[1:5])):
        found, more, pages = [], True, 0
        while more:
            page, more = permissions.evaluate(QueuesQuery(found[-1] if found else b""), ReadContext(harness.state, 0))
            found, pages = found + [name for name, _ in page], pages + 1
        assert (found, pages > 1) == (expected, True)


@pytest.mark.parametrize("other", [b"shopping", b"memoize/shop/mail", TURN_PREFIX + b"mail"])
def test_limited_credential_may_use_only_its_own_queues(other):
    """The names that ``memoize`` and ``transact`` use for locks are no exception."""
    writer, reader = (Permissions("shop", role, frozenset([b"shop"])) for role in (Role.WRITE, Role.READ))

    def requests(name):
        writes = [
            PutJobs(name, (b"",)),
            TakeJobs(name),
            PurgeQueue(name),
            TransactionCommand((), (SettleJobs(name, ()),)),
        ]
        return writes, [QueueCountsQuery(name), DeadJobsQuery(name), JobQuery(name, 1), LeaseHeld(name, 1, 1)]

    (own_writes, own_reads), (other_writes, other_reads) = requests(b"shop/mail"), requests(other)
    for permissions, allowed, denied in (
        (writer, own_writes, other_writes),
        (reader, own_reads, own_writes + other_reads),
    ):
        for request in allowed:
            permissions.check_declared(request)
        for request in denied:
            with pytest.raises(PermissionDenied):
                permissions.check_declared(request)


def test_restore_keeps_the_earliest_expiry_of_keys_and_queues():
    harness = CallHarness()
    harness.call("SET", "k", "v", "EX", 5)
    for name, delay in ((b"a", 9), (b"b", 2), (b"c", 7)):
        harness.apply(PutJobs(name, (b"",), delay=delay * SECOND))
    harness.state.cluster_time = SECOND

    copy = restored(harness)

    assert copy.machine.next_maintenance(copy.state)[0] == SECOND


def test_restore_keeps_the_mark_of_a_schedule_before_the_first_job():
    harness = CallHarness()
    harness.apply(CreateMark(Q, b"s", 3))

    assert ask(restored(harness), MarkQuery(Q, b"s")) == 3


def test_backup_with_misplaced_queue_records_is_refused(monkeypatch):
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"a", b"b"), schedule=b"s"))
    last, head, jobs, mark = read(blocks_of(harness))
    assert [type(record) for record in (last, head, jobs, mark)] == [
        LastJobIdRecord,
        QueueHeadRecord,
        JobsRecord,
        MarkRecord,
    ]
    overdue = JobsRecord([msgspec.structs.replace(jobs.jobs[0], state="delayed")])
    [family] = [each for each in backup.RECORD_FAMILIES if each.name == "work queues"]

    for records in (
        [head],
        [last, last],
        [last, jobs],
        [last, head, head],
        [last, head, jobs, jobs],
        [last, head, overdue],
        [LastJobIdRecord(1), head, jobs],
        [last, mark, mark],
    ):
        misplacing = attrs.evolve(family, backup=lambda *_, found=records: ((each, 1) for each in found))
        monkeypatch.setattr(backup, "RECORD_FAMILIES", [misplacing])
        with pytest.raises(CorruptRecord, match="malformed"):
            read(blocks_of(harness))


def test_audit_reports_each_missing_and_each_extra_record():
    harness = CallHarness()
    harness.apply(PutJobs(Q, (b"x" * 300,), delay=5))
    harness.apply(PutJobs(Q, (b"",) * 65))
    records = dict(harness.state.scan(b"\1", None))
    jobs = [key for key in records if key[9:10] == b"j"]

    for key, value in [*((key, None) for key in records if key not in jobs[2:]), (jobs[0][:9] + b"kstray", b"\1")]:
        damaged = harness.state.begin()
        damaged.delete(key) if value is None else damaged.put(key, value)
        assert audit_queues(damaged), key
