"""HTTP requests without I/O: targets, queries and errors."""

from __future__ import annotations

import json
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton import errors
from huton._server.http.bulk import list_keys
from huton._server.http.keys import get_key, put_key
from huton._server.http.messages import HttpProblem, split_target, to_http_problem
from huton._server.http.routes import find_route


@given(st.binary(min_size=1, max_size=64), st.binary(min_size=1, max_size=400))
def test_any_bucket_and_key_can_be_encoded_in_a_path(bucket: bytes, key: bytes) -> None:
    """Percent-encoding works for arbitrary bytes."""
    target = f"/v1/buckets/{quote(bucket, safe='')}/keys/{quote(key, safe='')}".encode()

    method, names, query = find_route(b"GET", target)
    query.reject_unknown()

    assert (method, names) == (get_key, (bucket, key))


@given(st.binary(max_size=60).map(lambda noise: b"/" + noise))
def test_random_targets_never_crash_the_router(target: bytes) -> None:
    """Every target is either routed or rejected with a 4xx status."""
    try:
        find_route(b"GET", target)
    except HttpProblem as problem:
        assert problem.status in (400, 404, 405)


@pytest.mark.parametrize(
    ("method", "target", "status", "code"),
    [
        (b"GET", b"/", 404, "no-such-resource"),
        (b"GET", b"/v1/buckets/b/keys/a/b", 404, "no-such-resource"),
        (b"GET", b"/v1/status/", 404, "no-such-resource"),
        (b"POST", b"/v1/buckets/b/keys/k", 405, "method-not-allowed"),
        (b"PUT", b"/v1/status", 405, "method-not-allowed"),
        (b"OPTIONS", b"*", 400, "bad-target"),
        (b"GET", b"/v1/buckets/b/keys/%4", 400, "bad-target"),
        (b"GET", b"/v1/status?a=%zz", 400, "bad-target"),
        (b"GET", b"/v1/status?a=1&a=2", 400, "bad-query"),
    ],
)
def test_unroutable_request_is_rejected(method: bytes, target: bytes, status: int, code: str) -> None:
    """The error has a specific code, and 405 lists the allowed methods."""
    with pytest.raises(HttpProblem) as caught:
        find_route(method, target)

    assert (caught.value.status, caught.value.code) == (status, code)
    if status == 405:
        assert b"HEAD" in dict(caught.value.headers)[b"Allow"]


def test_absolute_form_target_is_accepted() -> None:
    """RFC 9112 §3.2.2: 'a server MUST accept the absolute-form in requests'."""
    assert find_route(b"PUT", b"http://[::1]:7422/v1/buckets/b/keys/k")[:2] == (put_key, (b"b", b"k"))


def test_path_is_split_before_percent_decoding() -> None:
    """``%2F`` is part of a name and does not separate segments."""
    assert split_target(b"/v1/a%2Fb/%2E%2E/%252F")[0] == (b"v1", b"a/b", b"..", b"%2F")


def test_query_is_decoded_like_a_form() -> None:
    """``+`` is a space and ``%2B`` a plus. Absent parameters give None or the default."""
    method, _, query = find_route(b"GET", b"/v1/buckets/b/keys?prefix=a+b%2B&start=&reverse=true&limit=7&")

    assert method is list_keys
    assert (query.pop_bytes("prefix"), query.pop_bytes("start"), query.pop_bytes("stop")) == (b"a b+", b"", None)
    assert (query.pop_bool("reverse"), query.pop_bool("local")) == (True, False)
    assert query.pop_int("limit", default=1, maximum=10) == 7
    query.reject_unknown()


@pytest.mark.parametrize("text", [b"reverse=yes", b"limit=0", b"limit=11", b"limit=-1", b"limit=", b"prefx=a"])
def test_invalid_query_is_rejected(text: bytes) -> None:
    """A misspelled parameter is not ignored, because it might have been meant as a filter."""
    _, query = split_target(b"/?" + text)

    with pytest.raises(HttpProblem) as caught:
        _ = query.pop_bool("reverse"), query.pop_int("limit", default=1, maximum=10)
        query.reject_unknown()

    assert (caught.value.status, caught.value.code) == (400, "bad-query")


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (errors.NoLeader("m"), 503, "no-leader"),
        (errors.Overloaded("m"), 503, "overloaded"),
        (errors.OutcomeUnknown("m"), 504, "outcome-unknown"),
        (errors.InvalidRequest("m"), 400, "invalid-request"),
        (errors.CompareFailed("m"), 412, "compare-failed"),
        (errors.NotAnInteger("m"), 409, "not-an-integer"),
    ],
)
def test_request_errors_map_to_http_statuses(error: errors.RequestError, status: int, code: str) -> None:
    """Only 503 is safe to retry and has Retry-After. 504 means that the outcome is unknown."""
    problem = to_http_problem(error)
    response = problem.to_response()

    assert response.status == status
    assert json.loads(response.body) == {"error": code, "message": "m"}
    assert (b"Retry-After" in dict(response.headers)) == (status == 503)


def test_a_duration_may_have_all_digits_of_a_float() -> None:
    _, query = split_target(f"/?ttl={0.1 + 0.2}".encode())

    assert query.pop_duration_ns("ttl") == 300_000_000
