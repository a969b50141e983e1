"""The workload for blocking pops: clients push unique elements, wait for them, time out and hang up.

Each operation is one connection to the production Redis handler, which runs in a member's process. The connection is in
memory, so the workload runs in both tiers. ``huton.sim.checks.pops`` checks what the clients record.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final, cast

from huton._runtime.eventloop.coroutines import CallbackFuture, gather_in_order, start_coroutine
from huton._server.redis.handler import handle_connection
from huton._server.redis.resp import encode
from huton._server.redis.session import RedisSession
from huton.core.kv import receipts
from huton.core.kv.commands import Command, decode_command
from huton.core.kv.keyspace import get_record, record_revisions
from huton.core.kv.receipts import PopWithReceipt, SettleReceipts
from huton.core.kv.redis.calls import Call
from huton.core.replica import CommandSource
from huton.core.statemachine import StateReader
from huton.errors import OutcomeUnknown
from huton.sim.options import MS, SECOND
from huton.sim.process_backend import ProcessSleeper, process_has_ended
from huton.sim.rng import UINT32_RANGE
from huton.sim.tcp.redis_server import SimBackend, make_server
from huton.sim.violation import Violation
from huton.sim.workloads.locks import LockClient

if TYPE_CHECKING:
    from huton._runtime.backend.submit import ReadWriteBackend
    from huton._server.redis.transport import RedisTransport
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


POP_BUCKET: Final = b"jobs"

ELEMENT: Final = re.compile(rb"<b\d+\.\d+\.\d>")
"""Matches an element. Its name consists of its client, the number of the operation, and its position in the push."""

POPS: Final = (
    ("BLPOP a {timeout}", "a"),
    ("BLPOP a {timeout}", "a"),
    ("BRPOP a b {timeout}", "a b"),
    ("BLMPOP {timeout} 2 b a LEFT COUNT 2", "b a"),
    ("BLMOVE a b RIGHT LEFT {timeout}", "a"),
    ("BZPOPMIN z {timeout}", "z"),
    ("BZMPOP {timeout} 1 z MAX COUNT 2", "z"),
)
"""The blocking commands, each with the keys that it waits for."""

TIMEOUTS_NS: Final = (0, 5 * MS, 30 * MS, 200 * MS, SECOND)
HANG_UP_DELAYS_NS: Final = (3 * MS, 20 * MS, 200 * MS, SECOND)
"""A client that hangs up does so after a random part of one of these times."""

POLL_NS: Final = 25 * MS
"""How often a waiting client checks its connection, and the server's progress."""

SLOW_TENTHS: Final = 2
"""A broker holds a receipt for up to 7 tenths of its TTL. If the writes take this many more, it may expire."""

SLOW_TENTHS_WITHOUT_HOLD: Final = 9
"""Any other server confirms a receipt at once, so its writes may take nearly the whole TTL."""


class PopLedger:
    """What the clients of one run have observed.

    Attributes:
        pushed: the elements whose push was acknowledged.
        delivered: for each element, the time of each pop that returned it to a client, and whether it had a receipt.
        submitted_by: the process that submitted each encoded command.
        processes: the server in each member's latest process.
        confirmed_late: how often an element's pop and its confirmation were so slow that its receipt could expire.
        outage_at: when a broker last reported an outage to a client, and so left the receipts that it held to expire.
    """

    def __init__(self) -> None:
        self.pushed: list[bytes] = []
        self.delivered: dict[bytes, list[tuple[int, bool]]] = {}
        self.submitted_by: dict[bytes, PopProcess] = {}
        self.processes: dict[str, PopProcess] = {}
        self.confirmed_late: Counter[bytes] = Counter()
        self.outage_at = -1


class PopProcess(SimBackend):
    """The Redis server in one process of a member.

    Attributes:
        blocked: the connections that are in a blocking command, in order of arrival.
        unconfirmed: the pops that it has delivered with a receipt, minus those that it has tried to confirm.
        has_lost_outcome: whether the outcome of one of its writes can never be known.
    """

    bucket: ClassVar[bytes] = POP_BUCKET

    def __init__(self, world: BaseWorld, member: SimMember, ledger: PopLedger) -> None:
        super().__init__(world, member)
        self.blocked: dict[PopConnection, None] = {}
        self._reads = self._draws = 0
        self.has_lost_outcome = False
        self._incarnation = member.incarnation
        self.ledger = ledger
        self.unconfirmed = 0
        self._pops: dict[bytes, tuple[int, list[bytes]]] = {}  # The latency and the elements, by receipt.
        mode = (member.number + member.incarnation) % 4
        self.server = make_server(self, self._random_bits, is_broker=mode % 2 == 0, pops_at_most_once=mode == 1)

    @property
    def has_ended(self) -> bool:
        """Whether the process has crashed, or is left faulty."""
        return process_has_ended(self.world, self.member, self._incarnation)

    def available(self, key: bytes) -> bytes | None:
        """Return what the local copy has for the clients that wait for *key*, or None if they must keep waiting."""
        return get_record(self.state(), self.bucket, key)

    def _random_bits(self, bits: int) -> int:
        # The checks identify a command by its bytes, so equal commands at the same time need different seeds.
        self._draws += 1
        return self.world.rng.bits("pop-seed", self.member.name, self._incarnation, self._draws) >> (64 - bits)

    async def submit(self, command: CommandSource) -> bytes:
        data = command if isinstance(command, bytes) else command()
        self.ledger.submitted_by[data] = self
        returned = None
        if isinstance(decoded := decode_command(data), SettleReceipts):
            returned = decoded.returned
            self.unconfirmed -= len(decoded.delivered)
            # A crash rarely hits the short time before this write, so lose some of these writes directly.
            if not self.world.healed and self._random_bits(2) == 0:
                self._mark_undoing(returned, False)
                raise OutcomeUnknown("the simulator has dropped this write")
        called_at = self.world.now
        self._mark_undoing(returned, True)
        try:
            result = await super().submit(command)
            self._mark_undoing(returned, False)
        except OutcomeUnknown:
            self.has_lost_outcome = True
            raise
        finally:
            self.check_wakeups()
        self._record_latency(decoded, result, self.world.now - called_at)
        return result

    def _mark_undoing(self, receipt: bytes | None, is_undoing: bool) -> None:
        """Count the return of a slow pop, with its retries, as a part of that connection's attempt."""
        for connection in self.blocked:
            if receipt is not None and connection.receipt == receipt:
                connection.is_attempting, connection.attempted_at = is_undoing, self.world.now

    def _record_latency(self, command: Command, result: bytes, latency_ns: int) -> None:
        if isinstance(command, PopWithReceipt):
            self._pops[command.receipt] = (latency_ns, ELEMENT.findall(result))
        elif isinstance(command, SettleReceipts):
            slow_tenths = SLOW_TENTHS if self.server.is_broker else SLOW_TENTHS_WITHOUT_HOLD
            for pop_ns, elements in [self._pops[receipt] for receipt in command.delivered]:
                if pop_ns + latency_ns >= slow_tenths * receipts.RECEIPT_TTL_NS // 10:
                    self.ledger.confirmed_late.update(elements)

    async def confirm_read(self) -> None:
        self._reads += 1
        try:
            await super().confirm_read()
        finally:
            self._reads -= 1
            self.check_wakeups()

    def check_wakeups(self) -> None:
        """Check that no element is overlooked. A wake-up takes several events, but no time, so look twice."""
        if self.has_ended:
            return  # The simulator has dropped its requests, so its clients look idle although they wait for a reply.

        def look_again(before: list[tuple[bytes, bytes]]) -> None:
            if self.member.paused_until < self.world.now - 1:
                for key, _ in [item for item in self._overlooked() if item in before]:
                    raise Violation("pop-wakeup", f"{self.member.name} has elements in {key!r}, but its clients wait")

        def look() -> None:
            if before := self._overlooked():
                self.world.call_later(1, lambda: look_again(before))

        self.world.call_later(1, look)

    def _overlooked(self) -> list[tuple[bytes, bytes]]:
        """Return the existing keys for which clients wait although none of them has a request, with their records."""
        if self._reads or self.has_ended:
            return []
        busy = [key for connection in self.blocked if connection.is_attempting for key in connection.keys]
        keys = dict.fromkeys([key for connection in self.blocked for key in connection.keys if key not in busy])
        return [(key, record) for key in keys if (record := self.available(key)) is not None]


class PopConnection:
    """A connection that sends *commands* to *process*. It is the handler's transport, and also its backend.

    Attributes:
        keys: the keys that the last command waits for, if it is a blocking pop.
        deadline: when that command times out.
        replies: the replies that the client has received.
        is_attempting: whether a write of this connection is in progress.
        attempted_at: when its last write ended.
        receipt: the receipt of its last pop, if that has one.
        is_done: whether the handler has returned.
    """

    def __init__(self, process: PopProcess, commands: Sequence[str], keys: Sequence[bytes], deadline: int) -> None:
        self.keys = keys
        self.deadline = deadline
        self.replies = b""
        self.is_done = False
        self._process = process
        self._input = [b"".join([b"".join(encode(line.encode().split(), 2)) for line in commands])]
        self._is_gone = self.is_attempting = False
        self.attempted_at = -1
        self.receipt: bytes | None = None
        self._disconnected: Callable[[], None] | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._process, name)

    async def serve(self) -> None:
        process = self._process
        session = RedisSession(process.server, process.server.stats.accepted)
        process.server.stats.accepted += 1
        session.backend, session.bucket = cast("ReadWriteBackend", self), process.bucket
        await handle_connection(session, process.clock, cast("RedisTransport", self), gather_in_order)
        self.is_done = True

    def hang_up(self) -> None:
        """Close the connection. The server notices at once, unless its process is paused."""
        self._process.defer(self._notice_hang_up, "clients")

    def close(self) -> None:
        """Hang up, and receive no more replies."""
        self._is_gone = True
        self.hang_up()

    def _notice_hang_up(self) -> None:
        self._is_gone = True
        if self._disconnected is not None:
            self._disconnected()

    async def submit(self, command: CommandSource) -> bytes:
        decoded = decode_command(command if isinstance(command, bytes) else command())
        if self in self._process.blocked and isinstance(decoded, Call):
            self._check_attempt()
        self.is_attempting = True
        self.receipt = decoded.receipt if isinstance(decoded, PopWithReceipt) else None
        try:
            return await self._process.submit(command)
        except OutcomeUnknown:
            self._process.ledger.outage_at = self._process.world.now  # A broker disconnects instead of replying.
            raise
        finally:
            self.is_attempting, self.attempted_at = False, self._process.world.now

    def _check_attempt(self) -> None:
        """Check that there is an element to pop, and that no earlier client still waits for it."""
        process, now = self._process, self._process.world.now
        found = [key for key in self.keys if process.available(key) is not None]
        if not found:
            raise Violation("pop-idle", f"{process.member.name} submits a pop, although {self.keys} are empty")
        for other in process.blocked:
            if other is self or now >= self.deadline or process.has_ended:
                return
            # A client needs a few events to rejoin the queue after an attempt.
            is_idle = not other.is_attempting and max(other.attempted_at, process.member.paused_until) < now
            if is_idle and all(key in other.keys for key in found):
                raise Violation("pop-order", f"{process.member.name} serves {found} to a client that arrived later")

    # ------------------------------------------------------------------ the transport

    async def receive(self, has_read_deadline: bool) -> bytes:
        return self._input.pop() if self._input else b""

    async def send(self, pieces: Sequence[bytes]) -> None:
        if b"-LOADING" in (data := b"".join(pieces)):
            self._process.ledger.outage_at = self._process.world.now
        if not self._is_gone:
            self.replies += data

    async def watch_for_disconnect(self, outcome: CallbackFuture[bytes], disconnected: Callable[[], None]) -> bytes:
        self._disconnected = disconnected
        self._process.blocked[self] = None
        try:
            if self._is_gone:
                disconnected()
            return await outcome
        finally:
            self._disconnected = None
            del self._process.blocked[self]

    def has_hung_up(self) -> bool:
        return self._is_gone

    def call_soon(self, action: Callable[[], None]) -> None:
        action()

    def reply_and_receive(self, reply: bytes, receiver: Callable[[bytes | Exception], None]) -> bytes:
        return reply

    def wake(self) -> None:
        """Do nothing, because ``receive`` never waits."""


class PopClient(LockClient):
    """A client that repeatedly pushes or pops, each time through a random member.

    Attributes:
        name: b1, b2, ...
        ledger: the observations of all these clients.
    """

    letter: ClassVar[str] = "b"
    process_class: ClassVar[type[PopProcess]] = PopProcess

    def __init__(self, world: BaseWorld, number: int, ledger: PopLedger) -> None:
        self.ledger = ledger
        self._is_producer = number % 6 == 1
        super().__init__(world, number)

    def _start_next(self, numbers: Sequence[int]) -> None:
        # Most clients use the same member in each second, so that several of them wait in one queue.
        shared = self._world.rng.numbers("pop-member", self._world.now // SECOND)[0]
        is_shared = not self._is_producer and numbers[0] % 4 > 0
        super()._start_next((shared, *numbers[1:]) if is_shared else numbers)

    async def _use_lock(self, member: SimMember, numbers: Sequence[int]) -> None:
        process = self.ledger.processes.get(member.name)
        if process is None or not process.is_alive:
            process = self.ledger.processes[member.name] = self.process_class(self._world, member, self.ledger)
        if self._is_producer:
            await self._push(process, numbers)
        else:
            await self._pop(process, numbers)

    async def _push(self, process: PopProcess, numbers: Sequence[int]) -> None:
        """Push up to three elements, directly or by renaming a new list."""
        elements = [f"<{self.name}.{self._count}.{position}>" for position in range(1 + numbers[0] % 3)]
        listed, scored, new = " ".join(elements), " 1 ".join(elements), f"{self.name}.{self._count}"
        commands = (
            [f"RPUSH a {listed}"],
            [f"LPUSH a {listed}"],
            [f"RPUSH b {listed}"],
            [f"ZADD z 1 {scored}"],
            [f"RPUSH {new} {listed}", f"RENAMENX {new} a"],
        )[numbers[1] % 5]
        connection = PopConnection(process, commands, (), 0)
        await self._run(process, connection)
        if connection.replies.startswith(b":"):
            self.ledger.pushed += [element.encode() for element in elements]

    async def _pop(self, process: PopProcess, numbers: Sequence[int]) -> None:
        world, called_at = self._world, self._world.now
        choice, timeout, leaves, delay_part, plain = numbers[:5]
        (template, names), timeout_ns = POPS[choice % len(POPS)], TIMEOUTS_NS[timeout % len(TIMEOUTS_NS)]
        keys = names.encode().split()
        if process.server.is_broker and plain % 6 == 0:
            template, keys, timeout_ns = "LPOP a", [], 0
        deadline = called_at + timeout_ns if timeout_ns else 1 << 62
        connection = PopConnection(process, [template.format(timeout=timeout_ns / SECOND)], keys, deadline)
        if leaves % 3 == 0 or not timeout_ns:
            world.call_later(HANG_UP_DELAYS_NS[leaves // 3 % 4] * delay_part // UINT32_RANGE, connection.hang_up)
        at_deadline: list[tuple[bytes, int]] = []
        if timeout_ns:
            world.call_later(timeout_ns - 1, lambda: at_deadline.extend(_existing(newest_state(world), keys)))
        try:
            await self._run(process, connection)
        finally:
            has_receipt = not process.server.pops_at_most_once
            # A move delivers its element to the second list, from which another client pops it.
            for element in () if "MOVE" in template else ELEMENT.findall(connection.replies):
                self.ledger.delivered.setdefault(element, []).append((called_at, has_receipt))
            process.unconfirmed += has_receipt and b"<" in connection.replies
        if connection.replies == b"*-1\r\n":
            kept = [key for key in _existing(newest_state(world), keys) if key in at_deadline]
            if kept or world.now < deadline:
                raise Violation("pop-timeout", f"{self.name} timed out early, or although {kept} had elements")
        elif connection.replies.startswith((b"-NOLEADER", b"-LOADING")):
            world.report_unserved(self.name, called_at, "NoLeader", is_write=True)

    async def _run(self, process: PopProcess, connection: PopConnection) -> None:
        """Serve *connection* to its end. Meanwhile, check that the server does not overlook an element for it."""
        world, member = self._world, process.member
        sleeper = ProcessSleeper(world, member)
        process.defer(lambda: start_coroutine(connection.serve(), lambda _: None), "clients")
        try:
            while not connection.is_done:
                await sleeper.wake_at(sleeper.now() + POLL_NS)
                if world.now >= world.ends_at and connection.keys:
                    connection.hang_up()
                process.check_wakeups()
        finally:
            connection.close()


def make_pop_clients(world: BaseWorld) -> list[PopClient]:
    """Return the clients of this workload. Every sixth one pushes, and the others pop."""
    ledger = PopLedger()
    return [PopClient(world, number + 1, ledger) for number in range(world.options.workload.poppers)]


def newest_state(world: BaseWorld) -> StateReader | None:
    """Return the state of the running member that has applied the most entries, if any member is running."""
    replicas = [member.replica for member in world.members.values() if member.replica is not None]
    return max(replicas, key=lambda replica: replica.raft.state.applied).state if replicas else None


def _existing(state: StateReader | None, keys: Sequence[bytes]) -> list[tuple[bytes, int]]:
    """Return the *keys* that exist, each with the revision at which it was created."""
    records = [(key, None if state is None else get_record(state, POP_BUCKET, key)) for key in keys]
    return [(key, record_revisions(record)[0]) for key, record in records if record is not None]
