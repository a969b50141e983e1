"""Run one command of ``huton.core.kv.redis.command_table`` atomically, and give its function access to the data."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, cast

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.keyspace import record_expiry, record_kind, wrong_type
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, RAISED_LIMITS_SINCE, V9_LIMITS, limits_at
from huton.core.kv.redis.command_table import Words, find_row
from huton.core.kv.redis.refusals import Unsupported
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.results import VALUE_TOO_LONG
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees.collection import Collection, CollectionType
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import TOO_MUCH_WORK, WorkMeter
from huton.core.statemachine import ApplyContext, StateWriter
from huton.errors import CommandFailed

_MASK: Final = (1 << 64) - 1


class CallEnvironment:
    """What all commands of one ``Call`` share, including the commands that a script calls.

    Attributes:
        context: the revision, the cluster time, the data version, and the buffer for changes and messages.
        limits: the limits of the data version.
        meter: counts the work.
        unix_time: the wall clock of the node that received the command, in nanoseconds.
        value_bytes_max: the size limit for a value or an element, as configured on that node.
        ttl_time: the cluster time from which remaining TTLs are measured.
        is_read_only: whether commands that write are refused.
    """

    def __init__(
        self, context: ApplyContext, meter: WorkMeter, unix_time: int, seed: int, value_bytes_max: int
    ) -> None:
        self.context = context
        self.limits = limits_at(context.version)
        self.meter = meter
        self.unix_time = unix_time
        self.value_bytes_max = value_bytes_max
        self.ttl_time = context.cluster_time
        self.is_read_only = False
        self._seed = seed

    def random_below(self, bound: int) -> int:
        """Return a pseudo-random number with ``0 <= number < bound``, which is the same on every member.

        The generator is SplitMix64. The module ``random`` does not promise the same numbers in every Python version.
        """
        number = self._seed = (self._seed + 0x9E3779B97F4A7C15) & _MASK
        number = ((number ^ (number >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        number = ((number ^ (number >> 27)) * 0x94D049BB133111EB) & _MASK
        return ((number ^ (number >> 31)) * bound) >> 64


def run_command(environment: CallEnvironment, state: StateWriter, bucket: bytes, words: Words) -> Reply:
    """Run the command *words* on *bucket*, and return its reply. The caller must evict from *bucket* afterwards.

    Raises:
        CommandFailed: the command failed. It has changed nothing in *state*, and recorded no change for watchers.
    """
    row = find_row(words, environment.context.version)
    if not row.is_read_only:
        if environment.is_read_only:
            raise command_error("Write commands are not allowed from read-only scripts.")
        longest = max(map(len, words))
        if longest > environment.value_bytes_max and environment.context.version >= RAISED_LIMITS_SINCE:
            longest = row.longest_value(words)
        if longest > max(environment.value_bytes_max, V9_LIMITS.key_bytes):
            limit = environment.value_bytes_max
            raise CommandFailed(VALUE_TOO_LONG, f"expected a value of at most {limit} bytes, got {longest}")
    scratch, changes = ScratchState(state, environment.meter), environment.context.changes
    change_count, index_work = len(changes), environment.context.index_work
    try:
        call = CallContext(environment, scratch, bucket)
        reply = row.function(call, words)
        call.save()
        if environment.context.index_work > index_work:
            environment.meter.spend(environment.context.index_work - index_work)
        environment.meter.count_written(scratch.changes)
    except CommandFailed:
        changes.truncate(change_count)
        raise
    scratch.write_to(state)
    return reply


class CallContext:
    """The first argument of a command's function. Every method raises ``CommandFailed`` for an invalid key.

    Attributes:
        environment: the time, the randomness, the limits and the work meter.
        state: the whole state. Writes to it are undone if the command fails.
        bucket: the selected bucket.
    """

    def __init__(self, environment: CallEnvironment, state: StateWriter, bucket: bytes) -> None:
        self.environment = environment
        self.state = state
        self.bucket = BucketWriter(environment.context, bucket, state)
        # For each opened key: its record, its collection, and whether that collection replaces the record's value.
        self._opened: dict[bytes, tuple[bytes | None, Collection, bool]] = {}

    @property
    def data_version(self) -> int:
        """The data version that all members support."""
        return self.environment.context.version

    @property
    def key_bytes_max(self) -> int:
        """The length of the longest key that all members support."""
        return self.environment.limits.key_bytes

    def parse_key(self, key: bytes) -> bytes:
        """Return *key*, unless it is empty or too long."""
        if not 1 <= len(key) <= self.environment.limits.key_bytes:
            raise Unsupported(f"expected a key of 1 to {self.key_bytes_max} bytes, got {len(key)}")
        return key

    def record(self, key: bytes) -> bytes | None:
        """Return the record of *key*, or None if the key is absent. Changes to open collections are not included."""
        record = self.bucket.get(self.parse_key(key))
        if record is None:
            self.environment.meter.misses += 1
        else:
            self.environment.meter.hits += 1
        return record

    def open[T: Tree](self, key: bytes, type: CollectionType[T]) -> T:
        """Return the first tree of the collection at *key*. See ``collection``."""
        return cast("T", self.collection(key, type).trees[0])

    def collection[T: Tree](self, key: bytes, type: CollectionType[T]) -> Collection:
        """Return the collection at *key*, which is empty if the key is absent. The same key gives the same object.

        Changes are saved when the command ends. That creates the key, or deletes it if no element is left.

        Raises:
            WrongType: the key holds another type of value.
        """
        if key not in self._opened:
            record = self.record(key)
            if record is not None and record_kind(record) != type.tag:
                raise wrong_type(record_kind(record), type.tag)
            self._opened[key] = record, Collection(self.state, self.environment.meter, type.tag, record), False
        collection = self._opened[key][1]
        if collection.type.tag != type.tag:
            raise wrong_type(collection.type.tag, type.tag)
        return collection

    def replace[T: Tree](self, key: bytes, type: CollectionType[T]) -> T:
        """Return the first tree of a new collection, which replaces the value and the TTL of *key* at the end.

        If the command has already opened *key*, that collection stays readable, but the command must not change it.
        """
        collection = Collection(self.state, self.environment.meter, type.tag, None)
        self._opened[key] = self.record(key), collection, True
        return cast("T", collection.trees[0])

    def check_reply(self, elements: int, size: int = 0) -> None:
        """Check that a reply of that many *elements* and *size* bytes is allowed. Call this before you read them.

        Raises:
            CommandFailed: the reply would be too long; the code is ``TOO_MUCH_WORK``.
        """
        limits = self.environment.limits
        if elements > limits.reply_elements or size > limits.result_bytes:
            raise CommandFailed(
                TOO_MUCH_WORK,
                f"a reply is limited to {limits.reply_elements} elements and {limits.result_bytes} bytes: "
                "scan the collection, or read a shorter range",
            )

    def run(self, words: Words, bucket: bytes | None = None) -> Reply:
        """Run another command at the same revision, in the selected bucket or in *bucket*. Scripts use this.

        Collections that were opened earlier are saved, and must be opened again.

        Raises:
            CommandFailed: that command failed and changed nothing. The caller may continue.
        """
        with self._suspended() as name:
            reply = run_command(self.environment, self.state, name if bucket is None else bucket, words)
        if bucket is not None and bucket != name:
            with self.other_bucket(bucket):
                pass  # Only evict.
        return reply

    @contextmanager
    def other_bucket(self, name: bytes) -> Iterator[CallContext]:
        """Return a context for the bucket *name*, which is saved when the block ends. Do not use this one meanwhile."""
        if not 1 <= len(name) <= BUCKET_NAME_BYTES_MAX:
            raise command_error(f"expected a bucket name of 1 to {BUCKET_NAME_BYTES_MAX} bytes, got {len(name)}")
        with self._suspended() as own_name:
            other = CallContext(self.environment, self.state, name)
            yield other
            other.save(evict=name != own_name)

    @contextmanager
    def _suspended(self) -> Iterator[bytes]:
        """Save everything and yield the bucket's name. Afterwards, read the bucket's count and size again."""
        self.save()
        try:
            yield self.bucket.name
        finally:
            self.bucket = BucketWriter(self.environment.context, self.bucket.name, self.state)

    def save(self, *, evict: bool = False) -> None:
        """Store the changed collections and close the bucket. A command's function does not call this."""
        bucket = self.bucket
        for key, (record, collection, replaces) in self._opened.items():
            if not replaces and not collection.store.is_changed:
                continue
            payload = collection.flush()
            if len(collection) or collection.type.keeps_empty:
                expiry = 0 if record is None or replaces else record_expiry(record)
                bucket.put_collection(key, record, collection.type.tag, payload, expiry, replaces=replaces)
            elif record is not None:
                bucket.remove(key, record, release=replaces)
        self._opened.clear()
        if evict:
            bucket.evict()
        bucket.close()
