"""The commands that are accepted when the disk is full."""

from __future__ import annotations

import pytest

from huton.core.kv.commands import (
    Acquire,
    Clear,
    Command,
    Delete,
    Expire,
    ForceRelease,
    Get,
    Increment,
    Release,
    Renew,
    Set,
    SetWithOptions,
    Sweep,
    TransactionCommand,
    Withdraw,
    encode_command,
    frees_space,
)

DELETE = Delete(b"b", (b"k",))
SET = Set(b"b", b"k", b"v")


@pytest.mark.parametrize(
    "command",
    [
        DELETE,
        Clear(b"b"),
        Sweep(),
        Expire(b"b", b"k", 0),
        TransactionCommand((), (Get(b"b", (b"k",)), DELETE)),
        Release(b"l", b"t"),
        Withdraw(b"l", b"a"),
        ForceRelease(b"l", 7),
        Renew(b"l", b"t", 1),
    ],
)
def test_deletions_and_lock_renewals_and_releases_are_accepted(command: Command) -> None:
    assert frees_space(encode_command(command))


@pytest.mark.parametrize(
    "command",
    [
        SET,
        Increment(b"b", b"k"),
        SetWithOptions(b"b", ((b"k", b""),)),
        Expire(b"b", b"k", 1),
        Acquire(b"l", b"t", 1, "", ""),
        TransactionCommand((), (DELETE, SET)),
    ],
)
def test_commands_that_can_add_data_are_rejected(command: Command) -> None:
    """This includes a transaction that also deletes keys."""
    assert not frees_space(encode_command(command))


def test_invalid_command_is_rejected() -> None:
    """Invalid bytes are treated as a failing command and do not raise."""
    assert not frees_space(b"?")
