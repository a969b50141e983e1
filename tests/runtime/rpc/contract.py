"""Checks that every node must pass, whether it is embedded, shared or remote."""

from __future__ import annotations

import threading
from io import BytesIO

import pytest

import huton
from huton.core.kv.backup import BackupReader
from tests.support.waiting import DEADLINE_S

__all__ = ["check_node"]


def check_transactions(node: huton.sync.Node, name: str) -> None:
    """Check transactions on *node*. The bucket *name* must contain exactly one key."""
    bucket = node.bucket(name)
    with node.transaction() as transaction:
        inner = transaction.bucket(name, codec="json")
        assert inner.get("a") == [1]
        assert [entry and entry.value for entry in inner.get_many(["none", "a"])] == [None, [1]]
        inner.set("b", 2)
        assert [entry.key for entry in inner.scan()] == [b"a", b"b"]
        with huton.outside_transaction():
            assert bucket.get("b") is None
    assert bucket.get_entry("b") == huton.KeyValue(b"b", b"2", transaction.revision, transaction.revision, 1)

    calls = []

    def move(transaction: huton.sync.Transaction) -> int:
        calls.append(transaction)
        inner = transaction.bucket(name)
        moved = int(inner.get("b") or 0)
        if len(calls) == 1:
            with huton.outside_transaction():
                bucket.set("b", b"3")
        inner.delete("b")
        inner.set("c", b"%d" % moved)
        return moved

    assert node.transact(move) == 3
    assert [entry.key for entry in bucket.scan()] == [b"a", b"c"]
    with pytest.raises(huton.Conflict), node.transaction() as transaction:
        inner = transaction.bucket(name)
        inner.scan("x")
        with huton.outside_transaction():
            bucket.set("xyz", b"")
        inner.get("c")
        inner.get("none")

    with node.transaction() as transaction:
        inner = transaction.bucket(f"{name} counters")
        assert (inner.increment("n", 2, ttl=1000), inner.increment("n"), inner.count(), inner.ttl("n")) == (
            2,
            3,
            1,
            1000,
        )
    with node.transaction() as transaction:
        inner = transaction.bucket(f"{name} counters")
        assert (inner.increment("n"), inner.persist("n")) == (4, True)
        inner.clear()
    assert node.bucket(f"{name} counters").count() == 0


def check_locks(node: huton.sync.Node, name: str) -> None:
    """Check mutual exclusion, fenced writes and waiting for the lock *name*."""
    bucket, fences = node.bucket(name), []

    def wait() -> None:
        with node.lock(name, ttl=DEADLINE_S) as lock:
            fences.append(lock.fence)

    waiting = threading.Thread(target=wait)
    with node.lock(name, ttl=DEADLINE_S) as lock:
        lock.check()
        with pytest.raises(huton.LockTaken), node.lock(name, timeout=0):
            pass
        with pytest.raises(huton.LockTaken), node.lock(name, timeout=0.05):
            pass
        waiting.start()
        bucket.set("held", b"", holding=lock)
        assert fences == []
    waiting.join()
    assert fences[0] > lock.fence
    with pytest.raises(huton.LockLost):
        bucket.delete("held", holding=lock)
    for term in node.lead(name, ttl=DEADLINE_S):
        with term:
            term.check()
            assert bucket.delete("held", holding=term) == 1
            break


def check_watches(node: huton.sync.Node, name: str) -> None:
    """Check that a watch delivers the current contents, then each change once, and can be resumed."""
    bucket, known = node.bucket(name), {}
    with bucket.watch() as watch:
        watch.next().update(known)
        assert known == {entry.key: entry.value for entry in bucket.scan()}
        first = bucket.set("w", b"1")
        second = bucket.set_many({"w": b"2", "x": b""})
        assert watch.next() == huton.Batch(first, (huton.Change("set", b"w", b"1", first),))
        assert [change.key for change in watch.next().changes] == [b"w", b"x"]
        with pytest.raises(TimeoutError):
            watch.next(timeout=0.05)
        bucket.delete("w")
        assert [change.kind for change in watch.next().changes] == ["deleted"]
    with pytest.raises(huton.Closed):
        watch.next()
    with bucket.watch("w", since=first, previous=True) as watch:
        assert watch.next() == huton.Batch(second, (huton.Change("set", b"w", b"2", second, previous=b"1"),))
    bucket.delete("x")


def check_views(node: huton.sync.Node, name: str) -> None:
    """Check that a view and a backup are consistent snapshots."""
    bucket = node.bucket(name)
    with node.view() as view:
        shown, there = view.bucket(name), bucket.scan()
        bucket.set("later", b"")
        assert (shown.scan(), shown.count(), shown.get("later")) == (there, len(there), None)
        assert shown.get_many([there[0].key]) == [shown.get_entry(there[0].key)] == there[:1]
        assert name.encode() in view.buckets()
    with pytest.raises(huton.Closed):
        shown.get("later")
    assert bucket.delete("later") == 1
    keys = sum(node.bucket(other).count() for other in node.buckets())
    assert BackupReader(BytesIO(b"".join(node.backup()))).check() == keys


def check_empty_batches(node: huton.sync.Node, name: str) -> None:
    """Check that calls without keys do nothing, in buckets, views and transactions."""
    bucket = node.bucket(name)
    assert (bucket.get_many([]), bucket.get_many_local([]), bucket.set_many({}), bucket.delete()) == ([], [], 0, 0)
    with node.view() as view:
        assert view.bucket(name).get_many([]) == []
    with node.transaction() as transaction:
        inner = transaction.bucket(name)
        assert inner.get_many([]) == []
        inner.set_many({})
        inner.delete()
    assert transaction.revision is None


def check_node(node: huton.sync.Node, name: str) -> None:
    """Run all checks on *node*, using the new bucket *name*."""
    bucket = node.bucket(name)
    assert (type(node._inner), type(bucket._inner)) == (huton.Node, huton.Bucket)
    revision = bucket.set("a", b"1")
    assert bucket.set_many({"b": b"2", "c": b"3"}, ttl=1000) > revision

    assert bucket.get("a") == bucket.get("a", min_revision=revision) == b"1"
    assert bucket.count(min_revision=revision) == 3
    assert (bucket.get("none"), bucket.get("none", b"?")) == (None, b"?")
    entry = bucket.get_entry("a")
    assert entry == huton.KeyValue(b"a", b"1", revision, revision, 1)
    assert bucket.get_entry("none") is None
    assert [each and each.value for each in bucket.get_many(["c", "none"])] == [b"3", None]
    assert [each.key for each in bucket.scan()] == [b"a", b"b", b"c"]
    assert [each.key for each in bucket.scan(reverse=True, limit=2)] == [b"c", b"b"]
    assert [each.key for each in bucket.scan(start="b", stop="c")] == [b"b"]
    assert bucket.count() == 3
    assert 900 < (bucket.ttl("b") or 0) <= 1000
    assert bucket.ttl("none") is None
    assert name.encode() in node.buckets()

    assert bucket.increment("n", 5) == 5
    assert bucket.compare_and_set("a", b"2", expected_revision=revision) > revision
    assert bucket.persist("b")
    assert bucket.expire("c", 0)
    assert bucket.delete("a", "none") == 1
    with pytest.raises(huton.CompareFailed):
        bucket.set("b", b"", only_if="absent")
    with pytest.raises(huton.NotAnInteger):
        bucket.increment("b", 2**63 - 1)
    with pytest.raises(huton.InvalidRequest):
        bucket.set("", b"")
    assert bucket.clear() == 2
    coded = node.bucket(name, codec="json")
    coded.set("a", [1])
    assert coded.get("a") == [1]

    check_transactions(node, name)
    check_locks(node, name)
    check_watches(node, name)
    check_views(node, name)
    check_empty_batches(node, name)

    assert node.status().name == node.name
    assert node.name in [member.name for member in node.members()]
    assert node.metrics().status.name == node.name
    assert node.name in node.report()
