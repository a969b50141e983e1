"""How long a broker holds a receipt, on a clock that the test advances."""

from __future__ import annotations

import pytest

from huton._server.redis.deliveries import Deliveries
from huton.core.kv.commands import decode_command
from huton.errors import NoLeader

RECEIPT = bytes(16)


class Broker:
    """The backend and the timers of ``Deliveries``."""

    def __init__(self):
        self.deliveries = Deliveries(self, self.call_later, lambda _: 0)
        self.has_quorum = True
        self.confirmed = []
        self._now, self._timers = 0, []

    def call_later(self, delay_ns, callback):
        self._timers.append((self._now + delay_ns, callback))

    def advance(self, seconds):
        until = self._now + seconds * 1e9
        while self._timers and (timer := min(self._timers, key=lambda each: each[0]))[0] <= until:
            self._timers.remove(timer)
            self._now = timer[0]
            timer[1]()
        self._now = until

    async def confirm_read(self):
        if not self.has_quorum:
            raise NoLeader("no quorum")

    async def submit(self, command):
        self.confirmed += decode_command(command()).delivered


@pytest.mark.parametrize("start", [0, 0.9, 1.1, 5])
def test_a_receipt_outlasts_a_stall_of_its_worker_and_is_confirmed_before_it_expires(start):
    broker = Broker()
    broker.deliveries.hold(b"\1" * 16)
    broker.advance(start)
    broker.deliveries.hold(RECEIPT)
    broker.advance(6)
    assert RECEIPT not in broker.confirmed
    broker.advance(1.1)
    assert broker.confirmed == [b"\1" * 16, RECEIPT]


@pytest.mark.parametrize("has_failed_a_write", [False, True])
def test_an_outage_after_a_stall_returns_the_job_if_a_write_fails(has_failed_a_write):
    broker = Broker()
    broker.deliveries.hold(RECEIPT)
    broker.advance(5)
    broker.has_quorum = False
    broker.advance(3)
    if has_failed_a_write:
        broker.deliveries.abandon_held()
    broker.has_quorum = True
    broker.advance(2)
    assert broker.confirmed == ([] if has_failed_a_write else [RECEIPT])
