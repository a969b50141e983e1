"""Type check that classes from ``huton.core.raft.fast_struct`` are frozen.

If ``mypy --strict`` allowed these assignments, it would report the ignore comments as unused.
"""

from __future__ import annotations

from huton.core.raft.events import Persisted
from huton.core.raft.messages import AppendEntries


def change(event: Persisted, message: AppendEntries) -> None:
    event.seq = 1  # type: ignore[misc]
    message.entries = ()  # type: ignore[misc]
