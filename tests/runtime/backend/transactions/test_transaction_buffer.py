"""A transaction's buffer: its own writes, its limits, the keys that it contends for, and the job that it finishes."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from inspect import iscoroutine
from math import inf
from random import Random

import pytest
import trio

import huton
from huton import Closed, Conflict, InvalidRequest, LeaseLost, LockLost, NoLeader, OutcomeUnknown
from huton._api.bucket import Bucket
from huton._api.transactions import Transaction
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.transactions import transaction_buffer
from huton.core.kv.commands import Increment, TransactionCommand, decode_command
from huton.core.kv.machine import KeyValue
from huton.core.kv.queries import ChangesQuery, TurnsQuery
from huton.core.kv.queues.commands import ChangeLimits, SettleJobs
from huton.core.kv.queues.limit_changes import Release
from huton.core.raft.types import DATA_VERSION
from tests.runtime.backend.fake_backend import FakeBackend, run_now
from tests.runtime.backend.fake_cluster import on_fake_cluster


class Backend(ReplicaBackend):
    """Checks that no query of a transaction allows a state from before the bucket was filled."""

    def query_at(self, query, revision):
        assert 2 <= revision <= self.replica.revision
        return super().query_at(query, revision)


def new_bucket(backend_class=Backend):
    """Return a bucket with the keys "a", which has a TTL, "b" and "c"."""
    bucket = Bucket(backend_class(FakeBackend(DATA_VERSION)), b"b")
    run_now(bucket.set("a", b"1", ttl=3))
    run_now(bucket.set_many({"b": b"1", "c": b"1"}))
    return bucket


def begin(bucket):
    return run_now(Transaction(bucket._backend).__aenter__())


def commit(transaction):
    run_now(transaction.__aexit__(None, None, None))


def add_one(bucket, key):
    """Increment *key*. A transaction does so without reading it, as it changes a collection."""
    if isinstance(bucket, Bucket):
        run_now(bucket.increment(key))
    else:
        bucket._transaction.add_operations((Increment(b"b", key.encode(), 1),), key.encode())


# ------------------------------------------------------------------- own writes

STRING_WRITES = [
    lambda bucket, key: bucket.set(key, b"5"),
    lambda bucket, key: bucket.set(key, b"6", ttl=5),
    lambda bucket, key: bucket.set(key, b"7", ttl="keep"),
    lambda bucket, key: bucket.delete(key),
]
WRITES = [
    *STRING_WRITES,
    add_one,
    lambda bucket, key: bucket.clear() if key == "a" else add_one(bucket, key),
]
READS = [
    lambda bucket, key: bucket.expire(key, 9),
    lambda bucket, key: bucket.expire(key, 0),
    lambda bucket, key: bucket.persist(key),
    lambda bucket, key: bucket.increment(key, 2, ttl=7),
    lambda bucket, key: bucket.ttl(key),
    lambda bucket, key: bucket.get_many([key, "b", key]),
    lambda bucket, key: bucket.scan(limit=2, reverse=key == "a"),
    lambda bucket, key: bucket.scan(start=key, stop="d"),
]


def outcome(call, bucket, key):
    result = call(bucket, key)
    result = run_now(result) if iscoroutine(result) else result
    if isinstance(result, list):
        return [entry and (entry.key, entry.value, entry.ttl) for entry in result]
    return result if call in READS else None


def contents(bucket):
    return [(entry.key, entry.value, entry.ttl) for entry in bucket.scan_local()]


@pytest.mark.slow
def test_reads_and_the_commit_agree_with_a_plain_bucket():
    for seed in range(300):
        random, plain, stored = Random(seed), new_bucket(), new_bucket()
        transaction, keys = begin(stored), random.choice(["a", "ab", "ad", "abcd"])
        for step in range(8):
            call, key = random.choice(random.choice([READS, WRITES])), random.choice(keys)
            assert outcome(call, transaction.bucket("b"), key) == outcome(call, plain, key), (seed, step)
        commit(transaction)
        assert contents(stored) == contents(plain), seed


def test_the_writes_of_a_draft_have_the_effect_of_the_transactions_own():
    def change(transaction):
        for call, key in zip(STRING_WRITES, "deab", strict=True):
            call(transaction.bucket("b"), key)
        transaction.bucket("b").expire("c", 9)
        transaction.queue("q").put(b"")
        for holder in "xy":
            transaction._buffer.change_limit(b"q", Release(holder))

    direct, merged = new_bucket(), new_bucket()
    change(transaction := begin(direct))
    change(draft := begin(merged))
    (parent := begin(merged))._buffer.add_writes(draft._buffer)
    commit(transaction)
    commit(parent)

    operations = [decode_command(each._backend.replica.submitted[-1]).then for each in (direct, merged)]
    assert operations[0] == operations[1]


def test_consecutive_limit_changes_of_a_queue_share_an_operation(monkeypatch):
    monkeypatch.setattr(transaction_buffer, "BATCH_JOBS_MAX", 2)
    transaction = begin(bucket := new_bucket())
    for number, name in enumerate("qqqrq"):
        transaction._buffer.change_limit(name.encode(), Release(str(number)))
    commit(transaction)

    assert decode_command(bucket._backend.replica.submitted[-1]).then == tuple(
        ChangeLimits(name, tuple(map(Release, holders)))
        for name, holders in ((b"q", "01"), (b"q", "2"), (b"r", "3"), (b"q", "4"))
    )


def test_a_key_that_the_transaction_has_set_has_no_revisions_yet():
    inside = begin(new_bucket()).bucket("b")
    inside["a"] = b"2"
    del inside["b"]
    with pytest.raises(KeyError):
        del inside["b"]

    assert inside.scan(stop="c") == [KeyValue(b"a", b"2", 0, 0, 0, inf)]


def test_a_failed_operation_is_raised_by_the_next_read_of_its_key():
    inside = begin(new_bucket()).bucket("b")
    inside.set("a", b"text")
    add_one(inside, "a")

    with pytest.raises(huton.NotAnInteger):
        inside.get("a")


# ------------------------------------------------------------------- limits

CALLS = {
    "set": lambda t: t.bucket("b").set("a", b"1"),
    "expire": lambda t: t.bucket("b").expire("a", 9),
    "add": lambda t: add_one(t.bucket("b"), "a"),
    "clear": lambda t: t.bucket("b").clear(),
    "clear_other": lambda t: t.bucket("other").clear(),
    "jobs": lambda t: t.queue("q").put_many([b"", b""]),
    "limit": lambda t: t._buffer.change_limit(b"q", Release("x")),
}


@pytest.mark.parametrize("last", ["set", "add", "jobs"])
def test_the_limit_counts_the_writes_that_the_commit_would_contain(monkeypatch, last):
    monkeypatch.setattr(transaction_buffer, "KEYS_MAX", 8)
    for names, count in {
        "set set expire": 1,
        "expire expire set": 1,
        "expire add add set": 4,
        "set clear clear": 1,
        "expire clear": 1,
        "set add clear": 1,
        "expire clear_other jobs limit": 5,
    }.items():
        transaction = begin(new_bucket())
        for name in names.split():
            CALLS[name](transaction)
        add = {
            "set": lambda key, t=transaction: t.bucket("b").set(key, b""),
            "add": lambda key, t=transaction: add_one(t.bucket("b"), key),
            "jobs": lambda key, t=transaction: t.queue("q").put(key.encode()),
        }[last]
        for number in range(8 - count):
            add(str(number))
        with pytest.raises(InvalidRequest, match="at most 8"):
            add("too many")
        if last != "set":
            commit(transaction)
            assert transaction.revision, names
            assert b"too many" not in transaction._buffer._backend.replica.submitted[-1]


@pytest.mark.parametrize(
    ("read", "count"),
    [
        (lambda bucket, _: bucket.get("a"), inf),
        (lambda bucket, number: bucket.get_many([f"{number}", f"{number}+"]), 3),
        (lambda bucket, _: bucket.scan(), 2),
        (lambda bucket, _: bucket.scan(limit=2), 3),
        (lambda bucket, number: bucket.scan(f"{number}"), 6),
        (lambda bucket, _: bucket.scan(limit=0), inf),
        (lambda bucket, _: bucket.scan(start="b", stop="b"), inf),
    ],
)
def test_the_limit_on_reads_counts_keys_and_ranges(monkeypatch, read, count):
    monkeypatch.setattr(transaction_buffer, "KEYS_MAX", 6)
    inside = begin(new_bucket()).bucket("b")
    for number in range(min(count + 1, 9)):
        with pytest.raises(InvalidRequest, match="at most 6") if number == count else nullcontext():
            read(inside, number)


@pytest.mark.parametrize("limit", [None, 3])
def test_a_scan_beyond_the_limit_is_refused_and_not_cut_short(monkeypatch, limit):
    monkeypatch.setattr(transaction_buffer, "KEYS_MAX", 2)
    with pytest.raises(InvalidRequest, match="at most 2"):
        begin(new_bucket()).bucket("b").scan(limit=limit)


# ------------------------------------------------------------------- conflicts


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("key", ["0", "a", "a\0", "b", "b\0", "c", "d"])
def test_a_scan_with_a_limit_conflicts_only_up_to_its_last_key(reverse, key):
    transaction = begin(bucket := new_bucket())
    transaction.bucket("b").scan(limit=2, reverse=reverse)
    transaction.bucket("other").set("k", b"")
    run_now(bucket.set(key, b"2"))
    conflicts = key >= "b" if reverse else key <= "b"

    with pytest.raises(Conflict, match="key range") if conflicts else nullcontext():
        commit(transaction)
    assert transaction._buffer.changed == ((b"b", b"", None) if conflicts else None)


@pytest.mark.slow
@pytest.mark.parametrize("changes_min", [0, transaction_buffer.CHANGES_MIN])
def test_values_and_ttls_are_read_from_one_state(monkeypatch, changes_min):
    monkeypatch.setattr(transaction_buffer, "CHANGES_MIN", changes_min)

    def current_state(bucket):
        return {entry.key.decode(): {"get": entry.value, "ttl": entry.ttl} for entry in bucket.scan_local()}

    conflicts = 0
    for seed in range(500):
        random, inside = Random(seed), begin(bucket := new_bucket()).bucket("b")
        states, seen = [current_state(bucket)], []
        for number in range(10, 18):
            key, method = random.choice("abc"), random.choice(["get", "ttl", "set", "expire"])
            if method in ("set", "expire"):
                run_now(bucket.set(key, b"%d" % number) if method == "set" else bucket.expire(key, number))
                states.append(current_state(bucket))
                continue
            try:
                seen.append((key, method, getattr(inside, method)(key)))
            except Conflict:
                assert any(states[-1][key][method] != result for key, method, result in seen) or any(
                    states[-1][key]["get"] != states[0][key]["get"] for key, _, _ in seen
                ), seed
                conflicts += 1
                break
            assert any(all(state[key][method] == result for key, method, result in seen) for state in states), seed
    assert conflicts > 50


@pytest.mark.parametrize("has_operation", [False, True])
@pytest.mark.parametrize("queries", range(7))
def test_a_ttl_agrees_with_the_earlier_reads_whichever_query_a_write_precedes(queries, has_operation):
    transaction = begin(bucket := new_bucket())
    inside, backend, numbers = transaction.bucket("b"), bucket._backend, iter(range(100))
    inside.get("b")
    if has_operation:
        add_one(inside, "a")
    original = backend.query_at

    def query_at(query, revision):
        if next(numbers) == queries:
            with huton.outside_transaction():
                run_now(bucket.set("b", b"2"))
                run_now(bucket.expire("a", 9))
        return original(query, revision)

    backend.query_at = query_at
    with suppress(Conflict):
        assert inside.ttl("a") == 3
    assert next(numbers) > 0


def test_a_read_after_an_operation_conflicts_unless_the_bucket_was_cleared():
    for is_cleared in (False, True):
        transaction = begin(bucket := new_bucket())
        inside = transaction.bucket("b")
        if is_cleared:
            inside.clear()
        add_one(inside, "a")
        assert inside.scan(stop="b" if is_cleared else "a") == [inside.get_entry("a")] * is_cleared
        transaction._buffer.run(transaction._buffer.preview(b"b", [Increment(b"b", b"b", 1)]))
        run_now(bucket.set("b", b"2"))
        with nullcontext() if is_cleared else pytest.raises(Conflict):
            commit(transaction)


def test_a_transaction_contends_for_what_it_reads_and_also_writes():
    transaction = begin(new_bucket())
    inside = transaction.bucket("b")
    inside.get_many(["read", "both"])
    for start, stop in (("a", "c"), ("c", "d"), ("d", "e"), ("x", None)):
        inside.scan(start=start, stop=stop, limit=1)
    inside.set_many({"both": b"", "d": b"", "written": b""})
    transaction.bucket("operations").get("k")
    transaction._buffer.add_operations((Increment(b"operations", b"k", 1),), b"k")

    assert set(transaction._buffer.overwritten()) == {
        *[(b"b", b"both"), (b"b", b"d"), (b"operations", b"k")],
        *[(b"b", b"a", b"c"), (b"b", b"d", b"e")],
    }


@pytest.mark.parametrize("part", [0, 1], ids=["revision", "cluster time"])
def test_the_changes_of_a_member_that_lags_are_not_trusted(part):
    class Lagging(ReplicaBackend):
        def query_at(self, query, revision):
            result = super().query_at(query, revision)
            if isinstance(query, ChangesQuery):
                return result[0] - (part == 0), result[1] - (part == 1), []
            return result

    inside = begin(bucket := new_bucket(Lagging)).bucket("b")
    inside.get("a")
    bucket._backend.replica.advance_time(5)
    run_now(bucket.set_many({"a": b"2", "b": b"2"}))

    with pytest.raises(Conflict):
        inside.get("b")


# ------------------------------------------------------------------- blocks


def test_each_block_starts_afresh_and_nothing_is_accepted_outside_one():
    transaction = Transaction((bucket := new_bucket())._backend)
    buffer, revisions = transaction._buffer, []
    for key in "xy":
        for call in (*CALLS.values(), lambda t: t.bucket("b").get("a"), lambda t: t.publish("channel", b"")):
            with pytest.raises(Closed):
                call(transaction)
        with pytest.raises(Closed):
            buffer.run(buffer.preview(b"a", [Increment(b"b", b"a", 1)]))
        run_now(transaction.__aenter__())
        assert transaction.revision is None
        with pytest.raises(InvalidRequest):
            buffer.query_local(TurnsQuery(b""))
        transaction.bucket("b").increment(key)
        buffer.end_calls()
        with pytest.raises(Closed):
            transaction.bucket("b").get("a")
        commit(transaction)
        revisions.append(transaction.revision)
    earlier_block = buffer.block_number
    run_now(transaction.__aenter__())
    with pytest.raises(Closed):
        buffer.check_open(earlier_block)

    assert [(entry.value, entry.mod_revision) for entry in bucket.scan_local(start="x")] == [
        (b"1", revision) for revision in revisions
    ]


def test_a_suspended_read_is_out_of_date_after_each_other_call():
    transaction = begin(new_bucket())
    buffer, counts = transaction._buffer, []
    for call in (
        lambda: None,
        lambda: transaction.bucket("b").get("a"),
        lambda: transaction.bucket("b").delete("a"),
        buffer.end_calls,
        lambda: run_now(transaction.__aenter__()),
    ):
        call()
        counts.append(buffer.call_count)

    assert counts == sorted(set(counts))


@pytest.mark.parametrize("version", [TransactionCommand.since - 1, TransactionCommand.since])
def test_an_older_cluster_refuses_a_transaction_or_its_newer_operations(version):
    transaction = Transaction(ReplicaBackend(store := FakeBackend(version)))
    assert transaction._buffer.try_begin((0, 0), print) == (version >= TransactionCommand.since)
    with pytest.raises(huton.NotUpgraded):
        run_now(transaction.__aenter__()).queue("q").put(b"")
        commit(transaction)

    assert store.submitted == []


def test_a_commit_through_another_backend_leaves_the_next_block_its_own():
    transaction, other = begin(bucket := new_bucket()), new_bucket()
    transaction.bucket("b").set("x", b"")
    run_now(transaction._buffer.commit_through(other._backend))
    run_now(transaction.__aenter__()).bucket("b").set("y", b"")
    commit(transaction)

    assert [[entry.key for entry in each.scan_local(start="x")] for each in (other, bucket)] == [[b"x"], [b"y"]]


# ------------------------------------------------------------------- finishing a job


async def take_job(node, **options):
    await node.queue("q", **options).put(b"")
    return await node.queue("q").take()


@pytest.mark.parametrize(("cause", "error"), [("key", Conflict), ("lock", LockLost), ("job", LeaseLost)])
@on_fake_cluster
async def test_a_refused_commit_names_its_cause_and_keeps_a_valid_job(cluster, cause, error):
    node = cluster.node()
    job, lock = await take_job(node), node.lock("job")
    await lock.acquire()
    transaction = node.transaction(holding=lock, finishing=job)
    assert transaction._buffer.needs_loop
    assert not transaction._buffer.try_begin((0, 0), print)
    with pytest.raises(error):
        async with transaction:
            transaction.bucket("b").increment("n")
            with huton.outside_transaction():
                await {
                    "key": lambda: node.bucket("b").set("n", b"5"),
                    "lock": lock.release,
                    "job": lambda: node.queue("q").delete(job.id),
                }[cause]()

    with pytest.raises(LeaseLost) if cause == "job" else nullcontext():
        job.check()
    if cause == "key":
        async with transaction:
            pass
        assert (await node.queue("q").counts()).finished == 1


@pytest.mark.parametrize("error", [NoLeader, OutcomeUnknown, None], ids=["refused", "unknown", "cancelled"])
@on_fake_cluster
async def test_a_job_is_acknowledged_after_a_failed_commit_only_if_that_had_no_effect(cluster, error):
    node = cluster.node()
    node.fail(error, TransactionCommand, after=0 if error else inf)
    async with await take_job(node) as job:
        with pytest.raises(error or trio.TooSlowError), trio.fail_after(1):
            await node.transact(lambda _: None, finishing=job)

    assert (await node.queue("q").counts()).finished == (error is NoLeader)


@pytest.mark.parametrize("state", ["valid", "deleted", "unknown"])
@on_fake_cluster
async def test_after_a_long_command_the_cluster_says_whether_the_job_may_try_again(cluster, state):
    node = cluster.node()
    job = await take_job(node, lease=60)
    node.backend.delayed_until = 50
    node.fail(NoLeader, TransactionCommand, after=45)
    renewals = node.delay(inf, SettleJobs, times=inf)
    call = cluster.start(node.transact, lambda _: None, finishing=job)
    await trio.sleep(44)
    renewals.end()
    if state == "deleted":
        await node.queue("q").delete(job.id)
    elif state == "unknown":
        node.fail(OutcomeUnknown, SettleJobs)
    with pytest.raises(NoLeader):
        await call.result()
    node.delay(inf, SettleJobs, times=inf)
    await trio.sleep(35)

    with nullcontext() if state == "valid" else pytest.raises(LeaseLost):
        job.check()
