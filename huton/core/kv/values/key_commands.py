"""The Redis commands on keys with any type of value, and on whole buckets."""

from __future__ import annotations

from typing import Final

from huton.core.kv.keyspace import (
    TYPE_NAMES,
    count_keys,
    is_expired,
    record_expiry,
    record_kind,
    record_length,
    record_payload,
    scan_with_expired,
    value_size,
)
from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_scan_options
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import ALL_KEYS, DELETE, NO_KEYS, READ, SLOW_READ, WRITE, Words, command
from huton.core.kv.redis.patterns import MeteredPattern
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.trees.collection import Collection
from huton.core.kv.values.elements import SCAN_BYTES_MAX, make_cursor, parse_cursor
from huton.core.kv.values.keys import Delete
from huton.core.kv.values.random_keys import RANDOM_KEY_SAMPLES, choose_sample, sample_key
from huton.core.kv.work import KEY_SCAN_WORK, TOO_MUCH_WORK
from huton.errors import CommandFailed

NO_SUCH_KEY: Final = "no such key"
SAME_OBJECT: Final = "source and destination objects are the same"

RANDOM_KEY_SINCE: Final = 10
"""The first data version with RANDOMKEY in transactions and scripts."""


@command("generic", b"EXISTS", -2, "Count existing keys", READ, ALL_KEYS)
@command("generic", b"TOUCH", -2, "Count existing keys", READ, ALL_KEYS)
def count_existing(call: CallContext, words: Words) -> Reply:
    """``EXISTS key [key ...]``: a repeated key is counted each time."""
    return sum([call.record(key) is not None for key in words[1:]])


@command("generic", b"TYPE", 2, "Return a key's type", READ)
def type_of(call: CallContext, words: Words) -> Reply:
    """``TYPE key``."""
    record = call.record(words[1])
    return "none" if record is None else TYPE_NAMES[record_kind(record)]


@command("generic", b"DEL", -2, "Delete keys", DELETE, ALL_KEYS)
@command("generic", b"UNLINK", -2, "Delete keys", DELETE, ALL_KEYS)
def delete(call: CallContext, words: Words) -> Reply:
    """``DEL key [key ...]``: reply with the number of keys that existed."""
    return Delete(call.bucket.name, tuple([call.parse_key(key) for key in words[1:]])).apply(call.bucket).count


# ------------------------------------------------------------- the whole bucket


@command("server", b"DBSIZE", 1, "Count the keys of this bucket", SLOW_READ, NO_KEYS)
def count(call: CallContext, words: Words) -> Reply:
    """``DBSIZE``."""
    return count_keys(call.state, call.bucket.name)


@command("generic", b"RANDOMKEY", 1, "Return a random key", SLOW_READ, NO_KEYS, since=RANDOM_KEY_SINCE)
def random_key(call: CallContext, words: Words) -> Reply:
    """``RANDOMKEY``: reply with null if the bucket is empty."""

    def random_bits(count: int) -> int:
        return call.environment.random_below(1 << count)

    call.environment.meter.spend(RANDOM_KEY_SAMPLES * KEY_SCAN_WORK)
    samples = [sample_key(call.state, call.bucket.name, random_bits) for _ in range(RANDOM_KEY_SAMPLES)]
    return choose_sample(samples, random_bits)


@command("server", b"FLUSHDB", -1, "Delete all keys of this bucket", DELETE, NO_KEYS)
def clear(call: CallContext, words: Words) -> Reply:
    """``FLUSHDB [ASYNC | SYNC]``."""
    check_flush_mode(words)
    call.bucket.clear()
    return "OK"


def check_flush_mode(words: Words) -> None:
    """Validate the ASYNC or SYNC option of a flush command, or raise ``CommandFailed``.

    In both modes, the keys disappear immediately and their space is reclaimed later.
    """
    if len(words) > 2 or (len(words) == 2 and words[1].upper() not in (b"ASYNC", b"SYNC")):
        raise command_error(SYNTAX_ERROR)


@command("generic", b"KEYS", 2, "List the keys that match a pattern", SLOW_READ, NO_KEYS)
def list_keys(call: CallContext, words: Words) -> Reply:
    """``KEYS pattern``. The limit on work bounds the number of keys that it examines."""
    pattern, now = MeteredPattern(words[1], call.environment.meter, call.key_bytes_max), call.bucket.cluster_time
    call.environment.meter.spend(KEY_SCAN_WORK)
    records = scan_with_expired(call.state, call.bucket.name, pattern.prefix)
    keys = [key for key, record in records if not is_expired(record, now) and pattern.matches(key)]
    call.check_reply(len(keys), sum(map(len, keys)))
    return keys


@command("generic", b"SCAN", -2, "Iterate over keys", SLOW_READ, NO_KEYS, cursor=1)
def scan(call: CallContext, words: Words) -> Reply:
    """``SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]``: reply with the next cursor and some keys."""
    position = parse_cursor(words[1])[: call.key_bytes_max + 1]
    options = parse_scan_options(words[2:], call.environment.meter, call.key_bytes_max, allows_type=True)
    call.environment.meter.spend(KEY_SCAN_WORK)
    keys: list[bytes] = []
    size = 0
    records = scan_with_expired(call.state, call.bucket.name, options.pattern.prefix, position)
    for examined, (key, record) in enumerate(records):
        if examined == options.count or size >= SCAN_BYTES_MAX:
            return [make_cursor(key), keys]
        size += len(record)
        if not is_expired(record, call.bucket.cluster_time) and options.accepts(key, TYPE_NAMES[record_kind(record)]):
            keys.append(key)
    return [make_cursor(None), keys]


# ------------------------------------------------------------- renaming and copying


@command("generic", b"RENAME", 3, "Rename a key", WRITE, (1, 2, 1))
@command("generic", b"RENAMENX", 3, "Rename a key unless the target exists", WRITE, (1, 2, 1))
def rename(call: CallContext, words: Words) -> Reply:
    """``RENAME key newkey`` and ``RENAMENX key newkey``. A collection keeps its pages, so its size does not matter."""
    source, target, replaces = words[1], words[2], words[0].upper() == b"RENAME"
    record, old = call.record(source), call.record(target)
    if record is None:
        raise command_error(NO_SUCH_KEY)
    if old is not None and not replaces:
        return 0
    if source != target:
        call.bucket.remove(source, record, release=False)
        _store(call, target, record, record_payload(record))
    return "OK" if replaces else 1


@command("generic", b"MOVE", 3, "Move a key to another bucket", WRITE)
def move(call: CallContext, words: Words) -> Reply:
    """``MOVE key bucket``: reply with 1 if the key was moved, or 0 if it is absent or exists in that bucket."""
    key, bucket = words[1], words[2]
    if bucket == call.bucket.name:
        raise command_error(SAME_OBJECT)
    record = call.record(key)
    with call.other_bucket(bucket) as other:
        if record is None or other.record(key) is not None:
            return 0
        _store(other, key, record, record_payload(record))
    call.bucket.remove(key, record, release=False)
    return 1


@command("generic", b"COPY", -3, "Copy a key", WRITE, (1, 2, 1))
def copy(call: CallContext, words: Words) -> Reply:
    """``COPY source destination [DB bucket] [REPLACE]``: reply with 1 if the key was copied, otherwise 0."""
    bucket, replaces = parse_copy_options(words, call.bucket.name)
    record = call.record(words[1])
    with call.other_bucket(bucket) as other:
        if (other.record(words[2]) is not None and not replaces) or record is None:
            return 0
        _store(
            other, words[2], record, _copy_collection(call, record) if record_kind(record) else record_payload(record)
        )
    return 1


def parse_copy_options(words: Words, own_bucket: bytes) -> tuple[bytes, bool]:
    """Return the target bucket of COPY, and whether it may replace a key.

    Raises:
        CommandFailed: the options are invalid, or the source is the target.
    """
    bucket, replaces = own_bucket, False
    options = iter(words[3:])
    for option in options:
        word = option.upper()
        if word == b"REPLACE":
            replaces = True
        elif word == b"DB" and (name := next(options, None)) is not None:
            bucket = name
        else:
            raise command_error(SYNTAX_ERROR)
    if (own_bucket, words[1]) == (bucket, words[2]):
        raise command_error(SAME_OBJECT)
    return bucket, replaces


def _copy_collection(call: CallContext, record: bytes) -> bytes:
    """Copy the collection in *record* to new pages, and return the payload of the copy."""
    limits = call.environment.limits
    if record_length(record) > limits.keys or value_size(record) > limits.command_bytes:
        raise CommandFailed(
            TOO_MUCH_WORK, f"COPY is limited to {limits.keys} elements and {limits.command_bytes} bytes"
        )
    meter, tag = call.environment.meter, record_kind(record)
    source, target = Collection(call.state, meter, tag, record), Collection(call.state, meter, tag, None)
    target.set_metadata(source.metadata)
    for source_tree, tree in zip(source.trees, target.trees, strict=True):
        for key, value in source_tree.items():
            tree.insert(len(tree), key, value)
    return target.flush()


def _store(call: CallContext, key: bytes, source: bytes, payload: bytes) -> None:
    """Replace the value of *key* with *payload*, which gets the type and the expiry time of the record *source*."""
    kind, old, expiry = record_kind(source), call.record(key), record_expiry(source)
    if kind:
        call.bucket.put_collection(key, old, kind, payload, expiry, replaces=True)
    else:
        call.bucket.put(key, old, payload, expiry)
