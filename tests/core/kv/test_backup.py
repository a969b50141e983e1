"""Backups round-trip, and corrupt backups are rejected."""

from __future__ import annotations

import io
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.backup import BackupReader, backup_blocks, restored_records
from huton.core.kv.buckets import BucketUsage, bucket_usage
from huton.core.kv.commands import Clear, Command, Delete, Set, SetSizeLimit, SetWithOptions, Sweep, encode_command
from huton.core.kv.keyspace import KeyValue, count_keys, list_buckets, scan
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.ttl import pack_time
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.overlay import Overlay
from huton.errors import CorruptRecord, FormatTooNew
from tests.core.storage.dict_state import DictState

CLUSTER = b"cluster 00000001"
SECOND = 1_000_000_000
A_THOUSAND_YEARS = 1_000 * 365 * 86_400

names = st.binary(min_size=1, max_size=2)
commands = st.one_of(
    st.builds(Set, names, names, st.binary(max_size=9)),
    st.builds(
        lambda bucket, key, ttl: SetWithOptions(bucket, ((key, b"brief"),), pack_time(ttl * SECOND), False, None, None),
        *(names, names, st.integers(1, 9) | st.just(A_THOUSAND_YEARS)),
    ),
    st.builds(lambda bucket, key: Delete(bucket, (key,)), names, names),
    st.builds(Clear, names),
    st.just(Sweep()),
)


def apply_commands(history: Sequence[Command], version: int = DATA_VERSION, state: Overlay | None = None) -> Overlay:
    """Apply the commands in *history*, one per second of cluster time."""
    state = state or Overlay(DictState())
    for command in history:
        state.cluster_time += SECOND
        transaction = state.begin()
        context = ApplyContext(state.change_count + 1, state.cluster_time, version=version)
        KeyValueMachine().apply(context, encode_command(command), transaction)
        transaction.commit()
    return state


def back_up(state: StateReader, now: int = 0) -> bytes:
    return b"".join(
        backup_blocks(state, revision=7, cluster_time=max(state.cluster_time, now), cluster_id=CLUSTER, written_ns=1234)
    )


def restore(backup: bytes) -> DictState:
    records = list(restored_records(BackupReader(io.BytesIO(backup)).records(), DATA_VERSION))
    assert len(dict(records)) == len(records)
    return DictState(dict(records))


def contents(state: StateReader) -> dict[bytes, list[tuple[KeyValue, float]]]:
    found = {name: [(entry, entry.ttl) for entry in scan(state, name)] for name in list_buckets(state)}
    return {name: entries for name, entries in found.items() if entries}


@pytest.mark.slow
@given(st.lists(commands, max_size=12), st.sampled_from([1, DATA_VERSION]))
def test_restored_backup_matches_the_buckets(history: list[Command], version: int) -> None:
    """Values, revisions and remaining TTLs are preserved, and the restored state accepts further commands."""
    if version == 1:
        history = [command for command in history if isinstance(command, Set | Delete)]
    state = apply_commands(history, version)
    backup = back_up(state)
    restored = restore(backup)

    assert contents(restored) == contents(state)
    assert BackupReader(io.BytesIO(backup)).check() == sum(map(len, contents(state).values()))
    assert {name: count_keys(restored, name) for name in list_buckets(restored)} == {
        name: len(entries) for name, entries in contents(state).items()
    }
    # New buckets get unused prefixes, and expired keys are swept.
    later = apply_commands([Set(b"new", b"k", b"v"), *[Sweep()] * 12], state=Overlay(restored))
    alive = {name: [entry for entry, ttl in entries if ttl > 60] for name, entries in contents(state).items()}
    alive[b"new"] = [KeyValue(b"k", b"v", 1, 1, 1)]
    assert {name: scan(later, name) for name in list_buckets(later)} == {
        name: each for name, each in alive.items() if each
    }


def test_large_backup_is_split_into_blocks() -> None:
    """A block may contain several buckets, and a value may exceed the block size."""
    state = apply_commands(
        [Set(b"%03d" % (number // 40), b"%05d" % number, bytes(number)) for number in range(900)]
        + [Set(b"long", b"k", bytes(1 << 20))]
    )
    blocks = list(
        backup_blocks(state, revision=7, cluster_time=state.cluster_time, cluster_id=CLUSTER, written_ns=1234)
    )

    assert len(blocks) > 5
    assert max(map(len, blocks[:-3])) < 1 << 17
    assert contents(restore(b"".join(blocks))) == contents(state)


def test_any_flipped_byte_or_truncation_is_detected() -> None:
    """The error gives the location."""
    state = apply_commands([Set(b"b", b"k%d" % number, b"value") for number in range(3)])
    whole = back_up(state)
    for place in range(len(whole)):
        changed = whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :]
        for broken in (changed, whole[:place]):
            with pytest.raises((CorruptRecord, FormatTooNew), match=r"byte|not a huton backup|newer"):
                BackupReader(io.BytesIO(broken)).check()
    with pytest.raises(CorruptRecord, match=f"after the end .* byte {len(whole)}"):
        BackupReader(io.BytesIO(whole + b"\n")).check()


def test_size_limits_are_restored() -> None:
    """The restored bucket evicts in the original order. An empty bucket keeps its limit too."""
    empty = [SetSizeLimit(b"empty%03d" % number, 1) for number in range(300)]
    backup = back_up(apply_commands([*empty, SetSizeLimit(b"c", 260), Set(b"c", b"z", b"1"), Set(b"c", b"a", b"2")]))

    state = Overlay(restore(backup))
    state.change_count = 10_000  # ``apply_commands`` derives revisions from this count.
    apply_commands([Sweep(), Set(b"c", b"m", b"3")], state=state)

    assert backup.startswith(b"huton-backup 2\n")
    assert [entry.key for entry in scan(state, b"c")] == [b"a", b"m"]
    assert bucket_usage(state, b"c") == BucketUsage(2, 260, 260)
    assert bucket_usage(state, b"empty299").size_limit == 1


def test_missing_or_reordered_blocks_are_detected() -> None:
    """Each block's checksum is chained from the previous one."""
    state = apply_commands([Set(b"b", b"%03d" % number, bytes(30_000)) for number in range(9)])
    blocks = list(
        backup_blocks(state, revision=7, cluster_time=state.cluster_time, cluster_id=CLUSTER, written_ns=1234)
    )
    assert len(blocks) > 4
    place = len(blocks[0])

    for order in ([0, 2, 1, *range(3, len(blocks))], [0, *range(2, len(blocks))], [0, len(blocks) - 1]):
        with pytest.raises(CorruptRecord, match=f"block at byte {place}"):
            BackupReader(io.BytesIO(b"".join(blocks[number] for number in order))).check()


def test_expired_keys_count_towards_the_block_size() -> None:
    """Skipping a million expired keys must not block the event loop."""
    history = [
        SetWithOptions(b"b", tuple((b"%05d" % key, bytes(99)) for key in range(5_000)), SECOND, False, None, None)
    ]
    state = apply_commands([*history, Set(b"b", b"k", b"v")])

    blocks = list(
        backup_blocks(state, revision=7, cluster_time=state.cluster_time, cluster_id=CLUSTER, written_ns=1234)
    )

    assert len(blocks) > 5
    assert contents(restore(b"".join(blocks))) == contents(state)
    assert [entry.key for entry in scan(state, b"b")] == [b"k"]
