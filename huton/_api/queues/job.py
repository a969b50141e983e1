"""``Job``: one delivery of a job to a worker, and the ``with`` block that ends it."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Literal
from weakref import ref

import trio

from huton._api.arguments import Seconds
from huton._api.bypass import JOB_MESSAGE, refuse_bypass
from huton._api.codecs import Coder
from huton._api.interrupt_cleanup import current_guard, guard_exit
from huton._api.queues.arguments import check_reason, decode_name, delay_ns, describe_failure
from huton._api.queues.child_signals import current_lease
from huton._api.queues.failures import REFUSALS, failures_in, is_caused_by
from huton._runtime.backend.fencing import JobToken
from huton._runtime.backend.leases.job_ledger import Lease
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton._runtime.eventloop.interrupts import protected_methods
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton._util.public import public
from huton.core.kv.limits import describe_value
from huton.core.kv.queues.commands import Settlement
from huton.errors import InvalidRequest, OutcomeUnknown

Action = Literal["ack", "retry", "fail", "release"]

IN_DOUBT_REASON: Final = "the transaction that finishes the job had an unknown outcome"

_UNDECODED: Final[Any] = object()


@public("huton")
@guard_exit
@protected_methods
class Job[V]:
    """A job that this worker has taken from a queue. Its lease is renewed in the background until the job is finished.

    Process it in an ``async with`` block. A normal end acknowledges the job. An exception counts as a failed try, and
    is raised. Cancellation, ``KeyboardInterrupt`` and an exit from a signal handler release the job. After a refusal by
    huton, such as ``StorageFull``, the job runs again later without using a try, unless ``tries`` is 1. The end of the
    block does nothing if the job is already finished, by one of its methods or by a transaction.

    If the lease is lost, the block is cancelled and raises ``LeaseLost``. To be safe against pauses of the process too,
    pass ``holding=job.token`` to writes, or ``finishing=job`` to a transaction.

    If the program drops its last reference to an unfinished job, the lease is no longer renewed, and expires.

    ``sys.exit`` in the block, and a ``CancelledError`` that the job raises by itself, count as failed tries. An
    exception that was raised ``from`` a refusal counts as a refusal, and the delay grows from 1 to 60 seconds while
    refusals last. ``OutcomeUnknown`` uses a try, but never the last one. With a ``tries`` of 1, all these errors make
    the job dead, because it must not run twice.

    A worker treats a lease that it cannot renew as lost after 99% of its duration. If the lease expires during an
    outage, the cluster undoes that when the worker reconnects: the job is ready with the same ``attempt``, or finished
    if the worker completed it within the lease. Until then it may be listed as dead, and the total of failed tries
    keeps the expiry. If the job was delivered again meanwhile, that delivery continues, and the try is refunded unless
    16 later leases have expired too. A dead job whose key a new job has taken stays dead.
    """

    def __init__(self, lease: Lease, coder: Coder[V, Any], guard: ThreadGuard, backend: object) -> None:
        self._lease: Final = lease
        self._coder = coder
        self._guard: Final = guard
        self._backend: Final = backend
        self._value: V = _UNDECODED
        self._blocks: list[JobBlock] = []
        self._is_done: trio.Event | None = None
        lease.owner = ref(self)

    def __repr__(self) -> str:
        return f"<huton {self._lease}, attempt {self.attempt}>"

    @property
    def id(self) -> int:
        """The id that ``put`` returned. It is the same for every delivery of the job."""
        return self._lease.delivery.id

    @property
    def queue(self) -> str:
        """The name of the job's queue."""
        return decode_name(self._lease.ledger.name)

    @property
    def value(self) -> V:
        """The job's value, decoded on first use. Raises ``InvalidRequest`` if the queue's codec cannot decode it."""
        if self._value is _UNDECODED:
            self._value = self._coder.decode(b"job %d" % self.id, self.data)
        return self._value

    @property
    def data(self) -> bytes:
        """The job's value as it is stored, without the codec."""
        return self._lease.delivery.value

    @property
    def attempt(self) -> int:
        """The number of this try, from 1 to ``tries``. A delivery that was released does not count."""
        return self._lease.delivery.attempt

    @property
    def tries(self) -> int:
        """The number of failed tries after which the job is dead."""
        return self._lease.delivery.tries

    @property
    def priority(self) -> int:
        """The priority that was passed to ``put``."""
        return self._lease.delivery.priority

    @property
    def key(self) -> str | None:
        """The deduplication key that was passed to ``put``, or None."""
        return decode_name(self._lease.delivery.key) or None

    @property
    def token(self) -> JobToken:
        """The fencing token of this delivery. A write with ``holding=job.token`` needs the lease to be valid.

        Unlike the job, the token can be pickled.
        """
        return self._lease.token

    def check(self) -> None:
        """Check that this worker still holds the lease. This is a local check that does not wait.

        Raises:
            LeaseLost: the lease is lost, or the job is finished.
        """
        self._guard.check_process()
        self._lease.check()

    async def ack(self) -> None:
        """Acknowledge the job, which deletes it.

        Like ``retry``, ``fail`` and ``release``, this call waits through a leader change while the lease lasts.
        If the caller stops waiting, the request continues in the background. Repeating the call has no further effect.

        Raises:
            LeaseLost: the lease is lost, or the job was finished in another way.
            OutcomeUnknown: the cluster has not confirmed the request. The job may be delivered again.
        """
        await self._finish("ack")

    async def retry(self, delay: Seconds | None = None, *, reason: str = "") -> None:
        """Count this try as failed. The job is delivered again later, or is dead if this was its last try.

        Args:
            delay: when to deliver the job again, in seconds or as a ``timedelta``; by default after its backoff.
            reason: why the try failed. The first 2,000 characters are stored with the job.
        """
        await self._finish("retry", check_reason(reason), None if delay is None else delay_ns(delay))

    async def fail(self, reason: str = "") -> None:
        """Move the job to the dead-letter list, without using its remaining tries. See ``retry`` for *reason*."""
        await self._finish("fail", check_reason(reason))

    async def release(self) -> None:
        """Return the job to its old position in the queue, without counting a try.

        If this process releases the same job more than three times in a row, the job is delayed by 1 to 60 s.
        """
        await self._finish("release")

    async def __aenter__(self) -> Job[V]:
        await trio.lowlevel.cancel_shielded_checkpoint()
        guard, block = current_guard(self), _TrioBlock(self)
        try:
            guard.cleanup = block.abort
            block.enter()
            return self  # noqa: TRY300  # an interrupt can arrive on this line too
        except BaseException:
            guard.fire()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        block = self._blocks[0] if self._blocks else None
        return isinstance(block, _TrioBlock) and await block.exit_block(error)

    # ------------------------------------------------------------------ in the node's event loop

    def _checked_backend(self) -> object:
        refuse_bypass(self._backend, JOB_MESSAGE)
        return self._backend

    async def _finish(self, action: Action, reason: str = "", delay: int | None = None) -> None:
        self._checked_backend()
        lease = self._lease
        self._guard.check_process()
        if lease.ending is None:
            self._guard.check_task()
            lease.end(Settlement(self.id, lease.delivery.fence, action, reason, delay))
        if lease.loss_reason or lease.ending is None or lease.ending.action != action:
            raise lease.lost_error()
        await self._wait_until_done()
        if lease.error is not None:
            raise lease.error

    async def _wait_until_done(self) -> None:
        lease = self._lease
        if self._is_done is None:
            is_done = self._is_done = trio.Event()
            if lease.is_done:
                is_done.set()
            lease.on_done.append(lambda _: is_done.set())
        await self._is_done.wait()

    async def _end_block(self, ending: Settlement) -> None:
        """End the delivery at the end of its block. Only the failure of an acknowledgement is raised."""
        if ending.action == "ack":
            await self._finish("ack")
        else:
            self._lease.end(ending)
            with trio.move_on_after(RELEASE_TIMEOUT_S):
                await self._wait_until_done()


def ending_after(lease: Lease, error: BaseException | None) -> Settlement:
    """Return the settlement for a delivery whose block ended with *error*."""
    id, fence = lease.delivery.id, lease.delivery.fence
    if error is None:
        # A retry has no effect if the transaction was committed. An acknowledgement would lose the job if it was not.
        return _after_unknown_outcome(lease, IN_DOUBT_REASON) if lease.is_unclear else Settlement(id, fence)
    if not (failures := failures_in(error)):
        return Settlement(id, fence, "release")
    reason = check_reason("; ".join(map(describe_failure, failures)))
    if all(is_caused_by(each, REFUSALS) for each in failures):
        return lease.postponement(reason)
    if all(is_caused_by(each, (*REFUSALS, OutcomeUnknown)) for each in failures):
        return _after_unknown_outcome(lease, reason)
    return Settlement(id, fence, "retry", reason)


def _after_unknown_outcome(lease: Lease, reason: str) -> Settlement:
    """Count the try, because it may have had an effect, but do not make the job dead."""
    job = lease.delivery
    return Settlement(job.id, job.fence, "retry", reason) if job.attempt < job.tries else lease.postponement(reason)


def unwrap_job(finishing: object) -> Job[Any]:
    """Return the trio object of *finishing*, a ``Job`` of any of the three APIs, or raise ``InvalidRequest``."""
    job = getattr(finishing, "_inner", finishing)
    if not isinstance(job, Job):
        raise InvalidRequest(f"finishing is {describe_value(finishing)}: expected a job that this process has taken")
    return job


class JobBlock:
    """Tracks one ``with`` block on *job*. There is one subclass each for trio, asyncio and threads."""

    def __init__(self, job: Job[Any]) -> None:
        self.job: Final = job
        self.lease: Final = job._lease
        self._outer_lease = current_lease.get()

    @property
    def must_end(self) -> bool:
        """Whether the caller, which has left the block, must end the delivery. A forked child must not."""
        return self.lease.ending is None and not self.job._blocks and not self.job._guard.is_forked

    def register(self) -> None:
        """Record that the caller has entered this block.

        Raises:
            LeaseLost: the lease is not held.
            InvalidRequest: the job is in another block, or the caller is in a transaction.
        """
        self.job.check()
        self.job._checked_backend()
        self.job._blocks.append(self)
        if self.job._blocks[0] is not self:
            self.job._blocks.remove(self)
            raise InvalidRequest(f"{self.lease} is already in a with block")
        current_lease.set(self.lease)

    def unregister(self) -> None:
        """Record that the caller has left this block. Idempotent."""
        if self in self.job._blocks:
            self.lease.watch(None)
            if current_lease.get() is self.lease:
                current_lease.set(self._outer_lease)
            self.job._blocks.remove(self)

    def resolve_exit(self, error: BaseException | None, *, cancelled: bool = False) -> bool:
        """Return whether to suppress *error*. *cancelled* says whether it is the cancellation for a lost lease.

        Raises:
            LeaseLost: the lease was lost, and the block raised no other error.
        """
        if self.lease.loss_reason and (cancelled or error is None):
            raise self.lease.lost_error()
        return cancelled


class _TrioBlock(JobBlock):
    """The ``async with`` block of a job in a trio task. Losing the lease cancels the block."""

    def __init__(self, job: Job[Any]) -> None:
        super().__init__(job)
        self._scope = trio.CancelScope()

    def enter(self) -> None:
        self.job.check()
        self.job._guard.check_task()
        self.register()
        self._scope.__enter__()
        self.lease.watch(self._scope.cancel)

    async def exit_block(self, error: BaseException | None) -> bool:
        try:
            self.unregister()
            cancelled = self._scope.__exit__(None if error is None else type(error), error, None)
        finally:
            if self.must_end:
                await self.job._end_block(ending_after(self.lease, error))
        return self.resolve_exit(error, cancelled=error is not None and bool(cancelled))

    def abort(self) -> None:
        self.unregister()
        if self.must_end and self.job._guard.in_loop_thread:
            self.lease.release()
        with suppress(RuntimeError):  # The scope was not entered, or has been left already.
            self._scope.__exit__(None, None, None)
