"""The limits of the bit commands. ``tests/core/kv/test_value_model.py`` checks their replies."""

from __future__ import annotations

import tracemalloc

import pytest

from huton._util.pacing import CURRENT
from huton.core.kv.limits import V9_VALUE_BYTES_MAX
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.refusals import Unsupported
from huton.errors import CommandFailed
from tests.core.kv.call_harness import BUCKET, CallHarness
from tests.core.kv.scripts.harness import Scripts


@pytest.mark.parametrize("command", ["SETBIT k {} 1", "BITFIELD k SET u8 0 1 INCRBY u1 {} 1"])
def test_offset_past_the_value_limit_allocates_nothing(command: str) -> None:
    harness, bits = CallHarness(), 8 * V9_VALUE_BYTES_MAX
    tracemalloc.start()
    try:
        for offset in (bits, 2**32 - 1):
            with pytest.raises(Unsupported, match="exceeds maximum allowed size"):
                harness.call(*command.format(offset).split())
            assert harness.call("GETBIT", "k", offset) == 0
        assert tracemalloc.get_traced_memory()[1] < V9_VALUE_BYTES_MAX // 2
    finally:
        tracemalloc.stop()
    assert harness.call("EXISTS", "k") == 0
    harness.call(*command.format(bits - 1).split())
    assert harness.call("BITPOS", "k", 1, 1) == bits - 1


@pytest.mark.parametrize("command", ["BITCOUNT k", "BITPOS k 1", "BITOP NOT d k", "BITOP XOR d k k"])
def test_long_string_lets_the_node_do_other_work(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    harness, size = CallHarness(), 8 << 20
    harness.apply(Call(BUCKET, (b"SET", b"k", bytes(size)), bytes_max=size))
    pauses: list[None] = []
    monkeypatch.setattr(CURRENT, "check", lambda: pauses.append(None))

    harness.apply(Call(BUCKET, tuple(command.encode().split()), bytes_max=size))

    assert len(pauses) >= 30


@pytest.mark.parametrize("command", ["SETBIT k 1 1", "GETBIT k 1", "BITFIELD k", "BITOP NOT k k", "SPUBLISH c m"])
def test_older_data_version_still_refuses(command: str) -> None:
    script = f"redis.pcall{tuple(command.split())} return 1".encode()
    with pytest.raises(CommandFailed, match="unknown command"):
        CallHarness(10).call(*command.split())
    with pytest.raises(CommandFailed, match="does not support"):
        Scripts(10).eval(script)
    assert Scripts(11).eval(script) == 1


@pytest.mark.parametrize(
    ("version", "fields", "is_touched"),
    [(12, b"SET u8 0 1 SET u8 0 97", True), (11, b"SET u8 0 1 SET u8 0 97", False), (12, b"SET u8 0 353", False)],
)
def test_restoring_bits_touches_the_key_from_data_version_12(version: int, fields: bytes, is_touched: bool) -> None:
    scripts = Scripts(version)
    scripts.run(b"SET", b"k", b"a")
    scripts.run(b"BITFIELD", b"k", *fields.split())
    assert len(scripts.context.changes) == is_touched
