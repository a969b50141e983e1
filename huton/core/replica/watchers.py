"""Find the watchers that each state change concerns, and wake them.

Commands record their changes (``huton.core.statemachine.ChangeRecord``) in the ``ChangeHistory``, which numbers them.
Each watcher subscribes to a key prefix in a namespace. A namespace is a bucket name, or for internal uses any bytes
that are not a valid bucket name.

After the replica has processed some events, its driver calls ``Watchers.dispatch`` to match the new changes to
watchers. Matching a change takes one lookup per distinct prefix length, regardless of the number of watchers. A watcher
queues only the numbers of its changes, while the changes stay in the shared history. A slow consumer therefore keeps no
extra changes in memory.

To wait for any state change, such as the release of a lock:

    watcher = backend.watchers.add(namespace, key)
    try:
        while not is_free(backend.state(), ...):    # check first; no change after add() is missed
            await backend.wait_for_wakeup(watcher)  # returns immediately if a wake-up is pending
    finally:
        backend.watchers.remove(watcher)

For this to work, the state machine must record a change with that namespace and key in ``ApplyContext.changes``.
Wake-ups can be spurious, so always check the condition again. To get the changes themselves, call ``Watcher.pop`` until
it returns None.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from huton.core.kv.values.messages import MESSAGES_NAMESPACE, SHARD_MESSAGES_NAMESPACE
from huton.core.replica.change_history import ChangeBatch, ChangeHistory
from huton.core.replica.channels import ChannelIndex

if TYPE_CHECKING:
    from huton.core.replica.contact import ContactTracker
    from huton.core.replica.subscriber_count import SubscriberCounter


QUEUED_BATCHES_MAX: int = 1024
"""Maximum number of matching commands whose changes are queued for one watcher.

A watcher that falls further behind finds its changes by scanning the change history instead.
"""

SCAN_CHANGES_MAX: int = 4096
"""Maximum number of changes that a watcher scans in one call, because the scan blocks the event loop."""

COALESCE_THRESHOLD_NS: Final = 40_000_000
COALESCE_NS: Final = 15_000_000
"""How long a busy watcher's next wake-up is delayed.

A watcher is busy if its consumer reads all pending changes more often than every ``COALESCE_THRESHOLD_NS``. The delay
lets the consumer receive several changes per wake-up, which saves time because a wake-up costs more than delivering a
change.
"""

COALESCE_WAKE_DIVISOR: Final = 16
"""Of the ``n`` watchers whose wake-ups were delayed, each ``dispatch`` wakes at most ``1 + n // 16``.

Waking them all at once would delay other requests.
"""

PROGRESS_BATCH_MIN: int = 16
PROGRESS_BATCH_DIVISOR: Final = 64
"""Idle watchers are periodically notified of the current revision.

Each ``dispatch`` notifies 1/64 of them, but at least ``PROGRESS_BATCH_MIN`` watchers. Notifying them all at once would
delay other requests.
"""


class Watcher:
    """A subscription to changes, created by ``Watchers.add``.

    Attributes:
        namespace, prefix: the watcher matches the keys in this namespace that start with this prefix.
        compacted: whether the watcher may have missed changes. Call ``reset`` to continue with new changes only.
        progress_due: set periodically, when the consumer should be notified of the current revision.
        had_changes: whether a change has matched since the last progress check.
    """

    def __init__(self, history: ChangeHistory, namespace: bytes, prefix: bytes) -> None:
        self.namespace: Final = namespace
        self.prefix: Final = prefix
        self.compacted = False
        self.progress_due = False
        self.had_changes = False
        self._history = history
        # The number of the first change of each matching batch, in order.
        self._queued: deque[int] = deque()
        # The range of changes left to scan. Matches are only queued again once the scan has finished.
        self._scan_start = 0
        self._scan_end = 0
        self._woken = False
        self._resume: Callable[[], object] | None = None
        # When the consumer last drained all changes; whether wake-ups are suspended; whether one is deferred.
        self.drained_at = 0
        self.coalescing = self.wake_deferred = False

    @property
    def has_more(self) -> bool:
        """Whether ``pop`` may find more changes for this watcher."""
        return bool(self._queued) or self._scan_start < self._scan_end

    def pop(self) -> int | None:
        """Find the next command whose changes match this watcher, and return the number of its first change.

        Pass that number to ``batch`` to get the changes. Return None in these cases:

        - No further command matches.
        - The watcher is searching older changes in the history, and has not found a match yet. Call ``pop`` again.
        - The watcher may have missed changes (``compacted`` is set).
        """
        if self.compacted:
            return None
        if self._scan_start < self._scan_end:
            return self._scan_next()
        if not self._queued:
            return None
        number = self._queued.popleft()
        if number < self._history.first:
            self.compacted = True
            return None
        return number

    def batch(self, number: int) -> ChangeBatch:
        """Return the change with this *number*, and the later changes made by the same command.

        Call this right after ``pop``, before the change history is modified.
        """
        return self._history.batch(number)

    def _scan_next(self) -> int | None:
        history, start = self._history, self._scan_start
        if start < history.first:
            self.compacted = True
            return None
        stop = min(start + SCAN_CHANGES_MAX, self._scan_end)
        for number, _, namespace, key in history.keys(start, stop):
            if namespace == self.namespace and (not key or key.startswith(self.prefix)):
                self._scan_start = history.batch(number)[1]
                return number
        self._scan_start = stop
        if self.has_more:
            self.wake()
        return None

    def reset(self) -> None:
        """Discard the watcher's unread changes, so that it continues with new changes only.

        This also clears ``compacted``, the flag that says that the watcher may have missed changes.
        """
        self.compacted = self.progress_due = False
        self._queued.clear()
        self._scan_start = self._scan_end = 0

    def move_to(self, history: ChangeHistory) -> None:
        """Continue with the *history* of another replica, as a watcher that has missed changes."""
        self.reset()
        self._history, self.compacted = history, True
        self.wake()

    def start_scan(self, start: int, end: int) -> None:
        """Make the watcher search the change history for matches among the changes with ``start <= number < end``.

        Matches among later changes are queued as usual.
        """
        self._queued.clear()
        self._scan_start, self._scan_end = start, end
        self.wake()

    def enqueue(self, number: int, end: int) -> None:
        """Queue the changes of a command that matches this watcher, and wake the watcher.

        Changes are numbered consecutively in the change history. *number* is that of the command's first change, and
        *end* is the number that the next new change will get.
        """
        queued = self._queued
        self.had_changes = True
        if self._scan_start < self._scan_end:
            self._scan_end = end
        elif len(queued) >= QUEUED_BATCHES_MAX:
            self.start_scan(queued[0], end)
        elif not queued or queued[-1] != number:
            queued.append(number)
        self.wake()

    # ------------------------------------------------------------------ waiting

    def wake(self) -> None:
        """Wake the consumer that is waiting on this watcher. If none is waiting, its next wait returns at once.

        A busy watcher's wake-ups are combined (``coalescing`` is set). In that case, the wake-up is deferred until
        ``stop_coalescing`` is called.
        """
        if self.coalescing:
            self.wake_deferred = True
        elif self._resume is None:
            self._woken = True
        else:
            resume, self._resume = self._resume, None
            resume()

    def consume_wakeup(self) -> bool:
        """Return whether the watcher was woken since the last call, and clear that flag."""
        woken, self._woken = self._woken, False
        return woken

    def stop_coalescing(self) -> None:
        """Stop delaying this watcher's wake-ups, and wake it now if a wake-up was deferred."""
        self.coalescing = False
        if self.wake_deferred:
            self.wake_deferred = False
            self.wake()

    def wait(self, resume: Callable[[], object]) -> None:
        """Call *resume* on the next wake-up, or immediately if a wake-up is pending.

        *resume* runs while the driver is still processing events, so it must only schedule work for later.
        """
        if self._woken:
            self._woken = False
            resume()
        else:
            self._resume = resume

    def cancel_wait(self) -> None:
        """Remove the callback that ``wait`` registered."""
        self._resume = None


class Watchers:
    """All watchers of one replica.

    Args:
        history: the recent changes.
        revision: returns the current revision of the state.
        progress_notify_interval_ns: see ``ReplicaConfig``.
        contact: the replica's contact tracker; None if it is always in contact.

    Attributes:
        revision: the revision up to which changes have been dispatched.
        in_contact: whether the member was in contact with its cluster at the last ``dispatch``. All watchers are woken
            when it loses contact.
        cluster_id: the cluster that the revisions belong to, in hexadecimal; set by the driver.
        closed: whether the replica has stopped, so that there will be no more changes.
        is_suspended: whether the watchers are waiting for ``move_to``, and so outlive their replica.
        fence: why a later instance has fenced the member, which then has no contact; or None.
        batch_cache: a cache in which consumers share their decoded form of recent batches. They limit its size.
        wait_queues: the queues in which callers wait for elements; see ``huton._runtime.backend.waiting.waiters``.
        lock_waiters: the callers that wait for locks and permits; see ``huton._runtime.backend.leases.lock_lease``.
        channels: the subscribers to published messages; see ``huton.core.replica.subscribers``.
        subscriber_counter: counts the subscribers on all members; set by the replica.
    """

    subscriber_counter: SubscriberCounter

    def __init__(
        self,
        history: ChangeHistory,
        revision: Callable[[], int],
        progress_notify_interval_ns: int,
        contact: ContactTracker | None = None,
    ) -> None:
        self.revision = 0
        self.in_contact = contact is None
        self.cluster_id: str | None = None
        self.closed = self.is_suspended = False
        self.fence: str | None = None
        self.batch_cache: Final[dict[int, Any]] = {}
        self.channels: Final = ChannelIndex()
        self.wait_queues: Final[dict[tuple[bytes, bytes, int | bytes], Any]] = {}
        self.lock_waiters: Final[dict[tuple[object, bytes, bool], Any]] = {}
        self._history = history
        self._get_revision = revision
        self._progress_interval_ns = progress_notify_interval_ns
        self._contact = contact
        # Contact lasts at least until this time.
        self._contact_expiry = 0
        self._all: dict[Watcher, None] = {}
        # Keyed by namespace, prefix length and prefix.
        self._namespaces: dict[bytes, dict[int, dict[bytes, dict[Watcher, None]]]] = {}
        self._next = 0
        self._restore_count = 0
        # When the next progress notification is due (0 if not scheduled), and the revision of the last one.
        self._progress_at = 0
        self._progress_revision = 0
        self._progress_queue: list[Watcher] = []
        self._progress_batch = 1
        self._now = 0
        # The coalescing watchers, each with the time at which it may be woken again.
        self._coalescing: deque[tuple[int, Watcher]] = deque()

    def __len__(self) -> int:
        return len(self._all)

    def add(self, namespace: bytes, prefix: bytes, since: int | None = None) -> Watcher:
        """Return a new watcher of the keys in *namespace* that start with *prefix*. The caller must ``remove`` it.

        Args:
            namespace: see ``huton.core.statemachine.ChangeRecord``.
            prefix: empty for all keys.
            since: deliver the changes after this revision; None to start now. The watcher starts as ``compacted`` if
                the history no longer has those changes, or if the state has not reached that revision.
        """
        self.catch_up()
        if not self._all:
            self._progress_at, self._progress_revision = 0, self.revision
        history, watcher = self._history, Watcher(self._history, namespace, prefix)
        if since is not None:
            if history.compacted_revision <= since <= self.revision:
                watcher.start_scan(history.first_after(since), history.end)
            else:
                watcher.compacted = True
        self._all[watcher] = None
        self._namespaces.setdefault(namespace, {}).setdefault(len(prefix), {}).setdefault(prefix, {})[watcher] = None
        return watcher

    def new_signal(self) -> Watcher:
        """Return a watcher that matches no change, so that only its ``wake`` method wakes it. It needs no removal."""
        return Watcher(self._history, b"", b"")

    def remove(self, watcher: Watcher) -> None:
        """Unregister *watcher*. Idempotent."""
        if watcher not in self._all:
            return
        del self._all[watcher]
        lengths = self._namespaces[watcher.namespace]
        prefixes = lengths[len(watcher.prefix)]
        matching = prefixes[watcher.prefix]
        del matching[watcher]
        if not matching:
            del prefixes[watcher.prefix]
        if not prefixes:
            del lengths[len(watcher.prefix)]
        if not lengths:
            del self._namespaces[watcher.namespace]

    def dispatch(self, now: int, *, busy: bool = False) -> None:
        """Wake the watchers that have new changes. The driver calls this after each batch of events.

        Args:
            busy: whether a write is pending, which waking the watchers would delay.
        """
        self._now = now
        if now >= self._contact_expiry:
            self._check_contact(now)
        if not self._all:
            self._coalescing.clear()
            return
        self.catch_up()
        if self._coalescing:
            # After catch_up, so that a woken watcher gets all changes so far.
            self._wake_coalesced(busy)
        if not self._progress_at:
            self._progress_at = now + self._progress_interval_ns
        elif now >= self._progress_at:
            self._progress_at = now + self._progress_interval_ns
            if self._progress_revision != self.revision:
                self._progress_queue = [watcher for watcher in self._all if not watcher.had_changes]
                self._progress_batch = max(PROGRESS_BATCH_MIN, len(self._progress_queue) // PROGRESS_BATCH_DIVISOR)
                if len(self._progress_queue) == len(self._all):
                    self._progress_revision = self.revision
                # Watchers that had changes may not know the latest revision; they are notified next time.
                for watcher in self._all:
                    watcher.had_changes = False
        if self._progress_queue:
            self._notify_progress()

    def deadline(self) -> int | None:
        """Return the latest time at which the driver must call ``dispatch`` again, or None if there is no deadline."""
        if self._coalescing:
            return self._coalescing[0][0] + COALESCE_NS
        return self._contact_expiry if self._all and self.in_contact and self._contact is not None else None

    def _check_contact(self, now: int) -> None:
        """Update ``in_contact``, which says whether this member has recently heard from its cluster.

        Wake all watchers if the member has just lost contact.
        """
        if self._contact is None or self.is_suspended or self.fence:
            return
        self._contact_expiry = self._contact.expiry(now)
        was_in_contact, self.in_contact = self.in_contact, now < self._contact_expiry and not self.closed
        if was_in_contact and not self.in_contact:
            for watcher in self._all:
                watcher.wake()

    def coalesce_if_busy(self, watcher: Watcher) -> None:
        """Record that the consumer of *watcher* has read all its changes.

        If that happens frequently, delay the watcher's next wake-up, so that one wake-up covers several changes.
        """
        before, watcher.drained_at = watcher.drained_at, self._now
        if self._now - before < COALESCE_THRESHOLD_NS and not watcher.coalescing:
            watcher.coalescing = True
            self._coalescing.append((self._now + COALESCE_NS, watcher))

    def _wake_coalesced(self, busy: bool) -> None:
        """Wake some of the watchers whose wake-ups were delayed to batch their changes, if the delay has ended.

        While a write is pending (*busy*), the delay is twice as long as usual, because waking the watchers would slow
        down the write.
        """
        coalescing, until = self._coalescing, self._now - COALESCE_NS if busy else self._now
        for _ in range(1 + len(coalescing) // COALESCE_WAKE_DIVISOR):
            if not coalescing or coalescing[0][0] > until:
                return
            coalescing.popleft()[1].stop_coalescing()

    def _notify_progress(self) -> None:
        """Wake the next group of watchers that have had no changes, so that they report the current revision."""
        for watcher in self._progress_queue[: self._progress_batch]:
            if watcher in self._all:
                watcher.progress_due = True
                watcher.wake()
        del self._progress_queue[: self._progress_batch]

    def catch_up(self) -> None:
        """Match the new changes to watchers now, without waiting for the next ``dispatch``."""
        history = self._history
        end = history.end
        if self._restore_count != history.restore_count or self._next < history.first:
            # The history no longer has these changes, so any watcher may have missed some.
            for watcher in self._all:
                watcher.compacted = True
                watcher.wake()
        elif self._all:
            first, last = end, 0
            for number, revision, namespace, key in history.keys(self._next, end):
                if revision != last:
                    first, last = number, revision
                lengths = self._namespaces.get(namespace)
                if lengths is not None and namespace == MESSAGES_NAMESPACE:
                    self.channels.deliver(history.get(number))
                elif lengths is not None:
                    _enqueue_matching(first, end, key, lengths)
                elif namespace == SHARD_MESSAGES_NAMESPACE:
                    self.channels.deliver_sharded(history.get(number))
        self._next, self._restore_count = end, history.restore_count
        self.revision = self._get_revision()

    def suspend(self) -> None:
        """Keep the watchers, without contact, while a removed member joins its cluster again with a new replica."""
        self.is_suspended, self.in_contact = True, False
        self.subscriber_counter.abandon_counts()
        self._wake_all()

    def set_fence(self, reason: str | None) -> None:
        """Record that a sole member is fenced, or that it resumes if *reason* is None."""
        self.fence, self.in_contact = reason, reason is None and not self.closed
        self._wake_all()

    def move_to(self, unused: Watchers) -> None:
        """Take the place of the *unused* watchers of the new replica. To consumers, this is a restored snapshot."""
        history = self._history = unused._history
        self._get_revision, self._contact, self.subscriber_counter = (
            unused._get_revision,
            unused._contact,
            unused.subscriber_counter,
        )
        self.subscriber_counter.use_index(self.channels)
        self._next, self._restore_count, self.revision = history.end, history.restore_count, self._get_revision()
        self.is_suspended, self.in_contact, self._contact_expiry = False, unused.in_contact, 0
        self.batch_cache.clear()
        for watcher in self._all:
            watcher.move_to(history)

    def close(self) -> None:
        """Mark the replica as stopped, and wake all watchers."""
        self.closed, self.in_contact = True, False
        self._wake_all()

    def _wake_all(self) -> None:
        for watcher in self._all:
            watcher.stop_coalescing()
            watcher.wake()


def _enqueue_matching(number: int, end: int, key: bytes, lengths: dict[int, dict[bytes, dict[Watcher, None]]]) -> None:
    """Queue a command's changes for each watcher whose prefix matches the changed *key*.

    An empty key matches all watchers. *lengths* holds the watchers of one namespace, by prefix length and then by
    prefix. *number* and *end* are positions in the change history, and are passed to ``Watcher.enqueue``.
    """
    for length, prefixes in lengths.items():
        if not key:
            for watchers in prefixes.values():
                for watcher in watchers:
                    watcher.enqueue(number, end)
            continue
        matching = prefixes.get(key[:length])
        if matching is not None:
            for watcher in matching:
                watcher.enqueue(number, end)
