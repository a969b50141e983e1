"""Make a command depend on whether a key exists, for commands that have no such condition of their own."""

from __future__ import annotations

from huton._runtime.backend.fencing import FencingToken, fencing_condition, lock_lost_error
from huton._runtime.backend.submit import WriteBackend, submit_transaction
from huton.core.kv.commands import Increment, IncrementWithTtl, OnlyIf, TransactionCommand
from huton.core.kv.conditions import AtRevision
from huton.errors import CompareFailed, RemoteError


def check_presence(only_if: OnlyIf | None, *, exists: bool) -> None:
    """Raise ``CompareFailed`` if *only_if* is not met by a key that *exists* or does not."""
    if only_if is not None and exists != (only_if == "present"):
        raise CompareFailed("the key exists already" if exists else "the key does not exist")


async def submit_if[A](
    backend: WriteBackend,
    command: Increment | IncrementWithTtl,
    expected: type[A],
    only_if: OnlyIf,
    holding: FencingToken | None,
) -> A:
    """Like ``submit``, but execute *command* only if its key is "absent" or "present". This takes one log command.

    Raises:
        CompareFailed: the *only_if* condition is not met.
    """
    fences = [] if holding is None else [fencing_condition(holding)]
    presence = AtRevision(command.bucket, command.key, (0,), negate=only_if == "present")
    result = await submit_transaction(backend, TransactionCommand((*fences, presence), (command,)))
    if result.unmet is not None:
        if result.unmet < len(fences):
            raise lock_lost_error(fences[0])
        check_presence(only_if, exists=only_if == "absent")
    [outcome] = result.results
    if not isinstance(outcome, expected):
        raise RemoteError(f"unexpected result {type(outcome).__name__} for the command {type(command).__name__}")
    return outcome
