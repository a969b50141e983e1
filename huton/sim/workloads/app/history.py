"""The state of the reference model at each revision, and the writes that clients have submitted."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import NamedTuple

import attrs

from huton.errors import CommandFailed, LockLost
from huton.sim.workloads.app.model import StoreModel


class Point(NamedTuple):
    """Identifies the state that a call saw. *now* is the time from which it measured remaining TTLs."""

    revision: int
    time: int
    now: int


class Applied(NamedTuple):
    """The facts about an applied command that the model takes from the real state machine.

    Attributes:
        version: the cluster's data version.
        unmet: for a transaction, the position of the first condition that did not hold.
    """

    version: int
    unmet: int | None


@attrs.frozen
class Failed:
    """The outcome of a call that raised an error with this *code*."""

    code: str


def outcome_of(function: Callable[[], object]) -> object:
    """Return the result of *function*, or ``Failed`` for an error that the state of the data has caused."""
    try:
        return function()
    except CommandFailed as error:
        return Failed(error.code)
    except LockLost:
        return Failed("lock-lost")


@attrs.define
class Write:
    """A write that a client has submitted.

    Attributes:
        effect: applies the write to the model, and returns what the client must receive.
        point: where the write was applied, or None if it has not been applied.
        expected: the outcome of ``effect``.
    """

    effect: Callable[[StoreModel, Applied], object]
    point: Point | None = None
    expected: object = None


@attrs.define
class AppHistory:
    """What the app clients and their check share.

    Attributes:
        states: the model's initial state, and its state after each command that changed it.
        pending: the writes that may still be applied, by command. Clients never have two equal commands pending.
        submitted: whether the model follows each command that the clients have submitted. Commands may repeat.
        acknowledged: the highest revision of a write whose result has reached its client.
    """

    states: list[StoreModel] = attrs.Factory(lambda: [StoreModel()])
    pending: dict[bytes, Write] = attrs.Factory(dict)
    submitted: dict[bytes, bool] = attrs.Factory(dict)
    acknowledged: int = 0

    def position(self, revision: int) -> int:
        """Return the position in ``states`` of the state at *revision*."""
        return bisect_right(self.states, revision, key=lambda state: state.revision) - 1

    def at(self, point: Point) -> StoreModel:
        """Return a copy of the state at *point*."""
        return self.states[self.position(point.revision)].copy(*point)
