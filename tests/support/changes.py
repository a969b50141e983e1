"""Reads a whole ``ChangeBuffer``."""

from __future__ import annotations

from huton.core.statemachine import ChangeBuffer, ChangeRecord


def all_changes(buffer: ChangeBuffer) -> list[ChangeRecord]:
    """Return the changes in *buffer*, oldest first."""
    return [buffer.get(index) for index in range(len(buffer))]
