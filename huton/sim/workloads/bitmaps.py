"""The bitmap workload: clients fill the disks with short commands that each create a large value, and delete them.

``SimDisk`` raises a violation with the name ``room`` if a member has applied more than the largest disk holds, or if a
member with a smaller disk stops applying deletes. The general checks find a refused write that has taken effect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.kv.commands import Command, Overwrite, TransactionCommand, encode_command
from huton.core.kv.redis.calls import Call
from huton.core.kv.scripts.operation import ScriptCall
from huton.errors import RequestError
from huton.sim.process_backend import ProcessBackend, ProcessDied
from huton.sim.workloads.loop import LoopingClient

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


BUCKET: Final = b"bitmaps"
KEYS: Final = 6

BITMAP_BYTES: Final = 70_000
"""The size of a bitmap, which is just above what the leader leaves to the reserve."""

_OFFSET: Final = b"%d" % (8 * BITMAP_BYTES)
_SCRIPT: Final = b"for _, key in ipairs(KEYS) do redis.call('SETBIT', key, ARGV[1], 1) end"


class BitmapClient(LoopingClient):
    """A client that creates some of its bitmaps in a pipeline, a transaction or a script, or deletes some."""

    letter = "g"
    draw_key = "bitmaps"

    def __init__(self, world: BaseWorld, number: int) -> None:
        super().__init__(world, number)
        self._number = number

    async def _act(self, member: SimMember) -> None:
        backend = ProcessBackend(self._world, member, self.name)
        keys = [b"%b-%d" % (self.name.encode(), number) for number in range(KEYS) if self._draw(2)]
        form = self._draw(5) if keys else -1
        if form == 0:
            await self._pipeline(backend, [self._call(b"SETBIT", key, _OFFSET, b"1") for key in keys])
        elif form == 1:
            unique = b"%d" % self._draws
            writes = [Overwrite(BUCKET, key, BITMAP_BYTES, unique, 2 * BITMAP_BYTES) for key in keys]
            await backend.submit(encode_command(TransactionCommand((), tuple(writes))))
        elif form == 2:
            words = b"EVAL", _SCRIPT, b"%d" % len(keys), *keys, _OFFSET
            await backend.submit(encode_command(ScriptCall(BUCKET, words, self._draws, self._number)))
        elif keys:
            await backend.submit(encode_command(self._call(b"DEL", *keys)))

    def _call(self, *words: bytes) -> Call:
        self._draws += 1
        return Call(BUCKET, words, self._draws, self._number)

    async def _pipeline(self, backend: ProcessBackend, commands: list[Call]) -> None:
        """Submit all *commands* without waiting, and raise the first error once all have ended."""
        errors: list[Exception | None] = []

        def start(resume: Callable[[None], None]) -> None:
            def on_done(error: Exception | None) -> None:
                errors.append(error)
                if len(errors) == len(commands):
                    resume(None)

            for command in commands:
                start_coroutine(_try(backend, command), on_done)

        await CallbackFuture[None](start)
        for error in errors:
            if error is not None:
                raise error


async def _try(backend: ProcessBackend, command: Command) -> Exception | None:
    try:
        await backend.submit(encode_command(command))
    except (RequestError, ProcessDied) as error:
        return error
    return None
