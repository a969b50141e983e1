"""The watch workload: watchers resume on other members, read slowly, and must eventually see the final state.

The watchers use the production ``huton._runtime.backend.waiting.watch_cursor``. ``huton/sim/checks/watching.py``
compares each batch of changes that a watcher receives with the changes that the committed commands made.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import attrs

from huton._runtime.backend.changes import Batch
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.coroutines import CallbackFuture, start_coroutine
from huton.core.replica.watchers import Watcher
from huton.errors import RequestError
from huton.sim.observation.watch_model import WatchModel
from huton.sim.options import MS
from huton.sim.process_backend import ProcessBackend, ProcessDied
from huton.sim.rng import UINT32_RANGE
from huton.sim.violation import Violation
from huton.sim.workloads.app.model import BUCKETS
from huton.sim.workloads.bank import BANKS
from huton.sim.workloads.cache import CACHE_BUCKET
from huton.sim.workloads.kv import BUCKET
from huton.sim.workloads.ttl import TTL_BUCKET

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


KV_PREFIXES: Final = ((BUCKET, b""), (BUCKET, b""), (BUCKET, b"k1"))
TTL_PREFIXES: Final = ((TTL_BUCKET, b""), (TTL_BUCKET, b"e1"))
BANK_PREFIXES: Final = ((BANKS[0], b""),)
"""Additional (bucket, key prefix) pairs that a watcher may watch if the run also has bank-transfer clients."""

APP_PREFIXES: Final = ((BUCKETS[0], b""), (BUCKETS[0], b""), (BUCKETS[0], b"a"), (BUCKETS[1], b"b\xff"))
"""Additional (bucket, key prefix) pairs for runs with app clients, whose commands change several keys at once."""

CACHE_PREFIXES: Final = ((CACHE_BUCKET, b""),) * 4
"""Additional (bucket, key prefix) pairs for runs with a cache, whose writes evict keys or fail within a batch."""

POLL_TIMEOUT_NS: Final = 500 * MS
"""How long a watcher waits before it checks that its member's process is still running."""

WAKE_DELAY_MAX_NS: Final = 40 * MS
"""The maximum scheduling delay between a watcher's wakeup and its next read."""

PAUSE_NS: Final = 500 * MS
"""The maximum time that a slow watcher spends on one batch of changes."""


@attrs.frozen
class WatchObservation:
    """One observation by a watcher of *prefix* in *bucket*: a batch of changes, or the watch's starting revision."""

    bucket: bytes
    prefix: bytes
    payload: int | Batch[bytes] | None


class WatchClient:
    """A client that watches the keys with one prefix.

    Attributes:
        model: the local copy of the keys that the client has built from the changes it received.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        workload = world.options.workload
        prefixes: list[tuple[bytes, bytes]] = [*KV_PREFIXES]
        prefixes += TTL_PREFIXES if workload.ttl_ns else ()
        prefixes += BANK_PREFIXES if workload.traders else ()
        prefixes += APP_PREFIXES if workload.apps else ()
        prefixes += CACHE_PREFIXES if workload.cachers else ()
        self._world = world
        self.name: Final = f"w{number}"
        self.model: Final = WatchModel(self.name, *world.rng.choice(prefixes, "watched", self.name))
        self._count = 0
        start_coroutine(self._run(), lambda _: None)

    async def _run(self) -> None:
        """Watch the keys forever. Whenever a watch ends, start a new watch on a randomly chosen member."""
        world = self._world
        while True:
            self._count += 1
            which, pause, batches, slow, keys, restart, previous, *_ = world.rng.numbers(
                "watch", self.name, self._count
            )
            await self._pause(POLL_TIMEOUT_NS * pause // UINT32_RANGE // 4)
            names = world.serving_members()
            member = world.members[names[which * len(names) // UINT32_RANGE]]
            if member.replica is None:
                continue
            if restart % 3 == 0:
                self.model.reset()
            elif restart % 3 == 1:
                # Resume at the start of the member's change history, where an off-by-one error would lose a change.
                self.model.rewind(member.replica.history.compacted_revision)
            called_at, self.model.with_previous = world.now, previous % 2 == 0
            try:
                # Some watches stay open. Others close after a few batches of changes, and resume after the last batch.
                await self._watch(member, batches % 10 if batches % 4 else 0, PAUSE_NS * (slow % 2), 1 + keys % 2)
            except ProcessDied:
                continue
            except RequestError as error:
                world.report_unserved(self.name, called_at, type(error).__name__, is_write=False)

    async def _watch(self, member: SimMember, batches: int, pause_ns: int, page_keys: int) -> None:
        world, backend, model = self._world, _SimWatchBackend(self._world, member, self.name), self.model
        cursor = WatchCursor(backend, model.bucket, model.prefix, model.revision, previous=model.with_previous)
        cursor.page_keys = page_keys
        await cursor.open()
        self._trace_observation(member, model.revision)
        try:
            count = 0
            while count < batches or not batches:
                backend.check_awake()
                batch = cursor.next_batch()
                if batch is None:
                    await backend.wait_for_wakeup(cursor.watcher)
                    continue
                if (batch.reset or not batch.complete) and len(batch.changes) > page_keys:
                    raise Violation("watched-whole", f"{self.name} gets a page of more than {page_keys} keys: {batch}")
                before = model.revision
                self._trace_observation(member, batch)
                model.apply_batch(batch)
                world.checks.on_watch_batch(model, member, batch, before)
                count += 1
                # Even a zero pause yields to the event queue, so an endless stream of batches is detected.
                pause_max_ns = pause_ns if not world.healed else 0
                await self._pause(world.rng.between(0, pause_max_ns, "read", self.name, self._count, count))
        finally:
            cursor.close()

    def _trace_observation(self, member: SimMember, payload: int | Batch[bytes] | None) -> None:
        """Report a batch of changes, or the revision at which the watch started, to the trace."""
        world, model = self._world, self.model
        if world.trace is not None:
            world.trace.on_client_io(
                world.now, self.name, member.name, WatchObservation(model.bucket, model.prefix, payload)
            )

    async def _pause(self, time_ns: int) -> None:
        await CallbackFuture[None](lambda resume: self._world.call_later(time_ns + 1, lambda: resume(None)))


class _SimWatchBackend(ProcessBackend):
    """A watch backend that is bound to one process of a member."""

    def check_awake(self) -> None:
        """Check that the process can respond.

        Raises:
            ProcessDied: the process has crashed, is paused, or no longer serves clients.
        """
        world, member = self._world, self._member
        self._check_alive()
        if member.paused_until > world.now or member.name not in world.serving_members():
            raise ProcessDied

    def wait_for_wakeup(self, watcher: Watcher) -> CallbackFuture[None]:
        world = self._world

        def start_wait(resume: Callable[[Exception | None], None]) -> None:
            waiting = True

            def wake() -> None:
                nonlocal waiting
                if waiting:
                    waiting = False
                    watcher.cancel_wait()
                    resume(None)

            # More keys may change before the watcher runs.
            # After healing it runs at once, because with a tiny scan limit it needs many wakeups to catch up.
            delay_max_ns = 0 if world.healed else WAKE_DELAY_MAX_NS
            busy = world.rng.between(0, delay_max_ns, "busy", self._member.name, world.now)
            watcher.wait(lambda: world.call_later(busy, wake))
            world.call_later(POLL_TIMEOUT_NS, wake)

        return CallbackFuture(start_wait)
