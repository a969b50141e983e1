"""``SessionTable``: each command is applied once, and a retry gets the same result."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.revisions import Revisions
from huton.core.replica.sessions.client import decode_session_id
from huton.core.replica.sessions.encoding import OPEN_CLIENT_SESSION, REGISTER_SESSION, encode_batch, encode_command
from huton.core.replica.sessions.table import (
    ALREADY_ACKED,
    RESULT_CACHE_FULL,
    SEQUENCE_GAP_MAX,
    SessionTable,
    decode_session,
)
from huton.core.statemachine import StateReader
from huton.core.storage.interface import Identity
from huton.core.storage.memory import MemoryStorage
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import CorruptRecord
from tests.core.replica.sessions.counter import Counter
from tests.core.storage.dict_state import DictState

IDLE = 1000


class Log:
    """A session table, and a fake log from which entries are applied to it."""

    def __init__(self, *, sessions_max: int = 100) -> None:
        self.machine = Counter()
        self.base = MemoryStorage(Identity("n", bytes(16))).state()
        self.overlay = Overlay(self.base)
        self.sessions = self.restarted(self.base, sessions_max=sessions_max)
        self.index = 0
        self.cluster_time = 0

    def restarted(self, base: StateReader, *, sessions_max: int = 100) -> SessionTable:
        return SessionTable(
            self.machine, Revisions(), ChangeHistory(1 << 20), base, idle_ns=IDLE, sessions_max=sessions_max
        )

    def apply(self, data: bytes) -> WriteOutcome:
        self.index += 1
        (outcome,) = self.sessions.apply(self.index, self.cluster_time, data, self.overlay)
        return outcome

    def register(self) -> int:
        outcome = self.apply(REGISTER_SESSION)
        assert outcome.status is OutcomeStatus.DONE
        return decode_session_id(outcome.data)


def test_a_repeated_command_gets_the_same_answer() -> None:
    """Thesis §6.3: 'the state machine ... responds immediately without re-executing the request'."""
    log = Log()
    session = log.register()

    first = log.apply(encode_command(session, 1, 1, b"x"))
    log.apply(encode_command(session, 2, 1, b"y"))
    again = log.apply(encode_command(session, 1, 1, b"x"))

    assert first == again == WriteOutcome(OutcomeStatus.DONE, b"1")
    assert log.machine.commands == [b"x", b"y"]


@pytest.mark.parametrize(("command", "code"), [(b"fail", "no"), (b"break", "machine-error")])
def test_failure_is_cached_like_a_result(command: bytes, code: str) -> None:
    """The failed command changes nothing, and its retry is not executed."""
    log = Log()
    session = log.register()

    first = log.apply(encode_command(session, 1, 1, command))

    assert (first.status, first.code) == (OutcomeStatus.FAILED, code)
    assert log.apply(encode_command(session, 1, 1, command)) == first
    assert len(log.machine.commands) == 1
    assert log.overlay.get(b"last") is None


def test_disk_error_is_raised_and_not_cached() -> None:
    """Other replicas would get a different outcome, so the node must stop and replay the command."""
    log = Log()
    session = log.register()

    with pytest.raises(OSError, match="input/output"):
        log.apply(encode_command(session, 1, 1, b"disk"))

    assert log.sessions.member_sessions[session].results == {}


def test_only_members_get_larger_results_after_the_upgrade() -> None:
    """An older remote client could not receive the result, and would lose what it had popped."""
    log = Log()
    log.sessions._revisions.version = 10
    member = log.register()
    client = decode_session_id(log.apply(encode_command(member, 1, 1, OPEN_CLIENT_SESSION)).data)

    assert log.apply(encode_command(client, 1, 1, b"longer")).code == "answer-too-long"
    assert log.overlay.get(b"last") is None
    assert [log.apply(encode_command(member, number, 1, b"longer")).code for number in (2, 3)] == ["", ""]
    assert all(
        decode_session(*record).is_remote == bool(n) for n, record in enumerate(log.sessions.pop_dirty_records())
    )


def test_sessions_are_independent() -> None:
    """The same sequence number in two sessions identifies two commands."""
    log = Log()
    first, second = log.register(), log.register()
    assert first != second

    log.apply(encode_command(first, 1, 1, b"x"))
    log.apply(encode_command(second, 1, 1, b"x"))

    assert log.machine.commands == [b"x", b"x"]


def test_overtaken_command_is_never_applied() -> None:
    """A session's commands take effect in sequence order."""
    log = Log()
    session = log.register()
    log.apply(encode_command(session, 2, 1, b"young"))

    assert log.apply(encode_command(session, 1, 1, b"old")).status is OutcomeStatus.OVERTAKEN
    assert log.machine.commands == [b"young"]


def test_acknowledged_results_are_discarded() -> None:
    """``acked_below`` limits the cache to the client's pending commands."""
    log = Log()
    session = log.register()
    for sequence in range(1, 101):
        log.apply(encode_command(session, sequence, max(1, sequence - 9), b"x"))

    assert list(log.sessions.member_sessions[session].results) == list(range(91, 101))
    assert log.apply(encode_command(session, 5, 1, b"x")).code == ALREADY_ACKED
    assert len(log.machine.commands) == 100


def test_excessive_acked_below_is_harmless() -> None:
    """An ``acked_below`` beyond all sequence numbers only discards the results that are cached so far."""
    log = Log()
    session = log.register()
    log.apply(encode_command(session, 1, 1, b"x"))

    log.apply(encode_command(session, 2, 2**64 - 1, b"y"))

    assert list(log.sessions.member_sessions[session].results) == [2]


def test_idle_session_expires_in_cluster_time() -> None:
    """A late retry fails with ``SESSION_EXPIRED`` instead of being applied as a new command."""
    log = Log()
    used, idle = log.register(), log.register()
    for log.cluster_time in (IDLE, 2 * IDLE):
        log.apply(encode_command(used, 1, 1, b"x"))
    log.cluster_time += 1

    assert log.apply(encode_command(idle, 1, 1, b"y")).status is OutcomeStatus.SESSION_EXPIRED
    assert log.apply(encode_command(used, 2, 1, b"z")).status is OutcomeStatus.DONE
    assert log.machine.commands == [b"x", b"z"]
    assert list(log.sessions.member_sessions) == [used]


def test_registration_removes_expired_sessions() -> None:
    """Members therefore need not close their sessions."""
    log = Log()
    log.register()
    log.cluster_time = IDLE + 1

    session = log.register()

    assert list(log.sessions.member_sessions) == [session]


def test_full_table_evicts_the_least_recently_used_session() -> None:
    """Every replica evicts the same one."""
    log = Log(sessions_max=3)
    first, second, third = (log.register() for _ in range(3))
    log.cluster_time = 1
    log.apply(encode_command(first, 1, 1, b"x"))

    fourth = log.register()

    assert list(log.sessions.member_sessions) == [first, third, fourth]
    assert log.apply(encode_command(second, 1, 1, b"x")).status is OutcomeStatus.SESSION_EXPIRED


@pytest.mark.parametrize("data", [b"", b"x", b"\x02" + bytes(23), b"\x01\x00", b"\xff" * 40])
def test_an_entry_without_an_envelope_is_a_failed_command(data: bytes) -> None:
    """This version never writes such an entry. All members ignore it in the same way."""
    log = Log()

    assert log.apply(data).code == "bad-command"
    assert log.machine.commands == []


@pytest.mark.slow
@given(
    steps=st.lists(
        st.tuples(st.integers(0, 3), st.integers(1, 6), st.integers(1, 6), st.integers(0, 400), st.booleans()),
        max_size=40,
    )
)
def test_a_restart_from_a_checkpoint_forgets_nothing(steps: list[tuple[int, int, int, int, bool]]) -> None:
    """Wherever the checkpoints fall, the table that is read back equals the one in memory."""
    log = Log(sessions_max=3)
    records: dict[bytes, bytes] = {}
    for session, sequence, below, pause, checkpoint in steps:
        log.cluster_time += pause
        log.apply(
            encode_command(session, sequence, below, b"fail" if pause % 3 else b"x") if session else REGISTER_SESSION
        )
        if checkpoint:
            changes = log.sessions.pop_dirty_records()
            assert [key for key, _ in changes] == sorted(key for key, _ in changes)
            for key, record in changes:
                if record is None:
                    records.pop(key, None)
                else:
                    records[key] = record
    for key, record in log.sessions.pop_dirty_records():
        if record is None:
            records.pop(key, None)
        else:
            records[key] = record

    read_back = log.restarted(Records(records), sessions_max=3)

    assert read_back.member_sessions == log.sessions.member_sessions
    assert list(read_back.member_sessions) == list(log.sessions.member_sessions)
    assert read_back.pop_dirty_records() == []


def test_a_damaged_session_is_corruption() -> None:
    """A record that passes its checksum but cannot be decoded raises ``CorruptRecord``."""
    log = Log()
    log.register()
    ((key, record),) = log.sessions.pop_dirty_records()
    assert record is not None

    with pytest.raises(CorruptRecord, match="session"):
        log.restarted(Records({key: record[:-1]}))


class Records:
    """A state with these *records*."""

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self._records = records

    def get(self, key: bytes) -> bytes | None:
        return self._records.get(key)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        keys = sorted(key for key in self._records if start <= key and (stop is None or key < stop))
        return iter([(key, self._records[key]) for key in keys])


def test_sequence_number_far_ahead_is_detected() -> None:
    """If it were appended, it would overtake all the client's later writes."""
    log = Log()
    session = log.register()
    log.apply(encode_command(session, 3, 1, b"a"))
    sessions, far = log.sessions, 3 + SEQUENCE_GAP_MAX

    assert not sessions.has_sequence_gap(encode_command(session, far, 1, b"a"))
    assert sessions.has_sequence_gap(encode_command(session, far + 1, 1, b"a"))
    assert not sessions.has_sequence_gap(
        encode_batch([(session, 1, [(4, b"a"), (far, b"b")]), (9, 1, [(far + 9, b"")])])
    )
    assert sessions.has_sequence_gap(encode_batch([(9, 1, [(1, b"a")]), (session, 1, [(4, b"a"), (far + 1, b"b")])]))
    for nothing in (REGISTER_SESSION, b"", b"\2", b"\3", b"\3\x91\x93\1\1\x90", b"\4"):
        assert not sessions.has_sequence_gap(nothing)


def test_client_may_skip_many_sequence_numbers() -> None:
    """Iterating over the gap would take centuries, again after each restart."""
    log = Log()
    session, far = log.register(), 1 << 62
    log.apply(encode_command(session, 1, 1, b"a"))
    log.apply(encode_command(session, far, 1, b"b"))
    log.apply(encode_command(session, far + 1, far, b"c"))

    assert log.apply(encode_command(session, far, far, b"b")).data == b"2"
    assert log.apply(encode_command(session, 1, far, b"a")).code == ALREADY_ACKED
    assert list(log.sessions.member_sessions[session].results) == [far, far + 1]


def test_full_result_cache_fails_the_command() -> None:
    """The command changes nothing until the client acknowledges earlier results. The limit survives a restart."""
    log = Log()
    session = log.register()
    assert log.apply(encode_command(session, 1, 1, b"long")).status is OutcomeStatus.DONE
    records = {key: record for key, record in log.sessions.pop_dirty_records() if record is not None}
    log.sessions = log.restarted(DictState(records))
    log.apply(encode_command(session, 2, 1, b"short"))

    refused = log.apply(encode_command(session, 3, 1, b"long"))

    assert (refused.status, refused.code) == (OutcomeStatus.FAILED, RESULT_CACHE_FULL)
    assert log.overlay.get(b"last") == b"short"
    assert log.apply(encode_command(session, 4, 2, b"long")).status is OutcomeStatus.DONE
