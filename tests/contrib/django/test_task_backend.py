"""The records of the task backend. ``tests/contrib/django_tasks`` tests the rest."""

from __future__ import annotations

from huton._runtime.runs.records import State


def test_the_errors_of_a_hundred_tries_fit_in_a_value() -> None:
    """JSON needs 12 bytes for each of these characters."""
    state = State(status="RUNNING")
    for _ in range(100):
        state = state.with_error(ValueError("\N{SNAKE}" * 20_000))

    assert len(state.errors) == 100
    assert len(state.encode()) < 1 << 20


def test_a_record_of_a_later_version_is_readable() -> None:
    assert State.decode(b'{"status":"READY","added":1}') == State(status="READY")
