"""A client that runs random Redis commands on hashes, lists, sets, sorted sets, streams and strings."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import Command, encode_command
from huton.core.kv.limits import RAISED_LIMITS_SINCE
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import CALLS_SINCE
from huton.core.replica import Answer
from huton.errors import CommandFailed
from huton.sim.model.member import RequestOutcome
from huton.sim.workloads.app.history import AppHistory
from huton.sim.workloads.datatypes.actions import GROUPS, Actor
from huton.sim.workloads.datatypes.check import ValueModelCheck
from huton.sim.workloads.datatypes.generator import CommandGenerator

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


ACTIONS: Final = 12
"""The number of actions in one operation. The client submits their writes without waiting, as in a pipeline."""


class CollectionClient:
    """A client that reads and writes in the process of a random member. ``ValueModelCheck`` checks its writes.

    Attributes:
        name: v1, v2, ...
        open: the number of writes in flight.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"v{number}"
        self._count = 0
        self.open = 0
        self._numbers: Iterator[int] = iter(())
        groups = (*GROUPS, "bitmap", "bitmap") if world.options.workload.bitmaps else GROUPS
        self._generator = CommandGenerator(lambda stop: next(self._numbers) % stop, groups)
        self._actor = Actor(self._generator)
        self._schedule_next()

    def _schedule_next(self) -> None:
        world = self._world
        if not world.script.is_scripted:
            self._count += 1
            pause_ns = world.rng.between(1, world.options.workload.think_ns + 1, "types pause", self.name, self._count)
            world.call_later(pause_ns, self._start_next)

    def _start_next(self) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        member = world.members[world.rng.choice(world.serving_members(), "types member", self.name, self._count)]
        if member.replica is None:
            self._schedule_next()
        else:
            self.perform("types", self._count, member)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*; see ``ScriptedClient.perform``."""
        world, replica = self._world, member.replica
        assert replica is not None
        world.script.record_call(self.name, draw_key, number, member)
        check, limits, series = world.checks.find(ValueModelCheck), world.options.limits, world.rng.series
        self._numbers = (value for block in map(series(draw_key, self.name, number), count()) for value in block)
        self._generator.long_keys = (
            world.options.workload.long_keys and replica.revisions.version >= RAISED_LIMITS_SINCE
        )
        writes: list[Command] = []
        # The model does not predict the size of a result, which these limits would need.
        is_modelled = not (limits.result_bytes or limits.cached_results_bytes)
        if check is not None and is_modelled and replica.revisions.version >= CALLS_SINCE:
            with check.reporting(member, replica.revision):
                for _ in range(ACTIONS):
                    writes += self._actor.act(replica.state, check.observer.at(replica.revision))
        self.open += len(writes) + 1
        for command in writes:
            self._submit(member, command)
        self._on_done()

    def _submit(self, member: SimMember, command: Command) -> None:
        world, data, called_at = self._world, encode_command(command), self._world.now
        if not isinstance(command, Call):
            # Only a call is unique, by its seed. This entry tells the other checks to skip the command.
            world.checks.run_state.shared(AppHistory).submitted[data] = False

        def finish(outcome: RequestOutcome) -> None:
            result = outcome.result if isinstance(outcome, Answer) else None
            if isinstance(result, bytes | CommandFailed):
                if isinstance(command, Call):
                    world.checks.on_write_acknowledged(member, data)
            elif result is not None:
                world.report_unserved(self.name, called_at, type(result).__name__, is_write=True)
            self._on_done()

        member.submit(data, finish)

    def _on_done(self) -> None:
        self.open -= 1
        if not self.open:
            self._schedule_next()
