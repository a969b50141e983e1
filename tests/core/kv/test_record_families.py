"""Every state record has a family, and a state can be repaired whichever records it has lost."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random

import pytest

from huton.core.bootstrap.salvage import repair_state
from huton.core.kv.backup import iter_backup_records
from huton.core.kv.backup_schedule import ClaimBackup
from huton.core.kv.commands import Clear, Set, SetSizeLimit
from huton.core.kv.coordination.locks import Acquire
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.core.kv.index_commands import CreateIndex
from huton.core.kv.queues.backup import JobsRecord
from huton.core.kv.queues.commands import JobSettings, PurgeQueue, PutJobs, SettleJobs, Settlement, TakeJobs
from huton.core.kv.receipts import PopWithReceipt
from huton.core.kv.record_families import RECORD_FAMILIES, RecordFamily, audit_state
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.kv.size_limit import read_account
from huton.core.kv.timeline import BeginTimeline
from huton.core.kv.trees import tree
from huton.core.kv.values.keys import MarkAbsent
from huton.core.replica.revisions import revision_record
from huton.core.storage.overlay import Overlay
from huton.errors import CorruptRecord
from tests.core.kv.backups import blocks_of, read, restore
from tests.core.kv.call_harness import BUCKET, CallHarness
from tests.core.kv.indexes.rows import BY_CODE, BY_PRICE
from tests.core.storage.dict_state import DictState

SECOND = 10**9
MEMBERS = [b"%02d" % number * (1 if number % 5 else 100) for number in range(10)]
Records = dict[bytes, bytes]


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> Records:
    """A state with records of every kind."""
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", 4)
    monkeypatch.setattr("huton.core.kv.size_limit.STEP_KEYS_MAX", 1)
    world = CallHarness(version=1)
    world.apply(Set(b"old", b"key", b"value"))
    world.version = CallHarness().version
    world.apply(SetSizeLimit(BUCKET, 20_000))
    world.call("SET", "string", "value", "EX", 100)
    world.call("ZADD", "zset", *[part for score, member in enumerate(MEMBERS) for part in (score, member)])
    world.call("RPUSH", "list", "popped", *MEMBERS, *["x"] * 180)
    world.apply(PopWithReceipt(BUCKET, (b"LPOP", b"list")))
    world.call("LTRIM", "list", 0, len(MEMBERS) - 1)  # This leaves detached pages.
    for bucket in (b"cleared", b"unmeasured"):
        world.call("SET", "string", "value", "EX", 100, bucket=bucket)
        world.call("SADD", "set", *MEMBERS[:2], bucket=bucket)
        world.apply(SetSizeLimit(bucket, 20_000))
    monkeypatch.setattr("huton.core.kv.indexes.writer.STEP_KEYS_MAX", 2)
    world.apply(CreateIndex(b"rows", BY_CODE))
    world.call("MSET", *[part for n in range(3) for part in (n, f'{{"code":"{n}","price":1}}')], bucket=b"rows")
    for command in (
        CreateIndex(b"rows", BY_PRICE),  # Its build stays unfinished.
        Clear(b"cleared"),
        PutJobs(b"mail", (b"short", bytes(300)) * 4, JobSettings(tries=1)),
        PutJobs(b"mail", (bytes(300),), delay=SECOND, key=b"unique"),
        PutJobs(b"cron", (b"tick",), schedule=b"hourly", slot=1),
        PutJobs(b"purged", (b"gone",)),
        PurgeQueue(b"purged"),
        Acquire(b"lock", b"token", SECOND, "n1", ""),
        AcquirePermit(b"semaphore", b"token", SECOND, "n1", ""),
        Hit(b"limiter", 1, SECOND, 1, 1),
        MarkAbsent(BUCKET, b"absent", SECOND),
        ScriptCall(BUCKET, (b"SCRIPT", b"LOAD", b"return 1")),
        ScriptCall(BUCKET, (b"EVAL", b"return 2", b"0")),
        ClaimBackup("n1", 0, SECOND, SECOND),
        BeginTimeline(bytes(16), 0, b""),
    ):
        world.apply(command)
    job, _ = world.apply(TakeJobs(b"mail", 2)).jobs
    world.apply(SettleJobs(b"mail", (Settlement(job.id, job.fence, "retry"),)))
    return dict(world.state.scan(b"", None))


def without(records: Records, lost: list[bytes]) -> DictState:
    return DictState(dict([revision_record(100), *[item for item in records.items() if item[0] not in lost]]))


def repaired(records: Records, lost: list[bytes]) -> tuple[CallHarness, list[str]]:
    """Return the repaired state without the records *lost*, and the report."""
    state = without(records, lost)

    def write(changes):
        state.items = {key: value for key, value in (state.items | dict(changes)).items() if value is not None}

    losses, world = repair_state(state, write), CallHarness()
    world.state, world.index = Overlay(state), 100
    assert list(audit_state(state)) == [], lost
    return world, losses


def job_ids(state) -> set[int]:
    return {job.id for record in iter_backup_records(state) if isinstance(record, JobsRecord) for job in record.jobs}


def check_usable(world: CallHarness) -> None:
    """Backups, commands and sweeps work on the state, and keep it sound."""
    assert list(audit_state(restore(read(blocks_of(world))).state)) == []
    world.call("SADD", "set", *MEMBERS, bucket=b"new")
    world.apply(PutJobs(b"mail", (b"new",), key=b"unique"))
    world.state.cluster_time = 1000 * SECOND
    world.sweep()
    world.apply(TakeJobs(b"mail", 20))
    world.call("SET", "large", bytes(19_800))
    account = read_account(world.state, BUCKET)
    assert account is None or account[1:3] == (20_000, 19_933)
    assert list(audit_state(world.state)) == []


def test_table_has_no_holes(records: Records) -> None:
    """The table, the documented formats and the sample state of these tests have the same prefixes."""
    page = (Path(__file__).parents[3] / "docs/internals/formats.md").read_text()
    documented = re.findall(r"^\| `(.)`", page.partition("### State records")[2].partition("\n#")[0], re.MULTILINE)
    declared = sorted(b"".join(family.prefixes for family in RECORD_FAMILIES).decode())

    assert declared == sorted(set(documented)) == sorted({chr(key[0]) for key in records})
    assert list(audit_state(DictState(records | {b"?": b""}))) == ["the record b'?' belongs to no family"]


def test_repair_of_a_sound_state_loses_nothing(records: Records) -> None:
    world, losses = repaired(records, [])

    assert losses == []
    assert list(iter_backup_records(world.state)) == list(iter_backup_records(DictState(records)))


@pytest.mark.parametrize("family", [one for one in RECORD_FAMILIES if callable(one.backup)], ids=lambda one: one.name)
def test_backup_is_restored(records: Records, family: RecordFamily) -> None:
    """The backup's format version must not depend on the records of other families."""
    world, prefixes = CallHarness(), family.prefixes + (b"ch" if b"k" in family.prefixes else b"")
    world.state = Overlay(without(records, [key for key in records if key[0] not in prefixes]))

    restored = restore(read(blocks_of(world))).state

    assert any(key[0] in family.prefixes for key, _ in restored.scan(b"", None))


@pytest.mark.parametrize("family", [one for one in RECORD_FAMILIES if callable(one.audit)], ids=lambda one: one.name)
def test_audit_notices_a_lost_record(records: Records, family: RecordFamily) -> None:
    assert any(list(family.audit(without(records, [key]))) for key in records if key[0] in family.prefixes + b"e")


@pytest.mark.slow
@pytest.mark.parametrize("family", RECORD_FAMILIES, ids=lambda family: family.name)
def test_any_one_record_can_be_lost(records: Records, family: RecordFamily) -> None:
    """A collection is complete or reported, and a job is lost only with its own records."""
    jobs = job_ids(DictState(records))
    for lost in [key for key in records if key[0] in family.prefixes]:
        world, losses = repaired(records, [lost])

        bucket = b"lost-1" if lost == b"b" + BUCKET else BUCKET
        for key, command in (("zset", "ZRANGE"), ("list", "LRANGE")):
            is_lost = lost.startswith(b"k") and lost.endswith(key.encode())
            assert not is_lost or losses == ["the bucket '0' has 2 of its 3 keys left"]
            is_lost = is_lost or any(f"part of the {key}" in loss for loss in losses)
            assert world.call(command, key, 0, -1, bucket=bucket) == ([] if is_lost else MEMBERS)
        lost_jobs = jobs & {int.from_bytes(lost[10:], "big")} if lost[:1] + lost[9:10] in (b"jj", b"jv") else set()
        assert jobs - job_ids(world.state) == lost_jobs
        assert bool(lost_jobs) == any("jobs left" in loss for loss in losses)
        check_usable(world)


@pytest.mark.slow
def test_many_records_can_be_lost(records: Records) -> None:
    """A damaged page takes a run of records with it."""
    keys, rng = list(records), Random(1)
    for start in range(0, len(keys), 3):
        for lost in (keys[start : start + rng.randrange(2, 40)], rng.sample(keys, start)):
            check_usable(repaired(records, lost)[0])


@pytest.mark.parametrize("script", [b"return redis.pcall('INCR', 'n')", b"return pcall(redis.call, 'INCR', 'n')"])
def test_script_cannot_catch_damage(script: bytes) -> None:
    """Its result would differ from that of the other members."""

    class DamagedState(DictState):
        def get(self, key: bytes) -> bytes | None:
            if key.startswith(b"k"):
                raise CorruptRecord("damaged")
            return None

    world = CallHarness()
    world.state = Overlay(DamagedState())
    with pytest.raises(CorruptRecord):
        world.apply(ScriptCall(BUCKET, (b"EVAL", script, b"0")))
