"""The named limits, timeouts, bitmaps, plain values and timelines that 0.6.0 stored are complete and usable.

``format-11/timelines.tgz`` holds the same runs and values in each of these:

    killed       a data directory without a checkpoint, so every command runs again from the log
    compacted    one after ``huton compact``
    backups      the scheduled and final backups of ``compacted``
    archive      the backups of two instances that restored on start, one after the other
    instance     the data directory of the second instance

It also holds:

    moment       a time just before the second instance cleared the bucket ``orders``
    issued       the last fencing token, job id and revision of the second instance
    schedules    saved runs of the simulator

The tasks here stand for an application that was written for 0.6.0. Do not adapt them to a change of ``huton.tasks``.
"""

import json
import subprocess
import sys
import tarfile
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from hashlib import sha256
from pathlib import Path

import pydantic
import pytest

import huton
from huton.tasks import AsyncContext, Context, Tasks
from tests.compatibility.released.harness import Client, opened
from tests.compatibility.released.wall_clock import DAY_S, YEAR_S, set_wall_clock
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

long = pytest.mark.long

BITMAPS = {
    "seen": "d793c8bf1eae5a22",
    "either": "1c481cd1b85f7929",
    "inverse": "390400374360c53c",
    "fields": "c31a02cd3b324267",
    "scripted": "b8811852747cfa36",
}
"""The start of the SHA-256 of each bitmap."""

SINCE = "2027-01-31T12:00:00+01:00"

tasks, calls = Tasks("unused"), []
api = tasks.limit("api", per_key=1, total=2)


class Account(pydantic.BaseModel):
    """Only an exact codec stores the excluded field."""

    name: str
    since: datetime
    password: str = pydantic.Field("default", exclude=True)


@dataclass
class Point:
    """The type of the value that the codec ``plain-msgpack`` stored."""

    x: int
    tags: set[str]


@tasks.workflow(name="holder", limit=api, limit_by="tenant", retention=None)
def holder(context: Context, tenant: str) -> None:
    context.event("go")


@tasks.task(name="blocked", limit=api, limit_by="tenant", retention=None)
def blocked(tenant: str, number: int) -> None:
    calls.append(f"{tenant}{number}")


@tasks.task(name="plain", codec="plain-json", retention=None)
def plain(account: Account) -> list[str]:
    return [account.name, account.since.isoformat(), account.password]


def note(what: str) -> str:
    calls.append(what)
    return what


@tasks.workflow(name="checkout", retention=None)
def checkout(context: Context, seconds: int) -> str:
    try:
        with context.timeout("checkout", seconds):
            context.step("reserve", note, "reserve")
            return context.event("paid", str)
    except TimeoutError:
        return "expired, then " + context.event("late", str)


@tasks.workflow(name="nested", retention=None)
async def nested(context: AsyncContext) -> str:
    with context.timeout("outer", 30 * YEAR_S):
        try:
            with context.timeout("inner", 2):
                await context.sleep("nap", 15 * YEAR_S)
                return "slept"
        except TimeoutError:
            return "inner expired, then " + await context.event("late", str)


@pytest.fixture(autouse=True)
def samples(tmp_path, monkeypatch):
    """Extract the samples into the working directory, a day after they were written."""
    with tarfile.open(Path(__file__).parent / "format-11" / "timelines.tgz") as files:
        files.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    set_wall_clock(monkeypatch, int(datetime.fromisoformat(Path("moment").read_text()).timestamp()) + DAY_S)
    calls.clear()


def run(*arguments):
    subprocess.run([sys.executable, "-m", *arguments], check=True)


def orders(node):
    return [entry.key.decode() for entry in node.bucket("orders").scan()]


def check_contents(node, resp):
    with closing(Client(host=resp.host, port=resp.port, protocol=2, socket_timeout=DEADLINE_S)) as call:
        assert {key: sha256(call("GET", key)).hexdigest()[:16] for key in BITMAPS} == BITMAPS
        assert (call("BITCOUNT", "seen"), call("BITPOS", "seen", 1, 20)) == (3, 1_000_000)
        assert call("BITFIELD_RO", "fields", "GET", "i8", 0, "GET", "u4", 9) == [-128, 7]
        assert 29 * YEAR_S < call("TTL", "seen") <= 30 * YEAR_S
    check_plain_values(node)
    with tasks.use(node):
        check_limit()
        check_timeouts()
        assert plain.run(key="ready").result(timeout=DEADLINE_S) == ["zoë", SINCE, "default"]


def check_plain_values(node):
    assert node.bucket("plain").get("account").decode() == f'{{"name":"zoë","since":"{SINCE}"}}'
    assert node.bucket("plain").get("point").hex() == "82a17801a47461677391a161"
    assert node.bucket("plain", type=Account, codec="plain-json").get("account").password == "default"
    assert node.bucket("plain", type=Account, codec="exact-json").get("exact").password == "hidden"
    assert node.bucket("plain", type=Point, codec="plain-msgpack").get("point") == Point(1, {"a"})


def check_limit():
    """The workflows of the tenants a and b hold both slots. The run d1 has a higher priority than the others."""
    tasks.work(burst=True)
    assert calls == []
    assert {blocked.run(key=key).info().status for key in ("a1", "a2", "c1", "d1")} == {"waiting"}

    for tenant, admitted in ("b", ["d1", "c1"]), ("a", ["a1", "a2"]):
        holder.run(key=tenant).send("go")
        tasks.work(burst=True, concurrency=1)
        assert calls == admitted
        calls.clear()


def check_timeouts():
    """A timeout that had expired stays expired, and no saved step runs again."""
    runs = in_time, expired, inner_expired = checkout.run(key="open"), checkout.run(key="expired"), nested.run(key="w")
    assert in_time.send("paid", "paid")
    assert expired.send("paid", "paid")
    expired.send("late", "late")
    inner_expired.send("late", "late")
    tasks.work(burst=True)

    results = [each.result(timeout=DEADLINE_S) for each in runs]
    assert results == ["paid", "expired, then late", "inner expired, then late"]
    assert calls == []


@pytest.mark.parametrize(
    ("directory", "keys"), [pytest.param("killed", [], marks=long), ("compacted", ["after compaction"])]
)
def test_released_directory_is_complete(directory, keys):
    with opened(Path(directory), resp=str(resp := free_address())) as node:
        assert orders(node) == keys
        check_contents(node, resp)


@long
@pytest.mark.parametrize(
    ("source", "at_moment", "keys"),
    [("backups", False, ["after compaction"]), ("archive", True, ["first", "second"]), ("archive", False, ["last"])],
)
def test_released_backups_restore(source, at_moment, keys):
    options = ["--at", Path("moment").read_text()] if at_moment else []

    run("huton", "restore", source, "--data-dir", "restored", *options)

    with opened(Path("restored"), resp=str(resp := free_address())) as node:
        assert orders(node) == keys
        check_contents(node, resp)


@long
def test_released_archive_passes_verification():
    run("huton", "backup", "--verify", "archive")


@pytest.mark.parametrize("directory", [pytest.param("instance", marks=long), "empty"])
def test_instance_continues_the_released_archive(directory, tmp_path):
    """The instance keeps the lock, issues no number again, and passes its writes on to the next instance."""
    settings = {"restore": tmp_path / "archive", "backup_dir": tmp_path / "archive", "backup_log_interval": 1}

    with opened(Path(directory), resp=str(resp := free_address()), **settings) as node:
        assert orders(node) == ["last"]
        check_contents(node, resp)
        with node.lock("fence", ttl=DEADLINE_S) as lock:
            numbers = lock.fence, node.queue("ids").put(b"x"), node.bucket("ids").set("x", b"")
        assert all(new > old for new, old in zip(numbers, json.loads(Path("issued").read_text()), strict=True))
        with pytest.raises(huton.LockTaken), node.lock("nightly", timeout=0):
            pass
        node.bucket("orders").set("new", b"1")

    with opened(Path("next"), **settings) as node:
        assert orders(node) == ["last", "new"]


@long
@pytest.mark.parametrize("profile", ["rollback", "archives"])
def test_released_schedule_replays(profile):
    run("huton.sim", "replay", f"schedules/{profile}.jsonl")
