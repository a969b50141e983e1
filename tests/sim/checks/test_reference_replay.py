"""Tests for ``ReferenceReplay``, which computes the expected state at any log index."""

from __future__ import annotations

from huton.core.kv.commands import Command, Delete, Increment, Set, encode_command
from huton.core.kv.keyspace import get_value
from huton.core.kv.machine import KeyValueMachine
from huton.core.statemachine import ApplyContext
from huton.core.storage.overlay import Overlay
from huton.sim.reference_replay import ReferenceReplay
from tests.core.storage.dict_state import DictState

BUCKET = b"sim"

# Commands by log index; the gaps are other kinds of entries. The one at 6 fails because the value is not a number.
COMMANDS: dict[int, Command] = {
    2: Set(BUCKET, b"key", b"old"),
    3: Set(BUCKET, b"other", b"1"),
    6: Increment(BUCKET, b"key", 1),
    7: Set(BUCKET, b"key", b"new"),
    9: Delete(BUCKET, (b"key",)),
}


def replay_of(commands: dict[int, Command]) -> ReferenceReplay:
    replay = ReferenceReplay()
    for index, command in commands.items():
        replay.add(ApplyContext(index, 0), encode_command(command))
    return replay


def values(items: list[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return the client-visible values in a state that consists of the records *items*."""
    overlay = Overlay(DictState())
    transaction = overlay.begin()
    for key, value in items:
        transaction.put(key, value)
    transaction.commit()
    found = {key: get_value(overlay, BUCKET, key) for key in (b"key", b"other")}
    return {key: value for key, value in found.items() if value is not None}


def test_state_at_includes_exactly_the_commands_up_to_the_index() -> None:
    """The state at an index includes every command up to that index, and no later one."""
    replay = replay_of(COMMANDS)

    assert values(replay.state_at(1)) == {}
    assert values(replay.state_at(2)) == {b"key": b"old"}
    assert values(replay.state_at(5)) == {b"key": b"old", b"other": b"1"}
    assert values(replay.state_at(8)) == {b"key": b"new", b"other": b"1"}
    assert values(replay.state_at(100)) == {b"other": b"1"}


def test_earlier_state_can_be_queried_after_a_later_one() -> None:
    """A lagging member may restore an older snapshot than one that was already checked."""
    replay = replay_of(COMMANDS)
    replay.state_at(9)

    assert values(replay.state_at(3)) == {b"key": b"old", b"other": b"1"}
    assert values(replay.state_at(9)) == {b"other": b"1"}


def test_commands_can_be_added_between_queries() -> None:
    """The log keeps growing while members restore snapshots."""
    replay = replay_of({index: COMMANDS[index] for index in (2, 3)})
    replay.state_at(3)
    replay.add(ApplyContext(7, 0), encode_command(COMMANDS[7]))

    assert values(replay.state_at(6)) == {b"key": b"old", b"other": b"1"}
    assert values(replay.state_at(7)) == {b"key": b"new", b"other": b"1"}


def test_replay_matches_the_state_machine_byte_for_byte() -> None:
    """Snapshots are compared in full, so the replay must also match revisions and key counts."""
    overlay = Overlay(DictState())
    for index in (2, 3, 7, 9):
        transaction = overlay.begin()
        KeyValueMachine().apply(ApplyContext(index, 0), encode_command(COMMANDS[index]), transaction)
        transaction.commit()

    assert replay_of(COMMANDS).state_at(9) == list(overlay.scan(b"", None))
