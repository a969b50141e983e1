"""Commands and backups work on a salvaged state, whichever record it has lost."""

from __future__ import annotations

import pytest

from huton.bootstrap.salvage import complete_salvaged_state, repair_collections
from huton.kv.backup import iter_backup_records
from huton.kv.commands import SetSizeLimit
from huton.kv.scratch import ScratchState
from huton.kv.size_limit import read_account
from huton.kv.trees import tree
from tests.kv.call_harness import BUCKET, CallHarness


def test_any_one_record_can_be_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """A collection is either complete, or it is deleted and reported. The size limit still evicts."""
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", 4)
    members = [b"%02d" % number * (1 if number % 5 else 100) for number in range(20)]
    whole = CallHarness()
    whole.apply(SetSizeLimit(BUCKET, 20_000))
    whole.call("SET", "string", "value")
    whole.call("ZADD", "zset", *[part for score, member in enumerate(members) for part in (score, member)])
    whole.call("RPUSH", "list", *members * 10)
    whole.call("LTRIM", "list", 0, 19)  # This leaves detached pages.
    records = list(whole.state.scan(b"b", None))
    reports = set()

    for lost in [key for key, _ in records if key[:1] not in b"bm"]:
        world = CallHarness()
        world.index, transaction = whole.index, world.state.begin()
        for key, value in complete_salvaged_state(record for record in records if record[0] != lost):
            if key[0]:  # The replica's own records begin with 0.
                transaction.put(key, value)
        repairs = ScratchState(transaction)
        losses = repair_collections(repairs)
        repairs.write_to(transaction)
        transaction.commit()
        reports.update(losses)

        world.call("SADD", "set", *members)
        for key, read in (("zset", "ZRANGE"), ("list", "LRANGE")):
            is_lost = lost.endswith(key.encode()) and lost.startswith(b"k")
            is_reported = any(key in loss for loss in losses)
            assert world.call(read, key, 0, -1) == ([] if is_lost or is_reported else members)
        assert world.call("ZCARD", "zset") == world.call("ZINTERCARD", 2, "set", "zset")
        assert world.call("ZCARD", "zset") == 20 - world.call("ZMSCORE", "zset", *members).count(None)
        assert list(iter_backup_records(world.state))
        world.sweep()
        world.call("SET", "large", bytes(19_800))
        assert read_account(world.state, BUCKET)[1:3] == (20_000, 19_933)

    assert sorted(reports) == [
        f"part of the {name} {name!r} in the bucket '0' is unreadable: the whole key is lost"
        for name in ("list", "zset")
    ]
