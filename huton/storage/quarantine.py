"""Mark a state directory whose contents differ from other members', and keep it once it has been replaced."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from huton.raft.types import Index
from huton.storage.permissions import inherit_access
from huton.system import files
from huton.system.fsync import sync_directory

__all__ = ["QUARANTINE_DIRECTORY", "discard_state", "mark_disputed", "mark_quarantined", "read_quarantine"]

QUARANTINE_DIRECTORY: Final = "quarantine"

MARKER_PREFIX: Final = "differs-at-"
"""The marker's name ends with the index. The file is empty, so that it is atomic and fits on a full disk."""

DISPUTED_MARKER: Final = "disputed"


def mark_quarantined(state: Path, index: Index) -> None:
    """Durably record that the state in the directory *state* differs as of the entry *index*."""
    _mark(state, f"{MARKER_PREFIX}{index}")


def mark_disputed(state: Path) -> None:
    """Durably record that the state in the directory *state* has differed from another one, and may be correct."""
    _mark(state, DISPUTED_MARKER)


def _mark(state: Path, name: str) -> None:
    marker = state / name
    marker.touch()
    inherit_access(marker)
    sync_directory(state)


def read_quarantine(state: Path) -> Index | None:
    """Return the index that was passed to ``mark_quarantined``, or None."""
    numbers = [marker.name.removeprefix(MARKER_PREFIX) for marker in state.glob(f"{MARKER_PREFIX}*")]
    return max([Index(int(number)) for number in numbers if number.isdecimal()], default=None)


def discard_state(state: Path) -> None:
    """Delete a replaced *state*. If it is quarantined or disputed, keep it instead, in place of the last such state."""
    if read_quarantine(state) is None and not (state / DISPUTED_MARKER).exists():
        files.remove_tree(state)
    else:
        files.discard_tree(state.with_name(QUARANTINE_DIRECTORY))
        files.replace(state, state.with_name(QUARANTINE_DIRECTORY))
