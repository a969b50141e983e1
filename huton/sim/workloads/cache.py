"""The cache workload: clients overfill a bucket with a size limit, and sometimes change or remove the limit."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import (
    Clear,
    Command,
    Delete,
    Expire,
    Set,
    SetMany,
    SetSizeLimit,
    SetWithOptions,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.size_limit import SIZE_LIMITS_SINCE, read_account
from huton.core.replica import Answer
from huton.errors import CommandFailed
from huton.sim.options import MS
from huton.sim.rng import UINT32_RANGE

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import OutcomeCallback, RequestOutcome, SimMember


CACHE_BUCKET: Final = b"cache"

LIMITS: Final = (500, 1_000, 2_000, 4_000, 12_000)
"""The size limits to choose from. Only the last one is large enough for a write to evict more keys than it must."""

VALUE_BYTES: Final = (0, 0, 0, 10, 10, 100, 300, 900)
TTLS_NS: Final = (1, 1, 300 * MS, 30_000 * MS)
"""With the shortest TTL, the next write often finds expired keys before ``Sweep`` has removed them."""

KEY_COUNTS: Final = (4, 16, 200)
"""A command draws its keys from one of these ranges, so that some keys are overwritten often."""

FOLLOW_UP_NS: Final = 2 * MS
"""The pause after the first command of an operation. The other commands then share a later log entry."""


def draw_cache_commands(numbers: Sequence[int], unique: int, *, has_limit: bool) -> list[Command]:
    """Return random commands for the cache, to be submitted without waiting for each other's results.

    Args:
        numbers: at least 12 random numbers.
        unique: a number that no other call uses. It makes each command unique, except for ``SetSizeLimit``.
        has_limit: whether the bucket seems to have a size limit. If not, a command that sets one is more likely.
    """
    kind, count, key_count, ttl, limit, *draws = numbers
    keys = [b"c%d" % (draw % KEY_COUNTS[key_count % 3]) for draw in draws[: 1 + count % 6]]
    items = tuple(
        (key, (b"%d.%d" % (unique, position)).ljust(VALUE_BYTES[draws[position] // 256 % len(VALUE_BYTES)], b"."))
        for position, key in enumerate(keys)
    )
    ttl_ns = TTLS_NS[ttl % len(TTLS_NS)] + unique
    delete = Delete(CACHE_BUCKET, (keys[-1], b"%d" % unique))
    kind %= 40
    sets = [Set(CACHE_BUCKET, key, value) for key, value in items]
    commands: list[Command]
    if kind < (5 if has_limit else 16):
        # A bucket whose limit was removed has to be measured again, while the writes arrive.
        size = LIMITS[limit % len(LIMITS)]
        limits: Sequence[int | None] = ([None], [None, size], [None, size], [size], [size])[ttl % 5]
        commands = [*(SetSizeLimit(CACHE_BUCKET, each) for each in limits), *sets]
    elif kind < 18:
        commands = [SetWithOptions(CACHE_BUCKET, items[:2], ttl_ns), *sets[2:]]
    elif kind < 24:
        commands = [*sets]
    elif kind < 28:
        first = draws[0] % 150
        commands = [SetMany(CACHE_BUCKET, tuple((b"c%d" % key, b"%d" % unique) for key in range(first, first + 30)))]
    elif kind < 31:
        commands = [SetMany(CACHE_BUCKET, items)]
    elif kind < 33:
        commands = [Expire(CACHE_BUCKET, keys[0], ttl_ns)]
    elif kind < 35:
        commands = [delete]
    else:
        middle = Clear(CACHE_BUCKET) if kind == 35 else delete
        last = (*items[:2], (b"large", bytes(LIMITS[-2]))) if kind == 38 else items[:3]  # Most limits refuse it.
        operations = (SetMany(CACHE_BUCKET, items), middle, SetWithOptions(CACHE_BUCKET, last, ttl_ns))
        commands = [TransactionCommand((), operations, continue_on_error=kind % 2 == 0)]
    return commands


class CacheClient:
    """A client that writes to the cache through random members.

    Attributes:
        name: e1, e2, ...
        open: the number of commands in flight.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"e{number}"
        self._number = number
        self._count = 0
        self.open = 0
        self._schedule_next()

    def _schedule_next(self) -> None:
        world = self._world
        if world.script.is_scripted:
            return
        self._count += 1
        pause, member_draw = world.rng.numbers("cache", self.name, self._count)[:2]
        world.call_later(world.options.workload.think_ns * pause // UINT32_RANGE + 1, lambda: self._start(member_draw))

    def _start(self, member_draw: int) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        names = world.serving_members()
        member = world.members[names[member_draw * len(names) // UINT32_RANGE]]
        if member.replica is None:
            self._schedule_next()
        else:
            self.perform("cache", self._count, member)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*; see ``ScriptedClient.perform``."""
        world, replica = self._world, member.replica
        assert replica is not None
        world.script.record_call(self.name, draw_key, number, member)
        if replica.revisions.version < SIZE_LIMITS_SINCE:
            self._schedule_next()
            return
        commands = draw_cache_commands(
            world.rng.numbers(draw_key, self.name, number)[2:],
            number * world.options.workload.cachers + self._number,
            has_limit=read_account(replica.state, CACHE_BUCKET) is not None,
        )
        self.open += len(commands)
        member.submit(*self._prepare(member, commands[0]))

        def follow_up() -> None:
            if member.replica is not replica:
                for _ in commands[1:]:
                    self._on_done()
            elif commands[1:]:
                member.submit_batch([self._prepare(member, command) for command in commands[1:]])

        world.call_later(FOLLOW_UP_NS, follow_up)

    def _on_done(self) -> None:
        self.open -= 1
        if not self.open:
            self._schedule_next()

    def _prepare(self, member: SimMember, command: Command) -> tuple[bytes, OutcomeCallback]:
        """Return the encoded *command*, and the function that handles its outcome."""
        data, called_at = encode_command(command), self._world.now

        def finish(outcome: RequestOutcome) -> None:
            result = outcome.result if isinstance(outcome, Answer) else None
            if isinstance(result, bytes | CommandFailed):
                # The checks identify a command by its bytes, and ``SetSizeLimit`` commands are not unique.
                if not isinstance(command, SetSizeLimit):
                    self._world.checks.on_write_acknowledged(member, data)
            elif result is not None:
                self._world.report_unserved(self.name, called_at, type(result).__name__, is_write=True)
            self._on_done()

        return data, finish
