"""Apply the commands of the command table to a state machine in memory."""

from __future__ import annotations

from typing import Any

from huton.core.kv.commands import Command, CommandResult, decode_command, decode_result, encode_command
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.replies import decode_reply
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext, ChangeRecord
from huton.core.storage.overlay import Overlay
from tests.core.storage.dict_state import DictState
from tests.support.changes import all_changes

BUCKET = b"0"


def make_call(*words: object, bucket: bytes = BUCKET) -> Call:
    """Return the call of *words*, which may also be strings and numbers."""
    return Call(bucket, tuple(word if isinstance(word, bytes) else str(word).encode() for word in words))


class CallHarness:
    """A state machine with its state. ``changes`` holds the last command's events for watchers."""

    def __init__(self, version: int = DATA_VERSION) -> None:
        self.version = version
        self.state = Overlay(DictState())
        self.machine = KeyValueMachine()
        self.index = 0
        self.changes: list[ChangeRecord] = []

    def apply(self, command: Command) -> CommandResult:
        self.index += 1
        context, transaction = (
            ApplyContext(self.index, self.state.cluster_time, version=self.version),
            self.state.begin(),
        )
        result = self.machine.apply(context, encode_command(command), transaction)
        transaction.commit()
        self.changes = list(all_changes(context.changes))
        return decode_result(result)

    def call(self, *words: object, bucket: bytes = BUCKET) -> Any:
        """Apply a command, and return its reply."""
        return decode_reply(self.apply(make_call(*words, bucket=bucket)).reply)

    def fill(self, key: str, count: int) -> None:
        """Give the hash at *key* that many fields. Every tenth value is long."""
        for start in range(0, count, 5_000):
            fields = range(start, min(count, start + 5_000))
            self.call("HSET", key, *[part for n in fields for part in (f"{n:07}", "v" * (1 if n % 10 else 200))])

    def sweep(self, count_max: int = 100_000) -> None:
        """Apply the sweeps that are due, as the leader would."""
        for _ in range(count_max):
            due = self.machine.next_maintenance(self.state)
            if due is None or due[0] > self.state.cluster_time:
                return
            self.apply(decode_command(due[1]))

    def collection_records(self) -> list[bytes]:
        """Return the state keys of all pages, long elements, index records and pending sweeps."""
        return [key for start, stop in ((b"c\0", b"d"), (b"f", b"i")) for key, _ in self.state.scan(start, stop)]
