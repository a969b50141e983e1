"""The workload for consumer groups: clients add unique entries to a stream, wait for them, claim and acknowledge them.

It uses the connections of ``huton.sim.workloads.pops``, which check the order and the wake-ups of waiting clients.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final

from huton.core.kv.redis.calls import Call, evaluate_call
from huton.core.statemachine import StateReader
from huton.errors import CommandFailed
from huton.sim.options import MS
from huton.sim.rng import UINT32_RANGE
from huton.sim.violation import Violation
from huton.sim.workloads.pops import (
    HANG_UP_DELAYS_NS,
    TIMEOUTS_NS,
    PopClient,
    PopConnection,
    PopLedger,
    PopProcess,
    newest_state,
)

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld


STREAM_BUCKET: Final = b"events"
GROUP_NAMES: Final = ("g", "h")

_ID: Final = re.compile(rb"\n(1-\d+)\r")


def read_stream(state: StateReader, command: str) -> Any:
    """Return the reply of *command* on *state*, which stays as it is, or None if the group does not exist."""
    try:
        return evaluate_call(Call(STREAM_BUCKET, tuple(command.encode().split())), state)
    except CommandFailed:
        return None


def undelivered(state: StateReader | None, group: str, count: int = 1) -> list[bytes] | None:
    """Return the next *count* ids that *group* would deliver (all for 0), or None if the group does not exist."""
    if state is None:
        return None
    reply = read_stream(state, f"XREADGROUP GROUP {group} check NOACK COUNT {count} STREAMS s >")
    return None if reply is None else [id for _, entries in reply.value or () for id, _ in entries]


class _Ledger(PopLedger):
    """``pushed`` holds the added ids. The other attributes hold pairs of a group and an id.

    Attributes:
        read: the entries that a consumer has received as new.
        processed: the entries for which a consumer has sent XACK, and whether that command has succeeded.
    """

    def __init__(self) -> None:
        super().__init__()
        self.read: dict[tuple[str, bytes], None] = {}
        self.processed: dict[tuple[str, bytes], bool] = {}


class _Process(PopProcess):
    """Its connections wait for a group instead of a key."""

    bucket: ClassVar[bytes] = STREAM_BUCKET

    def available(self, key: bytes) -> bytes | None:
        ids = undelivered(self.state(), key.decode())
        return b"an error" if ids is None else next(iter(ids), None)


class ConsumerClient(PopClient):
    """A client, named g1, g2, ..., that repeatedly adds or consumes entries, each time through a random member."""

    letter: ClassVar[str] = "g"
    process_class: ClassVar[type[PopProcess]] = _Process
    ledger: _Ledger

    async def _send(self, process: PopProcess, *commands: str) -> bytes:
        connection = PopConnection(process, commands, (), 0)
        await self._run(process, connection)
        return connection.replies

    async def _push(self, process: PopProcess, numbers: Sequence[int]) -> None:
        if numbers[1] % 3:
            return  # Consumers wait only if they keep up with the producers.
        self.ledger.pushed += _ID.findall(await self._send(process, *["XADD s 1-* f v"] * (1 + numbers[0] % 3)))

    async def _pop(self, process: PopProcess, numbers: Sequence[int]) -> None:
        group, processed = GROUP_NAMES[numbers[0] % 2], self.ledger.processed
        if numbers[1] % 6:
            replies = await self._read_new(process, group, numbers[3:])
        else:
            replies = await self._send(process, f"XAUTOCLAIM s {group} {self.name} 100 0")
        if replies.startswith(b"-NOGROUP"):
            await self._send(process, f"XGROUP CREATE s {group} 0 MKSTREAM")
        # Some entries are left for another consumer to claim.
        if (ids := _ID.findall(replies)) and numbers[2] % 4:
            for id in ids:
                processed.setdefault((group, id), False)
            if (await self._send(process, f"XACK s {group} {b' '.join(ids).decode()}")).startswith(b":"):
                processed.update({(group, id): True for id in ids})

    async def _read_new(self, process: PopProcess, group: str, numbers: Sequence[int]) -> bytes:
        world, (count, timeout, leaves, delay_part) = self._world, numbers[:4]
        timeout_ns = TIMEOUTS_NS[timeout % len(TIMEOUTS_NS)]
        deadline = world.now + timeout_ns if timeout_ns else 1 << 62
        command = f"XREADGROUP GROUP {group} {self.name} COUNT {count % 3} BLOCK {timeout_ns // MS} STREAMS s >"
        connection = PopConnection(process, [command], [group.encode()], deadline)
        if leaves % 3 == 0 or not timeout_ns:
            world.call_later(HANG_UP_DELAYS_NS[leaves // 3 % 4] * delay_part // UINT32_RANGE, connection.hang_up)
        at_deadline: list[bytes] = []
        if timeout_ns:
            world.call_later(timeout_ns - 1, lambda: at_deadline.extend(undelivered(newest_state(world), group) or ()))
        await self._run(process, connection)
        for id in _ID.findall(connection.replies):
            if (group, id) in self.ledger.read:
                raise Violation("consumer-groups", f"the group {group} has delivered {id!r} twice as a new entry")
            self.ledger.read[group, id] = None
        if connection.replies == b"*-1\r\n":
            kept = [id for id in undelivered(newest_state(world), group) or () if id in at_deadline]
            if kept or world.now < deadline:
                raise Violation("pop-timeout", f"{self.name} timed out early, or although {group} had not read {kept}")
        return connection.replies


def make_consumers(world: BaseWorld) -> list[ConsumerClient]:
    """Return the clients of this workload. Every sixth one adds entries, and the others consume them."""
    ledger = _Ledger()
    return [ConsumerClient(world, number + 1, ledger) for number in range(world.options.workload.consumers)]
