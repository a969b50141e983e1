"""The rows and indexes of ``samples/indexes-0.9.0.tgz``. Run as a module, it writes that file.

Once 0.9.0 is released, never write it again, and do not adapt ``Row`` or ``INDEXES``. The file has:

    killed      a directory that rose from data version 12 to 13, without a checkpoint, so its log runs again
    stopped     the same, with a checkpoint
    archive     the continuous backup of that directory
    backup      its backup, in format 3
    log.zip     the commands of indexes, including refused ones, with their effects; see ``log/replay.py``
    written-at  the Unix time of the recording
"""

from __future__ import annotations

import shutil
import tarfile
import tempfile
import time
from contextlib import chdir, suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from uuid import UUID
from zipfile import ZipFile

import huton.sync
from huton._util.stored_patches import append_patch
from huton.core.kv import commands
from huton.core.kv.conditions import IndexUnchanged
from huton.core.kv.index_commands import BuildStep, CreateIndex, DropIndex
from huton.core.kv.indexes.state import INDEXES_MAX, INDEXES_SINCE, RECORD_BYTES_MAX, Definition, Field
from tests.compatibility.released.log.recorder import BUCKET, SECOND, Recorder, call, encode, multi, script
from tests.compatibility.released.log.replay import FILLER, Index, Section
from tests.support.command import huton as run_huton
from tests.support.waiting import wait_until

SAMPLE = Path(__file__).parent / "samples" / "indexes-0.9.0.tgz"


@dataclass
class Row:
    """A field of each kind."""

    code: str | None
    price: Decimal
    weight: float
    is_paid: bool
    start: datetime
    day: date
    id: UUID
    room: str = "blue"


FIELDS = [("code",), ("price",), ("weight",), ("is_paid", "start"), ("day",), ("id",), ("room", "price")]
INDEXES = {fields: huton.Index(Row, *fields, unique=fields == ("code",)) for fields in FIELDS}

ROWS = {
    number: Row(
        code=None if number % 5 == 0 else ("", "a\0", "é", "😀", "Z")[number % 5] + str(number),
        price=Decimal(("-2.50", "1", "1.00", "1E+30", "0.001", "0", "-1000")[number % 7]),
        weight=(-1e300, -0.5, 0.0, 2.0, 5e-324, 0.1)[number % 6],
        is_paid=number % 2 == 0,
        start=datetime(1960 + number % 13, 1, 1, microsecond=number, tzinfo=timezone(timedelta(hours=number % 3 - 1))),
        day=date(1 + number * 33, 1 + number % 12, 28),
        id=UUID(int=number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128)),
        room=("blue", "red", "")[number % 3],
    )
    for number in range(300)
}


def record_directories() -> None:
    Path("archive").mkdir()
    huton.sync.open("stopped", shared=False, data_version=12).close()
    with huton.sync.open("stopped", shared=False, backup_dir="archive", backup_log_interval=0.1) as node:
        rows = node.bucket("rows", type=Row, key_type=int)
        rows.set_many({key: row for key, row in ROWS.items() if key >= 20})
        for index in INDEXES.values():
            rows.create_index(index)
        with suppress(huton.UniqueViolation):
            rows.create_index(huton.Index(Row, "room", unique=True))
        rows.set_many({key: row for key, row in ROWS.items() if 0 < key < 20}, ttl=100 * 365 * 86_400)
        with node.transaction() as transaction:
            assert not transaction.bucket("rows", type=Row, key_type=int).find(INDEXES["id",], ROWS[0].id)
            transaction.bucket("rows", type=Row, key_type=int).set(0, ROWS[0])
        wait_until(lambda: not node.metrics().backups.log_lag)
        Path("backup").write_bytes(b"".join(node.backup()))
        shutil.copytree("stopped", "killed", ignore=shutil.ignore_patterns("shared.*"))
    assert run_huton("compact", "--data-dir", "stopped").returncode == 0


def record_log(log: Recorder) -> None:
    def by(name: bytes, *, is_unique: bool = False) -> Definition:
        return Definition((Field((name,), "number", True, b"\0"),), is_unique)

    def store(key: bytes, value: bytes) -> commands.Set:
        return commands.Set(BUCKET, key, value)

    unique = by(b"n", is_unique=True)
    log.add(commands.SetMany(BUCKET, tuple((b"%d" % key, b'{"n":%d,"m":1}' % key) for key in range(600))))
    log.add(CreateIndex(BUCKET, unique), CreateIndex(BUCKET, unique), CreateIndex(BUCKET, by(b"m", is_unique=True)))
    log.add(store(b"0", b'{"n":-1}'), store(b"599", b'{"n":-2}'), *[BuildStep()] * 4)
    log.add(CreateIndex(BUCKET, by(b"m")), BuildStep(is_out_of_space=True))
    for value in (
        b'{"n":1.0}',
        b'{"n":"x"}',
        b"[]",
        b'{"n":1000,"a":[{}]}',
        b'{"a":"%b"}' % (FILLER * RECORD_BYTES_MAX),
    ):
        log.add(store(b"new", value))
        log.each_way("SET", "other", value)
    log.add(multi(call("SET", 1, '{"n":2}'), call("SET", 2, '{"n":1}')), call("RENAME", 3, 4), call("COPY", 4, 3))
    log.add(script("for i = 1, 1e4 do redis.call('SET', 'large', ARGV[1]) end", b'{"a":"%b"}' % (FILLER * 10**6)))
    log.add(call("SET", 5, '{"n":5}', "EX", 1), call("DEL", 6), call("SADD", 6, "member"))
    log.add(store(b"7", b'{"n":5}'), after=2 * SECOND)
    for count in (0, 1):
        unchanged = IndexUnchanged(BUCKET, unique, b"\2", b"\xff", count, 0)
        log.add(commands.TransactionCommand((unchanged,), (store(b"8", b"{}"),)))
    log.add(commands.SetSizeLimit(BUCKET, 50_000))
    log.sweep()
    log.add(commands.Clear(BUCKET), *[CreateIndex(BUCKET, by(b"%d" % number)) for number in range(INDEXES_MAX)])
    log.add(CreateIndex(b"floats", Definition((Field((b"x",), "float", True, None),), False)))
    for name in (b"x", b"y", b"renamed"):
        patched = append_patch(b'{"x":null,"y":null}', b'["fields",{"%b":["replace",NaN]}]' % name)
        log.add(commands.Set(b"floats", name, patched))
    log.add(store(b"9", b"{}"), DropIndex(BUCKET, unique), DropIndex(BUCKET, unique))
    log.sweep()


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, chdir(directory):
        record_directories()
        record_log(log := Recorder(INDEXES_SINCE))
        with ZipFile("log.zip", "w") as archive:
            archive.writestr(
                "index", encode(Index("0.9.0", INDEXES_SINCE, [], {"indexes": Section(INDEXES_SINCE, [])}))
            )
            archive.writestr("indexes", encode(log.entries))
        Path("written-at").write_text(f"{time.time():.0f}\n")
        with tarfile.open(SAMPLE, "w:gz") as files:
            for path in sorted(Path().iterdir()):
                files.add(path)


if __name__ == "__main__":
    main()
