"""``Mirror``: an in-memory copy of a range of keys, which a watch keeps current."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from copy import copy
from types import TracebackType
from typing import Any, Final, Generic, Literal, TypeVar, overload
from weakref import finalize

import trio

from huton._api.arguments import Key
from huton._api.codecs import NO_CODEC, Coder
from huton._api.interrupt_cleanup import closes_on_interrupt
from huton._api.watch import Watch
from huton._runtime.backend.changes import Batch
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.eventloop.interrupts import protected_methods
from huton._runtime.eventloop.thread_guard import Closed, DirectoryGone
from huton._util.public import public
from huton._util.signatures import MIRROR_BYTES_MAX, KeyT
from huton._util.system.forks import real_pid
from huton._util.system.loggers import get_logger
from huton.core.kv.limits import INTEGER_MAX, KEYS_MAX, check_revision, describe_value, to_builtin
from huton.core.kv.queries import ChangesQuery, TransactionQuery
from huton.errors import Fenced, HutonError, InvalidRequest, WrongProcess, WrongType

__all__ = ["MIRROR_BYTES_MAX", "KeyT", "Mirror", "close_when_collected"]

V = TypeVar("V")
D = TypeVar("D")

log: Final = get_logger("huton.node")


FENCED_RETRY_S: Final = 0.25

KEY_OVERHEAD_BYTES: Final = 200
"""What each key adds to the size of a mirror besides its own bytes and those of its value: the Python objects."""

_MISSING: Final[Any] = object()
"""A marker that stands in for a value of any type."""


class _Slot:
    """A stored value, which is None for a collection, and the result of decoding it.

    The first reader decodes the value, so that the application's codec never runs in the node's thread.
    """

    __slots__ = ("data", "value")

    def __init__(self, data: bytes | None) -> None:
        self.data = data
        self.value: Any = _MISSING  # Any: the decoded value


class _Contents:
    """The keys of a mirror, without their prefix, and their total size. Other threads read ``slots`` without a lock."""

    def __init__(self) -> None:
        self.slots: dict[bytes, _Slot | None] = {}
        self.size = 0

    def apply(self, batch: Batch[bytes], prefix_length: int) -> None:
        """Apply all changes of *batch* in one step, so that no reader sees a part of a transaction."""
        slots = self.slots
        changed: dict[bytes, _Slot | None] = {}
        for change in batch.changes:
            if change.kind == "cleared":
                changed = dict.fromkeys(slots)
            else:
                is_removed = change.value is None and change.kind != "changed"
                changed[change.key[prefix_length:]] = None if is_removed else _Slot(change.value)
        self.size += sum(_size(key, slot) - _size(key, slots.get(key)) for key, slot in changed.items())
        # One ``update`` is atomic, but cannot remove keys. So a removed key is None at first.
        slots.update(changed)
        for key, slot in changed.items():
            if slot is None:
                del slots[key]


def _size(key: bytes, slot: _Slot | None) -> int:
    return 0 if slot is None else KEY_OVERHEAD_BYTES + len(key) + len(slot.data or b"")


@public("huton")
@closes_on_interrupt
@protected_methods
class Mirror(Mapping[KeyT, V], Generic[KeyT, V]):
    """A read-only mapping that a watch keeps current. Returned by ``Bucket.mirror``.

    Its keys are the bucket's keys without the prefix, in byte order. Tuples keep all their parts. Reads come from
    memory, never wait, and may be called from any thread. They can be stale: during an outage the mirror keeps its last
    contents, and ``in_contact`` is False. The changes of one write or transaction appear together. All readers share
    the decoded values, so do not modify them.

    Reading a value raises ``InvalidRequest`` if the codec cannot decode it, and ``WrongType`` if the key holds a
    collection. The mirror stays open. ``copy``, ``values`` and ``items`` read all values, but ``keys``, ``len``, ``in``
    and iteration read none.

    Reads raise ``Closed`` unless the mirror and its node are open, and ``WrongProcess`` in a forked child process. If
    the mirror outgrows *max_bytes*, or its watch fails, the mirror stops and every read raises that error.

    During a reset of its watch, the mirror keeps the old contents until the new ones are complete. ``dict(mirror)``
    reads the keys one by one, so it can mix revisions; use ``copy`` instead.
    """

    def __init__(  # noqa: PLR0917  # the bucket, and the range in it
        self,
        watch: Watch,
        bucket: bytes,
        prefix: bytes,
        max_bytes: int,
        backend: NodeBackend,
        coder: Coder[V, KeyT] = NO_CODEC,
    ) -> None:
        self._max_bytes = to_builtin(max_bytes)
        if type(self._max_bytes) is not int or self._max_bytes <= 0:
            raise InvalidRequest(f"max_bytes is {describe_value(self._max_bytes)}: expected a positive integer")
        self._watch = watch
        self._bucket = bucket
        self._prefix = prefix
        self._backend = backend
        self._coder = coder
        self._omitted = prefix if coder.key_type in (str, bytes) else b""
        self._pid = real_pid()
        self._contents = _Contents()
        # The contents that a reset has delivered so far. They replace ``_contents`` once they are complete.
        self._incoming: _Contents | None = None
        self._revision = 0
        # Revisions repeat after a rollback, so ``_revision`` counts only while this number is current.
        self._rollbacks = 0
        self._was_entered = self._is_stopped = False
        # The error that reads raise; None while the mirror is running.
        self._error: Exception | None = Closed("this mirror is not open yet: enter it with `async with`")
        self._waiters = trio.lowlevel.ParkingLot()

    def __repr__(self) -> str:
        state = f"at revision {self._revision}" if self._error is None else "not open"
        return f"<huton mirror of prefix {self._prefix!r}, {state}>"

    @property
    def revision(self) -> int:
        """The mirror includes every write up to this revision."""
        return self._revision

    @property
    def in_contact(self) -> bool:
        """Whether the mirror is open and can receive changes; see ``Watch.in_contact``."""
        return self._error is None and self._watch.in_contact

    @property
    def undecodable(self) -> dict[KeyT, str]:
        """The keys whose values raise an error when they are read, each with the error message."""
        errors = {}
        for key, slot in self._sorted_slots():
            try:
                self._value(key, slot)
            except (InvalidRequest, WrongType) as error:
                errors[self._coder.decode_key(key)] = str(error)
        return errors

    # ------------------------------------------------------------------ reads

    @overload
    def get(self, key: KeyT | Key) -> V | None: ...

    @overload
    def get(self, key: KeyT | Key, default: V | D) -> V | D: ...

    def get(self, key: KeyT | Key, default: V | D | None = None) -> V | D | None:
        """Return the value of *key*, or *default* if the mirror has no such key."""
        encoded = self._coder.encode_key(key)
        slot = self._slots().get(encoded)
        if slot is None:
            return default
        value: V = self._value(encoded, slot) if slot.value is _MISSING else slot.value
        return value

    def copy(self) -> dict[KeyT, V]:
        """Return the contents at one revision, as a dict. Use it to read several keys consistently."""
        return {self._coder.decode_key(key): self._value(key, slot) for key, slot in self._sorted_slots()}

    def keys(self) -> KeysView[KeyT]:
        """Return the keys at one revision. Later changes do not affect the result."""
        return dict.fromkeys([self._coder.decode_key(key) for key, _ in self._sorted_slots()]).keys()

    def values(self) -> ValuesView[V]:
        """Return the values of a ``copy``, which later changes do not affect."""
        return self.copy().values()

    def items(self) -> ItemsView[KeyT, V]:
        """Return the keys and values of a ``copy``, which later changes do not affect."""
        return self.copy().items()

    def __getitem__(self, key: KeyT | Key) -> V:
        value: V = self.get(key, _MISSING)
        if value is _MISSING:
            raise KeyError(key)
        return value

    def __contains__(self, key: object) -> bool:
        return self._slots().get(self._coder.encode_key(key)) is not None

    def __iter__(self) -> Iterator[KeyT]:
        return iter(self.keys())

    def __len__(self) -> int:
        return sum(slot is not None for slot in self._slots().copy().values())

    def _slots(self) -> dict[bytes, _Slot | None]:
        # ``_stop`` sets the error before it drops the contents, so read them in the opposite order.
        slots = self._contents.slots
        if self._pid != real_pid():
            raise WrongProcess("this mirror was created before this process was forked: create a new one")
        if self._error is not None:
            raise copy(self._error)  # Each raise would extend the traceback of a shared exception.
        return slots

    def _sorted_slots(self) -> list[tuple[bytes, _Slot]]:
        slots = self._slots().copy()
        return [(key, slot) for key in sorted(slots) if (slot := slots[key]) is not None]

    def _value(self, key: bytes, slot: _Slot) -> V:
        if slot.value is _MISSING:
            if slot.data is None:
                name = self._coder.describe_key(self._omitted + key)
                raise WrongType(f"the key {name} holds a collection, which a mirror does not copy")
            slot.value = self._coder.decode(self._omitted + key, slot.data)
        value: V = slot.value
        return value

    # ------------------------------------------------------------------ following the watch

    async def wait(self, revision: int | None = None) -> None:
        """Wait until the mirror includes every write that was acknowledged, on any node, before this call.

        Args:
            revision: wait only for the writes up to this revision, and do not contact the leader. If that write changed
                no key of the mirror, this can take a few seconds.

        Raises:
            InvalidRequest: *revision* is 0, which a write returns inside a transaction.
            NoLeader, Overloaded: there is no *revision*, and the cluster cannot serve a linearizable read.
        """
        if revision is None:
            await self._catch_up()
        elif (revision := check_revision(revision)) == 0:
            raise InvalidRequest(
                "0 is not the revision of a write; inside a transaction, a write has none yet: "
                "call wait() without an argument after the transaction"
            )
        else:
            await self._wait_for(revision)

    async def _wait_for(self, revision: int) -> None:
        await trio.lowlevel.checkpoint()
        self._slots()
        while self._revision < revision or self._rollbacks != self._backend.held_leases.rollbacks:
            await self._waiters.park()
            self._slots()

    async def _catch_up(self) -> None:
        self._slots()
        (goal, _), _, _ = await self._backend.query(TransactionQuery())
        await self._wait_for(0)
        while (since := self._revision) < goal:
            # The watch reports the writes to other keys only every few seconds.
            if await self._may_have_changed(since):
                await self._wait_for(since + 1)
            elif self._revision == since:
                self._revision = goal
                self._waiters.unpark_all()
        self._slots()

    async def _may_have_changed(self, since: int) -> bool:
        """Return False if no key of the mirror has changed between the revision *since* and a linearizable read."""
        backend, query = self._backend, ChangesQuery(since, INTEGER_MAX, KEYS_MAX)
        # A node in this process has just made that read, and lists its changes only through ``query_at``.
        _, _, keys = await backend.query(query) if backend.is_remote else backend.query_at(query, since)
        return keys is None or any(
            bucket == self._bucket and (not key or key.startswith(self._prefix)) for bucket, key in keys
        )

    def close(self) -> None:
        """Close the mirror and free its contents. Idempotent."""
        self._stop(Closed("this mirror is closed"))

    async def __aenter__(self) -> Mirror[KeyT, V]:
        if self._was_entered or self._is_stopped:
            raise InvalidRequest("a mirror can be entered only once: call bucket.mirror() again")
        self._was_entered = True
        await self._watch.__aenter__()
        while not self._apply(await self._watch.next()):
            pass
        self._backend.start_soon(self._follow)
        self._error = None
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Literal[False]:
        self.close()
        return False

    async def _follow(self) -> None:
        """Apply the watch's changes to the mirror until the mirror or its node is closed.

        This method never raises, because it runs as one of the node's background tasks, which must not fail.
        """
        reason: Exception = Closed("the node of this mirror is closed")
        try:
            while True:
                try:
                    self._apply(await self._watch.next())
                except Fenced:  # ``in_contact`` shows that, and the node may resume.
                    await trio.sleep(FENCED_RETRY_S)
        except Exception as error:
            if not isinstance(error, Closed):
                log.warning("the mirror of prefix %r has stopped: %s", self._prefix, error)
                reason = error
            elif isinstance(error, DirectoryGone):
                reason = error
        finally:
            with suppress(HutonError, Closed):
                self._stop(reason)

    def _apply(self, batch: Batch[bytes]) -> bool:
        """Apply the changes in *batch*, and return whether the mirror has now loaded all its keys.

        Raises:
            InvalidRequest: the contents exceed *max_bytes*.
        """
        if batch.reset:
            self._incoming = _Contents()
            if self._rollbacks != (rollbacks := self._backend.held_leases.rollbacks):
                self._rollbacks, self._revision = rollbacks, 0
        contents = self._incoming or self._contents
        contents.apply(batch, len(self._omitted))
        if contents.size > self._max_bytes:
            raise InvalidRequest(
                f"the keys and values with prefix {self._prefix!r} exceed the mirror's limit of {self._max_bytes:,} "
                "bytes: use a longer prefix, or raise max_bytes"
            )
        if batch.complete:
            # An empty batch can report an older revision than ``_catch_up`` has confirmed.
            revision = batch.revision if self._incoming else max(self._revision, batch.revision)
            self._contents, self._incoming, self._revision = contents, None, revision
            self._waiters.unpark_all()
        return batch.complete

    def _stop(self, reason: Exception) -> None:
        if self._is_stopped:
            return
        self._is_stopped, self._error = True, reason
        self._contents, self._incoming = _Contents(), None
        self._waiters.unpark_all()
        self._watch.close()


def close_when_collected(owner: object, close: Callable[[], object]) -> None:
    """Call *close* when *owner* is garbage collected.

    In a simulation this function does nothing, because the timing of garbage collection is not deterministic.
    """
    if simulated_process.get() is None:
        finalize(owner, close).atexit = False
