"""The backend of an app client. It records the states that a call reads, and announces its writes to the model."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.submit import linearizable_state
from huton.core.kv.queries import Query, ReadContext, encode_query, evaluate_query
from huton.core.replica import CommandSource
from huton.core.replica.changed_keys import changed_keys
from huton.core.statemachine import StateReader
from huton.core.storage.interface import PinnedState
from huton.errors import CommandFailed, OutcomeUnknown, RequestError
from huton.sim.process_backend import ProcessBackend
from huton.sim.violation import Violation
from huton.sim.workloads.app.history import AppHistory, Applied, Point, Write
from huton.sim.workloads.app.model import StoreModel

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class AmbiguousWrite(Exception):
    """An equal command is still pending, so the model could not tell which of the two was applied."""


class AppProcess(ProcessBackend):
    """The access to a member's process for one operation of a client.

    Attributes:
        points: the states that the operation has read so far.
        effect: what the operation's write does to the model. The client sets it before the call.
        write: the submitted write, if any.
        error: the last error that a request has raised, other than the failure of an applied command.
        remote: if set, sends the write over RPC instead of submitting it in the member's process.
    """

    effect: Callable[[StoreModel, Applied], object]

    def __init__(self, world: BaseWorld, member: SimMember, client: str) -> None:
        super().__init__(world, member, client)
        self._history = world.checks.run_state.shared(AppHistory)
        self.points: list[Point] = []
        self.write: Write | None = None
        self.error: RequestError | None = None
        self.remote: Callable[[bytes], Awaitable[bytes]] | None = None

    def state(self) -> StateReader:
        replica = self._check_alive()
        self.points.append(Point(replica.revision, replica.state.cluster_time, replica.cluster_time))
        return replica.state

    single_key_reader = state

    def pin(self) -> PinnedReader:
        """Return a reader for the current state, as a view uses it."""
        self.state()
        return PinnedReader(self._check_alive().state.pin(), self.points[-1].now)

    async def submit(self, command: CommandSource) -> bytes:
        history, data = self._history, command if isinstance(command, bytes) else command()
        if data in history.pending:
            raise AmbiguousWrite
        write = self.write = history.pending[data] = Write(self.effect)
        history.submitted[data] = True
        try:
            return await (self.remote or self._send)(data)
        except CommandFailed:
            raise
        except RequestError as error:
            self.error = error
            if isinstance(error, OutcomeUnknown):
                raise
            if write.point is not None:
                raise Violation(
                    "nothing-written", f"{data!r} was applied at revision {write.point.revision}, but got {error!r}"
                ) from None
            del history.pending[data]
            raise

    async def confirm_read(self) -> None:
        try:
            await super().confirm_read()
        except RequestError as error:
            self.error = error
            raise

    async def _send(self, data: bytes) -> bytes:
        outcome: Any = await self._request(lambda on_done: self._member.submit(data, on_done))
        result: bytes | Exception = outcome.result
        if isinstance(result, Exception):
            raise result
        return result


class EncodingBackend(ReplicaBackend):
    """A backend that encodes each query and its result, and applies the size limits for remote clients."""

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        if min_revision is None or self.replica.revision < min_revision:
            await linearizable_state(self.replica)
        return self.query_local(query)

    def query_local[R](self, query: Query[R]) -> R:
        replica = self.replica
        state = replica.state()
        changes = partial(changed_keys, replica.change_history, state)
        encoded = evaluate_query(encode_query(query), state, replica.cluster_time, replica.revision, changes)
        return query.decode_result(encoded)

    def query_at[R](self, query: Query[R], revision: int) -> R:
        return self.query_local(query)


class PinnedReader:
    """Evaluates the queries of a view on *state*, which must not change while the member applies further writes."""

    def __init__(self, state: PinnedState, now: int) -> None:
        self._context = ReadContext(state, now)
        self.close = state.close

    def query_local[R](self, query: Query[R]) -> R:
        return query.evaluate(self._context)
