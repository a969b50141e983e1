"""Handle the writes, queries and session requests of one RPC connection, without I/O."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from huton._runtime.eventloop.slices import try_directly
from huton._runtime.rpc.errors import error_reply
from huton._util.pacing import Interrupted
from huton.core.access.policy import FULL_ACCESS, Permissions, rpc_rule
from huton.core.kv.commands import (
    VALUE_BYTES_MAX,
    Append,
    BuildStep,
    Command,
    CompareAndSet,
    Overwrite,
    Set,
    SetMany,
    SetWithOptions,
    Sweep,
    TransactionCommand,
    check_value,
    decode_command,
)
from huton.core.kv.limits import V9_KEY_BYTES_MAX
from huton.core.kv.queries import ReadContext, decode_query
from huton.core.kv.queues.commands import PutJobs
from huton.core.kv.redis.calls import Call
from huton.core.kv.scripts.operation import ScriptCall
from huton.core.replica import ClientWrite, Replica, SessionOver, WriteSource
from huton.core.replica.changed_keys import changed_keys
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.sessions.encoding import encode_close_client_session, encode_open_client_session
from huton.core.replica.sessions.table import (
    CLIENT_SESSION_ID_BASE,
    CLIENT_SESSIONS_SINCE,
    SALTED_SESSIONS_SINCE,
    SESSION_OWNERS_SINCE,
    session_owner,
)
from huton.core.statemachine import StateReader
from huton.core.wire.rpc import (
    BeginSession,
    ClientMessage,
    ClientReply,
    EndSession,
    QueryRequest,
    WriteRequest,
    check_reply_size,
    encode_client_frame,
)
from huton.errors import (
    CommandFailed,
    CorruptRecord,
    FrameError,
    InvalidRequest,
    NotUpgraded,
    OversizedValue,
    PermissionDenied,
    RequestError,
)

SESSIONS_MAX: int = 8
"""The maximum number of client sessions tracked per connection.

A client normally needs one session, and needs two while it is replacing its session.
"""

Result = bytes | RequestError | CorruptRecord
ResultCallback = Callable[[Result], object]


class RequestTarget(Protocol):
    """The interface that the request handler needs from its node, which must belong to a cluster."""

    @property
    def replica(self) -> Replica:
        """The node's replica, for reading its state."""
        ...

    def start_write(self, command: WriteSource, callback: ResultCallback) -> None:
        """Submit *command*, and call *callback* with its result or error."""
        ...

    def start_read(self, callback: ResultCallback) -> None:
        """Call *callback* once the state contains all writes committed before this call."""
        ...


class RpcRequestHandler:
    """Handles the requests of one connection, in the order in which they arrive.

    Args:
        node: executes the requests.
        send: sends a frame to the client.
        value_bytes_max: the maximum size of a value that the node accepts.
        permissions: what the client may do.

    Attributes:
        pending: the number of unanswered requests.
        start_long_read: runs a read in the background, and passes its result to a callback. If None, no read is long.
    """

    def __init__(
        self,
        node: RequestTarget,
        send: Callable[[bytes], object],
        value_bytes_max: int = VALUE_BYTES_MAX,
        permissions: Permissions = FULL_ACCESS,
    ) -> None:
        self.pending = 0
        self.start_long_read: Callable[[Callable[[StateReader], Result], ResultCallback], object] | None = None
        self._node = node
        self._permissions = permissions
        self._owner = permissions.session_owner
        self._send = send
        self._value_bytes_max = value_bytes_max
        self._sessions: OrderedDict[int, ClientSession] = OrderedDict()

    def handle(self, message: ClientMessage) -> None:
        """Start processing the request *message*.

        Raises:
            FrameError: the message is not a valid request.
        """
        if isinstance(message, WriteRequest):
            self._handle_write(message)
        elif isinstance(message, QueryRequest):
            self._handle_query(message)
        elif isinstance(message, BeginSession):
            self._begin_session(message.id)
        elif isinstance(message, EndSession) and message.session >= CLIENT_SESSION_ID_BASE:
            with suppress(PermissionDenied):  # This request has no reply.
                self._permissions.check(rpc_rule("session"), "a write")
                if self._may_use(message.session):
                    self._node.start_write(encode_close_client_session(message.session), _ignore_result)
        else:
            raise FrameError(f"expected a request, got a {type(message).__name__}")

    # ------------------------------------------------------------------ writes

    def _begin_session(self, id: int) -> None:
        self.pending += 1
        try:
            self._permissions.check(rpc_rule("session"), "a write")
        except PermissionDenied as error:
            self._reject(id, error)
            return
        replica = self._node.replica
        if replica.revisions.version < (SESSION_OWNERS_SINCE if self._owner else CLIENT_SESSIONS_SINCE):
            self._reject(id, NotUpgraded("a cluster member runs an older version: upgrade it first"))
        else:
            salt = replica.epoch if replica.revisions.version >= SALTED_SESSIONS_SINCE else None
            self._node.start_write(encode_open_client_session(self._owner, salt), partial(self._on_write_done, id))

    def _may_use(self, session: int) -> bool:
        """Return whether this client may use *session*.

        The result must not depend on this node's data version: a lagging node forwards writes to a leader that has
        sessions from later versions.
        """
        return self._owner in (0, session_owner(session))

    def _handle_write(self, request: WriteRequest) -> None:
        self.pending += 1
        if request.session < CLIENT_SESSION_ID_BASE:
            self._reject(request.id, InvalidRequest(f"{request.session} is not a client session id"))
            return
        try:
            command = decode_command(request.command)
            if self._permissions.name:
                self._permissions.check_declared(command)
            _check_values(command, self._value_bytes_max)
        except (CommandFailed, InvalidRequest, PermissionDenied) as error:
            self._reject(request.id, error)
            return
        if isinstance(command, (Sweep, BuildStep)):
            self._reject(request.id, InvalidRequest(f"clients may not submit a {type(command).__name__} command"))
            return
        if self._owner and not self._may_use(request.session):
            # The session may be from before the credential was limited. This error makes the client open a new one.
            self._reject(request.id, SessionOver("the session was not opened with this credential"))
            return
        session = self._sessions.get(request.session)
        if session is None:
            if len(self._sessions) >= SESSIONS_MAX:
                self._sessions.popitem(last=False)
            session = self._sessions[request.session] = ClientSession(request.session, 0, remote=True)
        session.last_sequence = max(session.last_sequence, request.sequence)
        session.acked_below = max(session.acked_below, request.answered_below)
        self._node.start_write(
            ClientWrite(session, request.sequence, request.command), partial(self._on_write_done, request.id)
        )

    def _on_write_done(self, id: int, result: Result) -> None:
        """Send the reply to a finished write.

        If this node has not applied the write yet, delay the reply until the node has caught up, so that the client can
        read its own write.
        """
        if isinstance(result, bytes) and self._node.replica.lags_acknowledged_writes:
            self._node.start_read(lambda read: self._send_reply(id, result, behind=not isinstance(read, bytes)))
        else:
            self._send_reply(id, result)

    # ------------------------------------------------------------------ reads

    def _handle_query(self, request: QueryRequest) -> None:
        self.pending += 1
        since = request.since
        if since is not None and self._node.replica.revision >= since:
            self._answer_query(request)
        else:
            # A linearizable read includes every revision that the client can have seen.
            self._node.start_read(partial(self._on_read_confirmed, request))

    def _on_read_confirmed(self, request: QueryRequest, result: Result) -> None:
        if isinstance(result, bytes):
            self._answer_query(request)
        else:
            self._send_reply(request.id, result)

    def _answer_query(self, request: QueryRequest) -> None:
        evaluate = partial(self._evaluate_query, request.query, self._node.replica.state)
        if self.start_long_read is None:
            self._send_reply(request.id, evaluate())
            return
        try:
            self._send_reply(request.id, try_directly(evaluate))
        except Interrupted:
            self.start_long_read(partial(self._evaluate_query, request.query), partial(self._send_reply, request.id))

    def _evaluate_query(self, query: bytes, state: StateReader) -> Result:
        replica = self._node.replica
        if not query:
            return b"%d" % replica.revisions.version
        try:
            changed = partial(changed_keys, replica.history, state)
            context = ReadContext(
                state,
                replica.cluster_time,
                replica.revision,
                changed,
                is_remote=True,
            )
            decoded = decode_query(query)
            return check_reply_size(decoded.encode_result(self._permissions.evaluate(decoded, context)))
        except (RequestError, CorruptRecord) as error:
            return error
        except Exception as error:
            # An unexpected error fails only this request.
            return RequestError(f"{type(error).__name__}: {error}")

    # ------------------------------------------------------------------ replies

    def _reject(self, id: int, error: RequestError) -> None:
        self._send_reply(id, error)

    def _send_reply(self, id: int, result: Result, *, behind: bool = False) -> None:
        self.pending -= 1
        replica = self._node.replica
        if isinstance(result, bytes):
            reply = ClientReply(id, result, revision=replica.revision, behind=behind, position=replica.position)
        else:
            reply = error_reply(id, result, replica.revision)
        self._send(encode_client_frame(reply))


_VALUE_BUILDERS: Final = (b"APPEND", b"BITFIELD", b"BITOP", b"SETBIT", b"SETRANGE")
"""The commands that can store a value that is longer than any of their arguments."""


def _check_values(command: Command, bytes_max: int) -> None:
    """Check that *command* can't store a value of more than *bytes_max* bytes.

    Raises:
        InvalidRequest: a value, or the command's own size limit, exceeds *bytes_max*.
    """
    if isinstance(command, (Set, CompareAndSet)):
        check_value(command.value, bytes_max)
    elif isinstance(command, SetMany | SetWithOptions):
        for _, value in command.items:
            check_value(value, bytes_max)
    elif isinstance(command, PutJobs):
        check_value(max(command.values, key=len), bytes_max)
    elif isinstance(command, Append | Overwrite) and command.bytes_max > bytes_max:
        raise InvalidRequest(f"expected a value limit of at most {bytes_max} bytes, got {command.bytes_max}")
    elif isinstance(command, Call) and command.bytes_max > bytes_max:
        # The client may have taken its limit from another node, so accept a call that stays within this node's limit.
        builds_values = isinstance(command, ScriptCall) or command.words[0].upper() in _VALUE_BUILDERS
        if builds_values or max(map(len, command.words)) > max(bytes_max, V9_KEY_BYTES_MAX):
            kind = InvalidRequest if builds_values else OversizedValue
            raise kind(f"expected a value limit of at most {bytes_max} bytes, got {command.bytes_max}")
    elif isinstance(command, TransactionCommand):
        for operation in (*command.then, *command.otherwise):
            _check_values(operation, bytes_max)


def _ignore_result(_: Result) -> None:
    """Discard the result of a write that no caller waits for."""
