"""The limits around keys of up to 8 KiB. ``test_value_model.py`` runs every command with such keys."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from huton.core.kv.commands import Set, SetSizeLimit
from huton.core.kv.record_families import audit_state
from huton.core.kv.redis.arguments import parse_scan_options
from huton.core.statemachine import ChangeBuffer
from huton.errors import CommandFailed
from tests.core.kv.call_harness import CallHarness, make_call

KEY = b"k" * 8192


@pytest.mark.parametrize(("version", "limit"), [(9, 400), (10, 8192)])
@pytest.mark.parametrize("words", ["SET 1", "MSET 1", "APPEND 1", "INCR", "DEL", "EXPIRE 1", "PERSIST", "SADD m"])
def test_limit_depends_on_the_data_version(version: int, limit: int, words: str) -> None:
    world, (name, *arguments) = CallHarness(version), words.split()
    world.call(name, b"k" * limit, *arguments)

    with pytest.raises(CommandFailed, match=f"key of 1 to {limit} bytes, got {limit + 1}"):
        world.call(name, b"k" * (limit + 1), *arguments)


def test_longest_key_fits_every_index_of_a_bucket_from_version_1() -> None:
    world, bucket = CallHarness(1), b"b" * 64
    world.apply(Set(bucket, b"old", b""))
    world.version = 10
    world.apply(SetSizeLimit(bucket, 1 << 20))
    world.call("SET", KEY, 1, "PX", 1, bucket=bucket)
    assert list(audit_state(world.state)) == []

    world.state.cluster_time += 10**10
    world.sweep()

    assert not any(KEY in key for key, _ in world.state.scan(b"", None))


def test_patterns_match_long_keys_and_members() -> None:
    world = CallHarness()
    world.call("SADD", KEY, KEY, KEY[:-1])

    assert world.call("KEYS", KEY[:-1] + b"?") == [KEY]
    assert world.call("SCAN", 0, "MATCH", KEY)[1] == world.call("SSCAN", KEY, 0, "MATCH", KEY)[1] == [KEY]


def test_costly_pattern_shortens_the_page() -> None:
    patterns = b"*word*", b"*" + b"?" * 4000 + b"x*"
    assert [parse_scan_options((b"MATCH", text, b"COUNT", b"4000")).count for text in patterns] == [4000, 4]


def test_low_limit_for_values_does_not_apply_to_keys() -> None:
    world = CallHarness()
    for words in (("SADD", KEY, "m"), ("ZUNIONSTORE", "z", 1, KEY), ("MSET", "a", 1, KEY, 2)):
        world.apply(replace(make_call(*words), bytes_max=1000))

    with pytest.raises(CommandFailed, match="value of at most 1000 bytes"):
        world.apply(replace(make_call("SADD", "s", KEY), bytes_max=1000))


def test_long_key_counts_towards_the_history_for_watchers() -> None:
    changes = ChangeBuffer()
    changes.record(1, "set", b"b", KEY, new=b"v", old=None)
    assert changes.size > len(KEY)

    changes.roll_back(1)
    assert changes.size == 0
