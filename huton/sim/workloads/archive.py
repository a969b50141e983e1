"""The continuous backup workload: members ship their logs to one unreliable archive, from which states are restored.

Each process runs the production ``Shipper``, unless its member is the one that lacks the setting. The storage delays
requests, fails them before or after their effect, and has outages that let compaction overtake the shipper.
"""

from __future__ import annotations

import errno
import io
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from itertools import pairwise
from typing import TYPE_CHECKING, Final, TypeVar, cast

from huton.archive.catalog import BASES, Archived, Catalog, parse_archived
from huton.archive.formats import wall_time_ms
from huton.archive.replay import Replay, replay_archive
from huton.archive.shipper import Shipper, ShippingRules
from huton.errors import CorruptRecord
from huton.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.replica.applier import AppliedState
from huton.sim.option_types import MS
from huton.sim.violation import Violation
from huton.storage.interface import Identity, SnapshotReader, Storage
from huton.storage.memory import MemoryStorage

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["ArchiveWorkload"]

T = TypeVar("T")

CHECK_INTERVAL_NS: Final = 70 * MS
RESTORE_EVERY: Final = 6
"""One in this many checks also restores a state."""

OUTAGE_NS: Final = 400 * MS

WALL_OFFSET_NS: Final = 1_800_000_000 * 10**9
"""The members' wall clocks show cluster time plus this, so that the time of each entry is known."""

SILENT: Final = logging.Logger("simulated", logging.CRITICAL)  # noqa: LOG001  # must stay outside the hierarchy


class ArchiveWorkload:
    """Starts a shipper in each process, and checks the archive. *compare* checks a restored state.

    Attributes:
        objects, listed: the content of each object in the archive, and what its name says.
        begun_at: the highest entry at which a process has begun an archive, because it had seen no object, or
            because its log had lost the entry after the last one. Several processes can do so at once.
        open: the number of serving members with a write that they have not shipped.
    """

    def __init__(self, world: BaseWorld, compare: Callable[[AppliedState], None]) -> None:
        self._compare = compare
        self.objects: Final[dict[str, bytes]] = {}
        self.listed: Final[dict[str, Archived]] = {}
        self.begun_at = self.open = 0
        self._world = world
        self._draws = 0
        self._rules = ShippingRules(
            interval_ns=(40, 100, 200)[self.draw(3)] * MS,
            base_interval_ns=(400, 1_000, 60_000)[self.draw(3)] * MS,
            keep=1 + self.draw(2),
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

    def draw(self, bound: int) -> int:
        self._draws += 1
        return self._world.rng.between(0, bound - 1, "archive", self._draws)

    def fails(self) -> bool:
        """Return whether the storage fails a request now."""
        world = self._world
        is_down = world.rng.chance(0.2, "archive outage", world.now // OUTAGE_NS)
        return world.now < world.options.heal_at_ns and (is_down or self.draw(20) == 0)

    def _check(self) -> None:
        world = self._world
        for name, member in world.members.items():
            process = self._processes.get(name)
            if member.replica is not None and name != self._without_setting and not (process and process.is_alive):
                self._processes[name] = _Process(self, member, self._rules)
        previous = self._catalog
        catalog = self._catalog = Catalog(self.listed.values())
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
            if process.is_alive and not process.shipper.lag_ns() and end < process.last_write:
                raise Violation("archive", f"{name} reports no lag, but entry {process.last_write} cannot be restored")
        serving = [self._processes[name] for name in world.serving_members() if name in self._processes]
        self.open = len([process for process in serving if process.is_alive and process.shipper.lag_ns()])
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
        oldest_ms = catalog.last.time_ms - self._rules.keep * self._rules.base_interval_ns // MS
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
            state = _replay(catalog, self.objects, index, time_ms).applied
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
        content = self.objects[target.name]
        # The first line, the header's checksum, and the body.
        at = rng.choice([0, content.index(b"\n") + 5, len(content) - 1], "damaged byte", now)
        objects = {**self.objects, target.name: content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]}
        try:
            replay = _replay(catalog, objects, target.last, None)
        except CorruptRecord as error:
            is_noticed = target.name in str(error) and "first good time" not in str(error)
        else:
            self._compare(replay.applied)
            others = [
                each
                for each in self.listed.values()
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


def _replay(catalog: Catalog, objects: dict[str, bytes], index: int, time_ms: int | None) -> Replay:
    with replay_archive(
        catalog,
        lambda archived: io.BytesIO(objects[archived.name]),
        lambda: nullcontext(cast("Storage", MemoryStorage(Identity("replay", bytes(16))))),
        index,
        time_ms,
    ) as replay:
        return replay


class _Process:
    """The ``ShipperHost`` and the ``ArchiveStore`` of the running process of *member*.

    Attributes:
        last_write: a lower bound on the index of the last write.
    """

    def __init__(self, workload: ArchiveWorkload, member: SimMember, rules: ShippingRules) -> None:
        assert member.replica is not None, "the member is running"
        self._workload = workload
        self._member = member
        self._replica = member.replica
        self._writes, self._applied = 0, -1
        self.last_write = -1
        self._is_beginning = True
        self._known_end = -1
        self._has_gap = False
        self.shipper: Final = Shipper(self, member.replica, cast("Storage", member.storage), self, rules, log=SILENT)
        self.start_soon(self.shipper.run)

    @property
    def is_alive(self) -> bool:
        return self._member.replica is self._replica

    def now(self) -> int:
        return self._member.now()

    def utc(self) -> int:
        return WALL_OFFSET_NS + max(self._replica.cluster_time, self._replica.raft.clock.estimate(self.now()))

    def count_writes(self) -> int:
        replica = self._replica
        writes = replica.revision - replica.sessions.housekeeping_commands
        if writes != self._writes:
            # The write came after the entry that the previous call saw.
            self._writes, self.last_write = writes, self._applied + 1
        self._applied = replica.raft.applied
        return writes

    def start_checkpoint(self) -> None:
        self._replica.request_checkpoint()

    def start_soon(self, work: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            await self.sleep(1)
            await work()

        start_coroutine(run(), lambda _: None)

    async def sleep(self, duration_ns: int) -> None:
        """Never returns once the process has ended."""
        world = self._member.world

        def wake(resume: Callable[[None], None]) -> None:
            if self.is_alive and world.now < self._member.paused_until:
                world.call_later(CHECK_INTERVAL_NS, lambda: wake(resume))
            elif self.is_alive:
                resume(None)

        await CallbackFuture[None](lambda resume: world.call_later(duration_ns, lambda: wake(resume)))

    async def run_blocking(self, function: Callable[[Callable[[], object]], T]) -> T:
        await self.sleep(self._workload.draw(2 * MS))
        return function(lambda: None)

    @asynccontextmanager
    async def open_snapshot(self) -> AsyncIterator[SnapshotReader]:
        await self.sleep(self._workload.draw(20 * MS))
        with closing(self._member.storage.read_snapshot()) as reader:
            yield reader

    async def sizes(self, folder: str, start: str = "", stop: str = "~") -> dict[str, int]:
        await self._transfer(5 * MS)
        objects = self._workload.objects
        sizes = {name[len(folder) :]: len(objects[name]) for name in objects if folder + start < name < folder + stop}
        self._known_end = max([each.last for each in self._workload.listed.values()], default=-1)
        await self._transfer(5 * MS)
        self._is_beginning &= not sizes
        self._has_gap |= self._is_overtaken()
        return sizes

    def _is_overtaken(self) -> bool:
        """Return whether the log has lost the entry that follows the archive, as far as this process knows it."""
        return 0 <= self._known_end < self._member.storage.base.index

    async def upload(self, name: str, size: int, read: Callable[[int, int], bytes]) -> None:
        archived = parse_archived(name, size)
        assert archived is not None, "a restore can read the name"
        if self._is_beginning or self._has_gap or self._is_overtaken():
            self._workload.begun_at = max(
                self._workload.begun_at, archived.first - 1 if archived.first else archived.last
            )
            self._is_beginning = self._has_gap = False
        self._known_end = max(self._known_end, archived.last)
        await self._transfer((200 if name.startswith(BASES) else 3) * MS)
        self._workload.objects[name] = b"".join([read(100, offset) for offset in range(0, size, 100)])
        self._workload.listed[name] = archived
        await self._transfer(3 * MS)

    async def delete(self, name: str) -> None:
        await self._transfer(MS)
        self._workload.objects.pop(name, None)
        self._workload.listed.pop(name, None)

    async def _transfer(self, delay_ns_max: int) -> None:
        await self.sleep(self._workload.draw(delay_ns_max))
        if self._workload.fails():
            raise BlockingIOError(errno.EAGAIN, "the storage replied 503")
