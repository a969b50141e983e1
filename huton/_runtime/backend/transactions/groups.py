"""Merge the small transactions that a process commits at about the same time into one command.

Each *proposal* brings its own conditions, so the command has the effect of the proposals in a row. One whose condition
does not hold is removed, and the others are sent again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import Final

import attrs
import trio

from huton._runtime.backend.fencing import JobToken
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.job_ledger import Lease, Reservation
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.submit import submit_transaction
from huton._runtime.eventloop.thread_guard import Closed
from huton.core.kv.commands import Delete, SetMany, SetWithOptions, TransactionCommand
from huton.core.kv.conditions import Condition
from huton.core.kv.queues.commands import ChangeLimits, PutJobs, SettleJobs, Settlement
from huton.core.kv.queues.fields import JobSettings
from huton.core.kv.queues.limit_changes import LimitChange
from huton.errors import (
    CommandFailed,
    InvalidRequest,
    NotUpgraded,
    OutcomeUnknown,
    PermissionDenied,
    RequestError,
    StorageFull,
)

PROPOSALS_MAX: Final = 64
"""The most proposals in one command. A full group is sent at once."""

GATHER_S: Final = 0.002
"""How long a group waits for each further proposal, until it is as large as the last one. Those callers come back."""

DELAY_MAX_S: Final = 0.05
"""The longest wait of a group, also for the reply to the previous one. In an outage, their timeouts do not add up."""

ROUNDS_MAX: Final = 4
"""After this many commands with an unmet condition, the rest of a group is refused too."""

REFUSALS: Final = (CommandFailed, InvalidRequest, NotUpgraded, PermissionDenied, StorageFull)
"""These errors mean that nothing was written, and may concern only one proposal."""

CLOSED_MESSAGE: Final = "the node was closed; the write may have happened"

type JobOptions = tuple[bytes, JobSettings, int, int]
"""The queue, the settings, the delay and the priority of a ``PutJobs``."""


@attrs.define(eq=False)
class Proposal:
    """A validated transaction on *bucket*.

    Attributes:
        token: the lease among *conditions*, if any.
        ending: also end that job in this way, provided that this process holds it. Its slot then takes the next job
            at the same time, so it must have little else to do.
        reads: the keys that *conditions* concern, with their values.
        scanned: the prefix that they concern, if any. Its only slash is its last byte.
        writes: the new value of each key with its TTL in nanoseconds, or None to delete it.
        wake: called in the node's event loop once there is an outcome.
        is_withdrawn: set by a caller that has stopped waiting. If that is early enough, nothing is sent.
        is_committed, error: the outcome. With neither, nothing was written, and only a transaction can tell why.
    """

    bucket: bytes
    token: JobToken | None
    ending: Settlement | None = None
    conditions: list[Condition] = attrs.Factory(list)
    reads: dict[bytes, bytes | None] = attrs.Factory(dict)
    scanned: bytes | None = None
    writes: dict[bytes, tuple[bytes, int | None] | None] = attrs.Factory(dict)
    jobs: list[tuple[JobOptions, bytes]] = attrs.Factory(list)
    limit_changes: list[tuple[bytes, LimitChange]] = attrs.Factory(list)
    wake: Callable[[], object] = tuple  # Unlike a lambda, this can be pickled.
    is_withdrawn: bool = False
    is_committed: bool = False
    error: Exception | None = None


def propose(backend: NodeBackend, proposal: Proposal, call_soon: Callable[[Callable[[], None]], object]) -> None:
    """Start to commit *proposal*. Any thread may call this. *call_soon* runs a function in the node's event loop."""
    # A node exempts a command with a lease from its limit on new jobs, so the two kinds never share one.
    lanes, key = backend.held_leases.lanes, (proposal.bucket, proposal.token is not None)
    lane = lanes.get(key) or lanes.setdefault(key, _Lane(backend))
    assert isinstance(lane, _Lane)
    lane.waiting.append(proposal)
    if lane.gathering is None or lane.is_ready:  # Otherwise the gathering task finds it, which saves a wakeup.
        call_soon(lane.advance)


async def propose_and_wait(backend: NodeBackend, proposal: Proposal) -> None:
    """Like ``propose`` in the node's event loop, but return once *proposal* has an outcome."""
    backend.guard.check_task()
    ended = trio.Event()
    proposal.wake = ended.set
    propose(backend, proposal, lambda advance: advance())
    await ended.wait()


class _Lane:
    """Forms the groups of one kind of proposal. A task gathers a group, and then commits it.

    Attributes:
        waiting: the proposals that are in no group yet. Each has a blocked caller, which bounds their number.
        gathering: the scope in which a task waits for more of them, if one does. It takes them after resetting this.
    """

    def __init__(self, backend: NodeBackend) -> None:
        self.waiting: Final = deque[Proposal]()
        self.gathering: trio.CancelScope | None = None
        self._backend: Final = backend
        self._in_flight = 0
        self._answered: Final = trio.lowlevel.ParkingLot()
        self._expected = 0
        self._last_jobs: set[int] = set()

    @property
    def is_ready(self) -> bool:
        """Whether the next group needs no more proposals."""
        return len(self.waiting) >= (PROPOSALS_MAX if self._in_flight else self._expected)

    def advance(self) -> None:
        """Start or end the gathering, if it is time to."""
        if self.gathering is not None:
            if self.is_ready:
                self.gathering.cancel()
        elif self.waiting:
            with suppress(Closed):
                if self._backend.guard.is_open:
                    self._backend.start_soon(self._run, scope := trio.CancelScope())
                    self.gathering = scope
                    return
            while self.waiting:
                self.waiting.popleft().wake()

    async def _run(self, scope: trio.CancelScope) -> None:
        # The callers of a group are likely to come back, and then need not wake the event loop.
        while await self._serve_group(scope) > 1 and self.gathering is None:
            scope = self.gathering = trio.CancelScope()

    async def _serve_group(self, scope: trio.CancelScope) -> int:
        """Gather a group, commit it, and return its size."""
        group: list[Proposal] = []
        try:
            try:
                if not self.is_ready:
                    await self._gather(scope)
            finally:
                self.gathering = None
                group = self._align([self.waiting.popleft() for _ in range(min(len(self.waiting), PROPOSALS_MAX))])
                self.advance()
            if not group:
                return 0
            self._in_flight += 1
            try:
                await self._commit(_independent([each for each in group if not each.is_withdrawn]))
            finally:
                self._in_flight -= 1
                self._expected = min(len(group) + len(self.waiting), PROPOSALS_MAX)
                self._answered.unpark_all()
        finally:
            for each in group:
                each.wake()
        return len(group)

    def _align(self, group: list[Proposal]) -> list[Proposal]:
        """Return the part of *group* to send now, and put the rest back for the next group.

        With a backlog of short jobs, each slot alternates between starting a job and ending it. If the slots are out of
        step, every command needs a take. The endings then skip one group, after which only every other command does.
        """
        last_jobs, consumers = self._last_jobs, self._backend.held_leases.consumers
        starts, endings = [], []
        for each in group:
            if (token := each.token) is None or (each.ending is None) == (token.id in last_jobs):
                break
            if each.ending is None:
                starts.append(each)
            elif token.name in consumers and consumers[token.name].ledger.has_turn:
                endings.append(each)
        if starts and len(starts) + len(endings) == len(group):
            self.waiting.extendleft(reversed(endings))
            group = starts
        self._last_jobs = {each.token.id for each in group if each.token is not None}
        return group

    async def _gather(self, scope: trio.CancelScope) -> None:
        scope.relative_deadline = DELAY_MAX_S
        with scope:
            while self._in_flight:
                await self._answered.park()
            count = -1
            while not self.is_ready and count < len(self.waiting):
                count = len(self.waiting)
                await trio.sleep(GATHER_S)

    async def _commit(self, proposals: list[Proposal]) -> None:
        leases = {each: lease for each in proposals if (lease := self._begin_finish(each)) is not None}
        takes_jobs = any(lease.reservation for lease in leases.values())
        connection = self._backend.connection if isinstance(self._backend, RpcBackend) else None
        try:
            if takes_jobs:
                if connection is not None:
                    connection.client.hold_sends()
                await trio.lowlevel.checkpoint()  # The take then leaves together with the command.
            for _ in range(ROUNDS_MAX):
                if not proposals:
                    break
                if (unmet := (await submit_transaction(self._backend, _merge(proposals, leases))).unmet) is None:
                    for each in proposals:
                        each.is_committed = True
                    break
                proposals.remove([each for each in proposals for _ in each.conditions][unmet])
            if takes_jobs and connection is not None and connection.mapped_reader is not None:
                connection.mapped_reader.prefetch()  # Otherwise the threads would compete for it with their next jobs.
        except REFUSALS:
            pass
        except BaseException as error:
            for each in proposals:
                each.error = error if isinstance(error, Exception) else OutcomeUnknown(CLOSED_MESSAGE)
                if each in leases:
                    leases[each].in_doubt |= isinstance(error, OutcomeUnknown) or not isinstance(error, RequestError)
            if not isinstance(error, Exception):
                raise
        finally:
            for each, lease in leases.items():
                lease.end_commit(committed=each.is_committed, ending=each.ending)
                if not each.is_committed and lease.reservation is not None:
                    lease.reservation.cancel()

    def _begin_finish(self, proposal: Proposal) -> Lease | None:
        """Return the lease that *proposal* ends, if any. The caller must call its ``end_commit``."""
        token = None if proposal.ending is None else proposal.token
        if token is None or (consumer := self._backend.held_leases.consumers.get(token.name)) is None:
            return None
        if (lease := consumer.ledger.by_token.get((token.id, token.fence))) is not None:
            try:
                lease.begin_commit()
            except RequestError:
                return None  # The cluster decides whether the lease has expired.
            # A waiting suspect may need an idle worker.
            if lease.is_running and lease.ledger.has_turn and not lease.ledger.waiting and lease.reservation is None:
                lease.reservation = Reservation(lease)
        return lease


def _independent(proposals: list[Proposal]) -> list[Proposal]:
    """Omit each proposal that depends on an earlier one's writes, because a command checks all conditions first."""
    if len(proposals) == 1:
        return proposals
    accepted: list[Proposal] = []
    written: set[bytes] = set()
    has_scans = any(map(attrgetter("scanned"), proposals))
    for each in proposals:
        if written.isdisjoint(each.reads) and written.isdisjoint(each.writes) and each.scanned not in written:
            written.update(each.writes, [key[: key.find(b"/") + 1] for key in each.writes] if has_scans else ())
            accepted.append(each)
    return accepted


def _merge(proposals: list[Proposal], leases: dict[Proposal, Lease]) -> TransactionCommand:
    bucket = proposals[0].bucket
    conditions: list[Condition] = []
    endings: dict[bytes, list[Settlement]] = {}
    deleted: list[bytes] = []
    items: dict[int | None, list[tuple[bytes, bytes]]] = {}
    jobs: dict[JobOptions, list[bytes]] = {}
    limit_changes: dict[bytes, list[LimitChange]] = {}
    for each in proposals:
        conditions += each.conditions
        if each.ending is not None and each in leases:
            endings.setdefault(leases[each].ledger.name, []).append(each.ending)
        for key, write in each.writes.items():
            if write is None:
                deleted.append(key)
            else:
                items.setdefault(write[1], []).append((key, write[0]))
        for options, value in each.jobs:
            jobs.setdefault(options, []).append(value)
        for name, change in each.limit_changes:
            limit_changes.setdefault(name, []).append(change)
    operations = (
        *[SettleJobs(name, tuple(settlements)) for name, settlements in endings.items()],
        *([Delete(bucket, tuple(deleted))] if deleted else ()),
        *([SetMany(bucket, tuple(items.pop(None)))] if None in items else ()),
        *[SetWithOptions(bucket, tuple(pairs), ttl) for ttl, pairs in items.items()],
        *[PutJobs(options[0], tuple(values), *options[1:]) for options, values in jobs.items()],
        *[ChangeLimits(name, tuple(changes)) for name, changes in limit_changes.items()],
    )
    return TransactionCommand(tuple(conditions), operations)
