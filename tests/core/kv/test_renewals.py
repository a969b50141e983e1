"""Predicted results of renewals equal those of the state machine."""

from __future__ import annotations

import pytest

from huton._runtime.backend.leases.job_ledger import Isolation, Ledger
from huton.core.kv.commands import Command, Set, TransactionCommand, encode_command
from huton.core.kv.coordination.locks import (
    Acquire,
    AcquireAttempt,
    ForceRelease,
    Release,
    ReleasePart,
    Renew,
    Withdraw,
)
from huton.core.kv.coordination.semaphores import AcquirePermit, ForceReleasePermit, ReleasePermit, RenewPermit
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.queues.commands import DeleteJobs, JobSettings, PurgeQueue, PutJobs, SettleJobs, Settlement, TakeJobs
from huton.core.kv.renewals import RenewalForecast
from huton.core.kv.results import decode_result
from huton.core.kv.scratch import ScratchState
from huton.core.statemachine import ApplyContext
from tests.core.storage.dict_state import DictState

S = 10**9
LOCK, PERMIT, JOB = Renew(b"l", b"t", 1), RenewPermit(b"s", b"t", 1), SettleJobs(b"q", (Settlement(1, 1, "renew"),))
ACK = (Settlement(1, 1),)


def apply(state: ScratchState, command: Command, now: int) -> bytes:
    return KeyValueMachine().apply(ApplyContext(1, now, 1, 10), encode_command(command), state)


def leased_for_ten_seconds() -> ScratchState:
    state = ScratchState(DictState())
    apply(state, AcquireAttempt(b"l", b"t", 10 * S, "n", "", attempt=b"a"), 0)
    apply(state, AcquirePermit(b"s", b"t", 10 * S, "n", "", permits=1), 0)
    apply(state, PutJobs(b"q", (b"v",), JobSettings(10 * S)), 0)
    apply(state, TakeJobs(b"q"), 0)
    return state


@pytest.mark.parametrize("renewal", [LOCK, PERMIT, JOB])
def test_renewals_are_predicted_until_one_is_late(renewal: Command) -> None:
    forecast, state = RenewalForecast(leased_for_ten_seconds()), leased_for_ten_seconds()
    others = [Set(b"b", b"k", b""), Acquire(b"l", b"other", S, "n", "", True), Release(b"l", b"other"), TakeJobs(b"q")]
    for now, other in zip(range(9 * S, 37 * S, 9 * S), others, strict=True):
        apply(state, other, now)
        assert forecast.predict(encode_command(other), now, will_run=True) is None
        assert forecast.predict(encode_command(renewal), now, will_run=True) == apply(state, renewal, now)

    assert forecast.predict(encode_command(renewal), 45 * S, will_run=False) is None
    assert forecast.predict(encode_command(renewal), 46 * S, will_run=True) is None


@pytest.mark.parametrize(
    ("renewal", "repeated"),
    [
        (LOCK, AcquireAttempt(b"l", b"t", 10 * S, "other", "", attempt=b"b")),
        (PERMIT, AcquirePermit(b"s", b"t", 10 * S, "other", "", permits=1)),
    ],
)
def test_renewals_are_predicted_after_a_late_copy_of_the_holders_request(renewal: Command, repeated: Command) -> None:
    forecast, state = RenewalForecast(leased_for_ten_seconds()), leased_for_ten_seconds()
    for command in (repeated, Withdraw(b"l", b"b")):
        apply(state, command, S)
        forecast.predict(encode_command(command), S, will_run=True)

    assert forecast.predict(encode_command(renewal), 3 * S, will_run=True) == apply(state, renewal, 3 * S)


@pytest.mark.parametrize(
    ("renewal", "ending"),
    [
        (LOCK, Release(b"l", b"t")),
        (LOCK, TransactionCommand((), (ReleasePart(b"l", b"t"),))),
        (LOCK, Withdraw(b"l", b"a")),
        (LOCK, ForceRelease(b"l", 1)),
        (LOCK, Acquire(b"l", b"t", S, "n", "")),
        (PERMIT, ReleasePermit(b"s", b"t")),
        (PERMIT, ForceReleasePermit(b"s", 1)),
        (JOB, SettleJobs(b"q", ACK)),
        (JOB, TakeJobs(b"q", 1, ACK)),
        (JOB, TransactionCommand((), (), (SettleJobs(b"q", ACK),))),
        (JOB, DeleteJobs(b"q", (1,))),
        (JOB, PurgeQueue(b"q")),
    ],
)
def test_nothing_is_predicted_after_a_command_that_may_end_the_lease(renewal: Command, ending: Command) -> None:
    forecast = RenewalForecast(leased_for_ten_seconds())
    forecast.predict(encode_command(ending), S, will_run=False)

    assert forecast.predict(encode_command(renewal), 3 * S, will_run=True) is None


@pytest.mark.parametrize("is_finished", [False, True])
def test_worker_keeps_its_lease_while_its_take_is_delayed(is_finished: bool) -> None:
    """This includes a job whose acknowledgement waits for that take."""
    now, leases, state = 0, [], ScratchState(DictState())
    ledger = Ledger(b"q", lambda: now, lambda: None, Isolation())
    receiver = type("Receiver", (), {"deliver": leases.append})()
    apply(state, PutJobs(b"q", (b"v", b"w")), 0)
    ledger.add_receiver(receiver)
    ledger.give_turn()
    take = ledger.next_batch()
    ledger.on_reply(take, decode_result(apply(state, take.command, 0)))
    ledger.add_receiver(receiver)
    assert ledger.next_batch() is not None
    if is_finished:
        leases[0].end(ACK[0])

    forecast = RenewalForecast(state)
    while (now := ledger.deadline) < 100 * S:
        ledger.on_timer()
        for batch in ledger.overdue_renewals():
            ledger.on_renewed(batch, decode_result(forecast.predict(encode_command(batch.command), now, will_run=True)))

    assert now < leases[0].expires_at
    assert not leases[0].is_done
