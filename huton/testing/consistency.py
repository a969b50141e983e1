"""Linearizability and serializability checks for recorded histories of any store, simulated or real."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from huton._util.public import public
from huton.sim.consistency import linearizability, serializability
from huton.sim.consistency.history import Operation
from huton.sim.consistency.serializability import ObservedTransaction as SeenTransaction

__all__ = ["Inconsistent", "Operation", "SeenTransaction", "Undecided", "check_linearizable", "check_serializable"]


@public("huton.testing")
class Inconsistent(AssertionError):
    """No valid order of the operations explains the history. The message shows the longest partial order found."""


@public("huton.testing")
class Undecided(AssertionError):
    """The checker ran out of time. Write each value only once, or check a shorter history."""


def check_linearizable(history: Sequence[Operation], *, initial: Mapping[bytes, bytes] | None = None) -> None:
    """Check that *history* is linearizable: each operation appears to take effect between its call and return.

    Args:
        history: single-key operations, in any order.
        initial: the initial values. All other keys start out absent.

    Raises:
        Inconsistent: the history is not linearizable.
        Undecided: the checker ran out of time.
    """
    verdict = linearizability.check(history, initial=initial)
    if verdict.kind is linearizability.VerdictKind.ILLEGAL:
        raise Inconsistent(verdict.evidence)
    if verdict.kind is linearizability.VerdictKind.UNKNOWN:
        raise Undecided(verdict.evidence)


def check_serializable(transactions: Sequence[SeenTransaction]) -> None:
    """Check that *transactions* are strictly serializable, starting from an empty store.

    Each transaction must appear to take effect atomically between its start and its end. The check searches for a valid
    order, so it suits hundreds of transactions, not millions.

    Raises:
        Inconsistent: the transactions are not strictly serializable.
        Undecided: the checker gave up.
    """
    evidence, decided = serializability.check(transactions)
    if evidence is not None:
        raise Inconsistent(evidence)
    if not decided:
        raise Undecided(f"{len(transactions)} transactions are too many for the search: check fewer at a time")
