"""How the results of other projects' test suites are counted."""

from __future__ import annotations

import pytest

from huton._server.redis.commands.connection import unknown_subcommand
from huton._server.redis.commands.unsupported import unsupported_hint
from tests.compatibility.redis.outcomes import classify


@pytest.mark.parametrize(
    ("test", "failure", "outcome"),
    [
        ("any", None, "passed"),
        ("any", "expected 1, got 2", "failed"),
        ("any", unsupported_hint(b"SORT"), "unsupported"),
        ("any", unknown_subcommand([b"config", b"set"], "GET").message, "unsupported"),
        ("any", unknown_subcommand([b"config", b"get"], "GET").message, "failed"),
        ("Linked LMOVEs", "expected 1, got 2", "different"),
        ("Linked LMOVEs", None, "different"),
    ],
)
def test_failure_is_accepted_only_with_a_reason(test: str, failure: str | None, outcome: str) -> None:
    assert classify("tcl", test, failure) == outcome
