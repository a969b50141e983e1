"""``If-Match`` and ``If-None-Match`` without I/O."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._server.http.messages import HttpProblem
from huton._server.http.preconditions import Preconditions, Revisions, parse_preconditions

MATCH, NONE_MATCH = b"if-match", b"if-none-match"


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([], None),
        ([b'"42"'], {42}),
        ([b"42"], {42}),
        ([b"*"], "*"),
        ([b'"1", "2"'], {1, 2}),
        ([b'"1"', b'"2" ,, 3,'], {1, 2, 3}),
        ([b'"of another, it seems", "7"'], {7}),
        ([b'"0"'], set()),
        ([b'"007"'], set()),
    ],
)
def test_entity_tags_are_revisions(lines: list[bytes], expected: set[int] | str | None) -> None:
    """RFC 9110 §13.1: 'If-Match' and 'If-None-Match' take a list of entity tags, or a star."""
    wanted = frozenset(expected) if isinstance(expected, set) else expected

    assert parse_preconditions([(b"host", b"h"), *((MATCH, line) for line in lines)]) == Preconditions(wanted, None)
    assert parse_preconditions([(NONE_MATCH, line) for line in lines]) == Preconditions(None, wanted)


def test_weak_tags_match_only_in_if_none_match() -> None:
    """RFC 9110 §13.1.1: 'must use the strong comparison function'; §13.1.2: 'must use the weak' one."""
    found = parse_preconditions([(MATCH, b'W/"1", "2"'), (NONE_MATCH, b'W/"1", "2"')])

    assert found == Preconditions(frozenset({2}), frozenset({1, 2}))


@pytest.mark.parametrize(
    ("match", "none_match", "revision", "allowed", "known"),
    [
        (None, None, 5, True, False),
        (None, None, None, True, False),
        ("*", "*", 5, True, True),
        ("*", "*", None, False, False),
        (frozenset({4, 5}), frozenset({4, 5}), 5, True, True),
        (frozenset({4}), frozenset({4}), 5, False, False),
        (frozenset({4}), frozenset({4}), None, False, False),
    ],
)
def test_precondition_evaluation(
    match: Revisions, none_match: Revisions, revision: int | None, allowed: bool, known: bool
) -> None:
    """``*`` matches any revision, but not a missing key."""
    condition = Preconditions(match, none_match)

    assert (condition.satisfies_if_match(revision), condition.violates_if_none_match(revision)) == (allowed, known)


@pytest.mark.parametrize("text", [b"", b",", b'"1', b'1"', b'"1" "2"', b"x", b'w/"1"', b"*, 1", b'""1'])
def test_malformed_precondition_is_rejected(text: bytes) -> None:
    """Ignoring it could cause a write that the client wanted to prevent."""
    with pytest.raises(HttpProblem) as caught:
        parse_preconditions([(MATCH, text)])

    assert (caught.value.status, caught.value.code) == (400, "bad-precondition")


def test_dates_and_ranges_are_ignored_in_reads() -> None:
    """RFC 9110 §13.1.3, §13.1.4: ignored where 'the resource does not have a modification date available'."""
    date = b"Sat, 29 Oct 1994 19:43:31 GMT"
    headers = [(b"if-modified-since", date), (b"range", b"bytes=0-9"), (b"if-range", date)]

    assert parse_preconditions([*headers, (b"if-unmodified-since", date)]) == Preconditions(None, None)
    assert parse_preconditions(headers, writes=True) == Preconditions(None, None)
    for name in (b"if-unmodified-since", b"content-range"):
        with pytest.raises(HttpProblem, match=name.decode()):
            parse_preconditions([(name, date)], writes=True)

    beside = [(b"if-unmodified-since", date), (MATCH, b'"7"')]
    assert parse_preconditions(beside, writes=True).match == {7}


@given(st.text(alphabet=' \t,"W/*1a').map(str.encode))
def test_random_tag_lists_do_not_hang_or_crash(text: bytes) -> None:
    """Every header is either parsed or rejected with 400."""
    try:
        parse_preconditions([(MATCH, text * 50)])
    except HttpProblem as problem:
        assert problem.status == 400
