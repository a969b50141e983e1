"""Apply each log command to the model, and compare the real replies, events and stored data with the model's."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from struct import unpack
from typing import Any, Final

import attrs

from huton.core.kv.bucket_writer import BUCKET_CLEARED, DELETED, EXPIRED, TTL
from huton.core.kv.commands import Clear, Delete, Set, SetMany, SetSizeLimit, TransactionCommand
from huton.core.kv.conditions import AtRevision
from huton.core.kv.keyspace import (
    TYPE_NAMES,
    record_expiry,
    record_kind,
    record_revisions,
    record_value,
    scan_with_expired,
)
from huton.core.kv.redis.calls import Call
from huton.core.kv.redis.command_table import CALLS_SINCE, TABLE
from huton.core.kv.redis.refusals import REFUSALS_ABORT_SINCE
from huton.core.kv.redis.replies import FailureReply, KeyedReply, PairsReply, SetReply, decode_reply, error_text
from huton.core.kv.results import CallResult, FailureResult
from huton.core.kv.scratch import ScratchState
from huton.core.kv.size_limit import read_account
from huton.core.kv.trees.collection import Collection
from huton.core.kv.trees.groups import UNKNOWN, Groups
from huton.core.kv.trees.stream_metadata import StreamMetadata
from huton.core.kv.values.scores import split_entry
from huton.core.kv.values.streams import decode_fields
from huton.core.kv.work import WorkMeter
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext, ChangeRecord, StateReader
from huton.errors import CommandFailed, ValueTooLarge, command_failed
from huton.sim.workloads.datatypes import bits, containers, sorted_sets, stream_groups, strings  # noqa: F401  # they fill ``MODELS``
from huton.sim.workloads.datatypes.generator import BUCKETS, JUNK
from huton.sim.workloads.datatypes.invalid import INVALID_COMMANDS, REFUSED_COMMANDS
from huton.sim.workloads.datatypes.store import (
    LAST_ID,
    MODELS,
    NEVER,
    STATE,
    GroupState,
    Mismatch,
    ModelCall,
    Refused,
    Store,
    StreamState,
    Value,
)

_PARSED_LATE: Final = ("LINDEX", "HSCAN", "SSCAN", "ZSCAN", "XDEL", "XACK", "BITCOUNT", "BITPOS")
"""The commands that, as in Redis, do not parse all their arguments if their key or group is absent."""


class ModelObserver:
    """Follows the commands on ``BUCKETS``, which must start empty. Its methods raise ``Mismatch``."""

    def __init__(self) -> None:
        self._revisions = [0]
        self._stores = [Store()]
        # For each key, the record that ``compare`` has last found to equal a value of the model, and that value.
        self._compared: dict[tuple[bytes, bytes], tuple[bytes, Value]] = {}

    def start_from(self, state: StateReader) -> None:
        """Take the initial contents from *state*, which a restore has created."""
        # A member that has just joined has revision 0, and no data yet.
        store = Store()
        self._revisions.append(1)
        self._stores.append(store)
        for bucket in BUCKETS:
            records = scan_with_expired(state, bucket, b"")
            store.buckets[bucket] = {key: read_value(state, record) for key, record in records}
            account = read_account(state, bucket)
            store.limits[bucket] = None if account is None else account[1]

    def at(self, revision: int) -> Store:
        """Return the model as of *revision*. The caller must not change it."""
        return self._stores[bisect_right(self._revisions, revision) - 1]

    def follow(self, command: object, outcome: object, context: ApplyContext, changes: Sequence[ChangeRecord]) -> None:
        """Check the *outcome* of *command*, which is a result or a ``CommandFailed``, and its events for watchers."""
        before, revision, time = self._stores[-1], context.revision, context.cluster_time
        store = check_command(before, command, outcome, time, context.version).copy()
        events = [change for change in changes if change.namespace in BUCKETS]
        _follow_evictions(store, events, time)
        _follow_writes(before, store, events, revision)
        if store != before:
            self._revisions.append(revision)
            self._stores.append(store)

    def compare(self, state: StateReader, revision: int, *, thorough: bool) -> None:
        """Compare *state*, which is at *revision*, with the model.

        If *thorough*, also read the collections whose keys have not changed.
        """
        store = self.at(revision)
        for bucket, values in store.buckets.items():
            records = dict(scan_with_expired(state, bucket, b""))
            if list(records) != sorted(values):
                raise Mismatch(f"{bucket!r} has the keys {list(records)}, expected {sorted(values)}")
            for key, record in records.items():
                if thorough or self._compared.get((bucket, key)) != (record, values[key]):
                    if (found := read_value(state, record)) != values[key]:
                        raise Mismatch(f"{key!r} in {bucket!r} is {found}, expected {values[key]}")
                    self._compared[bucket, key] = record, values[key]
            _, limit, size, _ = read_account(state, bucket) or (b"", None, None, 0)
            if limit != store.limits[bucket] or (size is not None and size != store.size(bucket)):
                expected = store.limits[bucket], store.size(bucket)
                raise Mismatch(f"{bucket!r} has the limit and the size {(limit, size)}, expected {expected}")


def read_value(state: StateReader, record: bytes) -> Value:
    """Decode a key's *record*, and the pages in *state* that it refers to."""
    kind = record_kind(record)
    type, expiry, modified = TYPE_NAMES[kind], record_expiry(record) or NEVER, record_revisions(record)[1]
    if type == "string":
        return Value(type, record_value(record), expiry, modified)
    collection = Collection(ScratchState(state), WorkMeter(), kind, record)
    tree = collection.trees[0]
    data: object
    if type == "stream":
        data = _read_stream(collection)
    elif type in ("set", "zset"):
        data = set(tree.keys()) if type == "set" else dict(map(split_entry, tree.keys()))
    else:
        data = list(tree.values()) if type == "list" else dict(tree.items())
    return Value(type, data, expiry, modified)


def _read_stream(stream: Collection) -> dict[object, object]:
    metadata = StreamMetadata.decode(stream.metadata)
    state = StreamState(metadata.removed, unpack(">QQ", metadata.max_deleted_id), metadata.clock_offset_ms)
    for group in Groups(stream.trees[1]):
        state.groups[group.name] = GroupState(
            unpack(">QQ", group.last_id),
            None if group.entries_read == UNKNOWN else group.entries_read,
            {consumer.name: (consumer.seen_at, consumer.active_at) for consumer in group.consumers()},
            {unpack(">QQ", entry.id): (group.consumer_name(entry.owner), *entry[2:]) for entry in group.pending()},
        )
    needed = sum([1 + 2 * len(each.consumers) + 3 * len(each.pending) for each in state.groups.values()])
    if len(stream.trees[1]) != needed + bool(needed):
        raise Mismatch(f"the groups {state.groups} are stored as the keys {list(stream.trees[1].keys())}")
    entries: dict[object, object] = {unpack(">QQ", id): decode_fields(fields) for id, fields in stream.trees[0].items()}
    return {LAST_ID: unpack(">QQ", metadata.last_id), STATE: state, **entries}


def check_command(store: Store, command: object, outcome: Any, time: int, version: int = DATA_VERSION) -> Store:
    """Check the *outcome* of a log *command* on *store*, and return the new store without evictions and revisions."""
    if isinstance(command, TransactionCommand):
        if not any(getattr(part, "bucket", None) in BUCKETS for part in command.then):
            return store
        holds = [_holds(store, condition, time) for condition in command.conditions]
        if version >= REFUSALS_ABORT_SINCE and all(holds) and _check_abort(store, command, outcome):
            return store
        if isinstance(outcome, CommandFailed) or outcome.unmet != (None if all(holds) else holds.index(False)):
            raise Mismatch(f"{command} returns {outcome!r}, but its conditions evaluate to {holds}")
        for operation, result in zip(command.then if all(holds) else (), outcome.results, strict=True):
            store = check_command(store, operation, result, time, version)
    elif getattr(command, "bucket", None) not in BUCKETS:
        pass
    elif isinstance(command, SetSizeLimit):
        store = attrs.evolve(store, limits={**store.limits, command.bucket: command.limit})
    elif isinstance(command, Call | Set | SetMany | Delete | Clear):
        store = check_reply(
            store, command.bucket, _words_of(command), _reply_of(command, outcome), time, version=version
        )
    return store


def _check_abort(store: Store, transaction: TransactionCommand, outcome: Any) -> bool:
    """Check that *transaction* has not committed despite a refusal. Return whether a refusal has aborted it."""
    calls = [call for call in transaction.then if isinstance(call, Call)]
    is_refused = any(call.words in REFUSED_COMMANDS for call in calls)
    if isinstance(outcome, ValueTooLarge):
        # The sizes can depend on random replies, which an aborted transaction does not return.
        return any(store.limits.get(bucket) for call in calls for bucket in call.buckets)
    if isinstance(outcome, CommandFailed):
        return is_refused
    if is_refused or ValueTooLarge.CODE in [part.code for part in outcome.results if isinstance(part, FailureResult)]:
        raise Mismatch(f"{transaction} returns {outcome!r}, but a refusal must abort it")
    return False


def _holds(store: Store, condition: object, time: int) -> bool:
    assert isinstance(condition, AtRevision)
    value = store.find(condition.bucket, condition.key, time)
    return (0 if value is None else value.modified) in condition.revisions


def _words_of(operation: Call | Set | SetMany | Delete | Clear) -> Sequence[bytes]:
    """Return the Redis command that has the effect of *operation*."""
    if isinstance(operation, Set | SetMany):
        items = operation.items if isinstance(operation, SetMany) else [(operation.key, operation.value)]
        return [b"MSET", *[part for item in items for part in item]]
    if isinstance(operation, Delete):
        return [b"DEL", *operation.keys]
    return operation.words if isinstance(operation, Call) else [b"FLUSHDB"]


def _reply_of(operation: object, outcome: Any) -> object:
    if isinstance(outcome, FailureResult):
        outcome = command_failed(outcome.code, outcome.message)
    if isinstance(outcome, CommandFailed):
        return FailureReply(error_text(outcome))
    if isinstance(outcome, CallResult):
        return decode_reply(outcome.reply)
    return outcome.count if isinstance(operation, Delete) else "OK"


def check_reply(
    store: Store, bucket: bytes, words: Sequence[bytes], real: object, time: int, *, version: int = DATA_VERSION
) -> Store:
    """Check the *real* reply to the command *words*, and return the store after the command. *store* is unchanged."""
    name = words[0].upper().decode()
    call = ModelCall(store.copy(), bucket, time, name, real, version=version)
    if message := INVALID_COMMANDS.get(tuple(words)):
        if isinstance(real, FailureReply) and message in real.value:
            return store
        raise Mismatch(f"{_format(words)} returns {real!r}, expected an error with {message!r}")
    if JUNK in words or TABLE[name.encode()].since > max(version, CALLS_SINCE):
        if isinstance(real, FailureReply) or (JUNK in words and _skips_parsing(call, words)):
            return store
        raise Mismatch(f"{_format(words)} returns {real!r}, expected an error")
    try:
        expected = MODELS[name](call, *words[1:])
        call.save()
        store = call.store
    except Refused as refusal:
        expected = FailureReply(refusal.code)
    except (Mismatch, AttributeError, TypeError) as error:
        # The model of a command with a random result raises these errors if the reply has the wrong shape.
        raise Mismatch(f"{_format(words)} in {bucket!r} returns {real!r}: {error}") from error
    if _comparable(real) != _comparable(expected):
        raise Mismatch(f"{_format(words)} in {bucket!r} returns {real!r}, expected {expected!r}")
    return store


def _skips_parsing(call: ModelCall, words: Sequence[bytes]) -> bool:
    if call.name not in _PARSED_LATE:
        return False
    if call.name == "BITCOUNT" and len(words) == 5 and JUNK not in words[2:4] and int(words[3]) < int(words[2]) < 0:
        return True  # The range is empty in any unit.
    value = call.find(words[1])
    return value is None or (
        call.name == "XACK" and value.type == "stream" and words[2] not in value.data[STATE].groups
    )


def _comparable(reply: Any) -> object:
    """Return *reply* in a form in which 1 differs from 1.0, and in which only the first word of an error counts."""
    if isinstance(reply, list | tuple):
        return [_comparable(item) for item in reply]
    if isinstance(reply, PairsReply | KeyedReply):
        return type(reply), _comparable(reply.value)
    if isinstance(reply, SetReply):
        return SetReply, sorted(reply.value)
    return type(reply), reply.value.split()[0] if isinstance(reply, FailureReply) else reply


def _format(words: Sequence[bytes]) -> str:
    return " ".join([repr(word)[2:-1] or '""' for word in words])


def _follow_evictions(store: Store, events: Sequence[ChangeRecord], time: int) -> None:
    """Remove the keys whose last event is a removal that the command did not ask for. The real code may choose them."""
    full = [bucket for bucket, limit in store.limits.items() if limit is not None and store.size(bucket) > limit]
    for (bucket, key), kind in {(event.namespace, event.key): event.kind for event in events}.items():
        value = store.buckets[bucket].pop(key, None) if kind in (DELETED, EXPIRED) else None
        if value is not None and value.expiry > time and (kind == EXPIRED or bucket not in full):
            raise Mismatch(f"{key!r} in {bucket!r} is {kind} at time {time}, expected {value}")


def _follow_writes(before: Store, store: Store, events: Sequence[ChangeRecord], revision: int) -> None:
    """Check that each change has an event, and give the written keys the new *revision*.

    A command may count as a write although it leaves the data as it was, as HSET with the old value does.
    """
    for bucket, values in store.buckets.items():
        own = [event for event in events if event.namespace == bucket]
        reported, is_cleared = [event.key for event in own], BUCKET_CLEARED in [event.kind for event in own]
        written = [event.key for event in own if event.kind != TTL]
        for key in {**before.buckets[bucket], **values}:
            old, new = before.buckets[bucket].get(key), values.get(key)
            if new is not None and key in written:
                values[key] = attrs.evolve(new, modified=revision)
            elif new != old and not (is_cleared and new is None):
                is_ttl = old is not None and new is not None and attrs.evolve(old, expiry=new.expiry) == new
                if key not in (reported if is_ttl else written):
                    raise Mismatch(f"{key!r} in {bucket!r} must change from {old} to {new}, but has no such event")
