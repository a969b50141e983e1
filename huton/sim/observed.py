"""The state machine that ships, with the checks looking over its shoulder."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.kv.machine import KeyValueMachine
from huton.statemachine import ApplyContext, StateWriter

if TYPE_CHECKING:
    from huton.sim.member import SimMember
    from huton.sim.world import World

__all__ = ["ObservedMachine"]


class ObservedMachine:
    """The key-value machine; the world's checks see every command that it carries out."""

    def __init__(self, world: World, member: SimMember) -> None:
        self._applied = world.checks.applied
        self._member = member
        machine = KeyValueMachine()
        self._apply = machine.apply
        self._apply_run = machine.apply_run
        self.upkeep = machine.upkeep

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        try:
            answer = self._apply(context, command, state)
        except Exception as error:
            self._applied(self._member, context, command, repr(error).encode())
            raise
        self._applied(self._member, context, command, answer)
        return answer

    def apply_run(self, context: ApplyContext, commands: list[bytes], state: StateWriter, told_max: int) -> list[bytes]:
        answers = self._apply_run(context, commands, state, told_max)
        for number, answer in enumerate(answers):
            own = ApplyContext(context.index, context.stamp, context.revision + number, context.version, context.told)
            self._applied(self._member, own, commands[number], answer)
        return answers
