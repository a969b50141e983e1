"""Undoing pops, and the receipts that make pops at-least-once."""

from __future__ import annotations

from typing import Any

import pytest

from huton.core.kv.commands import ChangeResult, encode_command, frees_space
from huton.core.kv.receipts import RECEIPT_TTL_NS, PopWithReceipt, SettleReceipts, scan_receipts
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.values.pops import SEARCHED_ELEMENTS_MAX, PutBack, find_popped
from huton.errors import CommandFailed
from tests.core.kv.backups import blocks_of, read, restore
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call

POPS = [
    *("LPOP l", "rpop l 2", "LMPOP 2 none l RIGHT COUNT 9", "LMOVE l m LEFT RIGHT", "RPOPLPUSH l m", "RPOPLPUSH l l"),
    *("BLPOP none l 0", "BRPOP l 0", "BLMPOP 0 1 l left COUNT 2", "BLMOVE l new right left 0", "BRPOPLPUSH l m 0"),
    *("ZPOPMIN z", "ZPOPMAX z 2", "ZMPOP 1 z MIN COUNT 9", "BZPOPMIN z 0", "BZPOPMAX z 0", "BZMPOP 0 1 z MAX"),
]


def filled() -> CallHarness:
    harness = CallHarness()
    harness.call("RPUSH", "l", "a", "", "c")
    harness.call("RPUSH", "m", "a", "c", "x")
    harness.call("ZADD", "z", "-inf", "a", 0.1, "b", 3, "c")
    return harness


def contents(harness: CallHarness) -> list[Any]:
    lists = [harness.call("LRANGE", key, 0, -1) for key in ("l", "m", "new")]
    return [*lists, harness.call("ZRANGE", "z", 0, -1, "WITHSCORES")]


def pop(harness: CallHarness, line: str, number: int = 1) -> bytes:
    """Pop with a receipt, and return the receipt's id."""
    receipt = number.to_bytes(16, "big")
    harness.apply(PopWithReceipt(BUCKET, make_call(*line.split()).words, receipt=receipt))
    return receipt


def advance(harness: CallHarness, duration_ns: int) -> None:
    harness.state.cluster_time += duration_ns
    harness.sweep()


@pytest.mark.parametrize("line", POPS)
def test_every_pop_is_undone_exactly(line: str) -> None:
    """This holds for ``PutBack``, and for a receipt that is returned, expires, or is restored from a backup."""
    harness, call = filled(), make_call(*line.split())
    before = contents(harness)
    popped = find_popped(call.words, decode_reply(harness.apply(call).reply))
    assert popped is not None
    assert contents(harness) != before
    assert harness.apply(PutBack(BUCKET, popped)) == ChangeResult(True)
    assert contents(harness) == before

    receipt = pop(harness, line)
    assert [harness.apply(SettleReceipts((), receipt)).changed for _ in range(2)] == [True, False]
    assert contents(harness) == before

    pop(harness, line)
    restored = restore(read(blocks_of(harness)))
    advance(restored, 1)
    advance(harness, RECEIPT_TTL_NS - 1)
    assert contents(harness) != before
    advance(harness, 1)
    assert contents(harness) == contents(restored) == before
    assert list(scan_receipts(harness.state)) == []


def test_confirmed_and_empty_pops_leave_no_record() -> None:
    """Nothing returns later, and the expiry index is empty."""
    harness = filled()
    pop(harness, "BLPOP none 0", 1)
    harness.apply(SettleReceipts((pop(harness, "LPOP l", 2),)))
    assert [*harness.state.scan(b"e", b"f"), *harness.state.scan(b"u", b"v")] == []
    advance(harness, RECEIPT_TTL_NS)
    assert harness.call("LLEN", "l") == 2


def test_expired_receipts_restore_the_order_and_respect_later_writes() -> None:
    """A moved element that a client has removed stays removed, and a member keeps a newer score."""
    harness = filled()
    for number, line in enumerate(["LPOP l", "LPOP l", "RPOPLPUSH m new", "ZPOPMAX z", "LPOP m 2"]):
        pop(harness, line, number)
    harness.call("LREM", "new", 1, "x")
    harness.call("ZADD", "z", 7, "c")
    harness.call("SET", "m", "another type")
    advance(harness, RECEIPT_TTL_NS)
    assert harness.call("LRANGE", "l", 0, -1) == [b"a", b"", b"c"]
    assert harness.call("ZSCORE", "z", "c") == 7
    assert (harness.call("GET", "m"), harness.call("EXISTS", "new")) == (b"another type", 0)


@pytest.mark.usefixtures("low_limits")
def test_receipts_and_their_sweeps_are_bounded() -> None:
    """An oversized pop changes nothing, and one sweep returns only some of many receipts."""
    harness = CallHarness()
    harness.call("RPUSH", "l", *range(10_001))
    with pytest.raises(CommandFailed, match="at most 10000 elements"):
        pop(harness, "LPOP l 10001")
    harness.call("RPUSH", "large", *[bytes(1 << 20)] * 4)
    with pytest.raises(CommandFailed, match="4194304 bytes"):
        pop(harness, "LPOP large 4")
    receipt = pop(harness, "RPOPLPUSH large far")
    harness.call("LPUSH", "far", *range(SEARCHED_ELEMENTS_MAX))
    assert harness.apply(SettleReceipts((), receipt)) == ChangeResult(False)
    for number in range(100):
        pop(harness, "LPOP l", number)
    harness.state.cluster_time += RECEIPT_TTL_NS
    harness.sweep(1)
    assert 0 < len(list(scan_receipts(harness.state))) < 100
    harness.sweep()
    assert harness.call("LLEN", "l") == 10_001


def test_full_disk_refuses_pops_but_accepts_confirmations() -> None:
    """A worker could not record the outcome of a job that it popped."""
    for line in POPS:
        words = make_call(*line.split()).words
        assert not frees_space(encode_command(make_call(*words)))
        assert not frees_space(encode_command(PopWithReceipt(BUCKET, words)))
    assert frees_space(encode_command(SettleReceipts((bytes(16),))))
