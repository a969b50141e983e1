"""The protocols that a replicated state machine implements, and those through which it accesses the state.

Nodes use ``KeyValueMachine``, but ``Replica`` accepts any implementation; docs/guide/raft.md shows a custom one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Protocol, runtime_checkable

from huton.core.statemachine.context import (
    ApplyContext,
)

STATE_KEY_BYTES_MAX: Final = 8192 + 100
"""The maximum length of a key in the state, in bytes: a bucket's longest key, after the prefix of any index."""


RESERVED_PREFIX: Final = b"\0"
"""The key prefix of huton's internal records, which sort before all others. State machines must not use it."""

FIRST_KEY: Final = b"\1"
"""The lowest key that a state machine may use."""


class StateReader(Protocol):
    """An ordered map of bytes to bytes. Keys are 1 to ``STATE_KEY_BYTES_MAX`` bytes and do not start with 0x00."""

    @property
    def cluster_time(self) -> int:
        """The cluster time (the replicated clock) in nanoseconds, as of the last applied log entry."""
        ...

    def get(self, key: bytes) -> bytes | None:
        """Return the value of *key*, or None if the key does not exist. An empty value is returned as ``b""``."""
        ...

    def get_cached(self, key: bytes) -> bytes | None:
        """Like ``get``, but cache the value in memory. Use it only for a few frequently read keys."""
        ...

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) with ``start <= key < stop`` in byte order; no *stop* means to the end."""
        ...


class StateWriter(StateReader, Protocol):
    """One command's writable view of the state, in which it can read its own writes.

    The changes become visible to other readers when the command succeeds, and are discarded if it raises.
    """

    def put(self, key: bytes, value: bytes) -> None:
        """Set *key* to *value*.

        Raises:
            ValueError: the key is empty, longer than ``STATE_KEY_BYTES_MAX``, or begins with ``RESERVED_PREFIX``.
        """
        ...

    def delete(self, key: bytes) -> None:
        """Remove *key*. A missing key is not an error.

        Raises:
            ValueError: as for ``put``.
        """
        ...


class StateMachine(Protocol):
    """A deterministic state machine: the same commands in the same order produce the same state and results.

    It must not use clocks, randomness, set iteration order or I/O.
    """

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        """Execute *command* and return the result for its caller.

        Raises:
            CommandFailed: the command changes nothing, and its caller gets this error. It still
                counts as applied on every replica.
        """
        ...


@runtime_checkable
class BatchApply(StateMachine, Protocol):
    """A state machine that can apply consecutive commands of certain kinds together, faster than one by one."""

    def apply_batch(
        self, context: ApplyContext, commands: list[bytes], state: StateWriter, changes_bytes_max: int
    ) -> list[bytes]:
        """Apply zero or more commands from the start of *commands*, as ``apply`` would, and return their results.

        The effects must be exactly those of ``apply``. Stop before any command that would fail or have a long result.
        If this method raises, all the commands are passed to ``apply`` instead.

        Args:
            context: the first command's context; each later command has the next revision.
            changes_bytes_max: stop after the command that makes ``context.changes`` exceed this size.
        """
        ...


@runtime_checkable
class Maintenance(StateMachine, Protocol):
    """A state machine that needs the leader to write periodic commands, for example to remove expired keys.

    A state machine only sees time advance when it applies a command.
    """

    def next_maintenance(self, state: StateReader) -> tuple[int, bytes] | None:
        """Return the next maintenance command as (due time, command), or None if no command is needed.

        The due time is in cluster time (the replicated clock). This method must be fast, because the leader calls it
        often, including after each maintenance command is applied.
        """
        ...
