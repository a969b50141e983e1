"""Track popped elements until their reply is sent, and put back the elements that do not reach their client.

A blocking pop also has a receipt (``huton.core.kv.receipts``), so that its elements return even if this node fails. The
node confirms the receipt as soon as it has sent the reply. A broker gives every pop a receipt, and holds it for most of
its TTL, because Celery records a popped job with a further write, and drops the job if that write fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import attrs
import msgspec

from huton._runtime.backend.submit import ReadWriteBackend
from huton._runtime.eventloop.coroutines import CallbackFuture, call_when_done
from huton.core.kv import receipts
from huton.core.kv.commands import Command, encode_command
from huton.core.kv.limits import V9_KEYS_MAX
from huton.core.kv.receipts import PopWithReceipt, SettleReceipts
from huton.core.kv.redis.calls import Call
from huton.core.kv.values.pops import Popped, PutBack, find_popped
from huton.core.replica.write_types import RetriedCommand
from huton.errors import NoLeader, Overloaded, RequestError, StorageFull

CONFIRM_DELAY_NS: Final = 20_000_000
"""How long confirmations are collected, so that one write confirms many pops and does not delay a worker's next one."""

HOLD_TENTHS: Final = 6
"""A receipt is held for 6 to 7 tenths of its TTL (6 to 7 s), unless its connection pops again earlier.

The rest of the TTL lets the confirmation outlast a leader failover.
"""

SLOW_TENTHS: Final = 2
"""A pop, or the sending of its reply, is slow after this many tenths of a receipt's TTL (2 s).

If both take nearly that long, the confirmation still has over half of the TTL.
"""

RETRY_NS: Final = 250_000_000
"""The delay before a write that the cluster has refused for now is submitted again."""

CallLater = Callable[[int, Callable[[], object]], Callable[[], object]]
"""A function that calls a callback after a delay in nanoseconds. It returns a function that cancels the call."""


def slow_after_ns() -> int:
    """Return ``SLOW_TENTHS`` as a duration."""
    return SLOW_TENTHS * receipts.RECEIPT_TTL_NS // 10


@attrs.frozen
class Delivery:
    """The elements that one command has popped from *bucket*, and the id of their receipt if they have one."""

    bucket: bytes
    popped: Popped
    receipt: bytes | None

    @staticmethod
    def of(call: Call, reply: Any) -> Delivery | None:
        """Return what *call* has popped, given its decoded *reply*. Return None if it popped nothing."""
        popped = find_popped(call.words, reply)
        receipt = call.receipt if isinstance(call, PopWithReceipt) else None
        return None if popped is None else Delivery(call.bucket, popped, receipt)


class Deliveries:
    """Settles the pops of one server's clients in the background. A pop is settled even if its connection has ended.

    Attributes:
        abandoned_count: the number of receipts that ``abandon`` has left to expire.
    """

    def __init__(self, backend: ReadWriteBackend, call_later: CallLater, random_bits: Callable[[int], int]) -> None:
        self._backend = backend
        self._call_later = call_later
        self._random_bits = random_bits
        # A receipt id is 8 random bytes that identify this server, and then a counter.
        self._last_receipt = 0
        self._held: dict[bytes, None] = {}
        self._newly_held: list[bytes] = []  # These share the next timer.
        self._unconfirmed: list[bytes] = []
        self._running_writes = 0
        self.abandoned_count = 0

    @property
    def is_settling(self) -> bool:
        """Whether a confirmation or a put-back has yet to be written. Receipts that are held do not count."""
        return bool(self._unconfirmed or self._running_writes)

    def add_receipt(self, call: Call) -> PopWithReceipt:
        """Return the command that runs the pop *call* with a new receipt."""
        self._last_receipt = (self._last_receipt or self._random_bits(64) << 64) + 1
        return PopWithReceipt(**msgspec.structs.asdict(call), receipt=self._last_receipt.to_bytes(16, "big"))

    def hold(self, receipt: bytes) -> None:
        """Record that the reply to the pop with *receipt* has been sent."""
        self._held[receipt] = None
        self._newly_held.append(receipt)
        if len(self._newly_held) == 1:
            call_when_done(self._confirm_after_hold(), _ignore)

    def confirm(self, sent: Iterable[bytes]) -> None:
        """Delete the receipts in *sent* that are still held, so that their elements never return."""
        for receipt in sent:
            if receipt in self._held:
                del self._held[receipt]
                self.delete_receipt(receipt)

    def delete_receipt(self, receipt: bytes) -> None:
        """Delete *receipt* with the next batch of confirmations."""
        self._unconfirmed.append(receipt)
        if len(self._unconfirmed) == 1:
            self._call_later(CONFIRM_DELAY_NS, self._send_confirmations)

    def abandon_held(self) -> None:
        """Let the held receipts expire, because a client has seen an outage and may have dropped its elements."""
        self.abandon(list(self._held))

    def abandon(self, sent: Iterable[bytes]) -> None:
        """Let the receipts in *sent* expire, unless they are confirmed."""
        for receipt in sent:
            if receipt in self._held:
                del self._held[receipt]
                self.abandoned_count += 1

    def put_back(self, delivery: Delivery) -> None:
        """Return the elements to their key, because the reply cannot be sent."""
        if delivery.receipt is not None:
            self._start_writes([SettleReceipts((), delivery.receipt)])
        else:
            self._start_writes([PutBack(delivery.bucket, part) for part in delivery.popped.split()])

    async def return_receipt(self, receipt: bytes) -> None:
        """Return the elements of *receipt* to their key, and wait until they are there."""
        await self._write(SettleReceipts((), receipt))

    async def _confirm_after_hold(self) -> None:
        tenth = receipts.RECEIPT_TTL_NS // 10
        await self._sleep(tenth)
        waiting, self._newly_held = self._newly_held, []
        await self._sleep(HOLD_TENTHS * tenth)
        while waiting := [receipt for receipt in waiting if receipt in self._held]:
            # Without a quorum, a client's write may still be pending, and fail later.
            with suppress(RequestError):
                await self._backend.confirm_read()
                self.confirm(waiting)
            await self._sleep(tenth)

    def _send_confirmations(self) -> None:
        batch, self._unconfirmed = tuple(self._unconfirmed), []
        self._start_writes([SettleReceipts(batch[at : at + V9_KEYS_MAX]) for at in range(0, len(batch), V9_KEYS_MAX)])

    def _start_writes(self, commands: list[Command]) -> None:
        async def write_all() -> None:
            self._running_writes += 1
            try:
                for command in commands:
                    await self._write(command)
            finally:
                self._running_writes -= 1

        call_when_done(write_all(), _ignore)

    async def _write(self, command: Command) -> None:
        """Execute *command* once, however long the cluster is unavailable."""
        while True:
            try:
                await self._backend.submit(RetriedCommand(encode_command(command)))
            except NoLeader, Overloaded, StorageFull:
                await self._sleep(RETRY_NS)
            else:
                return

    async def _sleep(self, delay_ns: int) -> None:
        await CallbackFuture[None](lambda resume: self._call_later(delay_ns, lambda: resume(None)))


def _ignore(_outcome: object) -> None:
    """Discard the outcome of a background write. It can fail only if the node is closing or has lost its session."""
