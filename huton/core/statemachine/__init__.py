"""Protocols for replicated state machines. Start with ``protocols``; docs/guide/raft.md has an example."""

from huton.core.statemachine.context import (
    CHANGE_OVERHEAD_BYTES,
    COMMAND_CHANGES_BYTES_MAX,
    ENTRY_FULL,
    OMITTED,
    ApplyContext,
    ChangeBuffer,
    ChangeRecord,
)
from huton.core.statemachine.protocols import (
    FIRST_KEY,
    RESERVED_PREFIX,
    STATE_KEY_BYTES_MAX,
    BatchApply,
    Maintenance,
    StateMachine,
    StateReader,
    StateWriter,
)

__all__ = [
    "CHANGE_OVERHEAD_BYTES",
    "COMMAND_CHANGES_BYTES_MAX",
    "ENTRY_FULL",
    "FIRST_KEY",
    "OMITTED",
    "RESERVED_PREFIX",
    "STATE_KEY_BYTES_MAX",
    "ApplyContext",
    "BatchApply",
    "ChangeBuffer",
    "ChangeRecord",
    "Maintenance",
    "StateMachine",
    "StateReader",
    "StateWriter",
]
