"""Delivery of the simulated programs' reads and writes to their members, and of the replies back."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from huton._runtime.node.request_waiters import Result, ResultCallback
from huton.core.raft.effects import ChangeFinished
from huton.core.raft.types import RequestId
from huton.core.replica import Answer, ClientWrite, Submit, SubmitReads, WriteSource
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.sessions.encoding import OPEN_CLIENT_SESSION
from huton.core.replica.write_types import RetriedCommand
from huton.errors import NoLeader, OutcomeUnknown, RequestError
from huton.sim.model.member import RequestOutcome, SimMember
from huton.testing.calls import current_call
from huton.testing.event_log import FAULT_ERRORS, ProgramEventLog
from huton.testing.runtime.cooperative_thread import CooperativeThread

CLIENTS: Final = "clients"


class SimulatedRequests:
    """Tracks all requests of one run.

    A simulated program's requests are queued until the program blocks. They then reach its member together, as in a
    real node. They are delivered as one simulator event, because separate events could be reordered and the member
    would reject a request that arrived out of order.

    Args:
        now: returns the virtual time.
        event_log: records each request and reply.

    Attributes:
        pending_count: the number of requests that have no reply yet.
        idle_sessions: the unused client sessions that are available for the test's own writes.
    """

    def __init__(self, now: Callable[[], int], event_log: ProgramEventLog) -> None:
        self.pending_count = 0
        self.idle_sessions: Final[list[ClientSession]] = []
        self._now = now
        self.event_log: Final = event_log
        self._writes: dict[SimMember, list[tuple[RequestId, WriteSource]]] = {}
        self._reads: dict[SimMember, list[RequestId]] = {}

    def write(
        self, member: SimMember, command: WriteSource, thread: CooperativeThread, callback: ResultCallback
    ) -> None:
        """Queue *command* for *member*. *callback* receives the result in *thread*."""
        data = command.command if isinstance(command, ClientWrite) else command() if callable(command) else command
        proposal: WriteSource = command if isinstance(command, ClientWrite | RetriedCommand) else data
        id = self._register(member, thread, callback, data)
        self._writes.setdefault(member, []).append((id, proposal))

    def read(self, member: SimMember, thread: CooperativeThread, callback: ResultCallback) -> None:
        """Queue a read barrier for *member*. *callback* runs in *thread* once the member is up to date."""
        self._reads.setdefault(member, []).append(self._register(member, thread, callback, None))

    def _register(
        self, member: SimMember, thread: CooperativeThread, callback: ResultCallback, data: bytes | None
    ) -> RequestId:
        self.pending_count += 1
        # Opening a session is internal, so leave it out of the event log.
        recorded = data != OPEN_CLIENT_SESSION
        call = current_call.get() if recorded else None
        if call is not None and call.outcome is not None:
            call = None  # The request comes from a background task that the call started.
        if call is not None:
            call.open_requests += 1
            call.has_requests = True
            call.has_writes |= data is not None
            if data is not None and call.on_write is not None:
                call.on_write(data)
        if recorded:
            self.event_log.record(self._now(), "reads" if data is None else "writes", thread.name, data)

        def on_done(outcome: RequestOutcome) -> None:
            self.pending_count -= 1
            result = _to_result(outcome, is_write=data is not None)
            if call is not None:
                call.open_requests -= 1
                if call.outcome is None and isinstance(result, FAULT_ERRORS):
                    call.request_errors.append(type(result).__name__)
            # A crashed member sends no reply.
            if outcome is not None and recorded:
                self.event_log.record(self._now(), "read" if data is None else "wrote", thread.name, result)
            thread.send(partial(callback, result))

        id = member.new_request(on_done)
        self.event_log.record_request(member.name, id, thread.name.partition(", ")[0], call)
        return id

    def flush(self) -> None:
        """Deliver the queued requests to their members."""
        writes, self._writes = self._writes, {}
        reads, self._reads = self._reads, {}
        for member, submitted in writes.items():
            member.receive(Submit(tuple(submitted)), CLIENTS)
        for member, ids in reads.items():
            member.receive(SubmitReads(tuple(ids)), CLIENTS)


def _to_result(outcome: RequestOutcome, *, is_write: bool) -> Result:
    if outcome is None:
        # The member's programs crashed with it, so only the test itself sees this error.
        return _member_died_error(is_write=is_write)
    if isinstance(outcome, Answer):
        return outcome.result
    assert not isinstance(outcome, ChangeFinished)
    return b""


def _member_died_error(*, is_write: bool) -> RequestError:
    if is_write:
        return OutcomeUnknown("the member crashed before replying; the write may have been applied")
    return NoLeader("the member crashed before replying")
