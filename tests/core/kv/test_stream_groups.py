"""Consumer groups in the state machine. ``test_value_model`` and the differential test check their replies."""

from __future__ import annotations

import msgspec
import pytest

from huton._util import pacing
from huton.core.kv.backup import CollectionRecord
from huton.core.kv.keyspace import get_entry
from huton.core.kv.limits import INTEGER_MAX
from huton.core.kv.redis.calls import evaluate_call
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.trees.audit import audit_collections
from huton.core.kv.trees.groups import Group
from huton.core.kv.work import WorkMeter
from huton.errors import CommandFailed
from tests.core.kv.backups import SECOND, blocks_of, read, restore
from tests.core.kv.call_harness import BUCKET, CallHarness, make_call

UNIX_TIME = 1_700_000_000 * SECOND


def run(harness: CallHarness, command: str, unix_time: int = UNIX_TIME) -> object:
    return decode_reply(harness.apply(msgspec.structs.replace(make_call(*command.split()), unix_time=unix_time)).reply)


def with_pending(count: int) -> CallHarness:
    """Return a stream ``s`` whose entries 1 to *count* have been pending for 5 s, and that has one more entry."""
    harness = CallHarness()
    harness.state.cluster_time = 100 * SECOND
    for number in range(count + 1):
        run(harness, f"XADD s {number + 1} f v")
    run(harness, "XGROUP CREATE s g 0")
    run(harness, f"XREADGROUP GROUP g ada COUNT {count} STREAMS s >")
    harness.state.cluster_time += 5 * SECOND
    return harness


def test_wrong_wall_clock_claims_nothing_early() -> None:
    harness = with_pending(1)

    assert run(harness, "XCLAIM s g bob 5001 1 JUSTID", UNIX_TIME + 3_600 * SECOND) == []
    assert run(harness, "XCLAIM s g bob 5000 1 JUSTID", UNIX_TIME - 3_600 * SECOND) == [b"1-0"]


def test_restored_group_continues_with_its_idle_times() -> None:
    harness = with_pending(70)
    run(harness, "XDEL s 2")
    restored = restore(read(blocks_of(harness)))

    assert run(restored, "XPENDING s g - + 1") == [[b"1-0", b"ada", 5_000, 1]]
    for command in ("XREADGROUP GROUP g bob STREAMS s >", "XINFO STREAM s FULL COUNT 0"):
        assert run(restored, command) == run(harness, command)


def test_backup_marks_the_streams_that_version_9_would_misread() -> None:
    harness = with_pending(1)
    run(harness, "XADD plain 1 f v")
    run(harness, "XADD trimmed MAXLEN 0 1 f v")
    types = {each.key: each.type_name for each in read(blocks_of(harness)) if isinstance(each, CollectionRecord)}

    assert types == {b"plain": "stream", b"s": "stream-v2", b"trimmed": "stream-v2"}


def test_groups_follow_their_key_and_leave_no_records() -> None:
    harness = with_pending(70)
    before = run(harness, "XINFO STREAM s FULL")
    for command in ("COPY s copy", "XGROUP DESTROY s g", "RENAME copy moved", "EXPIRE moved 1"):
        run(harness, command)

    assert run(harness, "XINFO STREAM moved FULL") == before
    assert get_entry(harness.state, BUCKET, b"moved").length == 71
    assert audit_collections(harness.state) == []
    run(harness, "DEL s")
    harness.state.cluster_time += SECOND
    harness.sweep()
    assert harness.collection_records() == []


def test_audit_notices_a_stale_index(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = with_pending(1)
    with monkeypatch.context() as patch:
        patch.setattr(Group, "_index_keys", lambda *_: ())
        run(harness, "XACK s g 1")

    assert "do not match their indexes" in audit_collections(harness.state)[0]


def test_stream_of_version_9_gets_groups_after_the_upgrade() -> None:
    harness = CallHarness(version=9)
    for number in (1, 2, 3):
        run(harness, f"XADD s MAXLEN 2 {number} f v")
    with pytest.raises(CommandFailed, match="unknown command"):
        run(harness, "XGROUP CREATE s g 0")
    harness.version = 10
    run(harness, "XGROUP CREATE s g 0")
    run(harness, "XREADGROUP GROUP g ada COUNT 1 STREAMS s >")

    assert run(harness, "XINFO GROUPS s")[0][b"lag"] == 1


@pytest.mark.parametrize(
    ("position", "delivered"), [("-", [b"1-0", b"2-0"]), ("0", [b"1-0", b"2-0"]), ("1", [b"2-0"]), ("$", []), ("+", [])]
)
def test_group_continues_after_the_position_that_is_set(position: str, delivered: list[bytes]) -> None:
    harness = with_pending(1)
    run(harness, f"XGROUP SETID s g {position}")
    run(harness, "XREADGROUP GROUP g bob STREAMS s >")

    assert [entry[0] for entry in run(harness, "XPENDING s g - + 9 bob")] == delivered


def test_counters_stop_at_the_largest_integer() -> None:
    harness = with_pending(1)
    run(harness, f"XCLAIM s g ada 0 1 RETRYCOUNT {INTEGER_MAX} IDLE {INTEGER_MAX}")
    run(harness, f"XGROUP SETID s g 1 ENTRIESREAD {INTEGER_MAX}")
    run(harness, f"XSETID s 2 ENTRIESADDED {INTEGER_MAX}")
    run(harness, "XADD s 3 f v")
    run(harness, f"XREADGROUP GROUP g ada COUNT {INTEGER_MAX} STREAMS s s 0 >")

    assert run(harness, "XPENDING s g - + 1") == [[b"1-0", b"ada", 0, INTEGER_MAX]]
    assert run(harness, f"XPENDING s g IDLE {INTEGER_MAX} - + 1") == []
    assert run(harness, "XINFO GROUPS s")[0][b"entries-read"] == INTEGER_MAX


@pytest.mark.parametrize("command", ["XDEL s", "XCLAIM s g bob 0"])
def test_parsing_many_ids_gives_the_node_turns(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    harness, turns = with_pending(1), []
    monkeypatch.setattr(pacing.CURRENT, "check", lambda: turns.append(None))
    with pytest.raises(CommandFailed):
        run(harness, f"{command}{' 1' * 3_000} invalid")

    assert len(turns) >= 5


@pytest.mark.slow
def test_no_command_scans_a_long_pending_list() -> None:
    """Visiting an entry costs at least one unit of work."""
    harness = with_pending(4_000)
    run(harness, "XCLAIM s g bob 0 3999 IDLE 60000")
    for command in (
        *("XPENDING s g", "XPENDING s g - + 5 bob", "XPENDING s g IDLE 9000 - + 5", "XPENDING s g IDLE 1 - + 5"),
        *("XREADGROUP GROUP g bob STREAMS s s 0 >", "XACK s g 2000", "XAUTOCLAIM s g bob 9000 0 COUNT 5"),
        *("XINFO CONSUMERS s g", "XINFO STREAM s FULL", "XGROUP DELCONSUMER s g bob", "XGROUP DESTROY s g"),
    ):
        meter = WorkMeter()
        assert evaluate_call(make_call(*command.split()), harness.state, meter=meter)
        assert meter.spent < 2_000, command
