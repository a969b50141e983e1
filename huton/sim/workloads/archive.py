"""The continuous backup workload: members ship their logs to one unreliable archive, from which states are restored.

Each process runs the production ``Shipper``, unless its member is the one that lacks the setting. The storage delays
requests, fails them before or after their effect, and has outages that let compaction overtake the shipper.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Final, cast

from huton.core.archive.catalog import Archived, Catalog, parse_archived
from huton.core.archive.formats import wall_time_ms
from huton.core.archive.history import TIMELINES, History, Timeline
from huton.core.archive.plan import Retention
from huton.core.archive.prefix import ClusterArchive
from huton.core.archive.shipper import Shipper, ShippingRules
from huton.core.replica.applier import AppliedState
from huton.core.storage.interface import Storage
from huton.errors import CorruptRecord
from huton.sim.option_types import MS
from huton.sim.violation import Violation
from huton.sim.workloads.archive_store import SILENT, WALL_OFFSET_NS, Prefix, ShippingProcess, replay_objects

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


CHECK_INTERVAL_NS: Final = 70 * MS
RESTORE_EVERY: Final = 6
"""One in this many checks also restores a state."""

HISTORY: Final = History(Timeline(0, bytes(16).hex()), (), {})


class ArchiveWorkload:
    """Starts a shipper in each process, and checks the archive. *compare* checks a restored state.

    Attributes:
        begun_at: the highest entry at which a process has begun an archive, because it had seen no object, or
            because its log had lost the entry after the last one. Several processes can do so at once.
        open: the number of serving members with a write that they have not shipped.
        is_throttled: whether the archive is growing, but lags because each segment holds only one entry.
    """

    def __init__(self, world: BaseWorld, compare: Callable[[AppliedState], None]) -> None:
        self._compare = compare
        self.prefix: Final = Prefix(world)
        self.draw: Final = self.prefix.draw
        self.begun_at = self.open = 0
        self.is_throttled = False
        self._world = world
        interval_ns = (40, 100, 200)[self.draw(3)] * MS
        self.retention: Final = Retention((400, 1_000, 60_000)[self.draw(3)] * MS, 1 + self.draw(2))
        self.rules: Final = ShippingRules(
            interval_ns=interval_ns,
            segment_bytes=(1, 300, 1 << 20)[self.draw(3)],
            replay_max=(1_000, 1 << 20)[self.draw(2)],
            backoff_ns_max=300 * MS,
        )
        names = list(world.members)
        self._without_setting = names[self.draw(len(names))] if len(names) > 1 and self.draw(2) else ""
        self._processes: dict[str, _Process] = {}
        self._catalog = Catalog(())
        self._checks = self._counted_until = 0
        world.call_later(0, self._check)

    def listed(self) -> list[Archived]:
        """Return what the names of the archive's objects say."""
        return [each for path in self.prefix.objects if (each := _parse(path))]

    def _check(self) -> None:
        world = self._world
        for name, member in world.members.items():
            process = self._processes.get(name)
            if member.replica is not None and name != self._without_setting and not (process and process.is_alive()):
                self._processes[name] = _Process(self, member)
        previous = self._catalog
        catalog = self._catalog = Catalog(self.listed())
        end = -1 if catalog.last is None else catalog.last.last
        if catalog.last is not None and not (catalog.ranges and catalog.ranges[-1][-1].last == end):
            raise Violation("archive", f"{catalog.last.name} counts as shipped, but cannot be restored")
        if previous.last is not None and end < previous.last.last:
            raise Violation("archive", f"the archive ended at entry {previous.last.last}, and now ends at {end}")
        self._check_gaps(catalog)
        self._check_retention(previous, catalog)
        for name, process in self._processes.items():
            error = process.shipper.error
            if error is not None and not isinstance(error, CorruptRecord | TimeoutError | BlockingIOError):
                raise Violation("archive", f"the shipper of {name} failed: {error!r}")
            if process.is_alive() and not process.shipper.lag_ns() and end < process.last_write():
                raise Violation("archive", f"{name} reports no lag, but the archive ends at entry {end}")
        serving = [self._processes[name] for name in world.serving_members() if name in self._processes]
        self.open = len([process for process in serving if process.is_alive() and process.shipper.lag_ns()])
        has_grown = previous.last is not None and end > previous.last.last
        self.is_throttled = has_grown and self.open > 0 and self.rules.segment_bytes == 1
        self._checks += 1
        if catalog.ranges and self._checks % RESTORE_EVERY == 0:
            self._restore(catalog)
        world.call_later(CHECK_INTERVAL_NS, self._check)

    def _check_gaps(self, catalog: Catalog) -> None:
        """Entries may be missing only if the process that shipped the later ones could not continue the archive."""
        for before, after in pairwise(catalog.ranges):
            if before[-1].last >= self.begun_at:
                raise Violation("archive", f"the entries before {after[0].name} were never shipped")
            if after[0].last > self._counted_until:
                self._counted_until = after[0].last
                self._world.checks.run_state.count_exemption("archive_gap")

    def _check_retention(self, previous: Catalog, catalog: Catalog) -> None:
        """What could be restored stays restorable for the configured number of intervals."""
        if catalog.last is None:
            return
        oldest_ms = catalog.last.time_ms - self.retention.keep * self.retention.interval_ns // MS
        for old in previous.ranges:
            each = next((each for each in old if each.time_ms >= oldest_ms), None)
            if each and not any(run[0].last <= each.last and old[-1].last <= run[-1].last for run in catalog.ranges):
                raise Violation("archive", f"{each.name} is within the retention, but can no longer be restored")

    def _restore(self, catalog: Catalog) -> None:
        """Restore a random index or time, and compare the state with the reference."""
        run = catalog.ranges[self.draw(len(catalog.ranges))]
        index, time_ms = run[0].last + self.draw(run[-1].last - run[0].last + 1), None
        if self.draw(2):
            time_ms = run[0].time_ms + self.draw(run[-1].time_ms - run[0].time_ms + 1)
            position = catalog.last_until(time_ms)
            index = -1 if position is None else position.last
        try:
            state = replay_objects(catalog, self.prefix.objects, index, time_ms).applied
        except CorruptRecord as error:
            raise Violation("archive", f"a restore at entry {index} and time {time_ms} failed: {error}") from None
        self._compare(state)
        if not (
            state.index == index if time_ms is None else self._is_last_entry_by(state.index, time_ms, run[-1].last)
        ):
            raise Violation("archive", f"a restore at entry {index} and time {time_ms} ended at entry {state.index}")
        if self._world.options.thorough:
            self._restore_damaged(catalog, run)

    def _restore_damaged(self, catalog: Catalog, run: list[Archived]) -> None:
        """Damage an object that a restore needs. The restore must name it, or find another way to the same state."""
        rng, now = self._world.rng, self._world.now
        target = rng.choice([run[0], run[:2][-1], catalog.bases[-1]], "damaged object", now)
        content = self.prefix.objects[target.path]
        # The first line, the header's checksum, and the body.
        at = rng.choice([0, content.index(b"\n") + 5, len(content) - 1], "damaged byte", now)
        objects = {**self.prefix.objects, target.path: content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]}
        try:
            replay = replay_objects(catalog, objects, target.last, None)
        except CorruptRecord as error:
            is_noticed = target.name in str(error) and "first good time" not in str(error)
        else:
            self._compare(replay.applied)
            others = [
                each
                for each in self.listed()
                if each != target and (each.first or each.last) <= target.last <= each.last
            ]
            is_noticed = bool(others) and replay.applied.index == target.last
        if not is_noticed:
            raise Violation("archive", f"a restore does not report the damaged byte {at} of {target.name}")

    def _is_last_entry_by(self, index: int, time_ms: int, end: int) -> bool:
        """Return whether the entry *index* is not after *time_ms*, and the next one up to *end* is not before it."""
        stamps = self._world.checks.run_state.cluster_times
        times = [wall_time_ms(stamp, WALL_OFFSET_NS) for stamp in stamps[max(0, index - 1) : min(index + 1, end)]]
        return not (index and times) or (times[0] <= time_ms and all(time >= time_ms for time in times[1:]))


@lru_cache(maxsize=1_000)
def _parse(path: str) -> Archived | None:
    return parse_archived(path.removeprefix(HISTORY.timeline.folder), 0, HISTORY.timeline.folder)


async def _get_history() -> History:
    return HISTORY


class _Process(ShippingProcess):
    """The running process of *member*."""

    def __init__(self, workload: ArchiveWorkload, member: SimMember) -> None:
        super().__init__(workload.prefix, member)
        self._workload = workload
        self._writes, self._applied, self._last_write = 0, -1, -1
        self._is_beginning = True
        self._known_end = -1
        self._has_gap = False
        archive = ClusterArchive(self, HISTORY.timeline.cluster_id, workload.retention, _get_history)
        self.shipper: Final = Shipper(
            self, self.replica, cast("Storage", self.storage), archive, workload.rules, log=SILENT
        )
        self.start_soon(self.shipper.run)

    def now(self) -> int:
        self.last_write()  # Frequent calls tighten the bound.
        return super().now()

    def last_write(self) -> int:
        """Return a lower bound on the index of the last write."""
        if (writes := self.replica.revisions.last_write) != self._writes:
            # The write came after the entry that the previous call saw.
            self._writes, self._last_write = writes, self._applied + 1
        self._applied = self.replica.raft.applied
        return self._last_write

    def list_now(self, folder: str, start: str, stop: str) -> dict[str, int]:
        if folder != TIMELINES:
            self._known_end = max([each.last for each in self._workload.listed()], default=-1)
        return super().list_now(folder, start, stop)

    async def sizes(self, folder: str, start: str = "", stop: str = "~") -> dict[str, int]:
        sizes = await super().sizes(folder, start, stop)
        self._is_beginning &= not sizes
        self._has_gap |= self._is_overtaken()
        return sizes

    async def run_blocking[T](self, function: Callable[[Callable[[], object]], T]) -> T:
        try:
            return await super().run_blocking(function)
        except LookupError:
            # The shipper skips ahead now, even if a base that arrives later would let it continue.
            self._has_gap |= self._known_end < 0 or self._is_overtaken()
            raise

    def _is_overtaken(self) -> bool:
        """Return whether the log has lost the entry that follows the archive, as far as this process knows it."""
        return 0 <= self._known_end < self.storage.base.index

    async def upload(self, name: str, size: int, read: Callable[[int, int], bytes]) -> None:
        if archived := _parse(name):
            if self._is_beginning or self._has_gap or self._is_overtaken():
                start = archived.first - 1 if archived.first else archived.last
                self._workload.begun_at = max(self._workload.begun_at, start)
                # A base from before the gap does not show where the segments continue.
                self._has_gap = not archived.first and (self._has_gap or self._is_overtaken())
                self._is_beginning = False
            self._known_end = max(self._known_end, archived.last)
        await super().upload(name, size, read)
