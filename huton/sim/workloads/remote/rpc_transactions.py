"""Transactions of simulated remote clients, which may read from one member and commit through another."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._runtime.rpc.errors import decode_error
from huton._runtime.rpc.server_protocol import RpcRequestHandler
from huton.core.kv.commands import VALUE_BYTES_MAX
from huton.core.kv.queries import Query, encode_query
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import ClientReply, QueryRequest, decode_client_frame
from huton.sim.process_backend import ProcessDied
from huton.sim.tcp.rpc_server import RpcServerProcess

if TYPE_CHECKING:
    from huton._runtime.rpc.client_protocol import PendingCalls
    from huton.core.replica import CommandSource
    from huton.sim.base_world import BaseWorld
    from huton.sim.workloads.remote.rpc import SimRpcClient


class RpcTransactionBackend:
    """The simulated counterpart of a remote client's backend, for one transaction in one client process.

    Attributes:
        command: the most recently submitted command.
    """

    value_bytes_max: Final = VALUE_BYTES_MAX

    def __init__(self, world: BaseWorld, client: SimRpcClient) -> None:
        self.command = b""
        self.data_version = 0
        self._world = world
        self._client = client
        self._calls = client.calls
        self._local_query_count = 0

    async def query[R](self, query: Query[R], min_revision: int | None = None) -> R:
        return query.decode_result(await self._query(encode_query(query)))

    def query_at[R](self, query: Query[R], revision: int) -> R:
        return query.decode_result(self._query_local(encode_query(query), revision))

    async def wait_for_cluster(self) -> None:
        self.data_version = int(await self._query(b""))

    async def request_version(self, version: int) -> None:
        """Do nothing: in the simulator, only an operator asks for a data version."""

    async def submit(self, command: CommandSource) -> bytes:
        data = self.command = command if isinstance(command, bytes) else command()

        def start(resume: object, calls: PendingCalls, now: int) -> None:
            calls.write(now, data, resume)  # type: ignore[arg-type]  # resume accepts both results and errors

        client = self._check_alive()
        return await CallbackFuture[bytes](lambda resume: client.start_call(partial(start, resume)))

    async def _query(self, query: bytes) -> bytes:
        def start(resume: object, calls: PendingCalls, now: int) -> None:
            calls.request(now, lambda number: QueryRequest(number, query), resume)  # type: ignore[arg-type]  # as above

        client = self._check_alive()
        return await CallbackFuture[bytes](lambda resume: client.start_call(partial(start, resume)))

    def _check_alive(self) -> SimRpcClient:
        if self._client.calls is not self._calls:
            raise ProcessDied
        return self._client

    def _query_local(self, query: bytes, since: int) -> bytes:
        """Run *query* on the local state of a random member. This is a blocking call, so it takes no simulated time.

        Raises:
            ProcessDied: no member can answer immediately, and the simulated client cannot wait.
        """
        self._check_alive()
        world = self._world
        for name in world.serving_members():
            self._local_query_count += 1
            member = world.members[name]
            if member.replica is None or world.rng.chance(
                0.5, "looks elsewhere", name, world.now, self._local_query_count
            ):
                continue
            replies: list[bytes] = []
            # A member whose state is too old must ask the leader first, so it does not reply immediately.
            RpcRequestHandler(RpcServerProcess(world, member), replies.append).handle(QueryRequest(1, query, since))
            if replies:
                return _decode_reply(replies[0])
        raise ProcessDied


def _decode_reply(frame: bytes) -> bytes:
    reader = FrameReader(FRAME_BYTES_MAX)
    reader.feed(frame)
    decoded = reader.next_frame()
    assert decoded is not None
    reply = decode_client_frame(decoded.kind, decoded.payload)
    assert isinstance(reply, ClientReply)
    error = decode_error(reply)
    if error is not None:
        raise error
    return reply.data
