"""Check that watchers receive every committed change exactly once, in order, and in complete batches.

The check finds the expected changes by replaying the commands and comparing the state before and after each one. It
cannot use the change events of the state machine, because those are under test.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from huton._runtime.backend.changes import Batch
from huton.core.kv.keyspace import record_revisions, record_value, scan_with_expired
from huton.core.raft.state import RaftState
from huton.core.raft.types import RecoveredState, Snapshot
from huton.core.replica import Event
from huton.core.statemachine import ApplyContext, StateReader
from huton.sim.base_check import Check
from huton.sim.observation.watch_model import WatchModel
from huton.sim.options import Options
from huton.sim.reference_replay import ReferenceReplay
from huton.sim.run_state import SWEEPS, ObservedRaftState, RunState
from huton.sim.workloads.watch import WatchClient

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


Records = dict[bytes, bytes]

Content = dict[bytes, tuple[bytes, int]]
"""The value and the revision of each key."""

RevisionChanges = list[tuple[int, dict[bytes, bytes | None]]]
"""A list of (revision, changed records) pairs in ascending order. None marks a deleted record."""

_revision = itemgetter(0)

REVISION_MAX: int = 1 << 62

FULL_HISTORY_BYTES: Final = 1 << 20
"""A size of the change history that no run fills."""


class WatchCompleteness(Check):
    """A watcher receives each change to the keys that it watches exactly once and in order, even if it reconnects.

    The one exception is a reset. If the member no longer has the changes that the watcher missed, it sends all current
    keys instead of the individual changes.
    """

    name = "watched-whole"
    source = "huton/_runtime/backend/waiting/watch_cursor.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        options = world.options
        self._keeps_full_history = (
            options.recent_bytes_max >= FULL_HISTORY_BYTES and not options.limits.command_changes_bytes
        )
        self._commands: list[tuple[ApplyContext, bytes]] = []
        self._applied_count = 0
        self._replay = ReferenceReplay(run_state.initial_state)
        # Per watched bucket: the current records, and the changes that each command made.
        self._content: dict[bytes, Records] = {}
        self._changes: dict[bytes, RevisionChanges] = {}
        # Per bucket and prefix: the number of the bucket's changes scanned so far, and those that match the prefix.
        self._filtered: dict[tuple[bytes, bytes], tuple[int, RevisionChanges]] = {}
        # Per watcher, its revision and the contents that it should have at that revision.
        self._expected: dict[str, tuple[int, Content]] = {}
        self._newest: dict[str, int] = {}
        # Per process, the revision at which its change history starts, as long as no old changes have been evicted.
        self._history_start: dict[str, int] = {}

    # ---- expected changes

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if not self._commands or context.revision > self._commands[-1][0].revision:
            copied = ApplyContext(context.index, context.cluster_time, context.revision, context.version)
            copied.earlier_work = context.earlier_work
            self._commands.append((copied, command))

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        self._history_start[member.name] = member.replica.revision

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self._history_start[member.name] = REVISION_MAX

    def _catch_up(self) -> None:
        """Replay the commands that were applied since the last call."""
        if not self._content:
            for client in self.world.workloads_of(WatchClient):
                self._content[client.model.bucket] = {}
            self._record_changes(1, list(self._content))
        while self._applied_count < len(self._commands):
            context, command = self._commands[self._applied_count]
            self._applied_count += 1
            self._replay.add(context, command)
            touched = [bucket for bucket in self._content if bucket in command or command in SWEEPS]
            self._record_changes(context.revision, touched)

    def _record_changes(self, revision: int, buckets: list[bytes]) -> None:
        """Record how the replayed state of *buckets* has changed at *revision*."""
        for bucket in buckets:
            before, now = self._content[bucket], dict(scan_with_expired(self._replay.newest_state(), bucket, b""))
            if before != now:
                changed: dict[bytes, bytes | None] = {
                    key: now.get(key) for key in sorted({*before, *now}) if before.get(key) != now.get(key)
                }
                self._content[bucket] = now
                self._changes.setdefault(bucket, []).append((revision, changed))

    def _changes_after(self, watcher: WatchModel, revision: int, last: int = REVISION_MAX) -> RevisionChanges:
        """Return the changes to the keys that *watcher* follows, for the revisions after *revision* up to *last*.

        The revision *last* is included.
        """
        self._catch_up()
        changes = self._changes.get(watcher.bucket, [])
        seen, found = self._filtered.get((watcher.bucket, watcher.prefix), (0, []))
        if seen < len(changes):
            for at, changed in changes[seen:]:
                matching = {key: record for key, record in changed.items() if key.startswith(watcher.prefix)}
                if matching:
                    found.append((at, matching))
            self._filtered[watcher.bucket, watcher.prefix] = len(changes), found
        return found[bisect_right(found, revision, key=_revision) : bisect_right(found, last, key=_revision)]

    def pending_work(self) -> str:
        watching = [client.model for client in self.world.workloads_of(WatchClient)]
        late = [model.name for model in watching if not model.complete or self._changes_after(model, model.revision)]
        return f"changes not yet delivered to {' and '.join(late)}" if late else ""

    # ---- delivered changes

    def on_watch_batch(
        self, watcher: WatchModel, member: SimMember, batch: Batch[bytes], previous_revision: int
    ) -> None:
        label, revision = (
            f"{watcher.name} watches {watcher.bucket!r} {watcher.prefix!r} at {member.name}",
            batch.revision,
        )
        if not batch.complete:
            if revision:
                raise self.violation(
                    f"{label}: while the watch resends all keys (a reset), a batch resumes from revision {revision}, "
                    "expected 0 until the reset's last batch"
                )
            return
        last, content = self._expected.get(watcher.name, (0, {}))
        if (
            previous_revision
            and batch.reset
            and self._keeps_full_history
            and self._history_start[member.name] <= previous_revision
        ):
            raise self.violation(
                f"{label}: the watch resets after revision {previous_revision}, although the full history is available"
            )
        newest = max(last, self._newest.get(watcher.name, 0))
        if revision < newest if batch.reset else revision <= previous_revision:
            raise self.violation(
                f"{label}: revision {revision} arrives after revision {newest if batch.reset else previous_revision}"
            )
        self._newest[watcher.name] = max(newest, revision)
        if revision < last or 0 < previous_revision < last:
            # The watcher resumed from an earlier revision.
            last, content = 0, {}
        if previous_revision and not batch.reset:
            expected = [at for at, _ in self._changes_after(watcher, previous_revision, revision)]
            delivered = [revision] if batch.changes else []
            # The changes of a batch can leave the keys as they were: a transaction may create a key and delete it, and
            # every watcher is notified when a bucket is cleared. The comparison of the contents covers such batches.
            if expected != delivered and expected:
                raise self.violation(
                    f"{label}: expected the changes of revisions {expected} after revision {previous_revision}, "
                    f"but the batch delivers those of revisions {delivered}"
                )
            self._advance(watcher, content, last, previous_revision)
            last = previous_revision
            self._check_changes(label, batch, dict(content), with_previous=watcher.with_previous)
        self._advance(watcher, content, last, revision)
        self._expected[watcher.name] = (revision, content)
        if watcher.known != content:
            raise self.violation(
                f"{label}: expected {content} at revision {revision}, but the delivered changes give {watcher.known}"
            )

    def _advance(self, watcher: WatchModel, content: Content, revision: int, last: int) -> None:
        """Update *content*, the keys that *watcher* follows, from *revision* to the revision *last*."""
        for _, changed in self._changes_after(watcher, revision, last):
            for key, record in changed.items():
                if record is None:
                    del content[key]
                else:
                    content[key] = (record_value(record), record_revisions(record)[1])

    def _check_changes(self, label: str, batch: Batch[bytes], content: Content, *, with_previous: bool) -> None:
        """Check the kind, the revision and the previous value of each change, given the *content* before *batch*."""
        for change in batch.changes:
            old = content.pop(change.key, None)
            if change.kind == "cleared":
                content.clear()
                continue
            if change.value is not None:
                content[change.key] = (change.value, change.mod_revision)
            if change.kind == "set":
                is_right = change.value is not None and change.mod_revision == batch.revision
            else:
                is_right = old is not None and content.get(change.key) == (old if change.kind == "ttl" else None)
            if not is_right or change.previous != (old[0] if old is not None and with_previous else None):
                raise self.violation(f"{label}: revision {batch.revision} delivers {change}, but the key was {old}")


class HistoryStartKnown(Check):
    """A member's change history reports every revision as compacted of which it has dropped a change.

    A watch that resumed before such a revision would otherwise miss the change, and would not be reset.
    """

    name = "watched-whole"
    source = "huton/core/replica/change_history.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.recent_bytes_max < FULL_HISTORY_BYTES

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member, the number and the revision of some changes that its history held earlier, oldest first.
        self._held: dict[str, deque[tuple[int, int]]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._held[member.name] = deque()

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if member.replica is None or state.applied == previous.applied:
            return
        history, held = member.replica.history, self._held[member.name]
        while held and held[0][0] < history.first:
            revision = held.popleft()[1]
            if revision > history.compacted_revision:
                raise self.violation(
                    f"{member.name} has dropped a change of revision {revision}, but claims to have all changes after "
                    f"revision {history.compacted_revision}"
                )
        if history.end > history.first:
            held.append((history.end - 1, history.get(history.end - 1).revision))
