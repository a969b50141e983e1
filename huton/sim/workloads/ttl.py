"""The TTL workload: random writes to expiring keys, and a reference model of their effects."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

import attr

from huton.kv.commands import (
    Append,
    Clear,
    Expire,
    Increment,
    IncrementWithTtl,
    Operation,
    SetWithOptions,
    TransactionCommand,
    decode_command,
    encode_command,
)
from huton.sim.options import SECOND
from huton.sim.run_state import RunState

__all__ = ["CLEAR_COMMAND", "TTL_BUCKET", "ExpiryModel", "draw_ttl_command"]

TTL_BUCKET: Final = b"brief"
"""The bucket that holds the expiring keys."""


CLEAR_COMMAND: Final = encode_command(Clear(TTL_BUCKET))

PLAIN_WRITE_ONE_IN: Final = 5
"""If the workload option ``plain`` is set, one in this many writes to the TTL bucket has no TTL."""

CLEAR_ONE_IN: Final = 6
"""Among the writes that have no TTL, one in this many clears the whole bucket."""


FAILING_WRITE_ONE_IN: Final = 4
"""If the workload option ``failing`` is set, one in this many writes is designed to fail."""


def draw_ttl_command(
    numbers: Sequence[int], unique: int, *, keys: int, ttl_ns: int, plain: bool, failing: bool = False
) -> bytes:
    """Return a random write command for an expiring key.

    Args:
        numbers: random numbers.
        unique: a small number that no other write uses, which makes the command unique.
        keys: the number of keys.
        ttl_ns: the approximate TTL.
        plain: whether some of the writes have no TTL.
        failing: whether some of the writes are designed to fail.
    """
    kind_draw, key_draw, ttl = numbers[:3]
    key, ttl_ns = b"e%d" % (key_draw % keys), ttl_ns * (1 + ttl % 4) // 2 + unique
    if failing and numbers[3] % FAILING_WRITE_ONE_IN == 0:
        store = SetWithOptions(TTL_BUCKET, ((key, b"%d" % unique),), ttl_ns)
        return encode_command(TransactionCommand((), (store, Append(TTL_BUCKET, key, b"too long", 0))))
    if plain and numbers[4] % PLAIN_WRITE_ONE_IN == 0:
        return (
            CLEAR_COMMAND
            if numbers[4] // PLAIN_WRITE_ONE_IN % CLEAR_ONE_IN == 0
            else encode_command(Increment(TTL_BUCKET, key, unique))
        )
    match kind_draw % 16:
        case 0:
            return encode_command(Expire(TTL_BUCKET, key, 0, None, unique))
        case 1 | 2 | 3 | 4:
            return encode_command(Expire(TTL_BUCKET, key, ttl_ns))
        case 5 | 6:
            return encode_command(IncrementWithTtl(TTL_BUCKET, b"n%d" % (key_draw % keys), unique, ttl_ns))
        case _:
            return encode_command(SetWithOptions(TTL_BUCKET, ((key, b"%d" % unique),), ttl_ns))


@attr.s(auto_attribs=True)
class KeyVersion:
    """The state of a key from the log entry ``index`` onwards.

    The state consists of the key's value (None if deleted), its revision and its expiry time (0 if it never expires).
    """

    index: int
    value: bytes | None
    revision: int
    expiry: int


class ExpiryModel:
    """A reference model of the TTL bucket's contents at each applied log index."""

    def __init__(self, run_state: RunState) -> None:
        self._run_state = run_state
        self._applied_count = 0
        self._keys: dict[bytes, list[KeyVersion]] = {
            entry.key: [
                KeyVersion(1, entry.value, entry.mod_revision, 0 if entry.ttl == inf else round(entry.ttl * SECOND))
            ]
            for entry in run_state.initial_keys(TTL_BUCKET)
        }

    def at(self, index: int, later_time: int = 0) -> list[tuple[bytes, bytes, int]]:
        """Return (key, value, revision) for each key that exists after log entry *index*, sorted by key.

        Omit the keys that expire by *later_time*.
        """
        commands = self._run_state.commands
        while self._applied_count < len(commands) and commands[self._applied_count][0] <= index:
            self._apply(*commands[self._applied_count])
            self._applied_count += 1
        found = []
        for key in sorted(self._keys):
            version = next((version for version in reversed(self._keys[key]) if version.index <= index), None)
            if version is not None and version.value is not None and self._is_live(version, index):
                found += [] if 0 < version.expiry <= later_time else [(key, version.value, version.revision)]
        return found

    def _is_live(self, version: KeyVersion, index: int) -> bool:
        return not version.expiry or version.expiry > self._run_state.cluster_times[index - 1]

    def _apply(self, index: int, revision: int, data: bytes) -> None:
        command = decode_command(data)
        if not isinstance(command, Operation) or command.bucket != TTL_BUCKET:
            return
        if isinstance(command, Clear):
            for history in self._keys.values():
                history.append(KeyVersion(index, None, revision, 0))
            return
        cluster_time = self._run_state.cluster_times[index - 1]
        if isinstance(command, SetWithOptions):
            assert command.ttl is not None
            for key, value in command.items:
                self._keys.setdefault(key, []).append(KeyVersion(index, value, revision, cluster_time + command.ttl))
            return
        assert isinstance(command, Expire | IncrementWithTtl | Increment)
        version = self._keys.setdefault(command.key, [KeyVersion(0, None, 0, 0)])[-1]
        exists = version.value is not None and self._is_live(version, index)
        if isinstance(command, IncrementWithTtl | Increment):
            before = int(version.value) if exists and version.value is not None else 0
            expiry = (
                version.expiry if exists else cluster_time + command.ttl if isinstance(command, IncrementWithTtl) else 0
            )
            self._keys[command.key].append(KeyVersion(index, b"%d" % (before + command.amount), revision, expiry))
        elif exists and command.expected_revision in (None, version.revision):
            assert command.ttl is not None
            kept = version.value if command.ttl else None
            self._keys[command.key].append(KeyVersion(index, kept, version.revision, cluster_time + command.ttl))
