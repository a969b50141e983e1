"""The handles of collections behave like Python's dict, set and deque, directly and in transactions."""

from __future__ import annotations

import itertools
import pickle
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from inspect import iscoroutine
from math import inf, nan
from typing import Any, assert_type

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from huton._api.bucket import Bucket
from huton._api.codecs import make_coder
from huton._api.coded_bucket import CodedBucket
from huton._api.collections import pages
from huton._api.transactions import Transaction
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton.core.kv.queries import PreviewQuery, Query
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.errors import CommandFailed, Conflict, InvalidRequest, NotUpgraded, WrongType
from tests.runtime.backend.fake_backend import FakeBackend, run_now

Step = tuple[Any, ...]
"""The name of a method, and its arguments."""


def result_of(result: Any) -> Any:
    """Finish a call on any kind of handle, and turn an iterator into a list."""
    if isinstance(result, AsyncIterator):
        items = []
        with suppress(StopAsyncIteration):
            while True:
                items.append(run_now(result.__anext__()))  # type: ignore[arg-type]
        return items
    return run_now(result) if iscoroutine(result) else list(result) if isinstance(result, Iterator) else result


class Store:
    """A bucket with a codec on a fake backend."""

    def __init__(self, codec: Any = "json", value_type: Any = None, version: int = CALLS_SINCE) -> None:
        self.fake = FakeBackend(version)
        self.backend = ReplicaBackend(self.fake)
        self.bucket: Any = CodedBucket(Bucket(self.backend, b"b"), make_coder(codec, value_type, str))

    def begin(self) -> Any:
        """Open a transaction, and return its bucket."""
        self.transaction = run_now(Transaction(self.backend).__aenter__())
        return self.transaction.bucket("b", codec="json", key_type=str)

    def commit(self) -> None:
        run_now(self.transaction.__aexit__(None, None, None))


@pytest.fixture(autouse=True, scope="module")
def _short_pages() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pages, "PAGE_ELEMENTS", 3)
        yield


# ---------------------------------------------------------------------- against Python's own types


def step(name: str, *args: st.SearchStrategy[Any]) -> st.SearchStrategy[Step]:
    return st.tuples(st.just(name), *args)


names, numbers = st.sampled_from("abcde"), st.integers(0, 4)
indexes, scores = st.integers(-4, 4), st.sampled_from((-inf, 0.0, 1.0, 1.0, 2.5))
bounds = st.none() | indexes


def ranked(model: dict[int, float]) -> list[tuple[int, float]]:
    return sorted(model.items(), key=lambda item: item[::-1])


def pop_ranked(model: dict[int, float], index: int) -> tuple[int, float]:
    member = ranked(model)[index][0]
    return member, model.pop(member)


def increment(model: dict[Any, Any], key: object, amount: float) -> Any:
    model[key] = model.get(key, 0) + amount
    return model[key]


def remove_between(model: dict[int, float], low: float, high: float) -> None:
    for member in [member for member, score in model.items() if low <= score <= high]:
        del model[member]


COMMON: dict[str, Callable[..., Any]] = {"count": len, "contains": lambda model, element: element in model}

MODELS: dict[str, tuple[Callable[[], Any], dict[str, Callable[..., Any]], list[st.SearchStrategy[Step]]]] = {
    "dict": (
        dict,
        {
            "set": dict.__setitem__,
            "delete": lambda model, field: model.pop(field, None),
            "increment": increment,
            "get_many": lambda model, fields: {field: model[field] for field in fields if field in model},
            "items": lambda model: sorted(model.items()),
            "keys": sorted,
        },
        [
            *[step(name, names) for name in ("get", "pop", "delete", "contains")],
            *[step(name, names, numbers) for name in ("get", "pop", "set", "setdefault", "increment")],
            step("update", st.dictionaries(names, numbers)),
            step("get_many", st.lists(names, max_size=3)),
            *map(step, ("copy", "keys", "items")),
        ],
    ),
    "set": (
        set,
        {"members": sorted},
        [
            *[step(name, numbers) for name in ("add", "discard", "remove", "contains")],
            *[step(name, st.lists(numbers, max_size=4)) for name in ("update", "difference_update")],
            *map(step, ("pop", "members")),
        ],
    ),
    "deque": (
        deque,
        {
            "get": deque.__getitem__,
            "set": deque.__setitem__,
            "slice": lambda model, start, stop: list(model)[start:stop],
            "values": list,
        },
        [
            *[step(name, numbers) for name in ("append", "appendleft", "remove", "index", "contains")],
            *[step(name, st.lists(numbers, max_size=6)) for name in ("extend", "extendleft")],
            *[step("get", indexes), step("rotate", indexes), step("set", indexes, numbers)],
            *[step("slice", bounds, bounds), *map(step, ("pop", "popleft", "values"))],
        ],
    ),
    "ranking": (
        dict,
        {
            "set": dict.__setitem__,
            "score": dict.get,
            "rank": lambda model, member: ranked(model).index((member, model[member])) if member in model else None,
            "increment": increment,
            "discard": lambda model, member: model.pop(member, None),
            "remove": dict.__delitem__,
            "remove_between": remove_between,
            "between": lambda model, low, high: [item for item in ranked(model) if low <= item[1] <= high],
            "top": lambda model, n: ranked(model)[::-1][:n],
            "slice": lambda model, start, stop: ranked(model)[start:stop],
            "pop_min": lambda model: pop_ranked(model, 0),
            "pop_max": lambda model: pop_ranked(model, -1),
            "items": ranked,
        },
        [
            *[step(name, numbers) for name in ("score", "rank", "discard", "remove", "contains", "top")],
            *[step(name, numbers, scores) for name in ("set", "increment")],
            *[step(name, scores, scores) for name in ("between", "remove_between")],
            *[step("update", st.dictionaries(numbers, scores)), step("slice", bounds, bounds)],
            *map(step, ("pop_min", "pop_max", "items")),
        ],
    ),
}
"""For each kind: the Python type, the methods that differ from that type's own, and the steps to draw."""

OTHER_RESULTS = ("set", "add", "update", "delete", "discard", "difference_update", "remove_between")
"""These methods return what they changed, but Python's methods and those in a transaction return None."""

CONTENTS = {"dict": "items", "set": "members", "deque": "values", "ranking": "items"}

programs = st.one_of(
    st.tuples(
        st.just(kind),
        st.lists(st.one_of(*steps, *map(step, ("count", "clear", "begin", "commit"))), min_size=10, max_size=30),
    )
    for kind, (_, _, steps) in MODELS.items()
)


def outcome(function: Callable[..., Any], *args: Any) -> Any:
    try:
        return result_of(function(*args))
    except (KeyError, IndexError, ValueError) as error:
        return type(error)


@pytest.mark.slow
@settings(max_examples=100)
@given(programs, st.sampled_from((None, 0, 1, 4)), st.booleans())
@example(("ranking", [("set", 1, 1.0), ("set", 2, 2.0), ("pop_min",), ("set", 3, 0.0), ("score", 2)]), None, True)
def test_handles_agree_with_python(program: tuple[str, list[Step]], maxlen: int | None, in_transaction: bool) -> None:
    """Results, errors and final contents are Python's, however the calls are grouped into transactions."""
    kind, steps = program
    options = {"maxlen": maxlen} if kind == "deque" else {}
    store, model, methods = Store(), MODELS[kind][0](**options), COMMON | MODELS[kind][1]
    bucket = store.bucket
    for name, *args in [*[("begin",)] * in_transaction, *steps, ("commit",), (CONTENTS[kind],)]:
        if name in ("begin", "commit"):
            if bucket is not store.bucket:
                store.commit()
            bucket = store.begin() if name == "begin" else store.bucket
            continue
        found = outcome(getattr(getattr(bucket, f"as_{kind}")("k", **options), name), *args)
        if (kind, name) == ("set", "pop") and model:
            model.remove(found)
            continue
        expected = outcome(methods.get(name) or getattr(type(model), name), model, *args)
        if name not in OTHER_RESULTS or IndexError in (found, expected):
            assert found == expected, (name, args)
    assert run_now(store.bucket.count()) == bool(model)


def test_writes_report_what_they_changed() -> None:
    bucket = Store().bucket
    fields, members, ranking = bucket.as_dict("d"), bucket.as_set("s"), bucket.as_ranking("r")
    calls = [
        *(fields.set("a", 1), fields.set("a", 2), fields.delete("a", "b"), fields.delete()),
        *(members.add(1), members.add(1), members.update([1, 2, 3]), members.discard(1), members.discard(1)),
        *(ranking.set("a", 5, only_if="present"), ranking.set("a", 5, only_if="higher"), ranking.set("a", 5)),
        *(ranking.set("a", 4, only_if="higher"), ranking.set("a", 4, only_if="lower"), ranking.remove_between(0, 9)),
    ]

    assert [int(run_now(call)) for call in calls] == [1, 0, 1, 0, 1, 0, 2, 1, 0, 0, 1, 0, 0, 1, 1]


def test_each_method_is_one_command() -> None:
    store = Store()
    log, fields = store.bucket.as_deque("log", maxlen=2, ttl=5), store.bucket.as_dict("d")

    for call in (log.extend([1, 2, 3]), log.rotate(2), fields.setdefault("a", 1), fields.pop("a"), log.clear()):
        before = len(store.fake.submitted)
        run_now(call)
        assert len(store.fake.submitted) == before + 1


def test_static_types_follow_the_bucket() -> None:
    """mypy checks the types."""
    bucket: CodedBucket[int, str] = Store().bucket
    run_now(bucket.as_ranking("r").set(7, 1))

    assert assert_type(run_now(bucket.as_dict("d").copy()), dict[str, int]) == {}
    assert assert_type(run_now(bucket.as_dict("d").pop("a", None)), int | None) is None
    assert assert_type(run_now(bucket.as_ranking("r").pop_min()), tuple[int, float]) == (7, 1.0)


# ---------------------------------------------------------------------- members, arguments and TTLs


@dataclass
class Point:
    """A member for a typed bucket."""

    x: float
    tags: dict[str, int]


@pytest.mark.parametrize(
    ("codec", "value_type", "first", "second"),
    [
        ("json", None, {"a": 1, "b": {10: 0, 9: 0}}, {"b": {9: 0, 10: 0}, "a": 1}),
        ("msgpack", None, {"b": 1, "a": {8, 0}}, {"a": {0, 8}, "b": 1}),
        ("msgpack", None, Point(1, {}), Point(1, {})),
        ("json", Point, Point(1, {"a": 1, "b": 2}), Point(1.0, {"b": 2, "a": 1})),
        ("pickle", None, ("word",) * 2, ("word", "".join(["wo", "rd"]))),  # another object
    ],
)
def test_equal_members_are_one_member(codec: str, value_type: Any, first: object, second: object) -> None:
    """The member that is read back is found too."""
    members = Store(codec, value_type).bucket.as_set("s")

    assert [run_now(members.add(first)), run_now(members.add(second))] == [True, False]
    assert run_now(members.discard(*result_of(members.members())))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda bucket: bucket.as_set("k").add(("a", frozenset())), "frozenset can have different pickles"),
        (lambda bucket: bucket.as_set("k").update("abc"), "expected a list or another iterable"),
        (lambda bucket: bucket.as_deque("k").extend(itertools.count()), "at most 10000 elements"),
        (lambda bucket: bucket.as_deque("k").append(bytes(9 << 20)), "bytes, got"),
        (lambda bucket: bucket.as_deque("k").get("0"), "index must be an integer"),
        (lambda bucket: bucket.as_deque("k").pop(timeout=-1), "timeout is -1"),
        (lambda bucket: bucket.as_deque("k").pop(timeout=1, holding=object()), "either timeout= or holding="),
        (lambda bucket: bucket.as_deque("k", maxlen=-1), "maxlen must be from 0"),
        (lambda bucket: bucket.as_dict("k", ttl=0), "ttl is 0"),
        (lambda bucket: bucket.as_dict(""), "key"),
        (lambda bucket: bucket.as_dict("k").set(1, 1), "type bytes or str, got int"),
        (lambda bucket: bucket.as_dict("k").update([1]), "an item is 1"),
        (lambda bucket: bucket.as_ranking("k").update({"a": 1, "b": nan}), "score is NaN"),
        (lambda bucket: bucket.as_ranking("k").increment("a", "1"), "amount is '1'"),
        (lambda bucket: bucket.as_ranking("k").between(0, 10**400), "high is"),
        (lambda bucket: bucket.as_ranking("k").set("a", 1, only_if="gt"), "only_if is 'gt'"),
    ],
)
@pytest.mark.usefixtures("low_limits")
def test_invalid_arguments_write_nothing(call: Callable[[Any], Any], message: str) -> None:
    store = Store("pickle")

    with pytest.raises(InvalidRequest, match=message):
        run_now(call(store.bucket))
    assert store.fake.submitted == []


def test_a_sum_that_is_nan_keeps_the_score() -> None:
    ranking = Store().bucket.as_ranking("r")
    run_now(ranking.set("a", inf))

    with pytest.raises(CommandFailed, match="NaN"):
        run_now(ranking.increment("a", -inf))
    assert run_now(ranking.score("a")) == inf


def test_clear_refuses_a_key_of_another_type() -> None:
    bucket = Store().bucket
    run_now(bucket.set("k", 1))

    for handle in (bucket.as_dict("k"), bucket.as_set("k"), bucket.as_deque("k"), bucket.as_ranking("k")):
        with pytest.raises(WrongType):
            run_now(handle.clear())
    assert run_now(bucket.get("k")) == 1


def test_only_additions_renew_the_ttl() -> None:
    store = Store()
    bucket, recent = store.bucket, store.bucket.as_deque("k", ttl=10)
    remaining = []

    for call in (recent.extend([1, 2]), recent.pop(), bucket.as_deque("k").append(3), recent.append(4)):
        run_now(call)
        remaining.append(run_now(bucket.ttl("k")))
        store.fake.advance_time(2 * 10**9)
    store.fake.advance_time(8 * 10**9)

    assert (remaining, run_now(recent.count())) == ([10, 8, 6, 10], 0)


def test_an_older_cluster_refuses_writes() -> None:
    store = Store(version=CALLS_SINCE - 1)
    store.begin().as_set("s").add(1)

    for call in (store.bucket.as_set("s").add(1), store.bucket.as_deque("d", maxlen=1).append(1)):
        with pytest.raises(NotUpgraded):
            run_now(call)
    with pytest.raises(NotUpgraded):
        store.commit()
    assert store.fake.submitted == []


# ---------------------------------------------------------------------- iteration


@pytest.mark.parametrize("kind", ["dict", "set", "ranking"])
@pytest.mark.parametrize("removed_every", [1, 2, 1000])
def test_iteration_survives_removals(kind: str, removed_every: int) -> None:
    """All members of the ranking have the same score, so a position among them shifts with each removal."""
    handle, elements = getattr(Store().bucket, f"as_{kind}")("k"), [f"{number:03}" for number in range(70)]
    run_now(handle.update(dict.fromkeys(elements, 1)))
    seen = []

    async def iterate() -> None:
        async for element in handle:
            seen.append(element)
            if len(seen) % removed_every == 0:
                await (handle.pop(element) if kind == "dict" else handle.remove(element))

    run_now(iterate())
    assert seen == elements


def test_ranking_iterates_backward_over_a_range() -> None:
    ranking = Store().bucket.as_ranking("r")
    run_now(ranking.update({member: member // 4 for member in range(10, 30)}))

    assert result_of(ranking.members(3, 5, reverse=True)) == list(range(23, 11, -1))


def test_a_dict_is_not_reversed_as_a_sequence() -> None:
    with pytest.raises(TypeError, match="not reversible"):
        reversed(Store().begin().as_dict("d"))


def test_deque_iterator_reports_shifted_elements() -> None:
    queue = Store().bucket.as_deque("k")
    run_now(queue.extend(range(9)))
    iterator = queue.values()
    run_now(iterator.__anext__())
    run_now(queue.popleft())

    with pytest.raises(RuntimeError, match="mutated during iteration"):
        result_of(iterator)


@pytest.mark.usefixtures("low_limits")
def test_pages_shrink_for_large_elements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_ELEMENTS", 1000)
    queue, elements = Store(None).bucket.as_deque("k"), [bytes([number]) * 1_000_000 for number in range(20)]
    run_now(queue.extend(elements[:10]))
    run_now(queue.extend(elements[10:]))

    with pytest.raises(CommandFailed, match="a reply is limited"):
        run_now(queue.slice())
    assert result_of(queue.values()) == elements


# ---------------------------------------------------------------------- transactions


def test_pure_additions_do_not_conflict() -> None:
    store = Store()
    bucket = store.begin()
    bucket.as_deque("log", maxlen=3).append("mine")
    bucket.as_set("tags", ttl=9).add("mine")
    run_now(store.bucket.as_deque("log").append("other"))
    run_now(store.bucket.as_set("tags").add("other"))

    store.commit()

    assert run_now(store.bucket.as_deque("log").slice()) == ["other", "mine"]
    assert run_now(store.bucket.as_set("tags").count()) == 2


@pytest.mark.parametrize("name", ["count", "popleft", "slice"])
@pytest.mark.parametrize("stored", [[], [1]])
def test_a_read_conflicts_with_any_change_of_the_key(name: str, stored: list[int]) -> None:
    """This includes a missing key, and a call that raises."""
    store = Store()
    run_now(store.bucket.as_deque("k").extend(stored))
    bucket = store.begin()
    outcome(getattr(bucket.as_deque("k"), name))
    bucket.set("done", True)
    run_now(store.bucket.as_deque("k").append(2))

    with pytest.raises(Conflict):
        store.commit()
    assert run_now(store.bucket.get("done")) is None


def test_reads_of_two_keys_are_consistent() -> None:
    store = Store()
    bucket = store.begin()
    assert "a" not in bucket.as_set("first")
    run_now(store.bucket.as_set("first").add("a"))
    run_now(store.bucket.as_set("second").add("a"))

    with pytest.raises(Conflict):
        len(bucket.as_set("second"))


def test_wrong_type_at_commit_writes_nothing() -> None:
    store = Store()
    run_now(store.bucket.set("k", 1))
    bucket = store.begin()
    bucket.set("other", 1)
    bucket.as_set("k").add(1)

    with pytest.raises(WrongType):
        store.commit()
    assert run_now(store.bucket.count()) == 1


def test_remove_takes_the_first_occurrence_from_a_deque_in_a_transaction() -> None:
    deque = Store().begin().as_deque("deque")
    deque.extend([1, 2, 1])
    deque.remove(1)
    with pytest.raises(ValueError, match="not in the deque"):
        deque.remove(3)
    assert list(deque) == [2, 1]


def test_key_methods_and_collections_see_each_other() -> None:
    store = Store()
    for key in ("string", "old", "set"):
        run_now(store.bucket.as_set(key).add(0))
    bucket = store.begin()

    bucket.delete("old")
    bucket.as_deque("old").append(1)
    bucket.as_set("set").remove(0)
    bucket.as_dict("set")["a"] = 1
    bucket.as_set("string").add(1)
    bucket.set("string", 2)
    bucket.as_set("new", ttl=5).add(1)
    assert (bucket.ttl("new"), bucket.expire("new", 7), bucket.as_dict("set")["a"]) == (5, True, 1)
    assert (list(bucket), bucket["string"], bucket.ttl("new")) == (["new", "old", "set", "string"], 2, 7)
    with pytest.raises(WrongType):
        bucket.as_set("set").contains(1)
    store.commit()

    assert [run_now(store.bucket.as_deque("old").slice()), run_now(store.bucket.ttl("new"))] == [[1], 7]
    assert run_now(store.bucket.get("string")) == 2


def test_clearing_the_bucket_hides_stored_and_buffered_elements() -> None:
    store = Store()
    run_now(store.bucket.as_set("k").add(1))
    bucket = store.begin()
    bucket.as_set("k").add(2)
    bucket.clear()
    bucket.as_set("k").add(3)
    assert list(bucket.as_set("k")) == [3]
    run_now(store.bucket.as_set("k").add(4))

    store.commit()

    assert result_of(store.bucket.as_set("k").members()) == [3]


def test_a_read_replays_only_the_writes_of_its_element(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a loop over many fields would take quadratic time."""
    store, sizes = Store(), []
    query_at = store.backend.query_at

    def spy(query: Query[Any], revision: int) -> Any:
        sizes.append(len(getattr(query, "operations", ())))
        return query_at(query, revision)

    monkeypatch.setattr(store.backend, "query_at", spy)
    fields = store.begin().as_dict("k")

    assert [fields.increment(str(number % 20)) for number in range(40)] == [1] * 20 + [2] * 20
    assert max(sizes) == 2


def test_preview_refuses_other_buckets() -> None:
    """The access policy checks only the query's own bucket."""
    query = PreviewQuery(b"b", b"k", (Call(b"secret", (b"GET", b"k")),), 1)

    with pytest.raises(InvalidRequest, match="single bucket"):
        Store().backend.query_local(query)


def test_a_transactions_handle_cannot_be_pickled() -> None:
    import huton._api.pickling  # noqa: F401  # opening a real node imports it

    with pytest.raises(TypeError, match="cannot pickle a transaction's collection"):
        pickle.dumps(Store().begin().as_set("k"))
