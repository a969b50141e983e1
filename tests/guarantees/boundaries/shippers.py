"""The shippers of a leader and a follower, on an imitated log and a storage that replies at once.

``huton.sim.workloads.archive`` checks what an archive restores. Its faults hide when and by whom an object was due, so
this trial lets the shippers settle between its disturbances.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

import attrs

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.archive.catalog import BASE, BASES, PENDING, SEGMENT, Archived, Catalog, correct_times, parse_archived
from huton.core.archive.history import TIMELINES, History
from huton.core.archive.plan import Retention
from huton.core.archive.prefix import ClusterArchive
from huton.core.archive.shipper import Shipper, ShippingRules
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    EntryKind,
    Index,
    Role,
    Snapshot,
    Term,
)
from huton.sim.option_types import MS
from huton.sim.workloads.archive import HISTORY
from huton.sim.workloads.archive_store import SILENT, WALL_OFFSET_NS
from tests.guarantees.boundaries.base import Trial

POLL_NS: Final = 25 * MS
INTERVAL: Final = 4
"""The shipping interval. All durations in this module count polls."""

BASE_INTERVAL: Final = 120
RETENTION: Final = Retention(BASE_INTERVAL * POLL_NS, 1)
FOLDER: Final = HISTORY.timeline.folder
KEPT_ENTRIES: Final = 40


class _Upload(NamedTuple):
    poll: int
    by_leader: bool
    archived: Archived


class ShipperTrial(Trial):
    """Checks who ships a write and when, the pauses after failures, and when bases are written and pruned.

    Attributes:
        stamps: the cluster time of each entry, by index.
        uploads: the attempts of the current step, including the failed ones.
        refused: the beginnings of the names that the storage refuses. "delete" stands for all deletions.
    """

    has_drills = False
    steps = 20

    def start(self) -> None:
        self.rules = ShippingRules(
            interval_ns=INTERVAL * POLL_NS,
            segment_bytes=self.pick(1, 1 << 20),
            replay_max=self.pick(402, 1 << 20),
            backoff_ns_max=4 * INTERVAL * POLL_NS,
        )
        self.stamps, self.writes, self.compacted, self.base_polls, self.began_at = [0], 0, 0, 0, self.now
        self.objects: dict[str, Archived] = {}
        self.uploads: list[_Upload] = []
        self.refused: tuple[str, ...] = ()
        self.timers: list[tuple[int, Callable[[None], None]]] = []
        self.has_checkpoints, self.has_announcements = True, False
        self._leader, self._follower = self._members = _Member(self, is_leader=True), _Member(self, is_leader=False)
        self._run(0)
        self._append(1)
        self._settle()
        self.expect("the first upload", [(*each[:2], each.archived.kind) for each in self.uploads], [(1, True, BASE)])

    def step(self) -> None:
        self.uploads, self.began_at = [], self.now
        usual = (self._write, self._write, self._write, self._burst, self._housekeeping, self._slow_disk)
        gaps = (self._gap, self._refuse_bases, self._refuse_deletions, self._slow_checkpoint)
        self.pick(*usual, *gaps, self._outage, self._steady_writes, self._lose_archive)()
        self._settle()
        for upload in self.uploads:
            self.require(upload.archived.revision <= upload.archived.last, f"the revision of {upload} is too high")

    def finish(self) -> None:
        self._check_clock_jump()
        self.uploads, self.began_at = [], self.now
        self.pick(self._flush, self._flush, self._foreign_object)()

    def _append(self, count: int, *, is_write: bool = True) -> None:
        self.stamps += [self.now] * count
        self.writes += is_write

    def _run(self, polls: int) -> None:
        end = self.now + polls * POLL_NS
        while (timer := min(self.timers, key=lambda each: each[0]))[0] <= end:
            self.timers.remove(timer)
            self.state.cluster_time = timer[0]
            timer[1](None)
        self.state.cluster_time = end

    def _settle(self) -> None:
        """End the disturbance. Everything must become restorable, and then the storage must get no requests."""
        self.refused, self.base_polls = (), 0
        for member in self._members:
            member.is_restoring, member.unsynced = False, 0
        self._run(6 * INTERVAL)
        requests = [member.requests for member in self._members]
        self._run(INTERVAL)
        self.expect("the count of requests while idle", [member.requests for member in self._members], requests)
        self.expect(
            "the lag and the error", [(it.shipper.lag_ns(), it.shipper.error) for it in self._members], [(0, None)] * 2
        )
        self.expect("the last restorable entry", self._restorable(), len(self.stamps) - 1)
        intervals = {_interval(each) for each in self.objects.values() if each.kind == BASE}
        self.require(len(intervals) <= RETENTION.keep + 2, "old bases are not pruned")

    def _restorable(self) -> int:
        return max([run[-1].last for run in Catalog(self.objects.values()).ranges], default=0)

    def _attempts(self, *kinds: str) -> list[tuple[int, bool]]:
        return list(dict.fromkeys([each[:2] for each in self.uploads if each.archived.kind in kinds]))

    def _choose_shipper(self) -> _Member:
        """Sometimes keep the leader from shipping, and return the member that must ship."""
        self._leader.is_restoring = self.below(3) == 0
        return self._follower if self._leader.is_restoring else self._leader

    # ------------------------------------------------------------------ disturbances

    def _write(self) -> None:
        member, base = self._choose_shipper(), Catalog(self.objects.values()).bases[-1]
        due = INTERVAL if member.is_leader else 2 * INTERVAL
        self._append(1)
        self.expect("the lag of a new write", member.shipper.lag_ns(), 1)
        self._run(due - 1)
        self.expect("the lag", member.shipper.lag_ns(), (due - 1) * POLL_NS)
        self._append(self.below(2), is_write=False)
        self._run(1)
        self.expect("the lag after an upload", member.shipper.lag_ns(), 0)
        self._run(3 * INTERVAL)
        self.expect("the list of uploads", self._attempts(SEGMENT), [(due, member.is_leader)])
        tail = sorted([each for each in self.objects.values() if each.kind != BASE and each.last > base.last])
        self.expect("the revision of the last segment", tail[-1].revision, self.writes)
        needs_base = _interval(tail[-1]) > _interval(base) or 201 * len(tail) >= self.rules.replay_max
        self.expect("the list of bases", self._attempts(BASE), [(due, member.is_leader)] * needs_base)

    def _burst(self) -> None:
        member = self._choose_shipper()
        factor, excess = 1 if member.is_leader else 2, self.below(2)
        count = factor * KEPT_ENTRIES // 4 + excess
        self._append(count)
        self._run(3 * INTERVAL)
        self.expect(
            "the list of uploads", self._attempts(SEGMENT), [(1 if excess else factor * INTERVAL, member.is_leader)]
        )
        segments = [each for each in self.uploads if each.archived.kind == SEGMENT]
        self.expect("the number of segments", len(segments), count if self.rules.segment_bytes == 1 else 1)

    def _housekeeping(self) -> None:
        self._append(2, is_write=False)
        self._run(3 * INTERVAL)
        self.expect("the lag and the uploads without a write", (self._leader.shipper.lag_ns(), self.uploads), (0, []))
        self._append(1)

    def _slow_disk(self) -> None:
        self._append(3)
        self._leader.unsynced = self._follower.unsynced = 2
        self._run(INTERVAL)
        self.expect("the last shipped entry", [each.archived.last for each in self.uploads[:1]], [len(self.stamps) - 3])

    def _slow_checkpoint(self) -> None:
        """A base waits for its checkpoint, and for the end of a restore."""
        self.has_checkpoints = False
        self._overtake()
        self._run(2 * INTERVAL)
        self.has_checkpoints = self._leader.is_restoring = True
        self._run(2)
        self.expect("the list of uploads", self.uploads, [])

    def _steady_writes(self) -> None:
        """A follower that shares the leader's storage relies on its announcements."""
        self.has_announcements = True
        for number in range(8):
            if number <= 3:
                requests = self._follower.requests
            self._append(1)
            self._run(INTERVAL)
        self._run(1)
        self.expect(
            "the follower's requests and lag", (self._follower.requests, self._follower.shipper.lag_ns()), (requests, 0)
        )
        self.has_announcements = False

    def _outage(self) -> None:
        self.refused, self._follower.is_restoring = ("",), True
        self._append(1)
        self._run(3 * INTERVAL)
        self.expect("the list of attempts", self._attempts(SEGMENT), [(turn * INTERVAL, True) for turn in (1, 2, 3)])
        self.require(self._leader.shipper.error, "an outage is not reported")

    def _overtake(self) -> None:
        self._follower.is_restoring = True
        self._append(3)
        self.compacted = len(self.stamps) - 2

    def _gap(self) -> None:
        """Writes continue during the upload of the base that follows a gap."""
        self.base_polls = 3 * INTERVAL
        self._overtake()
        self._run(INTERVAL + 1)
        self._append(1)
        self._run(INTERVAL)
        self._follower.is_restoring = False  # It finds a pending segment, and must leave the base to the leader.
        self._run(2 * INTERVAL)
        found = [(each.poll, each.archived.kind) for each in self.uploads]
        self.expect("the list of uploads after a gap", found, [(INTERVAL, BASE), (2 * INTERVAL + 1, PENDING)])
        self.expect("the lag after the base", self._leader.shipper.lag_ns(), 0)

    def _refuse_bases(self) -> None:
        self._overtake()
        self._settle()  # Only a member's own success resets its backoff.
        self.refused, self.uploads = (BASES,), []
        self._overtake()
        has_writes = self.below(2)
        for _ in range(12):
            self._run(INTERVAL)
            self._append(has_writes, is_write=bool(has_writes))
        pauses = [(later[0] - earlier[0]) / INTERVAL for earlier, later in pairwise(self._attempts(BASE))]
        self.expect("the list of pauses between bases", pauses, [1, 2, 4, 4])

    def _refuse_deletions(self) -> None:
        self.refused = ("delete",)
        self._overtake()
        self._run(4 * INTERVAL)
        self.expect("the list of bases", self._attempts(BASE), [(INTERVAL, True)])

    def _lose_archive(self) -> None:
        self._run(12 * INTERVAL)
        keeps_bases = self.below(2)
        self.objects = {name: each for name, each in self.objects.items() if keeps_bases and each.kind == BASE}
        self._follower.is_restoring = bool(self.below(2))
        self._append(1)
        self._run(2 * INTERVAL)  # The leader notices the loss after one interval, and treats it as a new write.
        self.expect("the last restorable entry after a loss", self._restorable(), len(self.stamps) - 1)

    def _flush(self) -> None:
        member, results = self._choose_shipper(), list[object]()
        self.refused, has_gap = self.pick((), (), ("",)), self.below(2)
        self._append(3)
        self.compacted, names = (len(self.stamps) - 2) * has_gap, list(self.objects)
        start_coroutine(member.shipper.flush(), results.append)
        self._run(2)
        self.expect("the result of a flush", results, [not self.refused])
        self.expect("whether all is restorable", self._restorable() == len(self.stamps) - 1, not self.refused)
        self.expect("the number of bases in a flush", len(self._attempts(BASE)), has_gap)
        self.require(all(name in self.objects for name in names), "a flush prunes the archive")

    def _foreign_object(self) -> None:
        """Another copy of the data directory has shipped other entries. Only a sole voter knows all entries."""
        self._run(12 * INTERVAL)
        member, first, is_ahead = self._choose_shipper(), len(self.stamps), self.below(2)
        foreign = Archived(first + is_ahead, first, 1, 0, (WALL_OFFSET_NS + self.now) // MS, SEGMENT, 1)
        self.objects[foreign.name] = foreign
        self._append(1)
        self._run(2 * INTERVAL)
        is_known = not is_ahead or (member.is_leader and not member.other_voters)
        self.expect("whether a foreign object is reported", isinstance(member.shipper.error, FileExistsError), is_known)

    def _check_clock_jump(self) -> None:
        """A jump of the wall clock by more than a second is corrected once the clock returns."""
        objects, jump_ms = sorted(self.objects.values()), self.pick(-5_000, 1_000, 1_001)
        wrong = list(objects)
        wrong[1:-1] = [attrs.evolve(each, time_ms=each.time_ms + jump_ms) for each in objects[1:-1]]
        expected = [each.time_ms for each in (wrong if jump_ms == 1_000 else objects)]
        self.expect("the list of corrected times", [each.time_ms for each in correct_times(wrong)], expected)


def _interval(archived: Archived) -> int:
    return archived.time_ms * MS // (BASE_INTERVAL * POLL_NS)


class _Member:
    """All that a ``Shipper`` uses of its host, its replica, the Raft core, the disk and the archive's storage."""

    shipped: tuple[str, str] | None = None
    is_applying = is_restoring = False
    cluster_time = checkpoint_index = unsynced = requests = 0
    cluster_info = SimpleNamespace(cluster_id=bytes(16))
    comparison = SimpleNamespace(is_disputed=False)
    version = DATA_VERSION
    clock = SimpleNamespace(estimate=lambda now: now)
    config = SimpleNamespace(
        log_entries_kept=KEPT_ENTRIES,
        **dict.fromkeys(("log_bytes_kept", "session_idle_ns", "sessions_max", "clients_idle_ns", "clients_max"), 0),
    )

    def __init__(self, trial: ShipperTrial, *, is_leader: bool) -> None:
        self._trial = trial
        self.is_leader, self.role = is_leader, Role.LEADER if is_leader else Role.FOLLOWER
        self.raft = self.log = self.revisions = self
        self.other_voters = trial.pick((), ("other",))
        me: Any = self
        self.shipper: Final = Shipper(
            me, me, me, ClusterArchive(me, "", RETENTION, self.get_history), trial.rules, log=SILENT
        )
        self.start_soon(self.shipper.run)

    @property
    def applied(self) -> int:
        return len(self._trial.stamps) - 1

    revision = last_index = applied

    def status(self) -> object:
        return SimpleNamespace(durable_index=self.applied - self.unsynced, first_index=self._trial.compacted + 1)

    def compaction_limit(self, entries: int, _: int) -> int:
        return self.applied - entries

    def read_log(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        if first <= self._trial.compacted:
            raise LookupError
        stamps = self._trial.stamps[first : last + 1][: 1 + bytes_max // 100]
        return [Entry(Term(1), EntryKind.COMMAND, stamp, b"") for stamp in stamps]

    def now(self) -> int:
        return self._trial.now

    def utc(self) -> int:
        return WALL_OFFSET_NS + self.now()

    @property
    def last_write(self) -> int:
        return self._trial.writes

    def announce_shipped(self, name: str) -> None:
        if self._trial.has_announcements:
            self._trial._follower.shipped = "leader", name

    def open_spool(self, size: int) -> object:
        return nullcontext()

    async def get_history(self) -> History:
        return HISTORY

    async def names(self) -> list[str]:
        return [TIMELINES]

    def start_checkpoint(self) -> None:
        if self._trial.has_checkpoints:
            self.checkpoint_index = self.applied

    def start_soon(self, work: Callable[[], Awaitable[None]]) -> None:
        def start(_: None) -> None:
            start_coroutine(work(), lambda _: None)

        self._trial.timers.insert(int(not self.is_leader), (self.now(), start))

    async def sleep(self, duration_ns: int) -> None:
        await CallbackFuture[None](lambda resume: self._trial.timers.append((self.now() + duration_ns, resume)))

    async def run_blocking[T](self, function: Callable[[Callable[[], object]], T]) -> T:
        return function(lambda: None)

    def open_snapshot(self) -> object:
        index = Index(self.checkpoint_index)
        snapshot = Snapshot(index, Term(1), self._trial.stamps[index], Configuration((), DATA_VERSION))
        return nullcontext(SimpleNamespace(snapshot=snapshot, size=0, digest=b""))

    async def sizes(self, folder: str, start: str = "", stop: str = "~") -> dict[str, int]:
        self.requests += 1
        objects = [(FOLDER + name, each) for name, each in self._trial.objects.items()]
        return {name[len(folder) :]: each.size for name, each in objects if folder + start < name < folder + stop}

    async def upload(self, name: str, size: int, read: object) -> None:
        if not name.startswith(FOLDER):
            return  # The history.
        name = name.removeprefix(FOLDER)
        trial, archived = self._trial, parse_archived(name, size)
        assert archived is not None, "a restore can read the name"
        trial.uploads.append(_Upload((trial.now - trial.began_at) // POLL_NS, self.is_leader, archived))
        self._request(name)
        if archived.kind == BASE and trial.base_polls:
            await self.sleep(trial.base_polls * POLL_NS)
        trial.objects[name] = archived

    async def delete(self, name: str) -> None:
        self._request("delete")
        self._trial.objects.pop(name.removeprefix(FOLDER), None)

    def _request(self, name: str) -> None:
        self.requests += 1
        if name.startswith(self._trial.refused):
            raise BlockingIOError(errno.EAGAIN, "the storage replied 503")
