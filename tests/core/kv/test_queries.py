"""Queries: their encoding, which released nodes and clients rely on, and the tables derived from their classes."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from huton._runtime.backend.submit import put
from huton.core.kv import queries
from huton.core.kv.conditions import AtRevision
from huton.core.kv.queries import Query, ReadContext, encode_query, evaluate_query
from huton.errors import InvalidRequest
from tests.runtime.backend.fake_backend import FakeBackend, run_now

INF = float("inf")
KEPT, BRIEF = [b"kept", b"1", 1, 1, 1, INF], [b"brief", b"2", 2, 2, 1, 5.0]

RELEASED: list[tuple[Query[Any], list[object], object]] = [
    # The query, its encoding, and the encoding of its result.
    (queries.ValueQuery(b"b", b"kept"), [1, b"b", b"kept"], b"1"),
    (queries.EntriesQuery(b"b", (b"kept", b"none")), [2, b"b", [b"kept", b"none"]], [KEPT, None]),
    (queries.EntryQuery(b"b", (b"brief",)), [2, b"b", [b"brief"]], [BRIEF]),
    (queries.ScanQuery(b"b", b"", None, b"z", 5, True), [3, b"b", b"", None, b"z", 5, True], [KEPT, BRIEF]),
    (queries.CountQuery(b"b"), [4, b"b"], 2),
    (queries.RangeCountQuery(b"b", b"k", None), [45, b"b", b"k", None], 1),
    (queries.TtlQuery(b"b", b"brief"), [5, b"b", b"brief"], 5_000_000_000),
    (queries.TtlQuery(b"b", b"kept"), [5, b"b", b"kept"], 0),
    (queries.TtlQuery(b"b", b"none"), [5, b"b", b"none"], None),
    (queries.BucketsQuery(), [6], [b"b"]),
    (
        queries.TransactionQuery((AtRevision(b"b", b"kept", (0,)),), queries.EntriesQuery(b"b", (b"kept",))),
        [7, [[1, b"b", b"kept", [0], False]], [2, b"b", [b"kept"]]],
        [2, 0, 0, [KEPT]],
    ),
    (queries.ChangesQuery(1, 0, 9), [8, 1, 0, 9], [2, 0, None]),
    (
        queries.PageQuery(b"b", b"", b"c", None, False, False),
        [9, b"b", b"", b"c", None, False, False],
        [[[b"kept", b"1"]], False],
    ),
    (
        queries.PageQuery(b"b", b"", None, None, False, False, 1),
        [9, b"b", b"", None, None, False, False, 1],
        [[[b"brief", b"2"]], True],
    ),
]


@pytest.fixture
def context() -> ReadContext:
    backend = FakeBackend(5)
    run_now(put(backend, b"b", {b"kept": b"1"}))
    run_now(put(backend, b"b", {b"brief": b"2"}, 5_000_000_000))
    return ReadContext(backend.state(), backend.cluster_time, backend.revision)


@pytest.mark.parametrize(("query", "encoded", "result"), RELEASED)
def test_released_encodings_do_not_change(
    context: ReadContext, query: Query[Any], encoded: object, result: object
) -> None:
    """A remote client also gets the same result as a caller that evaluates the query directly."""
    reply = evaluate_query(encode_query(query), context.state, context.now, context.revision)
    assert (encode_query(query), reply) == tuple(map(msgspec.msgpack.encode, (encoded, result)))
    assert query.decode_result(reply) == query.evaluate(context)


@pytest.mark.parametrize("request_data", [[127], [1, b"b", b""], [2, b"b", []], [4, b"b", 0], "text"])
def test_invalid_queries_are_rejected(context: ReadContext, request_data: object) -> None:
    with pytest.raises(InvalidRequest, match="invalid query"):
        evaluate_query(msgspec.msgpack.encode(request_data), context.state, 0, 0)


@pytest.mark.parametrize(
    "query", [queries.EntriesQuery(b"b", (b"kept", b"brief")), queries.ScanQuery(b"b", b"", None, None, None, False)]
)
def test_only_remote_results_have_to_fit_in_a_reply(
    context: ReadContext, query: Query[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queries, "QUERY_BYTES_MAX", 8)
    assert len(query.evaluate(context)) == 2
    with pytest.raises(InvalidRequest, match="exceed 8 bytes"):
        evaluate_query(encode_query(query), context.state, 0, 0)


def test_repeating_a_key_cannot_exceed_the_limit_on_values(context: ReadContext) -> None:
    limited = msgspec.structs.replace(context, values_bytes_max=3)
    assert len(queries.EntriesQuery(b"b", (b"kept",) * 3).evaluate(limited)) == 3
    with pytest.raises(InvalidRequest, match="4 keys exceed 3 bytes"):
        queries.EntriesQuery(b"b", (b"kept",) * 4).evaluate(limited)
