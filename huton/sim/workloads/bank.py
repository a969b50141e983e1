"""The bank workload: clients use the production transaction code to move money between accounts in two buckets.

A key with a TTL can put an account on hold. While that key exists, transfers from the account move no money. An audit
transaction scans all accounts and writes their total, and every transfer reads that total. Transactions therefore
conflict through single keys, scanned ranges and key expiry.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from huton._runtime.backend.interface import TransactionBackend
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.kv.machine import KeyValue
from huton.errors import Conflict, NotUpgraded, OutcomeUnknown, RequestError
from huton.sim.consistency.serializability import BucketKey, ObservedTransaction
from huton.sim.options import MS
from huton.sim.process_backend import ProcessBackend, ProcessDied, SimWriteBackend
from huton.sim.rng import UINT32_RANGE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


BANKS: Final = (b"east", b"west")
HOLDS_BUCKET: Final = b"holds"
LEDGER_BUCKET: Final = b"books"
ACCOUNTS: Final = (b"a", b"b", b"c")
SUM_KEY: Final = b"sum"
SINGLE_KEY_BUCKET: Final = b"seal"

PAUSE_NS: Final = 30 * MS
"""The maximum pause between two reads of a transaction, and between its last read and its commit."""


class BankClient:
    """A client that runs bank transactions, one at a time.

    Attributes:
        name: t1, t2, ...
        transactions: the transactions as the client observed them.
        reported_revisions: each committed command, with the revision reported to the client.
        open: the number of transactions in progress.
    """

    def __init__(
        self,
        world: BaseWorld,
        number: int,
        connect: Callable[[int, SimMember], tuple[SimWriteBackend, TransactionBackend]],
    ) -> None:
        self._world = world
        self._connect = connect
        self.name = f"t{number}"
        self._number = number
        self._count = 0
        self.transactions: list[ObservedTransaction] = []
        self.reported_revisions: list[tuple[bytes, int]] = []
        self.open = 0
        self._schedule_next()

    def _schedule_next(self) -> None:
        if self._world.script.is_scripted:
            return
        self._count += 1
        numbers = self._world.rng.numbers("trade", self.name, self._count)
        pause = self._world.options.workload.think_ns * numbers[0] // UINT32_RANGE
        self._world.call_later(pause + 1, lambda: self._start_next(numbers[1:]))

    def _start_next(self, numbers: Sequence[int]) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        names = world.serving_members()
        member = world.members[names[numbers[0] * len(names) // UINT32_RANGE]]
        if member.replica is None:
            self._schedule_next()
            return
        self._start_transaction(member, numbers)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*, as scripted in the run's schedule; see ``ScriptedClient.perform``."""
        self._count = number
        self._start_transaction(member, self._world.rng.numbers(draw_key, self.name, number)[1:])

    def _start_transaction(self, member: SimMember, numbers: Sequence[int]) -> None:
        self._world.script.record_call(self.name, "trade", self._count, member)
        self.open += 1
        process, backend = self._connect(self._number, member)
        start_coroutine(self._run_transaction(process, backend, numbers[1:]), lambda _: self._on_done())

    def _on_done(self) -> None:
        self.open -= 1
        self._schedule_next()

    async def _run_transaction(
        self, process: SimWriteBackend, backend: TransactionBackend, numbers: Sequence[int]
    ) -> None:
        """Run one transaction, and record its outcome."""
        world, call, buffer = self._world, self._world.now, TransactionBuffer(backend, None)
        unique = b"%s.%d" % (self.name.encode(), self._count)
        pause_ns = PAUSE_NS * numbers[9] // UINT32_RANGE
        transaction = _BankTransaction(
            buffer,
            unique,
            lambda: CallbackFuture[None](lambda resume: world.call_later(pause_ns, lambda: resume(None))),
        )
        committing = False
        try:
            await buffer.begin()
            await transaction.run_random_operation(numbers)
            await transaction.pause()
            committing = True
            await buffer.commit()
        except NotUpgraded:
            return
        except Conflict:
            # Record the reads only after a conflict at commit. If a read raised Conflict, they may be inconsistent.
            if committing:
                self._record(transaction, call, world.now, committed=False)
        except (ProcessDied, OutcomeUnknown) as error:
            if committing:
                self._record(transaction, call, None)
            if isinstance(error, OutcomeUnknown) and isinstance(process, ProcessBackend):
                world.report_unserved(self.name, call, type(error).__name__, is_write=True)
        except RequestError as error:
            # Do not report the errors of remote clients, which may stay connected to a faulty member until a call times
            # out.
            if isinstance(process, ProcessBackend):
                world.report_unserved(self.name, call, type(error).__name__, is_write=committing)
        else:
            if buffer.revision is not None:
                self.reported_revisions.append((process.command, buffer.revision))
            self._record(transaction, call, world.now)

    def _record(
        self, transaction: _BankTransaction, call: int, returned: int | None, *, committed: bool = True
    ) -> None:
        writes = transaction.writes if committed else {}
        expiring = frozenset(bucket_key for bucket_key in writes if bucket_key[0] == HOLDS_BUCKET)
        self.transactions.append(ObservedTransaction(self.name, call, returned, transaction.reads, writes, expiring))


class _BankTransaction:
    """Runs one transaction's operations, and records its reads and writes.

    Attributes:
        pause: waits for a short time.
        reads, writes: see ``ObservedTransaction``.
    """

    def __init__(self, buffer: TransactionBuffer, unique: bytes, pause: Callable[[], Awaitable[None]]) -> None:
        self.pause = pause
        self._buffer = buffer
        self._unique = unique
        self.reads: dict[BucketKey, bytes | None] = {}
        self.writes: dict[BucketKey, bytes | None] = {}

    async def run_random_operation(self, numbers: Sequence[int]) -> None:
        """Run one of the bank's operations, chosen by the random *numbers*.

        The operation scans accounts, writes the total of all accounts (an audit), replaces a key, or transfers money.
        """
        operation, which, amount, hold, *more = numbers
        match operation % 7:
            case 0:
                self._scan(BANKS[which % 2], limit=which % 3 + 1, reverse=amount % 2 == 0)
                await self.pause()
                self._scan(BANKS[1 - which % 2], limit=None, reverse=False)
            case 1:
                total = sum([_balance(entry.value) for bank in BANKS for entry in self._scan(bank)])
                self._set((LEDGER_BUCKET, SUM_KEY), total)
            case 2:
                # This bucket holds at most one key. Replace it with another.
                for entry in self._scan(SINGLE_KEY_BUCKET):
                    self._set((SINGLE_KEY_BUCKET, entry.key), None)
                self._set((SINGLE_KEY_BUCKET, ACCOUNTS[which % 3]), amount)
            case _:
                source = BANKS[which % 2], ACCOUNTS[more[0] % 3]
                target = BANKS[which // 2 % 2], ACCOUNTS[more[1] % 3]
                if source != target:
                    self._transfer(source, target, amount % 5 + 1, None if hold % 3 else hold % 300 * MS + 1)

    def _transfer(self, source: BucketKey, target: BucketKey, amount: int, hold_ns: int | None) -> None:
        self._get((LEDGER_BUCKET, SUM_KEY))
        held = (HOLDS_BUCKET, b"-".join(source))
        if self._get(held) is not None:
            self._set((LEDGER_BUCKET, SUM_KEY), 0)
            return
        for bucket_key, delta in ((source, -amount), (target, amount)):
            found = self._get(bucket_key)
            balance = delta + (0 if found is None else _balance(found))
            # Delete an empty account, so that scans also see gaps.
            self._set(bucket_key, balance or None)
        # This write makes every transaction's command unique.
        self._set((LEDGER_BUCKET, self._unique.partition(b".")[0]), amount)
        if hold_ns is not None:
            self._set(held, amount, hold_ns)

    def _get(self, bucket_key: BucketKey) -> bytes | None:
        (entry,) = self._buffer.run(self._buffer.get(bucket_key[0], (bucket_key[1],)))
        value = self.reads[bucket_key] = None if entry is None else entry.value
        return value

    def _scan(self, bank: bytes, limit: int | None = None, *, reverse: bool = False) -> list[KeyValue]:
        found = self._buffer.run(self._buffer.scan(bank, b"", start=None, stop=None, limit=limit, reverse=reverse))
        values = {entry.key: entry.value for entry in found}
        for key in sorted(ACCOUNTS, reverse=reverse):
            self.reads[bank, key] = values.get(key)
            if len(found) == limit and key == found[-1].key:
                break
        return found

    def _set(self, bucket_key: BucketKey, number: int | None, ttl_ns: int | None = None) -> None:
        if number is None:
            self.writes[bucket_key] = None
            self._buffer.delete(*bucket_key)
            return
        value = self.writes[bucket_key] = b"%d %s" % (number, self._unique)
        self._buffer.set(*bucket_key, value, ttl_ns, keep_ttl=False)


def _balance(value: bytes) -> int:
    return int(value.partition(b" ")[0])


def local_backend(world: BaseWorld, number: int, member: SimMember) -> tuple[SimWriteBackend, TransactionBackend]:
    """Return (process, transaction backend) for a simulated client that runs inside the process of *member*."""
    process = ProcessBackend(world, member, f"t{number}")
    return process, ReplicaBackend(process)
