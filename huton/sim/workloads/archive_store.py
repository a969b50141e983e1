"""Unreliable object storage, and the host of a shipper, on simulated time."""

from __future__ import annotations

import errno
import io
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, nullcontext
from typing import TYPE_CHECKING, Final, cast

from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.archive.catalog import BASE, Archived, Catalog
from huton.core.archive.replay import Replay, replay_archive
from huton.core.storage.interface import Identity, SnapshotReader, Storage
from huton.core.storage.memory import MemoryStorage
from huton.sim.option_types import MS

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


OUTAGE_NS: Final = 400 * MS
PAUSE_POLL_NS: Final = 70 * MS

FAILURE_ODDS: Final = 20

WALL_OFFSET_NS: Final = 1_800_000_000 * 10**9
"""The wall clocks show cluster time plus this, so that the time of each entry is known."""

SILENT: Final = logging.Logger("simulated", logging.CRITICAL)  # noqa: LOG001  # must stay outside the hierarchy


class Prefix:
    """The ``objects`` under one prefix, by path. It has outages, and fails one in ``FAILURE_ODDS`` other requests."""

    def __init__(self, world: BaseWorld) -> None:
        self.world: Final = world
        self.objects: Final[dict[str, bytes]] = {}
        self._draws = 0

    def draw(self, bound: int) -> int:
        self._draws += 1
        return self.world.rng.between(0, bound - 1, "archive", self._draws)

    def fails(self) -> bool:
        world = self.world
        is_down = world.rng.chance(4 / FAILURE_ODDS, "archive outage", world.now // OUTAGE_NS)
        return world.now < world.options.heal_at_ns and (is_down or self.draw(FAILURE_ODDS) == 0)


def replay_objects(catalog: Catalog, objects: dict[str, bytes], index: int, time_ms: int | None = None) -> Replay:
    def open_object(archived: Archived) -> io.BytesIO:
        if archived.path not in objects:
            raise FileNotFoundError
        return io.BytesIO(objects[archived.path])

    def new_storage() -> nullcontext[Storage]:
        return nullcontext(cast("Storage", MemoryStorage(Identity("replay", bytes(16)))))

    with replay_archive(catalog, open_object, new_storage, index, time_ms) as replay:
        return replay


class _Spool:
    size, _content = 0, b""

    def write(self, block: bytes) -> None:
        self._content += block
        self.size += len(block)

    def read(self, count: int, offset: int) -> bytes:
        return self._content[offset : offset + count]


class ShippingProcess:
    """The ``ShipperHost`` and the ``Store`` of the running process of *member*."""

    def __init__(self, prefix: Prefix, member: SimMember) -> None:
        assert member.replica is not None, "the member is running"
        self.prefix: Final = prefix
        self.replica, self.storage = member.replica, member.storage
        self._member = member

    def is_alive(self) -> bool:
        return self._member.replica is self.replica

    def now(self) -> int:
        return self._member.now()

    def utc(self) -> int:
        return WALL_OFFSET_NS + max(self.replica.cluster_time, self.replica.raft.clock.estimate(self.now()))

    def start_checkpoint(self) -> None:
        self.replica.request_checkpoint()

    def start_soon(self, work: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            await self.sleep(1)
            await work()

        start_coroutine(run(), lambda _: None)

    async def sleep(self, duration_ns: int) -> None:
        """Never returns once the process has ended."""
        world = self.prefix.world

        def wake(resume: Callable[[None], None]) -> None:
            if self.is_alive() and world.now < self._member.paused_until:
                world.call_later(PAUSE_POLL_NS, lambda: wake(resume))
            elif self.is_alive():
                resume(None)

        await CallbackFuture[None](lambda resume: world.call_later(duration_ns, lambda: wake(resume)))

    async def run_blocking[T](self, function: Callable[[Callable[[], object]], T]) -> T:
        await self.sleep(self.prefix.draw(2 * MS))
        return function(lambda: None)

    @asynccontextmanager
    async def open_snapshot(self) -> AsyncIterator[SnapshotReader]:
        await self.sleep(self.prefix.draw(20 * MS))
        with closing(self.storage.read_snapshot()) as reader:
            yield reader

    def open_spool(self, size: int) -> AbstractAsyncContextManager[_Spool | None]:
        return nullcontext(_Spool() if self.prefix.draw(4) else None)

    async def names(self) -> list[str]:
        await self.transfer(1)
        return sorted({"".join(path.partition("/")[:2]) for path in self.prefix.objects})

    async def sizes(self, folder: str, start: str = "", stop: str = "~") -> dict[str, int]:
        await self.transfer(5)
        sizes = self.list_now(folder, start, stop)
        await self.transfer(5)
        return sizes

    def list_now(self, folder: str, start: str, stop: str) -> dict[str, int]:
        objects = self.prefix.objects
        return {path[len(folder) :]: len(objects[path]) for path in objects if folder + start < path < folder + stop}

    async def read(self, name: str, size: int) -> bytes:
        await self.transfer(3)
        if name not in self.prefix.objects:
            raise FileNotFoundError
        return self.prefix.objects[name]

    async def upload(self, name: str, size: int, read: Callable[[int, int], bytes]) -> None:
        await self.transfer(200 if name.endswith(BASE) else 3)
        self.prefix.objects[name] = b"".join([read(100, offset) for offset in range(0, size, 100)])
        await self.transfer(3)

    async def delete(self, name: str) -> None:
        await self.transfer(1)
        self.prefix.objects.pop(name, None)

    async def transfer(self, ms_max: int) -> None:
        await self.sleep(self.prefix.draw(ms_max * MS))
        if self.prefix.fails():
            raise BlockingIOError(errno.EAGAIN, "the storage replied 503")
