"""Record the tries of each transaction, and which calls belong to them.

All runtimes, and all ways to reach a transaction's data, end in one ``TransactionBuffer``. So its methods are wrapped,
like the public ones in ``call_recorder``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final
from weakref import WeakKeyDictionary

from huton._api.retries import RetryPolicy
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton.core.kv.queries import ReadPoint
from huton.errors import Conflict, OutcomeUnknown, RequestError
from huton.testing.calls import TransactionTry, current_call
from huton.testing.runtime.cooperative_thread import current

_tries: Final[WeakKeyDictionary[TransactionBuffer, TransactionTry]] = WeakKeyDictionary()


def transaction_replacements() -> Iterator[tuple[object, str, object]]:
    """Yield (class, attribute, new value) for each method to patch."""
    yield TransactionBuffer, "_open", _open
    yield TransactionBuffer, "check_open", _check_open
    yield TransactionBuffer, "close", _close
    yield TransactionBuffer, "_count_writes", _count_writes
    yield TransactionBuffer, "_submit", _submit
    yield RetryPolicy, "wait_before_retry", _wait_before_retry


_BUFFER: Final = dict(vars(TransactionBuffer))
_POLICY: Final = dict(vars(RetryPolicy))
"""The original methods."""


def _open(buffer: TransactionBuffer, read_point: ReadPoint) -> None:
    _BUFFER["_open"](buffer, read_point)
    if (call := current_call.get()) is not None and call.outcome is None:
        _tries[buffer] = TransactionTry()
        call.tries.append(_tries[buffer])


def _check_open(buffer: TransactionBuffer, block_number: int | None = None) -> None:
    _BUFFER["check_open"](buffer, block_number)
    _join(buffer)


def _close(buffer: TransactionBuffer) -> None:
    _join(buffer)
    _BUFFER["close"](buffer)


def _count_writes(buffer: TransactionBuffer, count: int) -> None:
    _join(buffer, writes=True)
    _BUFFER["_count_writes"](buffer, count)


def _join(buffer: TransactionBuffer, *, writes: bool = False) -> None:
    """Record that the current call belongs to the try of *buffer*, unless it has begun that try."""
    attempt, call = _tries.get(buffer), current_call.get()
    if attempt is not None and call is not None and call.outcome is None and attempt not in call.tries:
        attempt.calls[call] = writes or attempt.calls.get(call, False)


async def _submit(buffer: TransactionBuffer) -> None:
    attempt = _tries.get(buffer) or TransactionTry()
    attempt.may_commit = True
    try:
        await _BUFFER["_submit"](buffer)
    except RequestError as error:
        attempt.may_commit = isinstance(error, OutcomeUnknown)
        raise


async def _wait_before_retry(policy: RetryPolicy, conflict: Conflict) -> None:
    call, thread = current_call.get(), current.thread
    if call is not None and call.tries and thread is not None and not thread.terminating:
        call.tries[-1].conflict = thread.now, str(conflict)
    await _POLICY["wait_before_retry"](policy, conflict)
