"""The held data versions, urgent runs and strict workflows that 0.7.0 stored are complete and usable.

``format-12/versions.tgz`` holds the same workflows and bulk write in each of these:

    killed          data version 12 without a checkpoint, so every command runs again from the log
    stopped         the same, with a checkpoint
    archive         the continuous backup of ``stopped``
    held            written by 0.6.0 and then by 0.7.0, and still at data version 11
    held-archive    the continuous backup of ``held``
    raised          like ``held``, but a call has raised the version, so its log has both versions

The file ``held-until`` has the time at which 0.7.0 would end the hold. The tests set the wall clock by it.

The tasks here stand for an application that was written for 0.7.0. Do not adapt them to a change of ``huton.tasks``.
"""

import tarfile
from math import inf
from pathlib import Path

import pytest
import redis

from huton._util.version import DATA_VERSION_MIN
from huton.sync import open as open_node
from huton.tasks import AsyncContext, Context, Tasks
from tests.compatibility.released.wall_clock import DAY_S, YEAR_S, set_wall_clock
from tests.runtime.node.cluster import free_address
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, asleep_at_least, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

long = pytest.mark.long

PACKED = bytes.fromhex("fffffffe6162000000000000f83f2c701101656e6400")
"""The result of Lua's ``struct.pack('>i4c0<d!4bI3s', -2, 'ab', 1.5, 300, 70000, 'end')``."""

tasks, calls = Tasks("unused"), []


def note(what: str) -> str:
    calls.append(what)
    return what


@tasks.task(name="call", limit=tasks.limit("api", total=2), retention=None)
def call(what: str) -> None:
    note(what)


@tasks.task(name="mail", rate=(1, 30 * YEAR_S // 100), queue="mail", retention=None)
def mail(what: str) -> None:
    note(what)


def order(context: Context) -> str:
    context.step("reserve", note, "reserve")
    context.event("paid")
    context.step("ship", note, "ship")
    return context.event("archived", str)


strict = tasks.workflow(name="strict", queue="flows", retention=None, strict=True)(order)
lenient = tasks.workflow(name="lenient", queue="flows", retention=None)(order)


async def slow(what: str) -> str:
    await asleep_at_least(2)
    return note(what)


@tasks.workflow(name="native", queue="flows", retention=None, strict=True)
async def native(context: AsyncContext) -> str:
    try:
        async with context.timeout("limit", 1):
            await context.step("slow", slow, "slow")
            await context.event("never")
            return "in time"
    except TimeoutError:
        return "expired, then " + await context.event("late", str)


@pytest.fixture(autouse=True)
def samples(tmp_path, monkeypatch):
    """Extract the samples into the working directory, a day after they were written."""
    with tarfile.open(Path(__file__).parent / "format-12" / "versions.tgz") as files:
        files.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    end = float(Path("held-until").read_text())
    set_wall_clock(monkeypatch, int(end) - 6 * DAY_S)
    calls.clear()


def directory_of(sample):
    """Return the data directory of *sample*. An archive is verified and restored first."""
    if "archive" not in sample:
        return Path(sample)
    for command in ("backup", "--verify", sample), ("restore", sample, "--data-dir", "restored"):
        done = huton(*command)
        assert done.returncode == 0, done
    return Path("restored")


def opened(directory, **settings):
    timeouts = {"timeout": DEADLINE_S, "request_timeout": DEADLINE_S}
    return open_node(directory, shared=False, bind=str(free_address()), **timeouts, **settings)


def check_contents(node, *, first_version, version):
    """Check a sample that was begun at *first_version*, and was last written at *version*."""
    assert node.status().data_version >= version
    bulk = [(entry.key, entry.value, entry.ttl < inf) for entry in node.bucket("bulk").scan()]
    assert bulk == [(b"k0", b"0", False), (b"k1", b"1", True), (b"k2", b"2", True), (b"within", b"7", False)]
    values = node.bucket("0")
    # A script that used ``struct`` at version 11 failed, and must fail in each replay.
    assert values.get("had struct") == (b"1" if first_version == 12 else None)
    assert values.get("packed") == (PACKED if version == 12 else None)
    if version == 12:  # The second BITFIELD restored the bits that it changed, and counts as a write.
        assert (values.get("fields"), values.get_entry("fields").version) == (b"\5", 2)
    with tasks.use(node):
        check_slots(first_version, version)
        check_workflows()


def check_slots(first_version, version):
    """The runs ``urgent`` and ``code`` came last, at version 12. They took only slots given out at that version."""
    runs = {"first", "second", "third", "newsletter"} | ({"urgent", "code"} if version == 12 else set())
    ready = {"first", "urgent", "code"} if first_version == 12 else {"first", "second", "newsletter"}
    found = {run.args[0]: run.status for run in tasks.runs() if run.task in ("call", "mail")}
    assert found == {name: "ready" if name in ready else "waiting" for name in runs}

    call.using(priority=9).enqueue("new")
    for queue in "default", "mail":
        tasks.work(burst=True, concurrency=1, queues=[queue])
    if first_version == 12:
        assert calls == ["new", "urgent", "first", "second", "third", "code"]
    else:  # A slot of version 11 stays with its run, which then races with the urgent ones.
        assert sorted(calls) == sorted(runs - {"code"} | {"new"})
    calls.clear()


def check_workflows():
    """The runs ``stopped`` and ``warned`` have met a deployment without their first step. No saved step runs again."""
    stopped, warned = strict.run(key="stopped"), lenient.run(key="warned")
    waits, expired = strict.run(key="waits"), native.run(key="expired")
    assert stopped.info().status in ("ready", "failed")
    assert "ReplayMismatch" in str(stopped.info().errors)
    assert (warned.info().status, len(warned.info().warnings)) == ("waiting", 1)

    stopped.retry()
    waits.send("paid")
    expired.send("late", "late")
    for run in stopped, warned, waits:
        run.send("archived", "archived")
    tasks.work(burst=True, queues=["flows"])

    results = [run.result(timeout=DEADLINE_S) for run in (stopped, warned, waits, expired)]
    assert results == ["archived", "archived", "archived", "expired, then late"]
    assert calls == ["ship", "ship"]


@pytest.mark.parametrize(
    ("sample", "first_version"),
    [pytest.param("killed", 12, marks=long), pytest.param("archive", 12, marks=long), ("raised", 11)],
)
def test_released_data_is_complete(sample, first_version):
    with opened(directory_of(sample)) as node:
        check_contents(node, first_version=first_version, version=12)


@long
def test_released_directory_continues_its_archive():
    with opened("stopped", backup_dir="archive", backup_log_interval=1) as node:
        check_contents(node, first_version=12, version=12)
        node.bucket("0").set("next", b"1")

    with opened(directory_of("archive")) as node:
        assert node.bucket("0").get("next") == b"1"


@long
@pytest.mark.parametrize("sample", ["held", "held-archive"])
def test_released_hold_below_the_oldest_version_ends_at_once(sample):
    with opened(directory_of(sample), resp=str(resp := free_address())) as node:
        wait_until(lambda: node.status().data_version == DATA_VERSION_MIN)
        check_contents(node, first_version=11, version=11)

        with redis.Redis(resp.host, resp.port, protocol=2, socket_timeout=DEADLINE_S) as client:
            assert client.eval("return struct.size('!8bd')", 0) == 16
