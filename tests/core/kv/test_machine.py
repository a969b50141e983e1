"""The effect of each command on the state, as seen by readers."""

from __future__ import annotations

import re
from math import inf
from typing import get_args

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from huton.core.kv.commands import (
    BAD_COMMAND,
    TTL_NS_MAX,
    ChangeResult,
    Clear,
    Command,
    CompareAndSet,
    Delete,
    DeleteResult,
    Expire,
    Increment,
    IncrementResult,
    IncrementWithTtl,
    OnlyIf,
    RevisionResult,
    Set,
    SetMany,
    SetWithOptions,
    Sweep,
    TransactionCommand,
    encode_command,
)
from huton.core.kv.keyspace import (
    KeyValue,
    count_keys,
    get_entry,
    get_expiry,
    get_value,
    list_buckets,
    scan,
    scan_with_expired,
)
from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN, ExpireCondition
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.ttl import LONG_TTL_NS_MAX, pack_time, unpack_time
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from huton.core.storage.overlay import Overlay
from huton.errors import CommandFailed, CompareFailed, InvalidRequest, NotAnInteger
from tests.core.kv.machine_harness import (
    MS,
    MachineHarness,
    WriteRejectingState,
    bounds,
    keys,
    names,
    values,
)
from tests.core.storage.dict_state import DictState


@pytest.fixture(params=[1, 2])
def world(request: pytest.FixtureRequest) -> MachineHarness:
    return MachineHarness(request.param)


def test_set_creates_then_changes(world: MachineHarness) -> None:
    """Every key has a create_revision, a mod_revision (the revision of its last change) and a version."""
    assert world.apply(Set(b"b", b"k", b"one")) == RevisionResult(1)
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"one", create_revision=1, mod_revision=1, version=1)

    assert world.apply(Set(b"b", b"k", b"")) == RevisionResult(2)
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"", create_revision=1, mod_revision=2, version=2)


def test_empty_value_is_a_value(world: MachineHarness) -> None:
    """A key with an empty value exists. Only a missing key reads as None."""
    world.apply(Set(b"b", b"k", b""))

    assert get_value(world.state, b"b", b"k") == b""
    assert get_value(world.state, b"b", b"other") is None
    assert get_entry(world.state, b"b", b"other") is None
    assert count_keys(world.state, b"b") == 1


def test_deleted_key_starts_again_at_version_1(world: MachineHarness) -> None:
    """A recreated key is a new key with a higher revision, so fencing tokens keep increasing."""
    world.apply(SetMany(b"b", ((b"k", b"1"),)))
    world.apply(Set(b"b", b"k", b"2"))

    assert world.apply(Delete(b"b", (b"k",))) == DeleteResult(1)
    assert get_entry(world.state, b"b", b"k") is None

    world.apply(Set(b"b", b"k", b"3"))
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"3", create_revision=4, mod_revision=4, version=1)


def test_bucket_exists_while_it_holds_a_key(world: MachineHarness) -> None:
    """A bucket is created with its first key and removed with its last."""
    assert list_buckets(world.state) == []

    world.apply(SetMany(b"two", ((b"x", b""), (b"y", b""))))
    world.apply(Set(b"one", b"x", b""))
    assert list_buckets(world.state) == [b"one", b"two"]
    assert (count_keys(world.state, b"one"), count_keys(world.state, b"two"), count_keys(world.state, b"three")) == (
        1,
        2,
        0,
    )

    world.apply(Delete(b"two", (b"x", b"y")))
    assert list_buckets(world.state) == [b"one"]
    world.apply(Delete(b"one", (b"x",)))
    assert world.contents() == []


def test_buckets_with_overlapping_names_are_separate(world: MachineHarness) -> None:
    """Key "bc" in bucket "a" and key "c" in bucket "ab" are different keys, also for scans."""
    world.apply(Set(b"a", b"bc", b"1"))
    world.apply(Set(b"ab", b"c", b"2"))
    world.apply(Set(b"\xff", b"\xff", b"3"))

    assert [(entry.key, entry.value) for entry in scan(world.state, b"a")] == [(b"bc", b"1")]
    assert [(entry.key, entry.value) for entry in scan(world.state, b"ab")] == [(b"c", b"2")]
    assert [(entry.key, entry.value) for entry in scan(world.state, b"\xff")] == [(b"\xff", b"3")]
    assert get_value(world.state, b"a", b"c") is None


def test_set_only_if_absent_or_present(world: MachineHarness) -> None:
    """An unmet condition raises ``CompareFailed`` and changes nothing."""
    with pytest.raises(CompareFailed, match="does not exist"):
        world.apply(Set(b"b", b"k", b"1", "present"))
    assert world.apply(Set(b"b", b"k", b"1", "absent")) == RevisionResult(2)
    with pytest.raises(CompareFailed, match="exists already"):
        world.apply(Set(b"b", b"k", b"2", "absent"))
    assert world.apply(Set(b"b", b"k", b"2", "present")) == RevisionResult(4)
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"2", 2, 4, 2)


def test_compare_and_set_requires_the_current_revision(world: MachineHarness) -> None:
    """The expected revision is the key's mod_revision, or 0 for a missing key."""
    with pytest.raises(CompareFailed, match=re.escape("the key is absent, expected at revision 1")):
        world.apply(CompareAndSet(b"b", b"k", b"1", 1))
    assert world.apply(CompareAndSet(b"b", b"k", b"1", 0)) == RevisionResult(2)
    with pytest.raises(CompareFailed, match=re.escape("the key is at revision 2, expected absent")):
        world.apply(CompareAndSet(b"b", b"k", b"2", 0))
    world.apply(Set(b"b", b"k", b"2"))
    with pytest.raises(CompareFailed):
        world.apply(CompareAndSet(b"b", b"k", b"3", 2))
    assert world.apply(CompareAndSet(b"b", b"k", b"3", 4)) == RevisionResult(6)
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"3", 2, 6, 3)


def test_increment_treats_a_missing_key_as_zero(world: MachineHarness) -> None:
    """The value is stored as decimal text."""
    assert world.apply(Increment(b"b", b"k")) == IncrementResult(1)
    assert world.apply(Increment(b"b", b"k", -43)) == IncrementResult(-42)
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"-42", 1, 2, 2)
    assert world.apply(Increment(b"b", b"zero", 0)) == IncrementResult(0)
    assert count_keys(world.state, b"b") == 2


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"x",
        b" 1",
        b"1 ",
        b"1\n",
        b"+1",
        b"-0",
        b"00",
        b"01",
        b"1.0",
        b"1_0",
        "\N{ARABIC-INDIC DIGIT ONE}".encode(),
        b"9223372036854775808",
        b"-9223372036854775809",
        b"1" * 5_000,
    ],
)
def test_increment_rejects_non_integer_values(world: MachineHarness, value: bytes) -> None:
    """As in Redis, only the canonical decimal form of a 64-bit integer is accepted."""
    world.apply(Set(b"b", b"k", value))

    for amount in (1, -1):
        with pytest.raises(NotAnInteger):
            world.apply(Increment(b"b", b"k", amount))
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", value, 1, 1, 1)


@pytest.mark.parametrize(("start", "step"), [(INTEGER_MAX, 1), (INTEGER_MIN, -1), (INTEGER_MIN, INTEGER_MIN)])
def test_increment_does_not_overflow(world: MachineHarness, start: int, step: int) -> None:
    """A sum outside the 64-bit range is rejected instead of wrapping. The limits themselves are valid."""
    assert world.apply(Increment(b"b", b"k", start)) == IncrementResult(start)

    with pytest.raises(NotAnInteger):
        world.apply(Increment(b"b", b"k", step))
    assert get_value(world.state, b"b", b"k") == b"%d" % start


def test_key_given_twice_in_one_command_changes_once(world: MachineHarness) -> None:
    """The command has one revision, so the last value wins and the key's version and count increase once."""
    world.apply(SetMany(b"b", ((b"k", b"1"), (b"l", b"2"), (b"k", b"3"))))
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"3", 1, 1, 1)
    assert count_keys(world.state, b"b") == 2

    assert world.apply(Delete(b"b", (b"k", b"k", b"missing"))) == DeleteResult(1)
    assert count_keys(world.state, b"b") == 1


def test_invalid_command_fails_and_changes_nothing(world: MachineHarness) -> None:
    """The machine tolerates any bytes in the log, and the next command succeeds."""
    world.apply(Set(b"b", b"k", b"v"))
    before = world.contents()

    for data in (b"", b"\x00", b"\xff" * 9, encode_command(Set(b"b", b"k" * 400, b""))[:-5]):
        with pytest.raises(CommandFailed) as caught:
            world.apply_bytes(data)
        assert caught.value.code == BAD_COMMAND

    assert world.contents() == before
    world.apply(Set(b"b", b"k", b"w"))


@pytest.mark.parametrize("error", [MemoryError(), OSError("the disk is gone")], ids=["memory", "disk"])
def test_memory_and_io_errors_propagate(error: Exception) -> None:
    """These local errors are not command results. They must stop the node."""

    class Broken(WriteRejectingState):
        def put(self, key: bytes, value: bytes) -> None:
            raise error

    with pytest.raises(type(error)):
        KeyValueMachine().apply(ApplyContext(1, 1), encode_command(Set(b"b", b"k", b"v")), Broken(Overlay(DictState())))


def test_recreated_bucket_gets_a_new_key_prefix() -> None:
    """Clearing a bucket only deletes its record, so its leftover keys must not appear in a new bucket."""
    world = MachineHarness(2)
    prefixes = []
    for _ in range(2):
        world.apply(Set(b"b", b"k", b"v"))
        prefixes += [key for key, _ in world.contents() if key.endswith(b"k")]
        world.apply(Delete(b"b", (b"k",)))

    assert prefixes == [b"k\0" + number.to_bytes(8, "big") + b"k" for number in (1, 2)]


def test_longest_bucket_name_and_key_fit_in_a_state_key(world: MachineHarness) -> None:
    """The longest bucket name and key of data version 1 fit a state key."""
    world.version = 1
    world.apply(Set(b"b" * 64, b"k" * 400, b"v"))

    assert max(len(key) for key, _ in world.contents()) == 466
    assert get_value(world.state, b"b" * 64, b"k" * 400) == b"v"


def test_scan_rejects_oversized_bounds_and_negative_limits(world: MachineHarness) -> None:
    """A longer bound would exceed the storage's key size limit."""
    with pytest.raises(InvalidRequest, match=r"prefix .* got 8194"):
        scan(world.state, b"b", b"p" * 8194)
    with pytest.raises(InvalidRequest, match=r"limit .* got -1"):
        scan(world.state, b"b", limit=-1)


def test_scan_paginates_past_keys_of_maximum_length(world: MachineHarness) -> None:
    """The next page starts at the last key plus a zero byte, which is one byte longer than a key may be."""
    longest = [b"k" * 399 + bytes((last,)) for last in (1, 2, 3)]
    world.apply(SetMany(b"b", tuple((key, b"") for key in longest)))

    found: list[bytes] = []
    start = b""
    while page := scan(world.state, b"b", start=start, limit=1):
        found += [entry.key for entry in page]
        start = page[-1].key + b"\0"

    assert found == longest


def test_entry_reports_its_remaining_ttl() -> None:
    """The TTL is relative to the last entry or a later known time, and is positive while the key exists."""
    world = MachineHarness(version=2)
    world.apply(SetWithOptions(b"b", ((b"k", b"1"),), ttl=5_000_000_000))
    world.advance_time(1_500_000_000)

    for now, left in ((0, 3.5), (2_000_000_000, 3.0), (9_000_000_000, 0.001)):
        (found,) = scan(world.state, b"b", now=now)
        assert (found.ttl, get_entry(world.state, b"b", b"k", now)) == (left, found)
    world.apply(Set(b"b", b"k", b"1"))
    assert get_entry(world.state, b"b", b"k") == KeyValue(b"k", b"1", 1, 2, 2, ttl=7)
    assert [found.ttl for found in scan(world.state, b"b")] == [inf]


@pytest.mark.parametrize(("version", "longest"), [(6, TTL_NS_MAX), (7, pack_time(LONG_TTL_NS_MAX))])
def test_ttl_is_limited_by_the_data_version(version: int, longest: int) -> None:
    world = MachineHarness(version)
    world.apply(SetWithOptions(b"b", ((b"k", b"1"),), longest))
    for command in (SetWithOptions(b"b", ((b"k", b"2"),), longest + 1), Expire(b"b", b"k", longest + 1)):
        # Older members cannot decode any of the transaction, so all of it fails, even with continue_on_error.
        whole = (
            TransactionCommand((), (Set(b"b", b"other", b"2"), command), continue_on_error=True)
            if version < 7
            else command
        )
        with pytest.raises(CommandFailed) as caught:
            world.apply(whole)
        assert caught.value.code == BAD_COMMAND
    (found,) = scan(world.state, b"b")
    assert (found.value, found.ttl) == (b"1", unpack_time(longest) / 1e9)


def test_expired_and_cleared_keys_are_swept_in_batches() -> None:
    """Each sweep is short regardless of how many keys expire at once, and no records remain."""
    world = MachineHarness(2)
    items = tuple((b"%d" % number, b"v") for number in range(600))
    world.apply(SetWithOptions(b"b", items, ttl=5))
    world.apply(Set(b"b", b"k", b"stays"))
    world.apply(SetWithOptions(b"cleared", items, ttl=9))
    world.apply(Clear(b"cleared"))

    assert world.sweep() == [256, 256, 88]
    assert count_keys(world.state, b"b") == 601
    world.advance_time(5)
    assert scan(world.state, b"b") == [KeyValue(b"k", b"stays", 2, 2, 1)]
    assert world.sweep() == [256, 256, 88]

    assert count_keys(world.state, b"b") == 1
    assert world.machine.next_maintenance(world.state) is None
    assert len(world.contents()) == 2


times = st.integers(1, 4) | st.sampled_from((TTL_NS_MAX, TTL_NS_MAX + 1, (1 << 63) - 1, pack_time(LONG_TTL_NS_MAX)))


@attrs.define
class ModelKey:
    """One key in the model."""

    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    expiry: float = inf


class MachineAgainstModel(RuleBasedStateMachine):
    """Checks the state machine against a simple model made of dicts."""

    def __init__(self) -> None:
        super().__init__()
        self.world = MachineHarness()
        self.model: dict[bytes, dict[bytes, ModelKey]] = {}

    def get_model_key(self, bucket: bytes, key: bytes) -> ModelKey | None:
        return self.model.get(bucket, {}).get(key)

    def expiry_after(self, ttl: int) -> int:
        """Return the expiry time in nanoseconds. Very distant times are rounded down to milliseconds."""
        end = self.world.now + (ttl if ttl < 1 << 63 else (ttl - (1 << 63)) * MS)
        return end if end < 1 << 63 else end // MS * MS

    def expect_set(self, bucket: bytes, key: bytes, value: bytes, expiry: float = inf) -> None:
        revision = self.world.index
        old = self.get_model_key(bucket, key)
        if old is None:
            self.model.setdefault(bucket, {})[key] = ModelKey(value, revision, revision, 1, expiry)
        else:
            old.value, old.mod_revision, old.version, old.expiry = value, revision, old.version + 1, expiry

    def expect_failure(self, command: Command, error: type[CommandFailed]) -> None:
        before = self.world.contents()
        with pytest.raises(error):
            self.world.apply(command)
        assert self.world.contents() == before

    @rule()
    def raise_version(self) -> None:
        """Raise the data version. Existing data must stay readable and writable."""
        self.world.version = DATA_VERSION

    @rule(bucket=names, key=keys, value=values, only_if=st.sampled_from(("absent", "present", None)))
    def set(self, bucket: bytes, key: bytes, value: bytes, only_if: OnlyIf | None) -> None:
        command = Set(bucket, key, value, only_if)
        exists = self.get_model_key(bucket, key) is not None
        if (only_if == "absent" and exists) or (only_if == "present" and not exists):
            self.expect_failure(command, CompareFailed)
        else:
            assert self.world.apply(command) == RevisionResult(self.world.index)
            self.expect_set(bucket, key, value)

    @precondition(lambda self: self.world.version > 1)
    @rule(
        bucket=names,
        items=st.lists(st.tuples(keys, values), min_size=1, max_size=3),
        ttl=times | st.none(),
        keep=st.booleans(),
        only_if=st.sampled_from(("absent", "present", None)),
    )
    def store(
        self, bucket: bytes, items: list[tuple[bytes, bytes]], ttl: int | None, keep: bool, only_if: OnlyIf | None
    ) -> None:
        command = SetWithOptions(bucket, tuple(items), ttl, keep, only_if)
        exist = {self.get_model_key(bucket, key) is not None for key, _ in items}
        if only_if is not None and exist != {only_if == "present"}:
            self.expect_failure(command, CompareFailed)
            return
        assert self.world.apply(command) == RevisionResult(self.world.index)
        for key, value in dict(items).items():
            old = self.get_model_key(bucket, key)
            kept = keep and old is not None
            self.expect_set(bucket, key, value, old.expiry if kept else inf if ttl is None else self.expiry_after(ttl))

    @precondition(lambda self: self.world.version > 1)
    @rule(
        bucket=names,
        key=keys,
        ttl=st.just(0) | times | st.none(),
        when=st.sampled_from((*get_args(ExpireCondition), None)),
    )
    def expire(self, bucket: bytes, key: bytes, ttl: int | None, when: str | None) -> None:
        old = self.get_model_key(bucket, key)
        result = self.world.apply(Expire(bucket, key, ttl, when))
        if old is None:
            assert result == ChangeResult(False)
            return
        before, wanted = old.expiry, inf if ttl is None else self.expiry_after(ttl)
        fits = {"endless": before == inf, "limited": before < inf, "sooner": before < wanted, "later": before > wanted}
        fits["limited-later"] = fits["limited"] and fits["later"]
        assert result == ChangeResult((when is None or fits[when]) and not before == wanted == inf)
        if result.changed:
            old.expiry = wanted
            self.forget_expired()

    @precondition(lambda self: self.world.version > 1)
    @rule(bucket=names, key=keys, ttl=times)
    def add(self, bucket: bytes, key: bytes, ttl: int) -> None:
        old = self.get_model_key(bucket, key)
        if old is None:
            assert self.world.apply(IncrementWithTtl(bucket, key, 7, ttl)) == IncrementResult(7)
            self.expect_set(bucket, key, b"7", self.expiry_after(ttl))

    @precondition(lambda self: self.world.version > 1)
    @rule(bucket=names)
    def clear(self, bucket: bytes) -> None:
        self.world.sweep()
        assert self.world.apply(Clear(bucket)) == DeleteResult(len(self.model.pop(bucket, {})))

    @rule(time=st.integers(1, 3))
    def advance_time(self, time: int) -> None:
        self.world.advance_time(time)
        self.forget_expired()

    @rule()
    def sweep(self) -> None:
        self.world.sweep()

    def forget_expired(self) -> None:
        for name, existing in list(self.model.items()):
            for key, known in list(existing.items()):
                if known.expiry <= self.world.now:
                    del existing[key]
            if not existing:
                del self.model[name]

    @rule(bucket=names, items=st.lists(st.tuples(keys, values), min_size=1, max_size=5))
    def set_many(self, bucket: bytes, items: list[tuple[bytes, bytes]]) -> None:
        assert self.world.apply(SetMany(bucket, tuple(items))) == RevisionResult(self.world.index)
        for key, value in dict(items).items():
            self.expect_set(bucket, key, value)

    @rule(bucket=names, wanted=st.lists(keys, min_size=1, max_size=5))
    def delete(self, bucket: bytes, wanted: list[bytes]) -> None:
        existing = self.model.get(bucket, {})
        deleted = [key for key in dict.fromkeys(wanted) if key in existing]
        assert self.world.apply(Delete(bucket, tuple(wanted))) == DeleteResult(len(deleted))
        for key in deleted:
            del existing[key]
        if not existing:
            self.model.pop(bucket, None)

    @rule(bucket=names, key=keys, value=values, guess=st.integers(0, 3) | st.none())
    def compare_and_set(self, bucket: bytes, key: bytes, value: bytes, guess: int | None) -> None:
        old = self.get_model_key(bucket, key)
        current = 0 if old is None else old.mod_revision
        expected = current if guess is None else guess
        command = CompareAndSet(bucket, key, value, expected)
        if expected == current:
            assert self.world.apply(command) == RevisionResult(self.world.index)
            self.expect_set(bucket, key, value)
        else:
            self.expect_failure(command, CompareFailed)

    @rule(bucket=names, key=keys, amount=st.integers(-3, 3) | st.sampled_from((INTEGER_MIN, INTEGER_MAX)))
    def increment(self, bucket: bytes, key: bytes, amount: int) -> None:
        command = Increment(bucket, key, amount)
        old = self.get_model_key(bucket, key)
        try:
            total = amount + (0 if old is None else int(old.value))
        except ValueError:
            self.expect_failure(command, NotAnInteger)
            return
        if INTEGER_MIN <= total <= INTEGER_MAX:
            assert self.world.apply(command) == IncrementResult(total)
            self.expect_set(bucket, key, str(total).encode(), inf if old is None else old.expiry)
        else:
            self.expect_failure(command, NotAnInteger)

    @rule(
        bucket=names,
        prefix=bounds,
        start=bounds | st.none(),
        stop=bounds | st.none(),
        limit=st.integers(0, 4) | st.none(),
        reverse=st.booleans(),
    )
    def scan(
        self, bucket: bytes, prefix: bytes, start: bytes | None, stop: bytes | None, limit: int | None, reverse: bool
    ) -> None:
        expected = sorted(
            (
                key
                for key in self.model.get(bucket, {})
                if key.startswith(prefix) and (start is None or key >= start) and (stop is None or key < stop)
            ),
            reverse=reverse,
        )[:limit]
        found = scan(self.world.state, bucket, prefix, start=start, stop=stop, limit=limit, reverse=reverse)
        assert [entry.key for entry in found] == expected

    @invariant()
    def watcher_matches_model(self) -> None:
        """The change events must add up to the state, including expired keys that are not swept yet."""
        state = self.world.state
        found = {
            (bucket, key): record
            for bucket in list_buckets(state)
            for key, record in scan_with_expired(state, bucket, b"")
        }
        assert self.world.watched == found

    @invariant()
    def state_matches_model(self) -> None:
        state = self.world.state
        due = self.world.machine.next_maintenance(state)
        if due is None or due[0] > self.world.now:
            assert list_buckets(state) == sorted(self.model)
        if not self.model and due is None:
            assert self.world.contents() == []
        for bucket, existing in self.model.items():
            assert count_keys(state, bucket) >= len(existing) > 0
            assert due is None or due[0] <= self.world.now or count_keys(state, bucket) == len(existing)
            assert scan(state, bucket) == [
                KeyValue(key, known.value, known.create_revision, known.mod_revision, known.version)
                for key, known in sorted(existing.items())
            ]
            for key, known in existing.items():
                assert get_value(state, bucket, key) == known.value
                entry = get_entry(state, bucket, key)
                assert entry is not None
                assert (entry.create_revision, entry.mod_revision) == (known.create_revision, known.mod_revision)
                expiry = get_expiry(state, bucket, key)
                assert expiry is not None
                assert unpack_time(expiry) == (0 if known.expiry == inf else known.expiry)


TestMachineAgainstModel = MachineAgainstModel.TestCase

commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(Set, names, keys, values, st.sampled_from(("absent", "present", None))),
    st.builds(SetMany, names, st.lists(st.tuples(keys, values), min_size=1, max_size=4).map(tuple)),
    st.builds(Delete, names, st.lists(keys, min_size=1, max_size=4).map(tuple)),
    st.builds(CompareAndSet, names, keys, values, st.integers(0, 9)),
    st.builds(Increment, names, keys, st.integers(-3, 3)),
    st.builds(
        SetWithOptions, names, st.lists(st.tuples(keys, values), min_size=1, max_size=4).map(tuple), st.integers(1, 3)
    ),
    st.builds(Expire, names, keys, st.integers(0, 3) | st.none()),
    st.builds(Clear, names),
    st.just(Sweep()),
)


@pytest.mark.slow
@given(st.lists(commands.map(encode_command) | st.binary(max_size=5), max_size=30))
def test_two_machines_produce_identical_bytes(log: list[bytes]) -> None:
    """The same commands in the same order must give the same state and results."""
    outcomes = []
    worlds = (MachineHarness(2), MachineHarness(2))
    for world in worlds:
        results: list[bytes | tuple[str, str]] = []
        for command in log:
            world.advance_time(1)
            try:
                results.append(world.apply_bytes(command))
            except CommandFailed as error:
                results.append((error.code, str(error)))
        outcomes.append(results)

    assert outcomes[0] == outcomes[1]
    assert worlds[0].contents() == worlds[1].contents()
