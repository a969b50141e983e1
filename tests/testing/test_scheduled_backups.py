"""The backup scheduler on a simulated cluster, with directories in memory that survive crashes."""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import AsyncIterable, Awaitable, Callable
from io import BytesIO
from pathlib import Path

import attrs
import pytest
import trio

import huton
from huton._runtime.backups.directory import BackupFile
from huton._runtime.backups.scheduler import BackupScheduler
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton.core.kv.backup import BackupReader
from huton.core.kv.backup_schedule import ClaimBackup, ScheduleRecord, read_schedule
from huton.core.kv.commands import COMMAND_SINCE
from huton.testing import Cluster, simulate
from huton.testing.simulated_node import VirtualClock

INTERVAL_S = 10
INTERVAL_NS = INTERVAL_S * 10**9


@attrs.define
class Directory:
    """Stands in for ``BackupDirectory``. A backup takes *seconds*, and then fails if *full* is set."""

    seconds: float = 1.5
    full: bool = False
    files: list[BackupFile] = attrs.Factory(list)
    started: int = 0
    forbids_deletion: bool = False
    on_publish: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    path: Path = Path("/backups")

    async def remove_incomplete(self, member: str | None = None) -> None:
        pass

    async def find(self, start_ns: int, stop_ns: int) -> BackupFile | None:
        return next((file for file in self.files if start_ns <= file.written_ns < stop_ns), None)

    async def has(self, revision: int) -> bool:
        return any(file.revision == revision for file in self.files)

    async def save(self, blocks: AsyncIterable[bytes], confirm: Callable[[], Awaitable[bool]]) -> BackupFile:
        self.started += 1
        reader = BackupReader(BytesIO(b"".join([block async for block in blocks])))
        await trio.sleep(self.seconds)
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        await confirm()
        self.files.append(file := BackupFile("f", reader.written_ns, reader.revision, 1, reader.check()))
        await self.on_publish()
        return file

    async def prune(self, newest: BackupFile) -> None:
        if self.forbids_deletion:
            raise OSError(errno.EACCES, "Permission denied")

    trim = prune

    async def find_conflict(self) -> None:
        return None


async def schedule(node: huton.Node, directories: dict[str, Directory]) -> None:
    await BackupScheduler(node._backend, directories[node.name], INTERVAL_NS).run()


def start(cluster: Cluster, **options: float) -> dict[str, Directory]:
    directories = {name: Directory(**options) for name in cluster.names}
    cluster.start(schedule, directories)
    return directories


def per_interval(*directories: Directory) -> list[int]:
    """Return the number of backups in each interval, from the first backup to the last."""
    counts = Counter(file.written_ns // INTERVAL_NS for directory in directories for file in directory.files)
    return [counts[number] for number in range(min(counts), max(counts) + 1)]


async def records(cluster: Cluster) -> list[ScheduleRecord]:
    async def read(node: huton.Node) -> ScheduleRecord:
        await node.wait_ready()
        return read_schedule(node._backend.replica.state())

    return list((await cluster.start(read)).values())


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # virtual time
        await trio.sleep(0.05)


def writer(directories: dict[str, Directory]) -> str:
    return max(directories, key=lambda name: directories[name].started)


@simulate(seeds=1, faults="")
async def test_one_member_writes_one_backup_per_interval(cluster: Cluster) -> None:
    directories = start(cluster)
    await cluster.sleep(2.5 * INTERVAL_S)

    assert sorted(directory.started for directory in directories.values()) == [0, 0, 3]
    assert per_interval(*directories.values()) == [1, 1, 1]
    first, *others = await records(cluster)
    assert (first.completed, others) == (3, [first, first])
    assert await cluster.bucket("0").count() == 0


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_another_member_takes_over_an_unfinished_backup(fault: str) -> None:
    """A member that returns after the takeover discards its file."""

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        directories = start(cluster)
        await until(lambda: any(directory.started for directory in directories.values()))
        await cluster.sleep(0.5)
        first = writer(directories)
        getattr(cluster, fault)(first, **({} if fault == "kill" else {"seconds": 7}))
        await cluster.sleep(1.5 * INTERVAL_S)

        assert per_interval(*directories.values()) == [1, 1]
        assert directories[first].files == []

    run()


@simulate(seeds=1, faults="")
async def test_slow_backup_keeps_its_claim(cluster: Cluster) -> None:
    directories = start(cluster, seconds=6)
    await cluster.sleep(7)

    assert sorted((each.started, len(each.files)) for each in directories.values()) == [(0, 0), (0, 0), (1, 1)]


@simulate(seeds=1, faults="")
async def test_restart_of_all_members_does_not_repeat_the_backup(cluster: Cluster) -> None:
    directories = start(cluster)
    await cluster.sleep(3)
    directories[writer(directories)].files.clear()  # Only the replicated record prevents a second backup.
    cluster.kill("*", back_after=0.5)
    await cluster.sleep(5)

    assert sum(directory.started for directory in directories.values()) == 1


@simulate(seeds=1, faults="", nodes=1)
async def test_file_that_a_crash_left_unrecorded_is_adopted(cluster: Cluster) -> None:
    (directory,) = start(cluster).values()
    directory.on_publish = trio.sleep_forever
    await until(lambda: directory.files)
    cluster.kill("n1", back_after=0.5)
    await cluster.sleep(4)

    (record,) = await records(cluster)
    assert (directory.started, record.last.revision) == (1, directory.files[0].revision)


@simulate(seeds=1, faults="")
async def test_member_with_a_full_directory_reports_it_and_leaves_the_backup_to_another(cluster: Cluster) -> None:
    directories = start(cluster)
    await cluster.sleep(5)
    first = writer(directories)
    directories[first].full = True
    await until(lambda: directories[first].started == 2)
    await cluster.sleep(1.8)

    assert {record.failure.reason for record in await records(cluster)} == {"/backups: No space left on device"}
    await cluster.sleep(5)
    assert per_interval(*directories.values()) == [1, 1]
    assert {(record.failure, record.failures) for record in await records(cluster)} == {(None, 1)}


@simulate(seeds=1, faults="", nodes=1)
async def test_failed_deletion_counts_as_a_failure_but_keeps_the_backup(cluster: Cluster) -> None:
    (directory,) = start(cluster, forbids_deletion=True).values()
    await cluster.sleep(5)

    (record,) = await records(cluster)
    assert (record.completed, record.failures, directory.started) == (1, 1, 1)
    assert record.failure.reason == "/backups: cannot delete old backups: Permission denied"


@simulate(seeds=1, faults="", nodes=1)
async def test_backup_from_when_the_clock_was_ahead_is_not_adopted_later(cluster: Cluster) -> None:
    (directory,) = start(cluster).values()
    await cluster.sleep(5)
    (first,) = directory.files
    directory.files.append(attrs.evolve(first, written_ns=first.written_ns + INTERVAL_NS, revision=first.revision - 1))
    await cluster.sleep(INTERVAL_S)

    assert directory.started == 2


@pytest.mark.parametrize(
    ("stop_at", "writes", "seconds", "keys"),
    [(5, True, 1, [0, 1]), (5, False, 1, [0]), (0.5, True, 1, [1]), (5, True, 1000, [0])],
    ids=["after a write", "idle", "during a backup", "too slow"],
)
def test_final_backup(stop_at: float, writes: bool, seconds: float, keys: list[int]) -> None:
    """The expiry of a key that the last backup has needs no final backup."""

    async def stop(node: huton.Node) -> None:
        directory = Directory()
        scheduler = BackupScheduler(node._backend, directory, 1000 * INTERVAL_NS)
        await node.bucket("b").set("expires", b"", ttl=2 if stop_at > 2 else 0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scheduler.run)
            await trio.sleep(stop_at)
            if writes:
                await node.bucket("b").set_many({"k": b"v", "other": b"v"})
            directory.seconds = seconds
            with trio.fail_after(FINAL_BACKUP_TIMEOUT_S + 1):
                await scheduler.finish(trio.lowlevel.checkpoint)
        assert [file.keys // 2 for file in directory.files] == keys

    @simulate(seeds=1, faults="", nodes=1)
    async def run(cluster: Cluster) -> None:
        await cluster.start(stop)

    run()


@simulate(seeds=1, faults="")
async def test_only_the_leader_writes_a_final_backup(cluster: Cluster) -> None:
    async def stop(node: huton.Node) -> tuple[bool, int]:
        directory = Directory()
        await node.bucket("b").set(node.name, b"")
        await BackupScheduler(node._backend, directory, INTERVAL_NS).finish(trio.sleep_forever)
        return node.status().leader == node.name, len(directory.files)

    assert sorted((await cluster.start(stop)).values()) == [(False, 0), (False, 0), (True, 1)]


def test_member_with_a_wrong_clock_causes_no_gap_and_no_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    """A backup that claims to be from tomorrow does not suspend the schedule."""

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        directories = {name: Directory(seconds=0.1) for name in cluster.names}
        wrong: list[VirtualClock] = []
        utc = VirtualClock.utc
        monkeypatch.setattr(VirtualClock, "utc", lambda clock: utc(clock) + (clock in wrong) * 86_400 * 10**9)

        async def schedule_tomorrow(node: huton.Node) -> None:
            wrong.append(node._backend.clock)
            await schedule(node, directories)

        cluster.start(schedule_tomorrow, on="n1")
        cluster.start(schedule, directories, on="n2")
        await cluster.sleep(1.9 * INTERVAL_S)

        assert per_interval(directories["n1"]) == per_interval(directories["n2"]) == [1, 1]
        assert {record.completed for record in await records(cluster)} == {4}

    run()


def test_backups_wait_until_all_members_are_upgraded(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    @simulate(seeds=1, faults="", nodes=1)
    async def run(cluster: Cluster) -> None:
        with monkeypatch.context() as patch:
            patch.setitem(COMMAND_SINCE, ClaimBackup, 1_000)
            (directory,) = start(cluster).values()
            await cluster.sleep(2)
        assert directory.started == 0
        await cluster.sleep(6)
        assert len(directory.files) == 1

    run()
    assert "upgrade the others" in caplog.text


@pytest.mark.slow
@simulate(seeds=6, faults="crash partition pause", lasting=3 * INTERVAL_S)
async def test_faults_never_double_a_backup_in_a_shared_directory(cluster: Cluster) -> None:
    """Once the faults have ended, backups resume, and all members agree on the last one."""

    async def write(node: huton.Node) -> None:
        while True:
            await node.bucket("b").increment(node.name)
            await trio.sleep(1)

    directory = Directory()
    cluster.start(schedule, dict.fromkeys(cluster.names, directory))
    cluster.start(write)
    await cluster.sleep(3 * INTERVAL_S)
    cluster.heal()
    await cluster.sleep(1.8 * INTERVAL_S)

    assert max(per_interval(directory)) == 1
    assert per_interval(directory)[-2:] == [1, 1]
    assert {record.last.revision for record in await records(cluster)} == {directory.files[-1].revision}
