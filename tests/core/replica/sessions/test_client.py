"""Sessions of remote clients: they have their own limit and idle timeout, and clients close them."""

from __future__ import annotations

from huton.core.bootstrap.force_new_cluster import REVISION_BUMP
from huton.core.raft.types import Index, NodeId, RaftConfig, RequestId, Term
from huton.core.replica import ClientWrite, ReplicaConfig, SessionOver
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.requests.writes import PendingWrites
from huton.core.replica.revisions import Revisions, revision_record
from huton.core.replica.sessions.client import ClientSession, decode_session_id
from huton.core.replica.sessions.encoding import (
    OPEN_CLIENT_SESSION,
    encode_batch,
    encode_close_client_session,
    encode_command,
    encode_open_client_session,
)
from huton.core.replica.sessions.table import (
    CLIENT_SESSION_ID_BASE,
    SALTED_SESSIONS_SINCE,
    SESSION_OWNERS_SINCE,
    SessionTable,
    session_owner,
)
from huton.core.storage.interface import Identity
from huton.core.storage.memory import MemoryStorage
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import SessionExpired
from tests.core.replica.sessions.counter import Counter
from tests.core.storage.dict_state import DictState

IDLE = 100
NODE_SESSION = 1
"""The session of the node that serves the clients."""


class Log:
    """A session table at data version 5, with one member session and a limit of three client sessions."""

    def __init__(self, records: dict[bytes, bytes] | None = None, index: int = 0) -> None:
        self.machine = Counter()
        self.revisions = Revisions()
        base = DictState({**(records or {}), revision_record(index)[0]: revision_record(index)[1]})
        self.revisions.restore(base, index, 5)
        self.sessions = SessionTable(
            self.machine,
            self.revisions,
            ChangeHistory(1 << 20),
            base,
            idle_ns=10**9,
            sessions_max=10,
            clients_idle_ns=IDLE,
            clients_max=3,
        )
        self.overlay = Overlay(MemoryStorage(Identity("n", bytes(16))).state())
        self.index, self.number, self.cluster_time = index, 0, 0
        if records is None:
            self.apply(b"\1")

    def apply(self, data: bytes) -> list[WriteOutcome]:
        self.index += 1
        return self.sessions.apply(self.index, self.cluster_time, data, self.overlay)

    def apply_in_node_session(self, *commands: bytes) -> list[bytes]:
        numbered = []
        for command in commands:
            self.number += 1
            numbered.append((self.number, command))
        return [outcome.data for outcome in self.apply(encode_batch([(NODE_SESSION, self.number, numbered)]))]

    def open_client_session(self) -> int:
        return decode_session_id(self.apply_in_node_session(OPEN_CLIENT_SESSION)[0])


def test_client_sessions_opened_in_one_entry_get_distinct_ids() -> None:
    """A client session's id is not a log index."""
    log = Log()

    first, second = map(decode_session_id, log.apply_in_node_session(OPEN_CLIENT_SESSION, OPEN_CLIENT_SESSION))

    assert first != second
    assert min(first, second) >= CLIENT_SESSION_ID_BASE
    assert list(log.sessions.member_sessions) == [NODE_SESSION]
    assert log.machine.commands == []


def test_salted_ids_differ_at_one_revision_and_skip_open_sessions() -> None:
    """The revision repeats after a rollback. Equal salts stand for a collision of the hash."""
    ids = []
    for salt in (1, 2):
        log = Log()
        for _ in range(2):
            log.revisions.version, log.revisions.last = SALTED_SESSIONS_SINCE, 5
            ids += map(decode_session_id, log.apply_in_node_session(encode_open_client_session(7, salt)))

    assert len(set(ids)) == 4
    assert {session_owner(id) for id in ids} == {7}


def test_session_keeps_its_owner_after_many_restores() -> None:
    """Each restore raises the revision, from which the session's id is derived."""
    log = Log()
    log.revisions.version, log.revisions.last = SESSION_OWNERS_SINCE, 64 * REVISION_BUMP

    ids = log.apply_in_node_session(encode_open_client_session(2), encode_open_client_session(0))

    assert [session_owner(decode_session_id(id)) for id in ids] == [2, 0]


def test_client_command_is_applied_once() -> None:
    """Retries are deduplicated, as in a member's session."""
    log = Log()
    session = log.open_client_session()

    first = log.apply(encode_command(session, 1, 1, b"x"))

    assert log.apply(encode_command(session, 1, 1, b"x")) == first
    assert log.machine.commands == [b"x"]


def test_closed_client_session_is_deleted() -> None:
    """Later retries fail with ``SESSION_EXPIRED``."""
    log = Log()
    session = log.open_client_session()
    log.sessions.pop_dirty_records()

    log.apply_in_node_session(encode_close_client_session(session), encode_close_client_session(session))

    assert dict(log.sessions.pop_dirty_records())[b"\0s" + session.to_bytes(8, "big")] is None
    (outcome,) = log.apply(encode_command(session, 1, 1, b"x"))
    assert outcome.status is OutcomeStatus.SESSION_EXPIRED


def test_client_limit_evicts_the_idlest_client_and_never_a_member() -> None:
    """The client that wrote most recently keeps its session."""
    log = Log()
    sessions = [log.open_client_session() for _ in range(3)]
    log.cluster_time = 1
    log.apply(encode_command(sessions[0], 1, 1, b"x"))

    fourth = log.open_client_session()

    assert set(log.sessions.client_sessions) == {sessions[0], sessions[2], fourth}
    assert list(log.sessions.member_sessions) == [NODE_SESSION]


def test_idle_client_sessions_expire_at_the_next_entry() -> None:
    """An empty entry is enough, and ``next_client_expiry`` reports when one is due."""
    log = Log()
    log.open_client_session()
    assert log.sessions.next_client_expiry() == IDLE + 1

    log.cluster_time = IDLE
    log.apply(encode_batch([]))
    assert len(log.sessions.client_sessions) == 1
    log.cluster_time = IDLE + 1
    log.apply(encode_batch([]))

    assert len(log.sessions.client_sessions) == 0
    assert log.sessions.next_client_expiry() is None


def test_after_a_restart_the_same_client_is_the_idlest() -> None:
    """All members must evict the same session, regardless of the order in memory."""
    log = Log()
    sessions = [log.open_client_session() for _ in range(3)]
    log.apply(encode_command(sessions[0], 1, 1, b"x"))
    records = {key: record for key, record in log.sessions.pop_dirty_records() if record is not None}
    restarted = Log(records, log.index)
    restarted.revisions.last, restarted.number = log.revisions.last, log.number

    assert log.open_client_session() == restarted.open_client_session()

    assert set(log.sessions.client_sessions) == set(restarted.sessions.client_sessions)


ME = NodeId("me")
LEADER = (NodeId("one"), Term(1))


def test_client_write_is_not_retried_in_a_new_session() -> None:
    """If the session has expired, only the client knows which other nodes have tried the write."""
    writes = PendingWrites(ReplicaConfig(raft=RaftConfig(id=ME)), lambda _: False)
    client = ClientSession(CLIENT_SESSION_ID_BASE | 5, 0, acked_below=3, remote=True)
    writes.add(0, [(RequestId(1), ClientWrite(client, 4, b"x"))])
    ((attempt_id, _),) = writes.pop_proposals(0, LEADER)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE, Index(9).to_bytes(8, "big")))

    ((attempt_id, proposal),) = writes.pop_proposals(0, LEADER)
    assert proposal == encode_command(CLIENT_SESSION_ID_BASE | 5, 4, 3, b"x")
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.SESSION_EXPIRED))

    (answer,) = writes.results
    assert isinstance(answer.result, SessionOver)
    assert writes.pop_proposals(0, LEADER) == ()


def test_a_clients_write_that_was_tried_twice_is_in_doubt() -> None:
    """The first attempt may have been applied before the session expired."""
    writes = PendingWrites(ReplicaConfig(raft=RaftConfig(id=ME)), lambda _: False)
    client = ClientSession(CLIENT_SESSION_ID_BASE | 5, 0, remote=True)
    writes.add(0, [(RequestId(1), ClientWrite(client, 1, b"x"))])
    ((attempt_id, _),) = writes.pop_proposals(0, LEADER)
    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.DONE, Index(9).to_bytes(8, "big")))
    writes.pop_proposals(0, LEADER)
    writes.requeue_lost(None)
    second = (NodeId("two"), Term(2))
    ((attempt_id, _),) = writes.pop_proposals(0, second)

    writes.finish_attempt(attempt_id, WriteOutcome(OutcomeStatus.SESSION_EXPIRED))

    (answer,) = writes.results
    assert type(answer.result) is SessionExpired
