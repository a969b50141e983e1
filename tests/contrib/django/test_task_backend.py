"""The parts of the task backend that need no tasks framework. ``nox -s django -- tasks`` tests the rest."""

from __future__ import annotations

import django
import pytest
from django.core.management import CommandError, call_command
from django.test import override_settings

from huton._runtime.runs.records import State
from huton.contrib.django.management.commands.huton_worker import Command
from huton.contrib.django.task_backend.checks import BACKEND, check_task_backends


def test_an_older_django_gets_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(django, "VERSION", (5, 2, 0, "final", 0))
    assert check_task_backends() == []

    with override_settings(TASKS={"default": {"BACKEND": BACKEND, "LOCATION": "/srv/huton"}}):
        assert [message.id for message in check_task_backends()] == ["huton.E006"]
    with pytest.raises(CommandError, match=r"needs Django 6\.0 or later"):
        call_command(Command())


def test_the_errors_of_a_hundred_tries_fit_in_a_value() -> None:
    """JSON needs 12 bytes for each of these characters."""
    state = State(status="RUNNING")
    for _ in range(100):
        state = state.with_error(ValueError("\N{SNAKE}" * 20_000))

    assert len(state.errors) == 100
    assert len(state.encode()) < 1 << 20


def test_a_record_of_a_later_version_is_readable() -> None:
    assert State.decode(b'{"status":"READY","added":1}') == State(status="READY")
