"""Run a Redis connection on a single node in memory, without an event loop."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import attrs

from huton._server.common.listener import ConnectionStats
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis.connection import RedisConnection
from huton._server.redis.pipeline import execute_run
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import VALUE_BYTES_MAX, frees_space
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.effects import Persist
from huton.core.raft.events import Persisted, Timeout
from huton.core.raft.types import NodeId, RaftConfig, RequestId, Role
from huton.core.replica import Answer, CommandSource, Event, LocalReadReady, Replica, ReplicaConfig, Submit, SubmitReads
from huton.core.statemachine import StateReader
from huton.errors import RequestError
from tests.core.replica.cluster import recovered_state_of
from tests.core.storage.dict_state import DictState


@attrs.frozen
class Waiting:
    """An awaitable for the result of a request."""

    id: RequestId

    def __await__(self) -> Generator[Waiting, object, object]:
        return (yield self)


class SingleNode:
    """A single-node cluster that acts as a backend. It processes writes when a result is first needed."""

    value_bytes_max = VALUE_BYTES_MAX

    def __init__(self, version: int = 1) -> None:
        self.replica = Replica(
            ReplicaConfig(raft=RaftConfig(id=NodeId("n0"))),
            boot=recovered_state_of(("n0",), version),
            base=DictState(),
            machine=KeyValueMachine(),
            timeouts=lambda: 1,
            epoch=1,
            frees_space=frees_space,
        )
        self.now = 0
        self.ids = 0
        self.writes: list[tuple[RequestId, CommandSource]] = []
        self.submits = 0
        self.answers: dict[RequestId, object] = {}
        while self.replica.status().role is not Role.LEADER:
            self.now = self.replica.deadline() or 0
            self.step(Timeout())

    def step(self, event: Event) -> None:
        for effect in self.replica.step(self.now, event):
            if isinstance(effect, Persist):
                self.step(Persisted(effect.seq))
            elif isinstance(effect, Answer):
                self.answers[effect.id] = effect.result
            elif isinstance(effect, LocalReadReady):
                self.answers[effect.id] = None

    def answer(self, waiting: Waiting) -> object:
        """Submit all queued writes in one event, and return the result for *waiting*."""
        if self.writes:
            self.submits += 1
            writes, self.writes = self.writes, []
            self.step(Submit(tuple(writes)))
        return self.answers.pop(waiting.id)

    def new_id(self) -> RequestId:
        self.ids += 1
        return RequestId(self.ids)

    async def submit(self, command: CommandSource) -> bytes:
        id = self.new_id()
        self.writes.append((id, command))
        result = await Waiting(id)
        if isinstance(result, RequestError):
            raise result
        assert isinstance(result, bytes)
        return result

    async def confirm_read(self) -> None:
        id = self.new_id()
        self.step(SubmitReads((id,)))
        await Waiting(id)

    @property
    def data_version(self) -> int:
        return self.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return self.replica.cluster_time

    def state(self) -> StateReader:
        return self.replica.state

    async def request_version(self, version: int) -> None:
        """Catch up, as a node does before it finds that the members hold the version."""
        await self.confirm_read()

    async def wait_for_cluster(self) -> None:
        """Return immediately: the node is already in a cluster."""


async def in_order(jobs: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Start each job until it first suspends, then finish the jobs in order."""
    begun: list[tuple[Coroutine[Any, Any, None], Waiting]] = []
    for job in jobs:
        work: Any = job()
        waiting = advance(work, None)
        if waiting is not None:
            begun.append((work, waiting))
    for work, first in begun:
        waiting = first
        while waiting is not None:
            waiting = advance(work, await waiting)


def advance(work: Coroutine[Any, Any, None], answer: object) -> Waiting | None:
    try:
        found: Waiting = work.send(answer)
    except StopIteration:
        return None
    return found


def run_to_completion(node: SingleNode, work: Coroutine[Any, Any, Any]) -> Any:
    answer: object = None
    while True:
        try:
            answer = node.answer(work.send(answer))
        except StopIteration as ended:
            return ended.value


def connect(version: int = 1, kind: type[SingleNode] = SingleNode) -> tuple[SingleNode, RedisConnection]:
    env: Any = SimpleNamespace(clock=SimpleNamespace(now=lambda: 0, utc=lambda: 0), random=Random(1))
    node, status = kind(version), cast("Any", None)
    return node, RedisConnection(
        RedisSession(ServerState(node, status, env, ConnectionStats(), ReplyBudget(), version="1"), 1)
    )


def exchange(node: SingleNode, connection: RedisConnection, data: bytes) -> bytes:
    """Feed *data* to *connection* and return all replies."""
    answered = b""
    connection.receive(data)
    while not connection.needs_input:
        while (run := connection.next_run(0)) is not None:
            connection.queue_replies(run_to_completion(node, execute_run(connection.session, run, in_order)))
        answered += b"".join(connection.pop_output())
    return answered
