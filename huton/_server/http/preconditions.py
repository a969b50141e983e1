"""Parse and evaluate ``If-Match`` and ``If-None-Match``, without I/O.

Only keys have entity tags. A key's tag is its ``mod_revision`` in quotes, such as ``"42"``. The quotes are optional in
requests.

Source: RFC 9110 §8.8.3, §13.1.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, Literal

import attrs

from huton._server.http.messages import HttpProblem, Response

Revisions = frozenset[int] | Literal["*"] | None
"""A parsed ``If-Match`` or ``If-None-Match`` header.

It is a set of revisions, ``"*"`` for any revision, or None if the header is absent.
"""

_ELEMENT: Final = re.compile(rb'[ \t]*+(?:(W/)?"([^"]*+)"|([0-9]{1,18}+))?+[ \t]*+(?:,|\Z)')
"""Matches one entity tag in a header's comma-separated list.

Possessive quantifiers avoid quadratic backtracking on whitespace.
"""
_REVISION: Final = re.compile(rb"[1-9][0-9]{0,17}")


@attrs.frozen
class Preconditions:
    """A request's conditions on a key's revision. A revision of None means that the key does not exist."""

    match: Revisions
    none_match: Revisions

    def satisfies_if_match(self, revision: int | None) -> bool:
        """Return whether ``If-Match`` holds."""
        return self.match is None or _is_in(revision, self.match)

    def violates_if_none_match(self, revision: int | None) -> bool:
        """Return whether ``If-None-Match`` fails: the key exists, and the header lists its revision or is ``*``."""
        return self.none_match is not None and _is_in(revision, self.none_match)


def _is_in(revision: int | None, revisions: frozenset[int] | Literal["*"]) -> bool:
    return revision is not None and (revisions == "*" or revision in revisions)


def parse_preconditions(headers: Iterable[tuple[bytes, bytes]], *, writes: bool = False) -> Preconditions:
    """Parse the preconditions in *headers*, whose names must be in lower case.

    Date conditions are ignored because keys have no dates (RFC 9110 §13.1.3). ``Range`` is ignored too, as §14.2
    allows.

    Args:
        writes: the request is a write. ``If-Unmodified-Since`` is then refused, unless ``If-Match`` overrides it
            (§13.1.4), because ignoring it could cause a write that the client wanted to prevent.

    Raises:
        HttpProblem: a precondition is malformed or unsupported.
    """
    lines: dict[bytes, list[bytes]] = {b"if-match": [], b"if-none-match": []}
    unsupported = []
    for name, text in headers:
        if name in lines:
            lines[name].append(text)
        elif writes and name in (b"if-unmodified-since", b"content-range"):
            unsupported.append(name)
    if lines[b"if-match"]:
        unsupported = [name for name in unsupported if name != b"if-unmodified-since"]
    if unsupported:
        raise HttpProblem(400, "bad-precondition", f"{unsupported[0].decode()} is not supported in writes")
    # Weak tags match only in If-None-Match (§13.1.1, §13.1.2).
    match = _parse_revisions(b"if-match", lines[b"if-match"], weak=False)
    return Preconditions(match, _parse_revisions(b"if-none-match", lines[b"if-none-match"], weak=True))


def check_untagged_read(condition: Preconditions) -> Response | None:
    """Evaluate *condition* for a resource that exists but has no entity tag. Only ``*`` matches such a resource.

    Returns:
        The 412 or 304 response to send instead of the normal response, or None if the preconditions hold.
    """
    if condition.match not in (None, "*"):
        return HttpProblem(412, "compare-failed", "If-Match cannot match: only single keys have an ETag").to_response()
    return Response(304) if condition.none_match == "*" else None


def refuse_preconditions(headers: Iterable[tuple[bytes, bytes]]) -> None:
    """Refuse a write that has precondition headers, for a resource that cannot evaluate them atomically.

    Raises:
        HttpProblem: the request has a precondition.
    """
    condition = parse_preconditions(headers, writes=True)
    if condition.match is not None or condition.none_match is not None:
        name = "If-None-Match" if condition.match is None else "If-Match"
        raise HttpProblem(
            400, "bad-precondition", f"{name} is supported only in writes to a single key; nothing was changed"
        )


def _parse_revisions(name: bytes, lines: list[bytes], *, weak: bool) -> Revisions:
    """Return the revisions listed in the *lines* of one header. Tags that are not revisions never match."""
    if not lines:
        return None
    if lines == [b"*"]:
        return "*"
    text, position, tags = b",".join(lines), 0, 0
    found: set[int] = set()
    while position < len(text):
        element = _ELEMENT.match(text, position)
        if element is None:
            break
        position = element.end()
        is_weak, quoted, bare = element.groups()
        tag = bare if quoted is None else quoted
        tags += tag is not None
        if tag is not None and _REVISION.fullmatch(tag) and (weak or not is_weak):
            found.add(int(tag))
    if position < len(text) or not tags:
        raise HttpProblem(400, "bad-precondition", f'{name.decode()} must be * or a list of revisions, such as "42"')
    return frozenset(found)


def check_if_match(condition: Preconditions, revision: int | None) -> None:
    """Check ``If-Match`` against the key's *revision*, which is None if the key does not exist.

    Raises:
        HttpProblem: the precondition fails.
    """
    if not condition.satisfies_if_match(revision):
        found = "the key does not exist" if revision is None else f"the key's revision is {revision}"
        raise HttpProblem(412, "compare-failed", found)


def not_found_error() -> HttpProblem:
    return HttpProblem(404, "not-found", "the key does not exist")


def already_exists_error() -> HttpProblem:
    return HttpProblem(412, "compare-failed", "the key exists and matches If-None-Match")
