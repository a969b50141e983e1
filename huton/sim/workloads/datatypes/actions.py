"""What a client does with the generator's commands: writes, transactions, reads, scans and trials.

The simulator and ``tests/core/kv/test_value_model.py`` both use this module, and apply the writes in their own ways.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from huton.core.kv.commands import Clear, Command, Delete, Set, SetMany, SetSizeLimit, TransactionCommand
from huton.core.kv.conditions import AtRevision
from huton.core.kv.keyspace import get_record
from huton.core.kv.queries import CallQuery, EntryQuery, PreviewQuery, ReadContext
from huton.core.kv.redis.calls import Call, evaluate_call
from huton.core.kv.redis.replies import FailureReply, decode_reply, encode_reply, error_text
from huton.core.kv.scratch import ScratchState
from huton.core.kv.transactions import evaluate_reads, is_read_only
from huton.core.kv.trees.audit import audit_collections
from huton.core.statemachine import StateReader
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed
from huton.sim.workloads.datatypes.generator import BUCKETS, KEYS, UNIX_TIME_NS, CommandGenerator
from huton.sim.workloads.datatypes.invalid import MALFORMED_COMMANDS
from huton.sim.workloads.datatypes.observer import check_command, check_reply, read_value
from huton.sim.workloads.datatypes.store import STATE, Mismatch, Store

GROUPS: Final = (
    "hash",
    "list",
    "list",
    "set",
    "set",
    *["zset"] * 4,
    *["stream", "consumer"] * 2,
    "string",
    "key",
    "key",
)
"""The groups of commands, with the larger groups listed more often."""

_SIZE_LIMITS: Final = (None, None, None, None, None, 300, 4_000, 8_000)

TRIAL_COMMANDS: Final = 10

LATER_TRIAL_EVERY: Final = 8
LATER_NS_MAX: Final = 60_000_000_000
"""Some scratch copies are up to this much ahead in time, so that commands meet keys that no sweep has removed yet."""

_ADD_COMMANDS: Final = {"hash": b"HSET", "list": b"RPUSH", "set": b"SADD", "zset": b"ZADD"}


class Actor:
    """Draws the actions of one client. It checks reads by itself, and raises ``Mismatch`` if one is wrong."""

    def __init__(self, generator: CommandGenerator) -> None:
        self._draw = generator
        self._trials = 0
        self._scan: _Scan | None = None

    def act(self, state: StateReader, store: Store) -> list[Command]:
        """Read from *state*, which must equal the model *store*, and return the writes to submit."""
        draw = self._draw
        bucket, kind = BUCKETS[draw.below(8) == 0], draw.below(40)
        writes: list[Command] = [*self.refill(store, state.cluster_time)] if draw.below(3) == 0 else []
        if draw.below(3) == 0:
            self._try_commands(state, store, bucket)
        if kind == 0:
            writes.append(SetSizeLimit(draw.choice(BUCKETS), draw.choice(_SIZE_LIMITS)))
        elif kind == 1:
            # These operations have their own paths for overwriting a key.
            key, value = draw.key(), draw.element()
            operations = (
                Set(bucket, key, value),
                SetMany(bucket, ((key, value),)),
                Delete(bucket, (key,)),
                Clear(bucket),
            )
            writes.append(draw.choice(operations))
        elif kind < 10:
            transaction = self._transaction(bucket, store, state.cluster_time)
            if is_read_only(transaction):
                result = evaluate_reads(transaction, state, state.cluster_time)
                check_command(store, transaction, result, state.cluster_time)
            else:
                writes.append(transaction)
        elif kind < 14:
            writes.extend(self._continue_scan(state, store))
        else:
            while (call := self._call(bucket, draw.command())).is_read_only and draw.below(10):
                _read(state, store, bucket, call.words, call.seed)
            writes.append(call)
            if len(call.buckets) == 1 and draw.below(8) == 0:
                _preview(state, store, call, draw.key())
            if draw.below(8) == 0:
                # A short TTL ends during the run. A long one is still there when the key is changed or overwritten.
                writes.append(self._call(bucket, (b"PEXPIRE", draw.key(), draw.choice((b"300", b"60000", b"60000")))))
        return writes

    def _call(self, bucket: bytes, words: tuple[bytes, ...]) -> Call:
        return Call(bucket, words, UNIX_TIME_NS, self._draw.below(1 << 32))

    def _try_commands(self, state: StateReader, store: Store, bucket: bytes) -> None:
        """Run commands on a scratch copy of *state*, as a script does, and check their replies and effects.

        This costs no events, so it lets a run reach many more combinations of a command and its data than the log can.
        """
        self._trials += 1
        if self._trials == 1:
            _try_malformed_commands(state)
        expiries = [value.expiry for value in store.buckets[bucket].values()]
        soon = [expiry for expiry in expiries if 0 < expiry - state.cluster_time <= LATER_NS_MAX]
        is_later = bool(soon) and self._trials % LATER_TRIAL_EVERY == 0
        if is_later:
            state = MemoryState(dict(state.scan(b"", None)), max(soon))
        scratch, time, before = ScratchState(state), state.cluster_time, store
        calls = [self._call(bucket, self._draw.command()) for _ in range(TRIAL_COMMANDS)]
        for call in calls:
            if len(call.buckets) > 1:
                continue  # It could evict keys from the other bucket.
            try:
                reply = decode_reply(encode_reply(evaluate_call(call, scratch)))
            except CommandFailed as error:
                reply = FailureReply(error_text(error))
            store = check_reply(store, bucket, call.words, reply, time)
        _try_truncated_command(scratch, calls[-1])
        for key in {**before.buckets[bucket], **store.buckets[bucket]}:
            if (value := store.find(bucket, key, time)) != before.find(bucket, key, time):
                record = get_record(scratch, bucket, key)
                found = record and read_value(scratch, record)
                if (found and (found.data, found.expiry)) != (value and (value.data, value.expiry)):
                    raise Mismatch(f"after commands on a scratch copy, {key!r} is {found}, expected {value}")
        for problem in audit_collections(scratch) if is_later else ():
            raise Mismatch(f"after commands on a scratch copy with expired keys, {problem}")

    def refill(self, store: Store, time: int) -> Iterator[Command]:
        """Fill a collection that has become short or has another type. Random commands alone keep most keys empty."""
        draw, type = self._draw, self._draw.choice((*_ADD_COMMANDS, "stream"))
        key = draw.key_of(KEYS[type])
        value = store.find(BUCKETS[0], key, time)
        if type == "stream":
            groups = value.data[STATE].groups if value is not None and value.type == type else {}
            if not any(group.pending for group in groups.values()):
                calls = [self._call(BUCKETS[0], words) for words in draw.new_stream(key)]
                yield TransactionCommand((), tuple(calls), continue_on_error=True)
            return
        if value is not None and value.type != type:
            yield self._call(BUCKETS[0], (b"DEL", key))
        elif value is not None and len(value.data) >= draw.elements // 3:
            return
        words = [_ADD_COMMANDS[type], key]
        for _ in range(draw.elements):
            number, element = draw.score() if type == "zset" else draw.number(-4, 8), draw.element()
            words += {"hash": (element, number), "zset": (number, element)}.get(type, (element,))
        yield self._call(BUCKETS[0], tuple(words))

    def _transaction(self, bucket: bytes, store: Store, time: int) -> TransactionCommand:
        """Return what the Redis server submits for WATCH, MULTI and EXEC."""
        draw, calls = self._draw, list[Call]()
        for _ in range(draw.choice((2, 4, 8))):
            calls.append(self._call(bucket, draw.command()))
            if len(calls[-1].buckets) > 1:
                break  # A write to another bucket evicts at once, but the model evicts at the end of a transaction.
        watched = [(key, store.find(bucket, key, time)) for key in [draw.key() for _ in range(draw.below(3))]]
        conditions = [AtRevision(bucket, key, (0 if value is None else value.modified,)) for key, value in watched]
        return TransactionCommand(tuple(conditions), tuple(calls), continue_on_error=True)

    def _continue_scan(self, state: StateReader, store: Store) -> Iterator[Call]:
        """Read the next page of a scan, and sometimes remove an element that the page has returned."""
        draw = self._draw
        if self._scan is None:
            self._scan = _Scan(draw.choice(("hash", "set", "zset")))
        scan = self._scan
        page = scan.read_page(state, store, 1 + draw.below(8))
        if scan.cursor == b"0":
            self._scan = None
        elif page and draw.below(2):
            yield self._call(BUCKETS[0], (b"HDEL" if scan.type == "hash" else scan.letter + b"REM", scan.key, page[0]))


class _Scan:
    """A scan over a collection of this *type*. It must return each element that existed whenever it read a page."""

    def __init__(self, type: str) -> None:
        self.type = type
        self.letter = type[:1].upper().encode()
        self.key = KEYS[type][0]
        self.cursor = b"0"
        self._missing: list[bytes] = []

    def read_page(self, state: StateReader, store: Store, count: int) -> list[bytes]:
        """Return the next elements. Afterwards, ``cursor`` is 0 if the scan has ended."""
        value = store.find(BUCKETS[0], self.key, state.cluster_time)
        if value is None or value.type != self.type:
            self.cursor = b"0"
            return []
        words = self.letter + b"SCAN", self.key, self.cursor, b"COUNT", b"%d" % count
        candidates = sorted(value.data) if self.cursor == b"0" else self._missing
        reply = _read(state, store, BUCKETS[0], words)
        assert isinstance(reply, list)
        self.cursor, page = reply[0], list(reply[1][:: 1 if self.type == "set" else 2])
        self._missing = [name for name in candidates if name in value.data and name not in page]
        if self.cursor == b"0" and self._missing:
            raise Mismatch(f"a scan of the {self.type} {self.key!r} ends without the elements {self._missing}")
        return page


def _try_malformed_commands(state: StateReader) -> None:
    for words in MALFORMED_COMMANDS:
        with suppress(CommandFailed):
            reply = evaluate_call(Call(BUCKETS[0], words, UNIX_TIME_NS), ScratchState(state))
            raise Mismatch(f"{words} must fail, but returns {reply!r}")


def _try_truncated_command(state: StateReader, call: Call) -> None:
    """Without its last words, *call* may succeed or fail, but must raise no other exception."""
    for length in range(max(1, len(call.words) - 2), len(call.words)):
        with suppress(CommandFailed):
            evaluate_call(Call(call.bucket, call.words[:length], UNIX_TIME_NS), ScratchState(state))


def _read(state: StateReader, store: Store, bucket: bytes, words: tuple[bytes, ...], seed: int = 0) -> object:
    """Evaluate a command outside the log, check its reply, and return the reply as a remote client decodes it."""
    query = CallQuery(bucket, words, UNIX_TIME_NS, seed)
    try:
        reply = query.decode_result(query.encode_result(query.evaluate(ReadContext(state, state.cluster_time))))
    except CommandFailed as error:
        reply = FailureReply(error_text(error))
    check_reply(store, bucket, words, reply, state.cluster_time)
    return reply


def _preview(state: StateReader, store: Store, call: Call, key: bytes) -> None:
    """Check what a transaction of the Python API sees after it buffers *call*: the reply and the type of *key*."""
    context, time = ReadContext(state, state.cluster_time), state.cluster_time
    [result] = PreviewQuery(call.bucket, key, (call,), 1).evaluate(context).results
    value = check_command(store, call, result, time).find(call.bucket, key, time)
    encoded = PreviewQuery(call.bucket, key, (call,), 0).evaluate(context).entry
    [entry] = EntryQuery(call.bucket, (key,)).decode_result(encoded)
    if (entry and entry.type) != (value and value.type):
        raise Mismatch(f"after a preview of {call.words}, {key!r} is {entry}, expected {value}")
