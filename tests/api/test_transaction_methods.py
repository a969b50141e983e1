"""A transaction's bucket behaves like a plain bucket whose writes take effect together."""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutine
from math import inf
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton._api.bucket import Bucket
from huton._api.transactions import Transaction
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton.core.kv.queries import Query
from huton.errors import CompareFailed, Conflict, InvalidRequest, NotAnInteger
from tests.runtime.backend.fake_backend import FakeBackend, run_now

Call = tuple[str, tuple[Any, ...], dict[str, Any]]

keys = st.sampled_from("ab")
values = st.sampled_from((b"1", b"text"))
write_options = st.fixed_dictionaries(
    {"ttl": st.sampled_from((None, 5, "keep")), "only_if": st.sampled_from((None, None, "absent", "present"))}
)


def call(name: str, *args: st.SearchStrategy[Any], options: Any = None) -> st.SearchStrategy[Call]:
    return st.tuples(st.just(name), st.tuples(*args), st.just({}) if options is None else options)


calls = st.one_of(
    call("set", keys, values, options=write_options),
    call("set_many", st.dictionaries(keys, values), options=write_options),
    call("increment", keys, options=st.fixed_dictionaries({"ttl": st.sampled_from((None, 7))})),
    call("expire", keys, st.sampled_from((0, 9))),
    *[call(name, keys) for name in ("delete", "persist", "get", "ttl")],
    *[call(name) for name in ("clear", "count")],
)


def outcome(bucket: object, name: str, args: tuple[Any, ...], options: dict[str, Any]) -> object:
    """Return the result or the error class of a call. Only a plain bucket reports revisions and deletion counts."""
    try:
        result = getattr(bucket, name)(*args, **options)
        result = run_now(result) if iscoroutine(result) else result
    except (CompareFailed, NotAnInteger) as error:
        return type(error)
    return None if name in ("set", "set_many", "delete", "clear") else result


def new_store(backend_class: Callable[[FakeBackend], ReplicaBackend] = ReplicaBackend) -> tuple[Bucket, Transaction]:
    """Return a bucket in which the key "a" has a TTL, and an open transaction on the same store."""
    backend = backend_class(FakeBackend(5))
    bucket = Bucket(backend, b"b")
    run_now(bucket.set("a", b"1", ttl=3))
    return bucket, run_now(Transaction(backend).__aenter__())


def commit(transaction: Transaction) -> None:
    run_now(transaction.__aexit__(None, None, None))


KEEP: Call = ("set", ("a", b"1"), {"ttl": "keep"})
TTL: Call = ("ttl", ("a",), {})


@pytest.mark.slow
@given(st.lists(calls, max_size=8))
@example([KEEP, TTL])
@example([("delete", ("a",), {}), KEEP, TTL])
@example([("expire", ("a", 9), {}), TTL, KEEP, TTL])
@example([("expire", ("a", 9), {}), ("clear", (), {}), ("count", (), {}), KEEP, TTL])
def test_results_and_contents_match_a_plain_bucket(sequence: list[Call]) -> None:
    plain, _ = new_store()
    committed, transaction = new_store()
    for each in sequence:
        assert outcome(transaction.bucket("b"), *each) == outcome(plain, *each)
    assert [entry.value for entry in committed.scan_local()] == [b"1"]
    commit(transaction)
    assert [(e.key, e.value, e.ttl) for e in committed.scan_local()] == [
        (e.key, e.value, e.ttl) for e in plain.scan_local()
    ]


@pytest.mark.parametrize(
    "read",
    [
        ("increment", ("new",), {}),
        ("count", (), {}),
        ("expire", ("new", 5), {}),
        ("persist", ("new",), {}),
        ("ttl", ("new",), {}),
        ("set", ("new", b""), {"only_if": "absent"}),
        ("compare_and_set", ("new", b""), {"expected_revision": 0}),
    ],
    ids=lambda read: read[0],
)
def test_a_call_that_depends_on_a_key_conflicts_if_it_changes(read: Call) -> None:
    others, transaction = new_store()
    outcome(transaction.bucket("b"), *read)
    transaction.bucket("b").set("result", b"")
    run_now(others.set("new", b"1"))
    with pytest.raises(Conflict):
        commit(transaction)


def test_comparisons_use_the_stored_revision() -> None:
    """A key that the transaction has set has no revision yet, so it matches none, not even 0."""
    others, transaction = new_store()
    inside = transaction.bucket("b")
    for key, revision in (("a", 0), ("a", 2), ("missing", 1)):
        with pytest.raises(CompareFailed):
            inside.compare_and_set(key, b"", expected_revision=revision)
        with pytest.raises(CompareFailed):
            inside.compare_and_delete(key, expected_revision=revision)
    inside.compare_and_delete("a", expected_revision=1)
    inside.compare_and_set("new", b"first", expected_revision=0)
    with pytest.raises(CompareFailed):
        inside.compare_and_set("new", b"second", expected_revision=0)
    commit(transaction)
    assert [(entry.key, entry.value) for entry in others.scan_local()] == [(b"new", b"first")]


def test_expire_does_not_change_the_revision() -> None:
    others, transaction = new_store()
    assert transaction.bucket("b").persist("a")
    commit(transaction)
    assert [(entry.mod_revision, entry.ttl) for entry in others.scan_local()] == [(1, inf)]


@pytest.mark.slow
@pytest.mark.usefixtures("low_limits")
def test_clear_has_no_key_limit_but_count_does() -> None:
    others, transaction = new_store()
    run_now(others.set_many({f"key {number}": b"" for number in range(10_000)}))
    with pytest.raises(InvalidRequest, match="at most 10000 keys"):
        run_now(Transaction(others._backend).__aenter__()).bucket("b").count()
    transaction.bucket("b").clear()
    commit(transaction)
    assert others.count_local() == 0


def test_a_key_that_appears_and_disappears_is_not_seen_in_both_states() -> None:
    """A remote client revalidates in a separate request, by which time the key can be absent again."""

    class DeletesAfterEachRead(ReplicaBackend):
        def query_at(self, query: Query[Any], revision: int) -> Any:
            result = super().query_at(query, revision)
            run_now(Bucket(self, b"b").delete("k"))
            return result

    others, transaction = new_store(DeletesAfterEachRead)
    assert transaction.bucket("b").get("k") is None
    run_now(others.set("k", b"v"))
    with pytest.raises(Conflict):
        transaction.bucket("b").get("k")
