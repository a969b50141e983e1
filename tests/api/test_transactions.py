"""``Node.transaction``: consistent reads and atomic writes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

import huton
from huton._api.bucket import Bucket
from huton._api.retries import ATTEMPTS_MAX
from huton._api.transactions import Transaction
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.eventloop.thread_guard import Closed
from huton.core.kv.keyspace import KeyValue, scan
from huton.core.statemachine import StateReader
from huton.errors import CompareFailed, Conflict, InvalidRequest, NotUpgraded, OutcomeUnknown
from tests.runtime.backend.fake_backend import FakeBackend, run_now
from tests.runtime.node.cluster import local_cluster

# ------------------------------------------------------------------------- against a model

KEYS = ("a", "b", "ba", "c")
names = st.sampled_from(("one", "two"))
keys = st.sampled_from(KEYS)
values = st.sampled_from((b"", b"1", b"2"))
ranges = st.fixed_dictionaries(
    {
        "prefix": st.sampled_from(("", "b")),
        "start": st.none() | keys,
        "stop": st.none() | keys,
        "limit": st.none() | st.integers(0, 3),
        "reverse": st.booleans(),
    }
)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("get"), names, keys),
        st.tuples(st.just("scan"), names, ranges),
        st.tuples(st.just("set"), names, keys, values),
        st.tuples(st.just("delete"), names, keys),
        st.tuples(st.just("others set"), names, keys, values),
        st.tuples(st.just("others delete"), names, keys),
        st.tuples(st.just("time"), st.integers(1, 3)),
    ),
    max_size=12,
)

Seen = list[tuple[bytes, bytes, int]]


def summarize(entries: list[KeyValue]) -> Seen:
    return [(entry.key, entry.value, entry.mod_revision) for entry in entries]


def expected_scan(
    state: StateReader, pending_writes: dict[bytes, bytes | None], bucket: str, wanted: dict[str, Any]
) -> Seen:
    """Compute a scan naively, from *state* overlaid with the transaction's *pending_writes*."""
    found = {key: (key, value, revision) for key, value, revision in summarize(scan(state, bucket.encode()))}
    for key, value in pending_writes.items():
        found.pop(key, None)
        if value is not None:
            found[key] = (key, value, 0)
    start, stop = wanted.get("start"), wanted.get("stop")
    return [
        found[key]
        for key in sorted(found, reverse=wanted.get("reverse", False))
        if key.startswith(wanted.get("prefix", "").encode())
        and (start is None or start.encode() <= key)
        and (stop is None or key < stop.encode())
    ][: wanted.get("limit")]


@pytest.mark.slow
@given(before=st.dictionaries(st.tuples(names, keys), st.integers(1, 9) | st.none()), doing=steps)
def test_reads_are_consistent_and_still_valid_at_commit(
    before: dict[tuple[str, str], int | None], doing: list[tuple[Any, ...]]
) -> None:
    """This holds under concurrent writes and expiry. Without them, there is no conflict."""
    backend = FakeBackend(5)
    buckets = {name: Bucket(ReplicaBackend(backend), name.encode()) for name in ("one", "two")}
    for (name, key), ttl in before.items():
        run_now(buckets[name].set(key, b"0", ttl=None if ttl is None else ttl / 1e9))
    transaction = Transaction(ReplicaBackend(backend))
    run_now(transaction.__aenter__())
    pending_writes: dict[str, dict[bytes, bytes | None]] = {"one": {}, "two": {}}
    # The result of each read, and a function that repeats the read on another state.
    reads: list[tuple[Seen, Callable[[StateReader], Seen]]] = []
    moments = [backend.state().pin()]  # type: ignore[attr-defined]
    disturbed = False
    try:
        for what, *rest in doing:
            if what == "time":
                backend.advance_time(rest[0])
            elif what.startswith("others"):
                bucket = buckets[rest[0]]
                run_now(bucket.set(rest[1], rest[2]) if what == "others set" else bucket.delete(rest[1]))
            if what == "time" or what.startswith("others"):
                disturbed = True
                moments.append(backend.state().pin())  # type: ignore[attr-defined]
                continue
            name = rest[0]
            inside = transaction.bucket(name)
            if what == "set":
                inside.set(rest[1], rest[2])
                pending_writes[name][rest[1].encode()] = rest[2]
            elif what == "delete":
                inside.delete(rest[1])
                pending_writes[name][rest[1].encode()] = None
            else:
                one = what == "get"
                wanted = {"start": rest[1], "stop": rest[1] + "\0"} if one else rest[1]
                entry = inside.get_entry(rest[1]) if one else None
                found = ([] if entry is None else [entry]) if one else inside.scan(**wanted)

                reads.append(
                    (
                        summarize(found),
                        partial(expected_scan, pending_writes=dict(pending_writes[name]), bucket=name, wanted=wanted),
                    )
                )
                assert any(all(again(moment) == seen for seen, again in reads) for moment in moments)
        last = backend.state().pin()  # type: ignore[attr-defined]
        run_now(transaction.__aexit__(None, None, None))
    except Conflict:
        assert disturbed
        return
    if any(pending_writes.values()):
        assert all(again(last) == seen for seen, again in reads)
    for name, written in pending_writes.items():
        assert [each[:2] for each in expected_scan(backend.state(), {}, name, {})] == [
            each[:2] for each in expected_scan(last, written, name, {})
        ]


def test_a_transaction_that_only_reads_sends_nothing() -> None:
    """A transaction that raises or is closed also writes nothing."""
    backend = FakeBackend(5)

    async def read() -> None:
        async with Transaction(ReplicaBackend(backend)) as transaction:
            assert transaction.bucket("b").get("k") is None
        assert transaction.revision is None
        async with Transaction(ReplicaBackend(backend)) as transaction:
            transaction.bucket("b").set("k", b"v")
            transaction.close()
        with pytest.raises(Closed):
            transaction.bucket("b").get("k")
        with suppress(ZeroDivisionError):
            async with Transaction(ReplicaBackend(backend)) as transaction:
                transaction.bucket("b").set("k", b"v")
                raise ZeroDivisionError

    run_now(read())
    assert backend.submitted == []


def test_transaction_fails_on_entry_with_older_members() -> None:
    """NotUpgraded is raised before the block does any work."""
    with pytest.raises(NotUpgraded):
        run_now(Transaction(ReplicaBackend(FakeBackend(4))).__aenter__())


def test_invalid_arguments_raise_at_the_call() -> None:
    """The errors are not deferred until the commit."""
    backend = FakeBackend(5)
    transaction = Transaction(ReplicaBackend(backend))
    run_now(transaction.__aenter__())
    bucket = transaction.bucket("b")
    calls: list[Callable[[], object]] = [
        lambda: bucket.get(""),
        lambda: bucket.set("k", "text"),  # type: ignore[arg-type]
        lambda: bucket.set("k", bytes(backend.value_bytes_max + 1)),
        lambda: bucket.set("k", b"", ttl=-1),
        lambda: bucket.delete(""),
        lambda: bucket.scan(limit=-1),
        lambda: transaction.bucket("b", codec="json").set("k", object()),
        lambda: transaction.bucket(""),
    ]
    for call in calls:
        with pytest.raises(InvalidRequest):
            call()
    run_now(transaction.__aexit__(None, None, None))
    assert backend.submitted == []


# ------------------------------------------------------------------------- on a cluster


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.anyio
async def test_transfers_between_buckets_lose_nothing(tmp_path: Path) -> None:
    """Concurrent transfers through all members leave the total unchanged in every transaction that reads it."""
    async with local_cluster(tmp_path, 3) as cluster:
        await cluster.ready()
        nodes = [cluster.node(name) for name in cluster.names]
        banks = ("north", "south")
        for bank in banks:
            await nodes[0].bucket(bank, codec="json").set_many({"ada": 50, "grace": 50})

        def move(transaction: Transaction, amount: int, source: str, target: str) -> int:
            give, take = (transaction.bucket(bank, codec="json") for bank in (source, target))
            give.set("ada", give.get("ada") - amount)
            take.set("grace", take.get("grace") + amount)
            return amount

        async def look(transaction: Transaction) -> int:
            return sum(entry.value for bank in banks for entry in transaction.bucket(bank, codec="json").scan())

        async def work(number: int) -> None:
            for amount in range(1, 6):
                source, target = banks if number % 2 else banks[::-1]
                assert await nodes[number % 3].transact(move, amount, source, target) == amount
                assert await nodes[(number + 1) % 3].transact(look) == 200

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(work, number)
        assert await nodes[0].transact(look) == 200


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.anyio
async def test_transact_retries_only_conflicts_and_up_to_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """OutcomeUnknown is not retried, because the transaction may have committed."""
    async with local_cluster(tmp_path, 1) as cluster:
        await cluster.ready()
        node = cluster.node(cluster.names[0])
        monkeypatch.setattr("huton._api.retries.BACKOFF_S_MAX", 0)
        calls = 0

        async def disturbed(transaction: Transaction) -> None:
            nonlocal calls
            calls += 1
            transaction.bucket("b").get("k")
            with huton.outside_transaction():
                await node.bucket("b").set("k", b"%d" % calls)
            transaction.bucket("b").set("k", b"mine")

        with pytest.raises(Conflict, match="'k' in bucket b'b' has changed"):
            await node.transact(disturbed)
        assert calls == ATTEMPTS_MAX
        for error in (OutcomeUnknown("who knows"), CompareFailed("another one's")):
            calls = 0

            def fail(_: Transaction, error: Exception = error) -> None:
                nonlocal calls
                calls += 1
                raise error

            with pytest.raises(type(error)):
                await node.transact(fail)
            assert calls == 1


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.anyio
async def test_a_thousand_transactions_can_be_open_at_once(tmp_path: Path) -> None:
    """An open transaction neither blocks writers nor holds a view."""
    async with local_cluster(tmp_path, 1) as cluster:
        await cluster.ready()
        node = cluster.node(cluster.names[0])
        transactions = [node.transaction() for _ in range(1_000)]
        for number, transaction in enumerate(transactions):
            with huton.outside_transaction():
                await transaction.__aenter__()
            transaction.bucket("b").set(str(number), b"")
            assert transaction.bucket("b").get("none") is None
        for transaction in transactions:
            await transaction.__aexit__(None, None, None)
        assert await node.bucket("b").count() == 1_000
