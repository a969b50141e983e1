"""The promises about writes, reads, transactions, expiry, watches and messages."""

from __future__ import annotations

import itertools
import time
from contextlib import suppress
from functools import partial
from unittest import mock

import anyio

import huton
from huton.core.replica import subscribers
from huton.testing import Operation, check_linearizable
from tests.guarantees.promises.crossings import CANCEL, CONFLICT, LOST_LEASE, MARK, crossed, until


def some_items(trial):
    return {b"key %d" % number: MARK for number in range(trial.random.choice([2, 3, 40]))}


@crossed
async def test_a_write_is_atomic_and_durable(trial):
    items, bucket = some_items(trial), trial.node.bucket("data")
    before = await trial.elsewhere(lambda node: node.bucket("other").set("key", b""))

    def body(transaction):
        transaction.bucket("data").set_many(items)

    outcome = await trial.write(body, partial(bucket.set_many, items))

    async def after_restart():
        await trial.settle()
        entries = await trial.node.bucket("data").scan()
        assert {entry.key: entry.value for entry in entries} in ({}, items)
        outcome.check(len(revisions := {entry.mod_revision for entry in entries}))
        assert outcome.revision is None or revisions == {outcome.revision}
        after = await trial.node.bucket("other").set("key", b"")
        assert all(before < revision < after for revision in revisions)

    return after_restart


@crossed
async def test_a_write_is_applied_at_most_once(trial):
    elements, deque = [MARK, *some_items(trial)], trial.node.bucket("data").as_deque("list")

    async def direct(**fence):
        await deque.extend(elements, **fence)

    outcome = await trial.write(
        lambda transaction: transaction.bucket("data").as_deque("list").extend(elements), direct
    )
    await trial.settle()

    times, rest = divmod(await deque.count(), len(elements))
    assert not rest
    outcome.check(times)


@crossed
async def test_compare_and_set_succeeds_once_for_a_revision(trial):
    bucket = trial.node.bucket("data")
    revision = await bucket.set("key", b"first")

    async def swap(node, value, expected):
        with suppress(huton.CompareFailed):
            return await node.bucket("data").compare_and_set("key", value, expected_revision=expected)

    if trial.has(CONFLICT):
        stale, revision = revision, await trial.elsewhere(swap, b"rival", revision)
        assert await swap(trial.node, b"late", stale) is None
        assert await bucket.get("key") == b"rival"

    outcome = await trial.write(
        lambda transaction: transaction.bucket("data").compare_and_set("key", MARK, expected_revision=revision),
        partial(bucket.compare_and_set, "key", MARK, expected_revision=revision),
    )
    await trial.settle()

    outcome.check(is_applied := await bucket.get("key") == MARK)
    assert (await swap(trial.node, b"again", revision) is None) == is_applied


@crossed
async def test_full_disks_refuse_only_new_data(trial):
    bucket = trial.node.bucket("data")
    await bucket.set("old", b"value")

    async def fill(node):
        await anyio.sleep(0.05)
        trial.cluster.fill_disk("*")

    trial.start_at_interruption(fill)
    outcome = await trial.write(lambda each: each.bucket("data").set("key", MARK), partial(bucket.set, "key", MARK))
    await anyio.sleep(2)
    await trial.node.wait_ready()

    refused = []
    for key in ("a", "b", "c"):
        try:
            await bucket.set(key, b"value")
        except huton.StorageFull:
            refused.append(key)
        except huton.OutcomeUnknown:
            pass  # Only a failed append tells a member that its disk is full.
    assert refused
    assert await bucket.get("old") == b"value"
    trial.cluster.heal()
    await anyio.sleep(2)
    await trial.settle()
    assert not any(await bucket.get_many(refused))
    outcome.check(await bucket.get("key") == MARK)


@crossed
async def test_reads_see_acknowledged_writes(trial):
    """While the caller's write is crossed, the second member overwrites the key, and both keep reading it."""
    bucket, history, revisions, is_over = trial.node.bucket("data"), [], [0], False

    def record(kind, call, *, value=None, output=None, returns=True):
        times = {"call": call, "returned": time.monotonic_ns() if returns else None}
        history.append(Operation(client="", kind=kind, key=b"key", value=value, expected=None, output=output, **times))

    async def read(node):
        call = time.monotonic_ns()
        with suppress(huton.NoLeader):
            record("get", call, output=await node.bucket("data").get("key"))

    async def read_in_view(node):
        call = time.monotonic_ns()
        with suppress(huton.NoLeader):
            async with node.view() as view:
                record("get", call, output=view.bucket("data").get("key"))

    async def read_at_revision(node, revision):
        with suppress(huton.NoLeader):
            assert (await node.bucket("data").get_entry("key", min_revision=revision)).mod_revision >= revision

    async def overwrite(node, value):
        call = time.monotonic_ns()
        revisions.append(await node.bucket("data").set("key", value))
        record("set", call, value=value)
        assert node.bucket("data").get_entry_local("key").mod_revision >= revisions[-1]

    async def keep_writing(node):
        for number in itertools.takewhile(lambda _: not is_over, itertools.count()):
            await read(node)
            await overwrite(node, b"%d" % number)
            await anyio.sleep(1)

    async def keep_reading(group):
        while not is_over:
            group.start_soon(read, trial.node)
            group.start_soon(read_in_view, trial.node)
            group.start_soon(read_at_revision, trial.node, revisions[-1])
            await anyio.sleep(0.6)

    await overwrite(trial.node, b"first")
    trial.start_at_interruption(keep_writing)
    async with anyio.create_task_group() as group:
        group.start_soon(keep_reading, group)
        async with trial.node.view() as view:
            call = time.monotonic_ns()
            outcome = await trial.write(
                lambda each: each.bucket("data").set("key", MARK), partial(bucket.set, "key", MARK)
            )
            if outcome.has_returned or not isinstance(outcome.error, huton.LockLost):
                record("set", call, value=MARK, returns=outcome.has_returned)
            assert bucket.get_entry_local("key").mod_revision >= (outcome.revision or 0)
            await trial.elsewhere(read)
            await trial.elsewhere(overwrite, b"last")
            await read_in_view(trial.node)
            await read(trial.node)
            assert view.bucket("data").get("key") == b"first"
        is_over = True
    await anyio.sleep(0.3)  # The second member may have a write to record.
    check_linearizable(history)


@crossed
async def test_a_transaction_commits_on_what_it_has_read(trial):
    """Rivals change each kind of read in turn. The last attempt meets only changes that must not cause a conflict."""
    bucket, seen = trial.node.bucket("data"), []
    await bucket.set_many(
        dict.fromkeys(["left", "right", "range/1", "page/1", "page/3", "renewed", "brief", "own"], b"0")
    )

    async def expire(node):
        await node.bucket("data").expire("brief", 0.05)
        await anyio.sleep(0.1)

    changes = {
        "pair": lambda node: node.bucket("data").set_many({"left": b"1", "right": b"1"}),
        "absent": lambda node: node.bucket("data").set("absent", b"1"),
        "range": lambda node: node.bucket("data").set("range/2", b"1"),
        "page": lambda node: node.bucket("data").set("page/0", b"1"),
        "own": lambda node: node.bucket("data").set("own", b"1"),
        "expiry": expire,
    }
    rivals = list(trial.choose(("pair", "absent"), ("range", "expiry"), ("page", "own")))

    def read(data):
        values = [data.get(key) for key in ("left", "right", "absent", "brief", "renewed", "own")]
        return values, [entry.key for entry in (*data.scan("range/"), *data.scan("page/", limit=1))]

    async def harmless(node):
        await node.bucket("data").expire("renewed", 1000 + len(seen))
        await node.bucket("data").set("page/2", b"1")

    def body(transaction):
        seen.append(read(data := transaction.bucket("data")))
        data.set("own", data.get("own"))
        data.set("result", MARK + repr(seen[-1]).encode())
        assert data.get("result").startswith(MARK)
        trial.start(harmless)
        time.sleep(0.2)

    outcome = await trial.write(body, rivals=[changes[name] for name in rivals])
    await trial.settle()

    outcome.check((result := await bucket.get("result")) is not None)
    async with trial.node.view() as view:
        assert result in (None, MARK + repr(read(view.bucket("data"))).encode())
    assert all(values[0] == values[1] for values, _ in seen)


@crossed
async def test_a_key_expires_on_time_and_stays_away(trial):
    """One member's wall clock jumps by an hour while the key lives."""
    bucket, ttl, sightings = trial.node.bucket("data"), 4, []

    async def poll(node):
        trial.cluster.step_clock(trial.choose(trial.other, trial.caller), trial.choose(3600, -3600))
        while True:
            await look(node)
            await anyio.sleep(0.5)

    async def look(node):
        call = time.monotonic()
        with suppress(huton.NoLeader):
            is_present = await node.bucket("data").get("key") is not None
            sightings.append((call, time.monotonic(), is_present))

    trial.start_at_interruption(poll)
    began = time.monotonic()
    outcome = await trial.write(
        lambda each: each.bucket("data").set("key", MARK, ttl=ttl), partial(bucket.set, "key", MARK, ttl=ttl)
    )
    await look(trial.node)
    await trial.settle()
    await anyio.sleep(ttl + 0.5)
    await look(trial.node)

    assert not sightings[-1][2]
    present = [(call, end) for call, end, is_present in sightings if is_present]
    outcome.check(bool(present))
    for call, end, is_present in sightings:
        if present and not is_present and call > min(end for _, end in present):
            assert end > began + ttl - 0.25, "the key expired early"
            assert all(other < end for other, _ in present), "the key came back"

    async def after_restart():
        assert trial.node.bucket("data").get_local("key") is None

    return after_restart


async def follow(trial, open_stream, received, on_item):
    """Pass the items of a watch or a subscription to *on_item*.

    If the example has a cancellation, a second stream cancels the wait a few steps after each item has arrived.
    """
    scope = anyio.CancelScope()

    async def cancel_waits(twin):
        for steps in itertools.cycle([0, 0, 1, 0, 2]):
            await twin.next()
            for _ in range(steps):
                await anyio.lowlevel.checkpoint()
            scope.cancel()

    async with open_stream() as twin, open_stream() as stream, anyio.create_task_group() as group:
        if trial.has(CANCEL):
            group.start_soon(cancel_waits, twin)
        received["ready"] = True
        while True:
            with anyio.CancelScope() as scope:
                on_item(await stream.next())


async def write_among_others(trial, streams, send, body, direct):
    """Surround the crossed write with those of the second member. Return its outcome and their revisions."""
    revisions, writers = [], []

    async def send_some(node):
        writers.append(node)
        for _ in range(3):
            revisions.append(await send(node))
        writers.pop()

    await until(lambda: all(stream.get("ready") for stream in streams))
    await trial.elsewhere(send_some)
    trial.start_at_interruption(send_some)
    outcome = await trial.write(body, direct)
    await trial.settle()
    await until(lambda: not writers)
    await send_some(trial.node)
    await anyio.sleep(0.5)
    return outcome, revisions


@crossed
async def test_a_watch_delivers_each_change_once(trial):
    bucket, items = trial.node.bucket("data"), some_items(trial)
    start, streams = await bucket.set("start", b""), [{"batches": []}, {"batches": []}]

    async def watch(node, stream):
        await follow(trial, partial(node.bucket("data").watch, since=start), stream, stream["batches"].append)

    def changes(batches):
        assert not any(batch.reset for batch in batches)
        return [(batch.revision, sorted(change.key for change in batch.changes)) for batch in batches if batch.changes]

    trial.start(watch, streams[1])
    async with anyio.create_task_group() as group:
        group.start_soon(watch, trial.node, streams[0])
        outcome, revisions = await write_among_others(
            trial,
            streams,
            lambda node: node.bucket("data").set("other", b""),
            lambda transaction: transaction.bucket("data").set_many(items),
            partial(bucket.set_many, items),
        )
        group.cancel_scope.cancel()

    outcome.check((entry := await bucket.get_entry("key 0")) is not None)
    expected = [(revision, [b"other"]) for revision in revisions]
    expected = sorted(expected + ([(entry.mod_revision, sorted(items))] if entry else []))
    assert [changes(stream["batches"]) for stream in streams] == [expected, expected]

    async def after_restart():
        async with trial.node.bucket("data").watch(since=expected[2][0]) as resumed:
            batches = [await resumed.next()]
            while batches[-1].revision < expected[-1][0]:
                batches.append(await resumed.next())
        assert batches[0].reset or changes(batches) == expected[3:]

    return after_restart


@crossed
async def test_a_subscriber_gets_each_message_once(trial):
    streams, is_in_transaction = [{"messages": []}, {"messages": []}], []

    async def subscribe(node, stream):
        def receive(message):
            stream["messages"].append((message.revision, message.data))
            if message.data == MARK and is_in_transaction:
                assert node.bucket("data").get_local("key") == b"value"

        await follow(trial, partial(node.subscribe, "channel"), stream, receive)

    def body(transaction):
        is_in_transaction.append(True)
        transaction.publish("channel", MARK)
        transaction.bucket("data").set("key", b"value")

    await trial.node.publish("channel", b"too early")
    trial.start(subscribe, streams[1])
    async with anyio.create_task_group() as group:
        group.start_soon(subscribe, trial.node, streams[0])
        direct = None if trial.has(LOST_LEASE) else partial(trial.node.publish, "channel", MARK)  # No ``holding``.
        outcome, revisions = await write_among_others(
            trial, streams, lambda node: node.publish("channel", b"other"), body, direct
        )
        group.cancel_scope.cancel()

    messages = streams[0]["messages"]
    assert messages == streams[1]["messages"] == sorted(messages)
    assert [message for message in messages if message[1] != MARK] == [(each, b"other") for each in sorted(revisions)]
    outcome.check(len(messages) - len(revisions))


@crossed
async def test_a_slow_consumer_is_told_what_it_has_missed(trial):
    """The second member writes more than the node keeps, while the caller reads neither its watch nor its messages."""
    bucket, known, batches, messages, count = trial.node.bucket("data"), {}, [], [], 12
    start = await bucket.set_many({"deleted": b"", "kept": b""})

    async def flood(node):
        await node.bucket("data").delete("deleted")
        for number in range(count):
            async with node.transaction() as transaction:
                transaction.bucket("data").set(b"%d" % (number % 3), bytes([number]) * 4000)
                transaction.publish("channel", bytes([number]) * 4000)
        await node.bucket("data").set("brief", b"", ttl=trial.cut + 3)

    async def receive():
        batches.append(await watch.next())
        batches[-1].update(known)

    async with bucket.watch() as watch, trial.node.subscribe("channel") as subscription:
        await receive()
        with mock.patch.object(subscribers, "QUEUED_BYTES_MAX", 20_000):
            trial.start_at_interruption(flood)
            await trial.write(lambda each: each.bucket("data").set("key", MARK), partial(bucket.set, "key", MARK))
            await trial.settle()
            while await bucket.get("brief") is None:
                await anyio.sleep(0.2)
        with anyio.fail_after(20):
            while not (b"brief" in known and batches[-1].complete):
                await receive()
            assert known == {entry.key: entry.value for entry in await bucket.scan()}
            assert [batch.revision >= start for batch in batches[1:] if batch.reset] == [True]
            while b"brief" in known:
                await receive()
            assert [change.kind for change in batches[-1].changes] == ["expired"]
            with suppress(huton.MessagesLost):
                while True:
                    messages.append((await subscription.next()).data[0])

    assert messages == list(range(len(messages)))


@crossed
async def test_time_passes_while_all_members_are_down(trial):
    """One voter's wall clock jumps ahead by an hour."""
    bucket, trial.downtime = trial.node.bucket("data"), 30
    await bucket.set("lasting", b"", ttl=100)
    began = trial.cluster.now
    await trial.write(
        lambda each: each.bucket("data").set("key", MARK, ttl=25), partial(bucket.set, "key", MARK, ttl=25)
    )
    await trial.settle()
    await bucket.set("brief", b"", ttl=25)
    trial.cluster.step_clock(trial.choose(trial.other, trial.caller), 3600)

    async def after_restart():
        bucket = trial.node.bucket("data")
        assert await bucket.get_many(["key", "brief"]) == [None, None]
        assert -0.5 < await bucket.ttl("lasting") - (100 + began - trial.cluster.now) < 2

    return after_restart


@crossed
async def test_a_pop_takes_one_element(trial):
    """A pop that may wait loses no element, nor does a pop in the transaction that stores its result."""
    deque, popped, stored = trial.node.bucket("data").as_deque(MARK), [], trial.node.bucket("data").as_deque("stored")
    timeout, elements = trial.choose(0, 30, 30), [b"1", b"2", b"3"]
    await deque.extend(elements)

    async def body(transaction):
        data = trial.node.bucket("data").within(transaction)
        await data.as_deque("stored").append(await data.as_deque(MARK).popleft())

    async def direct(**fence):
        popped.append(await deque.popleft(timeout=timeout, **fence))
        trial.note_timeout()

    outcome = await trial.write(body, None if trial.has(LOST_LEASE) else direct)
    await trial.settle()
    await anyio.sleep(1)

    async def drain(deque):
        return [await deque.popleft() for _ in range(await deque.count())]

    found = [*popped, *await drain(stored), *await drain(deque)]
    may_lose = not timeout and not outcome.has_returned and trial.example.crossings.isdisjoint({CONFLICT, LOST_LEASE})
    assert found == elements or (may_lose and found == elements[1:])
