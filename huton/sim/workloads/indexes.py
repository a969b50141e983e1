"""The index workload: clients create and drop the indexes of a bucket, while they write to it and look rows up.

The rows are few and have few distinct values, so that writes often break a constraint, and builds often fail.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton.core.kv import commands
from huton.core.kv.index_commands import CreateIndex, DropIndex
from huton.core.kv.indexes.fields import encode_value
from huton.core.kv.indexes.state import INDEXES_SINCE, Definition, Field
from huton.core.kv.queries import FindQuery, IndexesQuery
from huton.core.kv.scripts.operation import ScriptCall
from huton.errors import CommandFailed, Conflict, IndexUnavailable
from huton.sim.options import MS
from huton.sim.process_backend import ProcessBackend
from huton.sim.workloads.loop import LoopingClient

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember

ROWS_BUCKET: Final = b"rows"
KEY_COUNT: Final = 20

BY_CODE: Final = Definition((Field((b"code",), "text", True, None),), is_unique=True)
BY_ROOM: Final = Definition((Field((b"room",), "number", False, None), *BY_CODE.fields), is_unique=False)

SUITE: Final = 9
"""The room that a client books only in a transaction that has found it empty."""

_SUITE_START: Final = encode_value("number", b"%d" % SUITE)

_SCRIPTS: Final = (
    b"local a, b = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]) redis.call('MSET', KEYS[1], b, KEYS[2], a)",
    b"redis.call('RENAME', KEYS[1], KEYS[2])",
    b"redis.call('DEL', KEYS[1]) redis.call('SADD', KEYS[1], 'member')",
)


class IndexClient(LoopingClient):
    """A client that runs a few commands at a time, so that its writes arrive during the builds that it starts."""

    letter = "i"
    draw_key = "indexes"

    async def _act(self, member: SimMember) -> None:
        process = ProcessBackend(self._world, member, self.name)
        if process.data_version < INDEXES_SINCE:
            return
        with suppress(CommandFailed, Conflict, IndexUnavailable):
            if self._draw(4) == 0:
                await self._book_suite(ReplicaBackend(process))
                return
            definition = (BY_CODE, BY_ROOM)[self._draw(2)]
            stored = await ReplicaBackend(process).query(IndexesQuery(ROWS_BUCKET))
            if not any(index.definition == definition and index.failure is None for index in stored):
                await process.submit(commands.encode_command(CreateIndex(ROWS_BUCKET, definition)))
            elif self._draw(4) == 0:
                await process.submit(commands.encode_command(DropIndex(ROWS_BUCKET, definition)))
            batch = [commands.Set(ROWS_BUCKET, self._key(), self._row()) for _ in range(1 + self._draw(4))]
            member.submit_batch([(commands.encode_command(each), lambda _: None) for each in batch])
            for _ in range(3):
                await process.submit(commands.encode_command(self._command()))

    async def _book_suite(self, backend: ReplicaBackend) -> None:
        buffer = TransactionBuffer(backend, None)
        await buffer.begin()
        query = FindQuery(ROWS_BUCKET, BY_ROOM, _SUITE_START, b"\xff", None, reverse=False)
        guests, _ = buffer.run(buffer.evaluate(query))
        for guest in guests:
            buffer.delete(ROWS_BUCKET, guest.key)
        buffer.set(ROWS_BUCKET, self._key(), self._row(SUITE), None, keep_ttl=False)
        await self._pause()
        await buffer.commit()

    def _key(self) -> bytes:
        return b"k%d" % self._draw(KEY_COUNT)

    def _row(self, room: int | None = None) -> bytes:
        """Return a value that makes its command unique. A few do not fit an index."""
        row = {"room": room or self._draw(3), "code": f"c{self._draw(60)}" if self._draw(4) else None}
        return json.dumps((row if self._draw(80) else {}) | {"by": f"{self.name}.{self._draws}"}).encode()

    def _command(self) -> commands.Command:
        items = tuple([(self._key(), self._row()) for _ in range(3)])
        delete = commands.Delete(ROWS_BUCKET, (items[0][0], items[0][1]))
        kind = self._draw(24)
        if kind < 6:
            words = b"EVAL", _SCRIPTS[kind // 2], b"2", self._key(), self._key()
            return ScriptCall(ROWS_BUCKET, words, unix_time=self._draws, seed=int(self.name[1:]))
        if kind < 12:
            return commands.SetWithOptions(ROWS_BUCKET, items[:2], (1, 20 * MS, 400 * MS)[kind % 3])
        if kind < 14:
            return delete if kind == 12 else commands.SetSizeLimit(ROWS_BUCKET, (None, None, 4_000)[self._draw(3)])
        if kind < 17:
            middle = commands.Clear(ROWS_BUCKET) if self._draw(6) == 0 else delete
            operations = commands.SetMany(ROWS_BUCKET, items[:2]), middle, commands.SetMany(ROWS_BUCKET, items[1:])
            return commands.TransactionCommand((), operations, continue_on_error=kind == 16)
        return commands.SetMany(ROWS_BUCKET, items)
