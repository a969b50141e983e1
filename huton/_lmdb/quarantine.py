"""Mark a state directory whose contents differ from other members', and keep it once it has been replaced."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from huton._lmdb.permissions import inherit_access
from huton._util.system import files
from huton._util.system.fsync import sync_directory, sync_file
from huton.core.raft.types import Index, NodeId

QUARANTINE_DIRECTORY: Final = "quarantine"

MARKER_PREFIX: Final = "differs-at-"
"""The marker's name ends with the index. The file is empty, so that it is atomic and fits on a full disk."""

DISPUTED_MARKER: Final = "disputed"
"""Lists the rivals in JSON. Release 0.5.0, a full disk or a crash can leave the file without that list."""


def mark_quarantined(state: Path, index: Index) -> None:
    """Durably record that the state in the directory *state* differs as of the entry *index*."""
    _mark(state, f"{MARKER_PREFIX}{index}")


def save_dispute(state: Path, rivals: tuple[NodeId, ...]) -> None:
    """Durably record the *rivals* that dispute the state in the directory *state*. Without any, remove the record."""
    marker = state / DISPUTED_MARKER
    if not rivals:
        files.remove_file(marker)
        sync_directory(state)
    elif rivals != read_dispute(state):
        _mark(state, DISPUTED_MARKER)
        with suppress(OSError), marker.open("wb", buffering=0) as file:
            file.write(msgspec.json.encode(rivals))
            sync_file(file.fileno())


def read_dispute(state: Path) -> tuple[NodeId, ...] | None:
    """Return the rivals of ``save_dispute``, an empty tuple if they are unknown, or None if there is no dispute."""
    try:
        return msgspec.json.decode((state / DISPUTED_MARKER).read_bytes(), type=tuple[NodeId, ...])
    except FileNotFoundError:
        return None
    except OSError, ValueError, msgspec.DecodeError:
        return ()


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
