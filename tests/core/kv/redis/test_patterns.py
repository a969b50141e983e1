"""Glob patterns, checked against a simple reference implementation."""

from __future__ import annotations

import time

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from huton.core.kv.redis.patterns import compile_pattern

alphabet = st.sampled_from(b"ab-]^")
keys = st.lists(alphabet, max_size=8).map(bytes)
patterns = st.lists(st.sampled_from(b"ab*?[]^-\\"), max_size=8).map(bytes)


def reference_matches(pattern: bytes, key: bytes) -> bool:
    """Match by exhaustive backtracking, with the semantics of Redis' stringmatchlen."""
    if not pattern:
        return not key
    first = pattern[:1]
    if first == b"*":
        return any(reference_matches(pattern[1:], key[cut:]) for cut in range(len(key) + 1))
    if not key:
        return False
    if first == b"?":
        return reference_matches(pattern[1:], key[1:])
    if first == b"[":
        found, rest = reference_in_class(pattern[1:], key[0])
        return found and reference_matches(rest, key[1:])
    if first == b"\\" and len(pattern) > 1:
        pattern = pattern[1:]
    return pattern[0] == key[0] and reference_matches(pattern[1:], key[1:])


def reference_in_class(rest: bytes, byte: int) -> tuple[bool, bytes]:
    negated = rest.startswith(b"^")
    if negated:
        rest = rest[1:]
    found = False
    while rest and not rest.startswith(b"]"):
        if rest.startswith(b"\\") and len(rest) > 1:
            found |= rest[1] == byte
            rest = rest[2:]
        elif len(rest) > 2 and rest[1:2] == b"-":
            found |= min(rest[0], rest[2]) <= byte <= max(rest[0], rest[2])
            rest = rest[3:]
        else:
            found |= rest[0] == byte
            rest = rest[1:]
    return found != negated, rest[1:]


@pytest.mark.slow
@settings(max_examples=1_000)
@given(patterns, keys)
@example(b"a*a", b"a")
@example(b"[]a", b"a")
@example(b"[^]", b"a")
@example(b"[b-a", b"a")
@example(b"[a-]]", b"a")
@example(b"*[", b"a")
def test_patterns_match_what_redis_matches(pattern: bytes, key: bytes) -> None:
    """Every pattern matches the same keys as in the reference implementation."""
    compiled = compile_pattern(pattern)

    assert compiled.matches(key) == reference_matches(pattern, key)
    if compiled.matches(key):
        assert key.startswith(compiled.prefix)


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        (b"user:*", [b"user:", b"user:\xff\n"], [b"users", b""]),
        (b"*:name", [b":name", b"a:b:name"], [b"a:names"]),
        (b"h?llo", [b"hello", b"h\nllo"], [b"hllo", b"heello"]),
        (b"h[ae]llo", [b"hallo"], [b"hillo"]),
        (b"h[^e]llo", [b"h^llo", b"hallo"], [b"hello"]),
        (b"h[a-b]llo", [b"hbllo"], [b"h-llo"]),
        (rb"a\*b", [b"a*b"], [b"aab"]),
        (b"a.c", [b"a.c"], [b"abc"]),
    ],
)
def test_examples_from_the_redis_docs(pattern: bytes, matching: list[bytes], other: list[bytes]) -> None:
    """The examples of https://redis.io/docs/latest/commands/keys/, plus non-text bytes."""
    compiled = compile_pattern(pattern)

    assert [key for key in matching + other if compiled.matches(key)] == matching


@pytest.mark.parametrize(
    ("pattern", "prefix", "exact"),
    [
        (b"user:*", b"user:", False),
        (rb"a\*b?c", b"a*b", False),
        (b"[a]", b"", False),
        (b"abc", b"abc", True),
        (b"", b"", True),
    ],
)
def test_pattern_has_its_literal_prefix(pattern: bytes, prefix: bytes, exact: bool) -> None:
    """A scan uses the prefix to skip other keys."""
    compiled = compile_pattern(pattern)

    assert (compiled.prefix, compiled.exact) == (prefix, exact)


def test_pattern_with_many_stars_matches_quickly() -> None:
    """CVE-2022-36021: such a pattern and a long key could block Redis' only thread."""
    compiled = compile_pattern(b"a*" * 200 + b"b")
    started = time.process_time()

    assert not compiled.matches(b"a" * 400)
    assert time.process_time() - started < 1
