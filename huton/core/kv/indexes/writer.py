"""Keep the indexes of a bucket equal to its keys, and build new ones. ``huton.core.kv.indexes.state`` has the layout.

``BucketWriter`` calls ``BucketIndexes.replace`` for each value that it changes. A write whose position in a unique
index is taken leaves a *claim* in its ``ApplyContext``, and ``BucketIndexes.settle`` decides at the end of the command.
A transaction can therefore swap two values.

Only a complete index refuses writes. A value that does not fit an unfinished index fails the build instead, whether
the build or the write meets it first.
"""

from __future__ import annotations

from typing import Final, Protocol

from msgspec.structs import replace

from huton._util.pacing import pace
from huton._util.tuples import quote_key
from huton.core.kv.indexes.state import (
    BUILDS_KEY,
    INDEXES_MAX,
    LAST_INDEX_KEY,
    OUT_OF_SPACE,
    RECORD_BYTES_MAX,
    SIZE,
    TOO_MANY_INDEXES,
    Definition,
    StoredIndex,
    covered_end,
    decode_indexes,
    encode_record,
    entry_size,
    index_size,
    indexes_key,
    indexes_size,
    parse_value,
    size_key,
    unfinished_builds,
)
from huton.core.kv.keyspace import discard_prefix, is_expired, prefix_end, record_kind, record_payload, value_size
from huton.core.kv.limits import LIMITS
from huton.core.kv.work import TOO_MUCH_WORK
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed, UniqueViolation, command_failed

NESTED_WORK: Final = 4
"""Reading a value costs one unit of work for each byte, and this many more for each opening bracket after the first."""

ENTRY_BYTES_PER_UNIT: Final = 2
"""Writing an entry costs one unit for this many bytes of its size, so the limit on work also bounds their memory."""

STEP_KEYS_MAX: int = 256
STEP_BYTES_MAX: int = 1 << 17
"""One step of a build ends once it has read this many keys, or has read and written this many bytes."""

_Parsed = tuple[bytes, dict[bytes, bytes]]


class Account(Protocol):
    """The part of ``huton.core.kv.size_limit.SizeAccount`` that indexes use."""

    def add_indexed(self, size: int) -> None: ...

    def check_fits(self, key: bytes, value_bytes: int, entries_bytes: int) -> None: ...


class BucketIndexes:
    """The indexes of one bucket, as one command changes them. Call ``save`` afterwards.

    Args:
        key_prefix: the prefix under which the bucket's keys are stored.
        account: the bucket's size account, to which the entries count, if it has a size limit.
    """

    def __init__(
        self, context: ApplyContext, state: StateWriter, name: bytes, key_prefix: bytes, account: Account | None
    ) -> None:
        self._context, self._state, self._name = context, state, name
        self._key_prefix, self._account = key_prefix, account
        record = state.get_cached(indexes_key(name))
        self._indexes: tuple[StoredIndex, ...] = () if record is None else decode_indexes(record)
        self._are_complete = all(index.unbuilt is None for index in self._indexes)
        # The unsaved change in the size of each index whose entries have changed, by its prefix.
        self._growth: dict[bytes, int] = {}
        self._work = 0
        if account is not None:
            account.add_indexed(indexes_size(state, name))

    def replace(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Note that the stored record of *key* changes from *old* to *new*. None means that there is no record.

        Raises:
            CommandFailed: *new* does not fit an index, or does not fit the size limit with its entries, or the command
                has done too much work. Each of these is a refusal, so the whole command is undone.
        """
        indexes = self._indexes
        if not self._are_complete and not (indexes := tuple([index for index in indexes if index.covers(key)])):
            return
        try:
            before = None if old is None else self._read(key, old)
        except CommandFailed:
            before = None  # The builds have skipped the key, which had expired.
        try:
            after = None if new is None else self._read(key, new)
        except CommandFailed as error:
            for index in indexes:
                self._refuse(index, error)
            return
        size = 0
        for index in indexes:
            left = None if old is None or before is None else self._held_entry(index, key, old, before)
            try:
                entry = None if after is None else index.prefix + index.definition.position(key, after[0], after[1])
            except CommandFailed as error:
                self._refuse(index, error)
                continue
            if left is not None and left != entry:
                self._state.delete(left)
                self._grow(index, -entry_size(left, key))
            if entry is None:
                continue
            size += (added := entry_size(entry, key))
            if left != entry and self._take(index, entry, key, added) is not None:
                self._context.claims = claims = self._context.claims or {}
                claims[self._name, key] = None
        self._spend()
        if self._account is not None and new is not None and size:
            self._account.check_fits(key, value_size(new), size)

    def _read(self, key: bytes, record: bytes) -> _Parsed | None:
        """Return the value in *record* with the result of ``parse_value``, or None for a collection."""
        if record_kind(record):
            return None
        value = record_payload(record)
        if len(value) <= RECORD_BYTES_MAX:  # A longer one is not read.
            self._work += len(value) + NESTED_WORK * (value.count(b"[") + value.count(b"{", 1))
        return value, parse_value(key, value)

    def _spend(self) -> None:
        """Charge the work for one key to the command."""
        pace(self._work // 10)
        self._context.index_work += self._work
        self._work = 0
        if self._context.index_work > LIMITS.work:
            reason = f"the command would change too many indexed values at once (the limit is {LIMITS.work:,} units"
            raise CommandFailed(TOO_MUCH_WORK, f"{reason} of work); nothing was written")

    def _held_entry(self, index: StoredIndex, key: bytes, record: bytes, parsed: _Parsed) -> bytes | None:
        """Return the state key of the entry of *key*. A key may lack it while it has a claim, or has expired."""
        try:
            entry = index.prefix + index.definition.position(key, *parsed)
        except CommandFailed:
            return None  # The build has skipped the key, which had expired.
        may_lack_it = index.definition.is_unique or is_expired(record, self._context.cluster_time)
        return None if may_lack_it and self._state.get(entry) != key else entry

    def _take(self, index: StoredIndex, entry: bytes, key: bytes, size: int) -> bytes | None:
        """Give *entry*, which has this *size*, to *key*, unless another unexpired key holds it. Return that key."""
        state = self._state
        self._work += size // ENTRY_BYTES_PER_UNIT
        if index.definition.is_unique and (holder := state.get(entry)) is not None:
            if holder == key:
                return None
            record = state.get(self._key_prefix + holder)
            if record is not None and not is_expired(record, self._context.cluster_time):
                return holder
            size -= entry_size(entry, holder)
        state.put(entry, key)
        self._grow(index, size)
        return None

    def _grow(self, index: StoredIndex, size: int) -> None:
        self._growth[index.prefix] = self._growth.get(index.prefix, 0) + size
        if self._account is not None:
            self._account.add_indexed(size)

    def settle(self, key: bytes) -> None:
        """Grant the claims of *key*, as it is now stored, or raise ``UniqueViolation``."""
        record = self._state.get(self._key_prefix + key)
        for index in self._indexes:
            if record is not None and index.definition.is_unique and index.covers(key):
                try:
                    self._add(index, key, record)
                except UniqueViolation as error:
                    self._refuse(index, error)

    def _add(self, index: StoredIndex, key: bytes, record: bytes) -> int:
        """Store the entry of *key*, if it needs one, and return its size, or raise ``CommandFailed``."""
        if is_expired(record, self._context.cluster_time) or (parsed := self._read(key, record)) is None:
            return 0
        entry = index.prefix + index.definition.position(key, *parsed)
        holder = self._take(index, entry, key, size := entry_size(entry, key))
        self._spend()
        if holder is not None:
            label = index.definition.label
            raise UniqueViolation(f"the keys {quote_key(key)} and {quote_key(holder)} cannot have the same {label}")
        return size

    def _refuse(self, index: StoredIndex, error: CommandFailed) -> None:
        """Raise *error* if *index* is complete, and otherwise end its build with it."""
        if index.unbuilt is None:
            raise command_failed(error.code, f"{error} (in bucket {self._name!r})")
        self._fail(index, error)

    def _fail(self, index: StoredIndex, error: CommandFailed) -> None:
        self._discard(index, replace(index, unbuilt=b"", failure=(error.code, str(error))))

    def save(self) -> None:
        """Store the sizes that have changed."""
        for index in self._indexes:
            if index.prefix in self._growth:
                size = index_size(self._state, index) + self._growth.pop(index.prefix)
                self._state.put(size_key(index.prefix), SIZE.pack(size))

    # ------------------------------------------------------------------ whole indexes

    def clear(self) -> None:
        """Note that the bucket was cleared. It keeps its indexes, which are complete now unless they have failed."""
        for index in self._indexes:
            if index.failure is None:
                self._discard(index, StoredIndex(index.definition, self._next_prefix(), None))

    def create(self, definition: Definition) -> bool:
        """Add an empty index, unless it exists and has not failed. Return whether anything has changed."""
        kept = [index for index in self._indexes if index.failure is None]
        if definition in [index.definition for index in kept]:
            return False
        if len(kept) >= INDEXES_MAX:
            raise CommandFailed(TOO_MANY_INDEXES, f"a bucket can have at most {INDEXES_MAX} indexes: drop one first")
        failed = [index for index in self._indexes if index.failure and index.definition != definition]
        self._store([*kept, *failed[-INDEXES_MAX:], StoredIndex(definition, self._next_prefix(), b"")])
        return True

    def drop(self, definition: Definition) -> bool:
        """Delete an index, and return whether it existed."""
        for index in self._indexes:
            if index.definition == definition:
                self._discard(index, None)
                return True
        return False

    def build(self, *, is_out_of_space: bool = False) -> None:
        """Do one step of the oldest unfinished build, or fail it if the cluster *is_out_of_space*."""
        index = next((index for index in self._indexes if index.is_building), None)
        if index is None:
            return
        try:
            if is_out_of_space:
                reason = "the disk, the storage quota or ulimit -v leaves no room for the index on"
                raise CommandFailed(OUT_OF_SPACE, f"{reason} {index.definition.label}")
            advanced = self._add_next_keys(index)
        except CommandFailed as error:
            self._fail(index, error)
        else:
            self._store([advanced if each is index else each for each in self._indexes])

    def _add_next_keys(self, index: StoredIndex) -> StoredIndex:
        prefix, count, size = self._key_prefix, 0, 0
        for state_key, record in self._state.scan(prefix + (index.unbuilt or b""), prefix_end(prefix)):
            key = state_key[len(prefix) :]
            if count == STEP_KEYS_MAX or size >= STEP_BYTES_MAX:
                return replace(index, unbuilt=key, scanned=index.scanned + count)
            count, size = count + 1, size + len(record) + self._add(index, key, record)
        return replace(index, unbuilt=None, scanned=index.scanned + count)

    def rebuild(self, index: StoredIndex) -> str | None:
        """Give a salvaged *index* new entries for the keys that it covers. If it fails, return the reason."""
        fresh, prefix = replace(index, prefix=self._next_prefix()), self._key_prefix
        self._store([fresh if each == index else each for each in self._indexes])
        try:
            for state_key, record in self._state.scan(prefix, covered_end(index, prefix)):
                self._context.index_work = 0
                self._add(fresh, state_key[len(prefix) :], record)
        except CommandFailed as error:
            self._fail(fresh, error)
            return str(error)
        return None

    def _discard(self, index: StoredIndex, successor: StoredIndex | None) -> None:
        """Replace *index* with *successor*, if there is one, and have ``Sweep`` commands delete its entries."""
        if index.failure is None:
            size = index_size(self._state, index) + self._growth.pop(index.prefix, 0)
            if self._account is not None:
                self._account.add_indexed(-size)
            self._state.delete(size_key(index.prefix))
            discard_prefix(self._state, index.prefix)
        indexes = [successor if each is index else each for each in self._indexes]
        self._store([each for each in indexes if each is not None])

    def _next_prefix(self) -> bytes:
        number = (int.from_bytes(self._state.get(LAST_INDEX_KEY) or b"", "big") + 1).to_bytes(8, "big")
        self._state.put(LAST_INDEX_KEY, number)
        return b"J" + number

    def _store(self, indexes: list[StoredIndex]) -> None:
        self._indexes, self._are_complete = tuple(indexes), False
        # The bucket goes to the back, so that builds in different buckets take turns.
        builds = [name for name in unfinished_builds(self._state) if name != self._name]
        if any(index.is_building for index in indexes):
            builds.append(self._name)
        for state_key, items in ((indexes_key(self._name), indexes), (BUILDS_KEY, builds)):
            if items:
                self._state.put(state_key, encode_record(items))
            else:
                self._state.delete(state_key)
