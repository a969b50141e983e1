"""How much space commands need: a cheap upper bound, and an exact measurement that runs them without storing anything.

Neither affects what a command does. ``huton.core.replica.admission`` uses them to decide what enters the log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter, itemgetter
from typing import Final

import msgspec

from huton._util.pacing import CURRENT, pace
from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand, decode_command, encode_command, frees_space
from huton.core.kv.coordination.locks import ForceRelease, LockCommand, Release, Renew, Withdraw
from huton.core.kv.coordination.rate_limits import Hit
from huton.core.kv.declarations import LogCommand, Operation
from huton.core.kv.index_commands import BuildStep, CreateIndex
from huton.core.kv.indexes.state import INDEXES_MAX, LAST_INDEX_KEY, Definition, list_indexes
from huton.core.kv.limits import KEY_BYTES_MAX, LIMITS, VALUE_BYTES_CAP
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.redis.calls import Call
from huton.core.kv.scratch import ScratchState
from huton.core.kv.scripts.operation import ENTRY_WORK_MAX, ScriptCall
from huton.core.kv.values import strings
from huton.core.kv.values.keys import Delete, MarkAbsent
from huton.core.kv.work import BYTES_PER_UNIT
from huton.core.statemachine import ApplyContext, StateReader
from huton.errors import CommandFailed, StorageError

SIZE_FACTOR: Final = 8
ELEMENT_BYTES: Final = 1 << 10
"""Data that is part of a command needs at most ``SIZE_FACTOR`` times its size, and this much for each key or element.

That covers the records for expiry and eviction, which repeat the keys, and pages that are half empty.
"""

COPIED_BYTES: Final = 16 << 10
"""The pages that a checkpoint copies to store one key or element."""

INDEX_ENTRY_BYTES: Final = 3 * KEY_BYTES_MAX
"""The most space for an entry of a secondary index, which can be far longer than its command."""

BUILD_STEP_BYTES: Final = 1 << 19
"""The most space for the entries that one step of a build adds."""

RECENT_BUCKETS_MAX: Final = 1_024
"""Bounds allow for the latest ``CreateIndex`` commands of this many buckets. Older ones have been applied."""

RECORD_BYTES: Final = 200
"""What a measurement adds to each record, for its headers on disk or its objects in memory."""

SHORT_RESULT_BYTES: Final = 256
"""A measurement counts longer results too, because a checkpoint stores them until their caller has them."""

_VALUE_BYTES: Final = 2 * VALUE_BYTES_CAP
_COMMAND_BYTES: Final = 2 * LIMITS.written_bytes
_SCRIPTS_BYTES: Final = _COMMAND_BYTES + 2 * ENTRY_WORK_MAX * BYTES_PER_UNIT

_PLAIN_CALLS: Final = frozenset(
    b"DECR DECRBY HINCRBY HINCRBYFLOAT HMSET HSET HSETNX INCR INCRBY INCRBYFLOAT LINSERT LPUSH LPUSHX LSET MSET MSETNX "
    b"PSETEX PUBLISH RPUSH RPUSHX SADD SET SETEX SETNX SMOVE SPUBLISH XADD XSETID ZADD ZINCRBY".split()
)
"""The Redis commands that store only their arguments."""

_PADDING_CALLS: Final = frozenset(b"BITFIELD SETBIT SETRANGE".split())
"""Those that can extend their key to the size limit of a value."""

_VALUE_CALLS: Final = frozenset(b"BITOP MOVE RENAME RENAMENX".split())
"""Those that store a value under another key."""

_REWRITING_CALLS: Final = frozenset(
    b"APPEND BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN EXPIRE EXPIREAT GETEX GETSET LMOVE LMPOP "
    b"LPOP PERSIST PEXPIRE PEXPIREAT RPOP RPOPLPUSH SPOP XGROUP ZMPOP ZPOPMAX ZPOPMIN".split()
)
"""Those that store an existing value again, or return it."""

_CLAIMING_CALLS: Final = frozenset(b"XAUTOCLAIM XCLAIM XREADGROUP".split())
"""Those that store a record for any number of existing elements. All other writes may reach the limit of a command."""

_ONE_KEY: Final = (
    *(strings.Set, strings.CompareAndSet, strings.Increment, strings.IncrementWithTtl, strings.AddDecimal),
    *(MarkAbsent, Hit),
)
_PLAIN: Final = (*_ONE_KEY, strings.SetMany, strings.SetWithOptions, Delete, PutJobs)


def _tags(kinds: type | tuple[type, ...]) -> frozenset[bytes]:
    return frozenset(
        [msgspec.msgpack.encode(it.__struct_config__.tag) for it in COMMAND_SINCE if issubclass(it, kinds)]
    )


_FREEING_LOCK_TAGS: Final = _tags((Renew, Release, Withdraw, ForceRelease))
_ONE_KEY_TAGS: Final = _tags(_ONE_KEY) | _tags(LockCommand)
_PLAIN_TAGS: Final = _ONE_KEY_TAGS | _tags(_PLAIN)
_CALL_TAGS: Final = frozenset([msgspec.msgpack.encode(Call.__struct_config__.tag)])

_OUT_OF_SPACE: Final = encode_command(BuildStep(is_out_of_space=True))


class _Head(msgspec.Struct, array_like=True, gc=False):
    """The first fields of a plain command or of a ``Call``. *name* is its bucket, if it has one."""

    tag: int
    name: bytes


_decode_head: Final = msgspec.msgpack.Decoder(_Head).decode
_definition: Final = attrgetter("definition")
_name: Final = attrgetter("name")
_tag: Final = itemgetter(slice(1, 2))
_first: Final = itemgetter(0)
_words: Final = attrgetter("words")
_decode_call: Final = msgspec.msgpack.Decoder(Call).decode


class KeyValueGrowth:
    """The ``Growth`` of the key-value state machine. *state* is the applied state, in which it looks up indexes."""

    def __init__(self, state: StateReader) -> None:
        self._state = state
        self._recent_indexes: dict[bytes, tuple[Definition, ...]] = {}

    def is_plain(self, commands: Sequence[bytes]) -> bool:
        return _PLAIN_TAGS.issuperset(map(_tag, commands)) and not self._may_index(commands)

    def _may_index(self, commands: Sequence[bytes]) -> bool:
        """Return whether one of *commands*, which begin with a ``_Head``, may write to a bucket with an index."""
        if self._state.get_cached(LAST_INDEX_KEY) is None and not self._recent_indexes:
            return False
        try:
            return any(map(self._count_indexes, dict.fromkeys(map(_name, map(_decode_head, commands)))))
        except msgspec.DecodeError:
            return True

    def _count_indexes(self, bucket: bytes) -> int:
        stored, recent = list_indexes(self._state, bucket), self._recent_indexes.get(bucket, ())
        return len({*recent, *map(_definition, stored)}) if recent else len(stored)

    def _note_index(self, command: CreateIndex) -> None:
        """Count the index of *command* from now on, because later writes are admitted before it is applied."""
        recent = self._recent_indexes
        recent[command.bucket] = (*recent.pop(command.bucket, ()), command.definition)[-INDEXES_MAX:]
        if len(recent) > RECENT_BUCKETS_MAX:
            del recent[next(iter(recent))]

    def cancel(self, command: bytes) -> bytes:
        return _OUT_OF_SPACE  # No other maintenance command needs space.

    def bound(self, commands: Sequence[bytes], size: int, stored: int) -> int:
        # Pipelines of ordinary commands take the first two paths, which run no bytecode for each command.
        tags = set(map(_tag, commands))
        if tags <= _FREEING_LOCK_TAGS:
            return 0
        elements = len(commands) if tags <= _ONE_KEY_TAGS else _count_plain_words(commands) if tags == _CALL_TAGS else 0
        created = rewritten = 0
        if not elements or self._may_index(commands):
            total = _Total()
            for command in commands:
                total.add_encoded(command)
            if not total.elements:
                return 0
            for each in total.new_indexes:
                self._note_index(each)
            entries = sum([self._count_indexes(name) * keys for name, keys in total.written.items()])
            elements, rewritten = total.elements + entries, total.rewritten
            created = total.created + entries * INDEX_ENTRY_BYTES
        rewritten += elements * COPIED_BYTES
        return SIZE_FACTOR * size + elements * ELEMENT_BYTES + created + min(rewritten, 2 * stored)

    def start_trial(self, state: StateReader, page: int, has_memory: Callable[[int], bool]) -> KeyValueTrial:
        return KeyValueTrial(state, page, has_memory)


def _count_plain_words(calls: Sequence[bytes]) -> int:
    """Return the total number of words in the encoded *calls* if all store only their arguments, and otherwise 0."""
    try:
        words = list(map(_words, map(_decode_call, calls)))
    except msgspec.DecodeError, UnicodeDecodeError:
        return 0
    return sum(map(len, words)) if _PLAIN_CALLS.issuperset(map(bytes.upper, map(_first, words))) else 0


class _Total:
    """What the commands of one log entry may write.

    Attributes:
        elements: the keys and elements that they name.
        created: the bytes of new data that is not part of the commands.
        rewritten: the bytes of existing data that they store again.
        written: for each bucket, the most keys that they write. Scripts have their own limit.
        new_indexes: those that create an index.
    """

    def __init__(self) -> None:
        self.elements = self.created = self.rewritten = 0
        self.written: dict[bytes, int] = {}
        self.new_indexes: list[CreateIndex] = []
        self._has_script = False
        self._padded: set[tuple[bytes, ...]] = set()

    def add_encoded(self, command: bytes) -> None:
        try:
            decoded = decode_command(command)
        except CommandFailed:
            return
        for part in (*decoded.then, *decoded.otherwise) if isinstance(decoded, TransactionCommand) else (decoded,):
            self._add(part)

    def _add(self, command: LogCommand) -> None:
        if isinstance(command, ScriptCall):  # Even one that only deletes needs memory.
            self.elements += 1
            self.created += 0 if self._has_script else _SCRIPTS_BYTES
            self._has_script = True
        elif command.frees_space:
            pass
        elif isinstance(command, Call):
            self._add_call(command)
        elif isinstance(command, CreateIndex | BuildStep):
            self.elements += BUILD_STEP_BYTES // ELEMENT_BYTES
            self.new_indexes += [command] if isinstance(command, CreateIndex) else []
        else:
            self.elements += (keys := getattr(command, "key_count", 1) or 1)
            if isinstance(command, Operation):
                self.written[command.bucket] = self.written.get(command.bucket, 0) + keys
            if isinstance(command, strings.Overwrite):
                self.created += 2 * min(command.offset, command.bytes_max)
            if not isinstance(command, _PLAIN):
                self.rewritten += _VALUE_BYTES

    def _add_call(self, call: Call) -> None:
        name = call.words[0].upper()
        self.elements += len(call.words)
        for bucket in call.buckets:
            self.written[bucket] = self.written.get(bucket, 0) + len(call.words)
        if name in _PADDING_CALLS:
            if (key := (call.bucket, *call.words[1:2])) not in self._padded:
                self._padded.add(key)
                self.created += max(_VALUE_BYTES, call.bytes_max)
        elif name in _VALUE_CALLS:
            self.created += max(_VALUE_BYTES, call.bytes_max)
        elif name in _REWRITING_CALLS:
            self.rewritten += _VALUE_BYTES
        elif name in _CLAIMING_CALLS:
            self.rewritten += _COMMAND_BYTES
        elif name not in _PLAIN_CALLS:
            self.created += _COMMAND_BYTES


class KeyValueTrial:
    """The ``Trial`` of the key-value state machine."""

    def __init__(self, state: StateReader, page: int, has_memory: Callable[[int], bool]) -> None:
        self.size = 0
        self._kept = ScratchState(state)
        self._page = page
        self._has_memory = has_memory
        self._machine = KeyValueMachine()

    def run(self, context: ApplyContext, command: bytes, size_max: int, fits: Callable[[int, int], bool]) -> bool:
        pace(10)
        scratch, is_exempt = ScratchState(self._kept), frees_space(command)
        guard = _Guard(size_max, self._has_memory, CURRENT.check)
        is_guarded = not is_exempt or self._has_script(command)
        try:
            if is_guarded:
                CURRENT.check, context.changes.on_omitted = guard.check, guard.count
            result: bytes | None = self._machine.apply(context, command, scratch)
        except MemoryError:
            return False
        except OSError, StorageError:
            raise
        except Exception:
            result = None
        finally:
            CURRENT.check = guard.outer_check
        if is_guarded and not self._has_memory(context.work * BYTES_PER_UNIT):
            return False
        if result is None:
            return True  # The command will fail in the log too, and write nothing.
        kept, size = self._kept.changes, self.size + (len(result) if len(result) > SHORT_RESULT_BYTES else 0)
        records = len(kept)
        for key, record in scratch.changes.items():
            pace(1)
            size += self._space(key, record) - self._space(key, kept.get(key))
            records += key not in kept
        if not (is_exempt or size <= self.size or fits(size, records)):
            return False
        scratch.write_to(self._kept)
        self.size = size
        return True

    def _space(self, key: bytes, record: bytes | None) -> int:
        """Small records leave their pages up to half empty, and a large one does not fill its last page."""
        size = 0 if record is None else len(key) + len(record)
        return size and size + min(size, self._page) + RECORD_BYTES

    def _has_script(self, command: bytes) -> bool:
        total = _Total()
        total.add_encoded(command)
        return total.created > 0


class _Guard:
    """Raises ``MemoryError`` in a command whose values exceed *size_max*, or that leaves the process little memory."""

    def __init__(
        self, size_max: int, has_memory: Callable[[int], bool], outer_check: Callable[[], None] | None
    ) -> None:
        self.outer_check: Final = outer_check
        self._left = size_max
        self._has_memory = has_memory
        self._sizes: dict[tuple[bytes, bytes], int] = {}

    def check(self) -> None:
        if not self._has_memory(0):
            raise MemoryError
        if self.outer_check is not None:
            self.outer_check()

    def count(self, bucket: bytes, key: bytes, size: int) -> None:
        self._left -= size - self._sizes.get((bucket, key), 0)
        self._sizes[bucket, key] = size
        if self._left < 0:
            raise MemoryError
        pace(size // BYTES_PER_UNIT)
