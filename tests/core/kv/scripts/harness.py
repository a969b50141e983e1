"""Apply script commands to a state in memory, as a replica does."""

from __future__ import annotations

from typing import Any

from huton.core.kv.commands import Command, decode_result, encode_command
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import SCRIPT_COMMANDS, ScriptCall
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from huton.core.storage.overlay import Overlay
from tests.core.storage.dict_state import DictState


def operation(*words: bytes, **fields: Any) -> Call:
    return (ScriptCall if words[0] in SCRIPT_COMMANDS else Call)(b"0", words, **fields)


class Scripts:
    """A state machine with its state.

    Attributes:
        context: the context of the latest command.
    """

    def __init__(self, version: int = DATA_VERSION) -> None:
        self.version = version
        self.state = ScratchState(Overlay(DictState()))
        self.context = ApplyContext(0, 0)

    def apply(self, command: Command, earlier_work: int = 0) -> Any:
        self.context = ApplyContext(self.context.index + 1, 0, version=self.version)
        self.context.earlier_work = earlier_work
        transaction = ScratchState(self.state)
        result = KeyValueMachine().apply(self.context, encode_command(command), transaction)
        transaction.write_to(self.state)
        return decode_result(result)

    def run(self, *words: bytes, **fields: Any) -> Any:
        return decode_reply(self.apply(operation(*words, **fields)).reply)

    def eval(self, source: bytes, **fields: Any) -> Any:
        return self.run(b"EVAL", source, b"0", **fields)
