"""Applying commands in batches gives the same outcome as applying them one by one."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from huton.core.kv.commands import Clear, Delete, Expire, Set, SetSizeLimit, SetWithOptions, encode_command
from huton.core.kv.limits import LIMITS
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.redis.calls import Call
from huton.core.kv.trees import tree
from huton.core.raft.types import DATA_VERSION
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.revisions import Revisions
from huton.core.replica.rolling_hash import RollingHash
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_batch
from huton.core.replica.sessions.table import SessionTable
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay
from huton.errors import CorruptRecord
from tests.core.replica.cluster import recovered_state_of
from tests.support.changes import all_changes

BUCKETS, KEYS = st.sampled_from([b"a", b"a", b"a", b"b"]), st.sampled_from([b"1", b"2", b"3"])
SETS = st.builds(Set, BUCKETS, KEYS, st.sampled_from([b"", b"v", b"v" * 900]))
OTHERS = st.one_of(
    st.builds(Set, BUCKETS, st.just(b""), st.just(b"no key")),
    st.builds(Set, BUCKETS, KEYS, st.just(b"if"), st.sampled_from(["absent", "present"])),
    st.builds(lambda bucket, key: SetWithOptions(bucket, ((key, b"brief"),), ttl=2), BUCKETS, KEYS),
    st.builds(Delete, BUCKETS, st.tuples(KEYS)),
    st.builds(Clear, BUCKETS),
)
COMMANDS = st.sampled_from([SETS] * 4 + [OTHERS]).flatmap(lambda kind: kind).map(encode_command)
# Each command comes with a step for its sequence number; steps of 0 or less simulate retries.
ENTRIES = st.lists(st.lists(st.tuples(st.sampled_from([1] * 8 + [3, 0, -2]), COMMANDS), min_size=1, max_size=6))
SET = encode_command(Set(b"a", b"1", b"v"))
PUSH = encode_command(Call(b"a", (b"LPUSH", b"list", b"v")))


class Member:
    """A session table around a state machine, with one registered session."""

    def __init__(self, machine, version: int = DATA_VERSION, recent_bytes: int = 1 << 20) -> None:
        base = MemoryState({})
        self.overlay, self.history, self.revisions = Overlay(base), ChangeHistory(recent_bytes), Revisions()
        self.revisions.change_version(0, version)
        self.sessions = SessionTable(machine, self.revisions, self.history, base, idle_ns=1 << 30, sessions_max=9)
        self.sessions.apply(1, 1, REGISTER_SESSION, self.overlay)
        self.index = 1
        self.hash = RollingHash(self.overlay, 0)
        self.hash.configure(1, recovered_state_of(("a", "b"), version).snapshot.configuration)

    def apply(self, commands):
        """Apply an entry with *commands*, and return the outcomes and all resulting state."""
        self.overlay.cluster_time = self.index = self.index + 1
        outcomes = self.sessions.apply(self.index, self.index, encode_batch([(1, 1, commands)]), self.overlay)
        self.hash.add_entry(self.index, self.index, self.revisions.last)
        state = list(self.overlay.scan(b"", None))
        buffers = [(all_changes(buffer), buffer.size) for buffer in self.history._segments]
        return (
            outcomes,
            state,
            self.hash.value,
            self.sessions.member_sessions,
            self.revisions.last,
            buffers,
            self.history.compacted_revision,
        )


def one_by_one():
    return SimpleNamespace(apply=KeyValueMachine().apply)


def entry_of(*commands) -> list[tuple[int, bytes]]:
    return [(1, encode_command(command)) for command in commands]


@pytest.mark.slow
@example([[(1, SET)] * 9], DATA_VERSION, 64_000)
@example([entry_of(Set(b"a", b"1", b""), Set(b"b", b"1", b""))], DATA_VERSION, 1 << 20)
@example([[(1, SET), (1, SET), *entry_of(Set(b"a", b"", b"no key"))]], DATA_VERSION, 1 << 20)
@example([entry_of(SetWithOptions(b"a", ((b"1", b"brief"),), ttl=1)), [(1, SET)] * 2], DATA_VERSION, 1 << 20)
@given(ENTRIES, st.sampled_from([1, 2, DATA_VERSION]), st.sampled_from([1, 64_000, 1 << 20]))
def test_batch_gives_the_same_results_state_and_changes(entries, version, recent_bytes) -> None:
    together, apart = Member(KeyValueMachine(), version, recent_bytes), Member(one_by_one(), version, recent_bytes)
    sequence = 0
    for entry in entries:
        commands = [(sequence := max(sequence + step, 1), command) for step, command in entry]
        assert together.apply(commands) == apart.apply(commands)


def random_addition(random: Random) -> Call:
    element = b"x" * random.choice([0, 0, 120, 600]) + b"%d" % random.randrange(12)
    score, key = b"%d" % random.randrange(3), random.choice([b"1", b"1", b"2"])
    choices = [
        (b"LPUSH", b"l" + key, element),
        (b"rpush", b"l" + key, element, score),
        (b"HSET", b"h" + key, element, random.choice([score, element])),
        (b"SADD", b"s" + key, element),
        (b"ZADD", b"z" + key, *random.choice([(), (), (b"XX",), (b"INCR",)]), score, element),
    ]
    return Call(b"a", random.choice(choices))


def random_disturbance(random: Random):
    """Return a command that fails, ends a batch, or changes the conditions for later additions."""
    words = random_addition(random).words
    choices = [
        Call(b"b", words),
        Call(b"a", words[:2]),
        Call(b"a", (b"SADD", random.choice([words[1], b""]), b"m")),
        Call(b"a", (b"LPUSH", b"l1", b"v" * 900), bytes_max=800),
        Call(b"a", (b"LPOP", b"l1", b"9")),
        Set(b"a", b"string", b"v"),
        Delete(b"a", words[1:2]),
        Expire(b"a", words[1], 1),
        Expire(b"a", words[1], 4),
        random.choice([Clear(b"a"), SetSizeLimit(b"a", 20_000), SetSizeLimit(b"a", None), SetSizeLimit(b"a", None)]),
    ]
    return random.choice(choices)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_batched_additions_equal_separate_ones(seed: int, monkeypatch) -> None:
    """Results, errors, records and change events are equal, also if some commands exceed a limit."""
    random = Random(seed)
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", random.choice([3, 4, 64]))
    if seed < 3:
        monkeypatch.setattr(LIMITS, *[("work", -200), ("work", 20_000), ("written_bytes", 900)][seed])
    recent_bytes = 64_000 if seed % 4 == 3 else 1 << 24
    together, apart = [Member(machine, DATA_VERSION, recent_bytes) for machine in (KeyValueMachine(), one_by_one())]
    for first in range(1, 1_000, 40):
        makers = random.choices([random_addition, random_disturbance], [10, 1], k=random.randint(2, 30))
        commands = [(sequence, encode_command(make(random))) for sequence, make in enumerate(makers, first)]
        assert together.apply(commands) == apart.apply(commands)


@pytest.mark.parametrize("page_entries", [3, 64])
def test_runs_of_pushes_equal_separate_ones(page_entries: int, monkeypatch) -> None:
    """Runs cross page splits, and end at another end, key, bucket or number of elements."""
    random = Random(page_entries)
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", page_entries)
    together, apart = [Member(machine, DATA_VERSION, 1 << 24) for machine in (KeyValueMachine(), one_by_one())]
    for first in range(1, 1_000, 200):
        calls = []
        for _ in range(5):
            bucket, name, key = random.choice([b"a"] * 5 + [b"b"]), random.choice([b"LPUSH", b"RPUSH"]), b"l"
            head = random.choice([(name, key)] * 4 + [(name, b"other"), (name, key, b"extra"), (b"LPOP", key)])
            values = [b"%0*d" % (random.choice([1, 1, 600]), number) for number in range(random.choice([1, 3, 35]))]
            calls += [Call(bucket, (*head, value)) for value in values]
        commands = list(enumerate(map(encode_command, calls), first))
        assert together.apply(commands) == apart.apply(commands)


@pytest.mark.parametrize("write", [SET, PUSH])
def test_consecutive_writes_are_applied_as_a_batch(write: bytes) -> None:
    class RunsOnly:
        apply, apply_batch = pytest.fail, KeyValueMachine().apply_batch

    member = Member(RunsOnly())

    assert len({outcome.data for outcome in member.apply([(1, write), (2, write), (3, write)])[0]}) == 3


def test_each_addition_evicts_from_a_bucket_with_a_size_limit() -> None:
    pushes = [Call(b"a", (b"LPUSH", b"%d" % number, b"v" * 3_000)) for number in range(12)]
    commands = list(enumerate(map(encode_command, [SetSizeLimit(b"a", 20_000), *pushes]), 1))

    assert Member(KeyValueMachine()).apply(commands) == Member(one_by_one()).apply(commands)


def test_evictions_that_cancel_out_do_not_change_the_hash() -> None:
    """A batch then skips the write of the bucket's key count, which separate commands write twice."""
    random, together, apart = Random(0), Member(KeyValueMachine()), Member(one_by_one())
    writes = [Set(b"a", b"%d" % random.randrange(9), bytes(random.choice([9, 3_000, 7_000]))) for _ in range(200)]
    commands = list(enumerate(map(encode_command, [SetSizeLimit(b"a", 20_000), *writes]), 1))
    for first in range(0, len(commands), 4):
        assert together.apply(commands[first : first + 4]) == apart.apply(commands[first : first + 4])


def test_batches_resume_after_another_command() -> None:
    machine, separate = KeyValueMachine(), []

    class Counting:
        apply_batch = machine.apply_batch

        def apply(self, context, command, state):
            separate.append(command)
            return machine.apply(context, command, state)

    commands = list(enumerate([encode_command(Delete(b"a", (b"list",))), *[PUSH] * 30, *[SET] * 30], 1))

    assert Member(Counting()).apply(commands) == Member(one_by_one()).apply(commands)
    assert len(separate) < 10


@pytest.mark.parametrize("derives", [True, False])
def test_wrapping_state_machine_sees_each_command(derives: bool) -> None:
    seen, inner = [], KeyValueMachine()

    def apply(self, context, command, state):
        seen.append(command)
        return inner.apply(context, command, state)

    methods = {"apply": apply, "__getattr__": lambda self, name: getattr(inner, name)}
    try:
        machine = type("Own", (KeyValueMachine,) if derives else (), methods)()
    except TypeError:
        pytest.skip("a compiled class cannot be subclassed")
    Member(machine).apply([(1, SET), (2, SET)])

    assert seen == [SET, SET]


def test_disk_error_in_a_batch_is_still_raised() -> None:
    def get(key: bytes) -> None:
        raise CorruptRecord("a page")

    member = Member(KeyValueMachine())
    member.overlay._base_get = get

    with pytest.raises(CorruptRecord):
        member.apply([(1, SET), (2, SET)])
