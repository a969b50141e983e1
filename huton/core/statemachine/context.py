"""The context passed to ``StateMachine.apply``, and the buffer for its change events."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

CHANGE_OVERHEAD_BYTES: Final = 300
"""The estimated memory use of one change in bytes, assuming a key of ordinary length.

The change's old and new records are counted separately.
"""

ORDINARY_KEY_BYTES: Final = 500
"""A longer key is also counted separately. Before data version 10, no change has such a key."""

COMMAND_CHANGES_BYTES_MAX: int = 16 << 20
"""Once a ``ChangeBuffer`` exceeds this size, further change events omit the key's record from before the change.

Once the buffer exceeds twice this size, they also omit the record from after the change.
"""

OMITTED: Final = b""
"""The placeholder for an old or new record that a full ``ChangeBuffer`` did not keep."""

ENTRY_FULL: Final = "entry-full"
"""The error ``code`` of a command refused because of ``ApplyContext.earlier_work``. Its node submits it again."""

_FIELDS: Final = 6
"""The number of fields of a ``ChangeRecord``."""


class ChangeRecord(NamedTuple):
    """A change event, as ``huton.core.replica.watchers`` delivers it.

    Attributes:
        revision: the revision of the command that made the change.
        kind: what happened to the key; defined by the state machine.
        namespace, key: what changed, which decides the watchers that receive the event. If the key is empty, all
            watchers of the namespace receive it.
        new, old: the record after and before the change; None if there is none, ``OMITTED`` if it was not kept.
    """

    revision: int
    kind: str
    namespace: bytes
    key: bytes
    new: bytes | None
    old: bytes | None


class ChangeBuffer:
    """Change events in the order in which commands recorded them, indexed from 0.

    Every write records a change and most are never read. The buffer therefore stores the fields in one flat list, and
    creates ``ChangeRecord`` objects only for readers.

    Attributes:
        size: the estimated memory use in bytes: ``CHANGE_OVERHEAD_BYTES`` for each change, plus its records.
        on_omitted: if set, called with the namespace, the key and the size of the new record of each change that a full
            buffer shortens.
    """

    __slots__ = ("_fields", "_writable", "on_omitted", "size")

    def __init__(self) -> None:
        self.size = 0
        self.on_omitted: Callable[[bytes, bytes, int], None] | None = None
        self._writable: list[Any] = []
        # The same list as ``_writable``, until ``freeze`` replaces it.
        self._fields: Sequence[Any] = self._writable

    def __len__(self) -> int:
        return len(self._fields) // _FIELDS

    def record(
        self, revision: int, kind: str, namespace: bytes, key: bytes, *, new: bytes | None, old: bytes | None
    ) -> None:
        """Append a change; ``ChangeRecord`` describes the arguments.

        *new* and *old* are not copied, so they take no extra memory if the state holds the same objects.
        """
        size = self.size
        if size > COMMAND_CHANGES_BYTES_MAX:
            if self.on_omitted is not None:
                self.on_omitted(namespace, key, 0 if new is None else len(new))
            if old is not None:
                old = OMITTED
            if new is not None and size > 2 * COMMAND_CHANGES_BYTES_MAX:
                new = OMITTED
        self._writable.extend((revision, kind, namespace, key, new, old))
        if len(key) > ORDINARY_KEY_BYTES:
            size += len(key)
        self.size = size + CHANGE_OVERHEAD_BYTES + (0 if new is None else len(new)) + (0 if old is None else len(old))

    def roll_back(self, revision: int) -> None:
        """Remove the changes of *revision* and later ones."""
        fields = self._writable
        while fields and fields[-_FIELDS] >= revision:
            self._remove_last()

    def truncate(self, count: int) -> None:
        """Keep only the first *count* changes."""
        fields = self._writable
        while len(fields) > _FIELDS * count:
            self._remove_last()

    def _remove_last(self) -> None:
        key, new, old = self._writable[-3:]
        key_bytes = len(key) if len(key) > ORDINARY_KEY_BYTES else 0
        self.size -= CHANGE_OVERHEAD_BYTES + key_bytes + len(new or b"") + len(old or b"")
        del self._writable[-_FIELDS:]

    def freeze(self) -> None:
        """Hide the changes from the garbage collector. The buffer must not be changed afterwards.

        Every full collection visits each item of a list, and stops all threads meanwhile. With a full history, that
        would take about 15 ms. The collector stops tracking a tuple that holds only numbers, strings and bytes.
        """
        self._fields = tuple(self._fields)
        self._writable = []

    def get(self, index: int) -> ChangeRecord:
        """Return the change at *index*."""
        return ChangeRecord(*self._fields[_FIELDS * index : _FIELDS * (index + 1)])

    def batch(self, index: int) -> list[ChangeRecord]:
        """Return the change at *index* and the following changes of the same command."""
        fields, changes = self._fields, [self.get(index)]
        revision = fields[_FIELDS * index]
        index += 1
        while _FIELDS * index < len(fields) and fields[_FIELDS * index] == revision:
            changes.append(self.get(index))
            index += 1
        return changes

    def count_before(self, revision: int) -> int:
        """Return the number of changes with a lower revision than *revision*."""
        return bisect_left(range(0, len(self._fields), _FIELDS), revision, key=self._fields.__getitem__)

    def revisions(self) -> Sequence[int]:
        """Return the revision of each change."""
        return self._fields[::_FIELDS]

    def keys(self, start: int, stop: int) -> Iterator[tuple[int, bytes, bytes]]:
        """Iterate over (revision, namespace, key) of the changes with ``start <= index < stop``.

        Without *stop*, continue to the end of the buffer.
        """
        fields, low, high = self._fields, _FIELDS * start, _FIELDS * stop
        return zip(
            fields[low:high:_FIELDS], fields[low + 2 : high : _FIELDS], fields[low + 3 : high : _FIELDS], strict=True
        )


class ApplyContext:
    """The inputs to a command other than the state. They are read-only, and identical on every replica.

    Attributes:
        index: the index of the log entry that contains the command, possibly among others.
        cluster_time: cluster time in nanoseconds; never decreases.
        revision: the command's revision, higher than that of every earlier command.
        version: the data version, which all members of the cluster can read.
        changes: the buffer to which the command appends its change events for watchers. If the command fails, its
            events are removed again.
        earlier_work: the total ``work`` of the earlier commands in the same log entry.
        work: a command adds to this the work that its size and its writes do not show, in units of about 0.1 µs.
        index_work, claims: private to the key-value state machine, which counts here the command's work on indexes,
            and notes each bucket and key whose uniqueness it must check at the end.
    """

    __slots__ = (
        "changes",
        "claims",
        "cluster_time",
        "earlier_work",
        "index",
        "index_work",
        "revision",
        "version",
        "work",
    )

    # Handwritten: every write creates one on each member, and attrs' ``__init__`` is several times slower under mypyc.
    def __init__(
        self,
        index: int,
        cluster_time: int,
        revision: int | None = None,
        version: int = 1,
        changes: ChangeBuffer | None = None,
    ) -> None:
        self.index = index
        self.cluster_time = cluster_time
        self.revision = index if revision is None else revision
        self.version = version
        self.changes = ChangeBuffer() if changes is None else changes
        self.earlier_work = 0
        self.work = 0
        self.index_work = 0
        self.claims: dict[tuple[bytes, bytes], None] | None = None
