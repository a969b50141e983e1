"""An RPC client's pending calls, and the rules for resending them after a reconnect. This module does no I/O.

A client has one connection at a time, and one session, which starts with the client's first write. Each write gets a
sequence number in that session. After each reconnect, pending writes are resent in sequence order, until they get a
reply or time out. The cluster recognizes a repeated sequence number, so it applies a write at most once, even if
several nodes receive it. A write gets a new sequence number only if it certainly was not applied under the old number,
and never will be.

If all disks are rolled back, the cluster keeps its id, and revisions repeat. So after a reconnect, the client asks
whether the log still has the position of its last reply. Calls that may depend on old revisions wait for the answer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import attr
import attrs
import msgspec

from huton._runtime.rpc.errors import decode_error
from huton.core.replica import Overtaken, SessionOver
from huton.core.replica.sessions.client import ClientSession, decode_session_id
from huton.core.wire.rpc import (
    BeginSession,
    ClientMessage,
    ClientReply,
    EndSession,
    NodeRequest,
    QueryRequest,
    WriteRequest,
    encode_client_frame,
)
from huton.errors import (
    CorruptRecord,
    InvalidRequest,
    NoLeader,
    NotUpgraded,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    RequestError,
    SessionExpired,
    StorageFull,
)

SESSION_IDLE_NS: Final = 600_000_000_000
"""How long a client session lasts without a write; see ``ReplicaConfig.clients_idle_ns``."""

NOT_WRITTEN_ERRORS: Final = (NoLeader, Overloaded, StorageFull, InvalidRequest, PermissionDenied)
"""The errors which prove that the node that returned them did not apply the write.

If the client sent the same write to another node earlier, that attempt may still have succeeded.
"""

IN_DOUBT_MESSAGE: Final = "the reply to an earlier attempt was lost; the write may have happened"

REPLACED_MESSAGE: Final = "the cluster was replaced by another one; the write may have happened"

ROLLED_BACK_MESSAGE: Final = "the cluster's data was rolled back"

RESUMING_METHODS: Final = ("changes", "messages")
"""The remote methods that continue from a revision."""


TIMED_OUT_SHARE: Final = 0.9
"""An error that arrives after this share of the node's timeout is taken for that timeout."""

RESEND_DELAY_NS: Final = 250_000_000
"""How long a write that keeps retrying waits after a node has failed to learn its outcome."""

Result = bytes | RequestError | CorruptRecord
ResultCallback = Callable[[Result], object]


@attr.s(auto_attribs=True)
class _PendingWrite:
    """A write that is waiting for its reply.

    Attributes:
        session, sequence: identify the write; *session* is None until it is first sent.
        first_sent_at: when it was first sent.
        send_count: how many times it was sent.
        retried_at, error: when and how it last timed out in the node; see ``PendingCalls.node_timeout_ns``.
        keeps_retrying: whether it outlasts its deadline while its outcome is unknown; see ``RetriedCommand``.
        must_resend: whether such a write is sent again at its deadline, because the node has given up on it.
    """

    command: bytes
    callback: ResultCallback
    deadline: int
    session: ClientSession | None = None
    sequence: int = 0
    first_sent_at: int = 0
    send_count: int = 0
    retried_at: int = 0
    error: RequestError | None = None
    keeps_retrying: bool = False
    must_resend: bool = False


@attr.s(auto_attribs=True)
class _PendingRequest:
    """A query or node call that is waiting for its reply. It may be resent any number of times."""

    message: QueryRequest | NodeRequest
    callback: ResultCallback
    deadline: int
    retried_at: int = 0
    error: RequestError | None = None

    @property
    def resumes(self) -> bool:
        return isinstance(self.message, NodeRequest) and self.message.what in RESUMING_METHODS


@attr.s(auto_attribs=True)
class Loan:
    """A session that another connection of the client uses, for one write at a time.

    See ``huton._runtime.rpc.thread_writes``.

    Attributes:
        session: the borrower updates only its ``last_sequence`` and ``used_at``.
        revision: the highest revision that the borrower has seen.
        position: the ``ClientReply.position`` of its last successful write.
    """

    session: ClientSession
    revision: int = 0
    position: tuple[int, int] | None = None


class PendingCalls:
    """The pending calls of one client.

    Args:
        timeout_ns: the timeout of each call.
        idle_ns: how long a session lasts without a write.

    Attributes:
        revision: the highest revision seen in any reply.
        lag_count: how many writes a node has acknowledged although it may not have applied them itself yet.
        resolved_lag_count: how many of the writes in ``lag_count`` a later linearizable read has since covered.
        kept_alive_at: the time of the last keep-alive, or None.
        describe_target, timeout_error: return the text that explains a timeout, and the error of an unsent call.
        rollbacks: how often the client has found that the cluster's data was rolled back.
        on_rollback: the functions to call at that moment, before the pending calls fail.
        node_timeout_ns: the node's timeout if it is shorter than this client's, or 0. A call that times out in the node
            is then tried again.
    """

    def __init__(self, timeout_ns: int, idle_ns: int = SESSION_IDLE_NS) -> None:
        self.revision = self.lag_count = self.resolved_lag_count = 0
        self.describe_target: Callable[[], str] = lambda: "no reply from any node"
        self.timeout_error = NoLeader
        self.kept_alive_at: int | None = None
        self.rollbacks = self.node_timeout_ns = 0
        self.on_rollback: Final[list[Callable[[], object]]] = []
        # The latest ``ClientReply.position``, and the id of the pending request that checks it, or 0.
        self._position: tuple[int, int] | None = None
        self._check_id = 0
        # Whether the client is connected, and that check is complete.
        self._is_resumed = False
        # Set while a session cannot be opened because some members are not upgraded yet.
        self._not_upgraded: NotUpgraded | None = None
        self._timeout_ns = timeout_ns
        self._idle_ns = idle_ns
        self._last_id = 0
        self._writes: dict[int, _PendingWrite] = {}
        self._requests: dict[int, _PendingRequest] = {}
        # The ids of the writes that have no sequence number yet.
        self._unsequenced: deque[int] = deque()
        self._session: ClientSession | None = None
        self._loan: Loan | None = None
        # The session id and the sequence number of the latest successful write.
        self._last_applied = (0, 0)
        # The id and the send time of the pending request for a new session.
        self._session_request: tuple[int, int] | None = None
        self._connected = False
        self._outgoing: list[bytes] = []

    def __len__(self) -> int:
        return len(self._writes) + len(self._requests)

    @property
    def session(self) -> ClientSession | None:
        """The session that new writes use, or None if there is none."""
        return self._session

    def min_read_revision(self) -> int | None:
        """Return the minimum revision that a read must see to include every write that this client knows about.

        Return None if that revision is unknown, in which case the read must be linearizable. This happens when a node
        has acknowledged a write before applying it locally; ``lag_count`` counts such writes. After the linearizable
        read, the caller must set ``resolved_lag_count`` to the value that ``lag_count`` had before the read.
        """
        loan = self._loan
        if loan is not None and loan.revision > self.revision and self.lag_count <= self.resolved_lag_count:
            return loan.revision
        return self.revision if self.lag_count <= self.resolved_lag_count else None

    def pending_write_bytes(self) -> int:
        """Return the total size of the pending writes."""
        return sum([len(write.command) for write in self._writes.values()])

    def proves_quorum(self, reply: ClientReply) -> bool:
        """Return whether *reply* completes a write or a linearizable read, which proves that the node has a quorum."""
        if reply.error or reply.behind:
            return False
        request = self._requests.get(reply.id)
        if request is None:
            return reply.id in self._writes
        return isinstance(request.message, QueryRequest) and request.message.since is None

    def take_outgoing(self) -> bytes:
        """Return the queued outgoing bytes, and clear the queue."""
        out, self._outgoing = self._outgoing, []
        return out[0] if len(out) == 1 else b"".join(out)

    # ------------------------------------------------------------------ callers

    def write(self, now: int, command: bytes, callback: ResultCallback, *, keeps_retrying: bool = False) -> int:
        """Queue the write *command*, and return its id for ``abort``. *callback* receives the result or the error."""
        self._last_id += 1
        id = self._last_id
        write = self._writes[id] = _PendingWrite(command, callback, now + self._timeout_ns)
        write.keeps_retrying = keeps_retrying
        self._unsequenced.append(id)
        self._send_new_writes(now)
        return id

    def request(
        self,
        now: int,
        make_request: Callable[[int], QueryRequest | NodeRequest],
        callback: ResultCallback,
    ) -> int:
        """Queue the request ``make_request(id)`` with a new id, and return that id. *callback* is as for ``write``."""
        self._last_id += 1
        message, deadline = make_request(self._last_id), now + self._timeout_ns
        request = self._requests[self._last_id] = _PendingRequest(message, callback, deadline)
        if self._is_resumed or (self._connected and not request.resumes):
            self._send(message)
        return self._last_id

    def abort(self, id: int) -> None:
        """Stop tracking the call *id*. An aborted write may have happened, or may still happen."""
        self._requests.pop(id, None)
        write = self._writes.pop(id, None)
        if write is not None and write.session is not None:
            write.session.finish_write(write.sequence)

    def on_keep_alive(self, now: int) -> None:
        """Restart the timeout of every call, because the node is working on a long command."""
        self.kept_alive_at = now
        for write in self._writes.values():
            write.deadline = now + self._timeout_ns
        for request in self._requests.values():
            request.deadline = now + self._timeout_ns

    def expire(self, now: int) -> bool:
        """Fail or resend the calls that have timed out, and return whether there were any."""
        before, is_overdue = len(self), False
        for id, write in list(self._writes.items()):
            if write.deadline > now:
                continue  # A resumed write may be older than those before it.
            if write.keeps_retrying and write.send_count:
                write.deadline, is_overdue = now + self._timeout_ns, True
                if write.must_resend and self._is_resumed:
                    self._send_write(id)
                continue
            self.abort(id)
            if write.send_count:
                write.callback(OutcomeUnknown(f"{self.describe_target()}; the write may have happened"))
            else:
                error = self._not_upgraded or write.error
                write.callback(error or self.timeout_error(f"{self.describe_target()}; nothing was written"))
        for id, request in list(self._requests.items()):
            if request.deadline > now:
                break
            self.abort(id)
            request.callback(request.error or self.timeout_error(self.describe_target()))
        if self._connected and not (self._is_resumed or self._check_id):
            self._check_position()
        self._send_new_writes(now)
        return is_overdue or len(self) < before

    def close(self) -> None:
        """Fail all pending calls, and end the session."""
        for write in self._writes.values():
            write.keeps_retrying = False
        self.expire(1 << 63)
        self._unsequenced.clear()
        if self._loan is not None:
            self.return_session(self._loan)
        if self._is_resumed and self._session is not None:
            self._send(EndSession(self._session.id))
        self._session = None

    # ------------------------------------------------------------------ lending the session

    def lend_session(self) -> Loan | None:
        """Give up the session, unless one of its writes may still be applied. The next write opens another one."""
        session = None if self._connected and not self._is_resumed else self._session
        if session is None or self._loan or self._writes or self._last_applied != (session.id, session.last_sequence):
            return None
        self._session, self._loan = None, Loan(session)
        return self._loan

    def resume_write(
        self, now: int, loan: Loan, command: bytes, callback: ResultCallback, *, sent_at: int, reply: ClientReply | None
    ) -> int:
        """Like ``write``, for the last write that the borrower of *loan* has sent. Without a *reply*, resend it.

        Raises:
            OutcomeUnknown: the session belongs to a cluster that the client has left.
        """
        if loan is not self._loan:
            raise OutcomeUnknown(REPLACED_MESSAGE)
        self._last_id += 1
        id, session = self._last_id, loan.session
        sequence = session.acked_below = session.last_sequence
        session.pending[sequence] = None
        deadline = sent_at + self._timeout_ns
        self._writes[id] = _PendingWrite(command, callback, deadline, session, sequence, session.used_at, 1)
        if reply is not None:
            self.handle_reply(now, attrs.evolve(reply, id=id))
        elif self._is_resumed:
            self._send_write(id)
        return id

    def return_session(self, loan: Loan) -> None:
        """End *loan*. Use its session again, or end the session if the client has opened another one."""
        if loan is not self._loan:
            return
        self.revision = max(self.revision, loan.revision)
        self._adopt_position(loan)
        self._loan, session = None, loan.session
        session.acked_below = session.oldest_pending
        if self._session is None and self._session_request is None:
            self._session = session
        elif self._is_resumed:
            self._send(EndSession(session.id))

    def _adopt_position(self, loan: Loan) -> None:
        position = loan.position
        if position is not None and (self._position is None or position[0] > self._position[0]):
            self._position = position

    # ------------------------------------------------------------------ connections

    def on_connected(self, now: int, *, has_positions: bool = False) -> None:
        """Handle a new connection to a node, which serves the method ``has_position`` if it *has_positions*.

        Resend the pending calls in their original order, and then send the writes that have never been sent.
        """
        self._connected = True
        self._session_request = None
        self._outgoing.clear()
        self._is_resumed, self._check_id = False, 0
        if self._loan is not None:
            self._adopt_position(self._loan)
        if self._position is None or not has_positions:
            self._resume(now, list(self._requests.values()))
            return
        self._check_position()
        for request in self._requests.values():
            if not request.resumes:
                self._send(request.message)

    def _check_position(self) -> None:
        self._check_id = self._last_id = self._last_id + 1
        self._send(NodeRequest(self._check_id, "has_position", msgspec.msgpack.encode(self._position)))

    def _handle_position_reply(self, now: int, reply: ClientReply) -> None:
        self._check_id = 0
        if isinstance(decode_error(reply), NoLeader | Overloaded):
            return  # The next ``expire`` asks again.
        if reply.data == msgspec.msgpack.encode(False):
            self._forget_history()
        self._resume(now, [request for request in self._requests.values() if request.resumes])

    def _forget_history(self) -> None:
        """Fail the calls that may depend on what a rollback has undone, such as the acknowledgement of a job."""
        self.rollbacks += 1
        for callback in tuple(self.on_rollback):
            callback()
        self.forget_cluster(f"{ROLLED_BACK_MESSAGE}; the write may have happened")
        calls: dict[int, _PendingWrite | _PendingRequest] = {**self._writes}
        calls.update({id: request for id, request in self._requests.items() if request.resumes})
        for id, call in calls.items():
            self.abort(id)
            call.callback(NoLeader(f"{ROLLED_BACK_MESSAGE}; nothing was written"))

    def _resume(self, now: int, requests: list[_PendingRequest]) -> None:
        """Send the pending writes, and *requests*."""
        self._is_resumed = True
        sequenced = [(write.session.id, write.sequence, id) for id, write in self._writes.items() if write.session]
        for _, _, id in sorted(sequenced):
            self._send_write(id)
        for request in requests:
            self._send(request.message)
        self._send_new_writes(now)

    def on_disconnected(self) -> None:
        """Record that the connection was lost."""
        self._connected = self._is_resumed = False
        self._outgoing.clear()

    def forget_cluster(self, message: str = REPLACED_MESSAGE) -> None:
        """Discard the session and the last seen revision, because the client is connecting to a different cluster.

        Pending writes that were already sent fail with ``OutcomeUnknown``.
        """
        self._session = self._loan = self._position = None
        self.revision = 0
        for id, write in list(self._writes.items()):
            if write.session is not None:
                self.abort(id)
                write.callback(OutcomeUnknown(message))

    def _send(self, message: ClientMessage) -> None:
        self._outgoing.append(encode_client_frame(message))

    def _send_new_writes(self, now: int) -> None:
        """Assign sequence numbers to the writes that have none yet, and send those writes.

        If the client has no usable session, request a session first.
        """
        while self._is_resumed and self._unsequenced:
            id = self._unsequenced[0]
            write = self._writes.get(id)
            if write is None:
                self._unsequenced.popleft()
                continue
            session = self._session
            if session is None or session.may_have_expired(now, self._idle_ns):
                self._request_session(now)
                return
            self._unsequenced.popleft()
            write.session, write.sequence, write.first_sent_at = session, session.start_write(), now
            self._send_write(id)

    def _request_session(self, now: int) -> None:
        if self._session_request is None:
            if self._session is not None and not self._session.pending:
                self._send(EndSession(self._session.id))
                self._session = None
            self._last_id += 1
            self._session_request = (self._last_id, now)
            self._send(BeginSession(self._last_id))

    def _send_write(self, id: int) -> None:
        write = self._writes[id]
        session = write.session
        assert session is not None, "the write has a sequence number"
        write.send_count, write.must_resend = write.send_count + 1, False
        self._send(WriteRequest(id, session.id, write.sequence, session.acked_below, write.command))

    # ------------------------------------------------------------------ replies

    def handle_reply(self, now: int, reply: ClientReply) -> None:
        """Complete the call that *reply* belongs to, if it is still pending."""
        self.revision = max(self.revision, reply.revision)
        self.lag_count += reply.behind
        if self._is_resumed:
            self._position = reply.position or self._position
        elif self._check_id and reply.id == self._check_id:
            self._handle_position_reply(now, reply)
            return
        if self._session_request is not None and reply.id == self._session_request[0]:
            self._handle_session_reply(now, reply)
            return
        write = self._writes.get(reply.id)
        if write is not None:
            self._finish_write(now, reply.id, write, decode_error(reply) or reply.data)
            return
        request = self._requests.get(reply.id)
        if request is None:
            return
        error = decode_error(reply)
        if isinstance(error, NoLeader) and self._may_retry(now, request, error):
            self._send(request.message)
        else:
            del self._requests[reply.id]
            request.callback(error or reply.data)

    def _may_retry(self, now: int, call: _PendingWrite | _PendingRequest, error: RequestError) -> bool:
        """Return whether *error* is only the node's shorter timeout, and record the next attempt if so."""
        started_at = max(call.retried_at, call.deadline - self._timeout_ns)
        if not self.node_timeout_ns or now - started_at < TIMED_OUT_SHARE * self.node_timeout_ns:
            return False
        call.retried_at, call.error = now, error
        return True

    def _wait_for_leader(self, now: int, id: int, write: _PendingWrite) -> None:
        """Send the unapplied *write* again once a read has succeeded. Until then, a timeout has a certain outcome."""

        def resume(result: Result) -> None:
            if id not in self._writes:
                return
            if isinstance(result, bytes):
                self._unsequenced.append(id)  # The next ``expire`` sends it.
            else:
                self.abort(id)
                write.callback(result)

        self.request(now, lambda request_id: QueryRequest(request_id, b""), resume)

    def _handle_session_reply(self, now: int, reply: ClientReply) -> None:
        assert self._session_request is not None
        requested_at, self._session_request = self._session_request[1], None
        error = decode_error(reply)
        self._not_upgraded = error if isinstance(error, NotUpgraded) else None
        if self._not_upgraded is not None:
            return  # The next ``expire`` requests a session again.
        if error is None:
            self._session = ClientSession(decode_session_id(reply.data), requested_at)
            self._send_new_writes(now)
            return
        # These writes were never sent, so nothing was written.
        refused = [(id, self._writes[id]) for id in self._unsequenced if id in self._writes]
        self._unsequenced.clear()
        error = NoLeader(str(error)) if isinstance(error, OutcomeUnknown) else error
        timed_out = self.node_timeout_ns and now - requested_at >= TIMED_OUT_SHARE * self.node_timeout_ns
        for id, write in refused:
            if timed_out and isinstance(error, NoLeader):
                write.error = error
                self._wait_for_leader(now, id, write)
            else:
                self.abort(id)
                write.callback(error)

    def _finish_write(self, now: int, id: int, write: _PendingWrite, result: Result) -> None:
        session = write.session
        assert session is not None, "the write was sent"
        if isinstance(result, Overtaken) or (isinstance(result, SessionOver) and write.send_count == 1):
            # The write was not applied, and never will be under this sequence number.
            if isinstance(result, SessionOver) and self._session is session:
                self._session = None
            session.finish_write(write.sequence)
            write.session, write.send_count = None, 0
            self._unsequenced.append(id)
            self._send_new_writes(now)
            return
        if (
            type(result) in (NoLeader, OutcomeUnknown)
            and isinstance(result, RequestError)
            and self._may_retry(now, write, result)
        ):
            if isinstance(result, NoLeader) and write.send_count == 1:
                session.finish_write(write.sequence)
                write.session, write.send_count = None, 0
                self._wait_for_leader(now, id, write)
            else:
                self._send_write(id)
            return
        if write.keeps_retrying and (
            type(result) is OutcomeUnknown or (type(result) in (NoLeader, Overloaded) and write.send_count > 1)
        ):
            write.deadline, write.must_resend = now + RESEND_DELAY_NS, True
            return
        if isinstance(result, SessionOver):
            result = SessionExpired(f"the session has expired; {IN_DOUBT_MESSAGE}")
        elif isinstance(result, NOT_WRITTEN_ERRORS) and write.send_count > 1:
            result = OutcomeUnknown(f"{result}; {IN_DOUBT_MESSAGE}")
        if isinstance(result, bytes):
            session.used_at = max(session.used_at, write.first_sent_at)
            self._last_applied = (session.id, write.sequence)
        self.abort(id)
        write.callback(result)
