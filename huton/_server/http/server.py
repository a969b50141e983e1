"""The HTTP server's connection handling. h11 implements the protocol, and ``routes`` lists the endpoints.

Each connection has one task, which executes requests sequentially even if the client pipelines them.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterable
from contextlib import aclosing
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import h11
import trio

from huton._runtime.backend.monitoring.connection_stats import ConnectionStats, RequestKind
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.eventloop.env import Clock, Env
from huton._server.common.lingering_close import close_gracefully
from huton._server.common.listener import AUTH_TIMEOUT_S, RECEIVE_BYTES, SEND_TIMEOUT_S, ClientSlot, listen, send
from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES
from huton._server.common.request_budget import get_request_budget
from huton._server.common.tracebacks import clear_tracebacks
from huton._server.http.auth import AccessPolicy, WrongTokenError, allowed_hosts
from huton._server.http.messages import HeaderWhitespaceCheck, HttpProblem, Request, Response
from huton._server.http.preconditions import check_untagged_read, parse_preconditions
from huton._server.http.routes import PROBE_PATHS, ROUTE_NAMES, dispatch, find_route
from huton._server.http.status_page import is_status_page_request, status_page_response
from huton._server.http.watch import is_event_source, retry_later_response
from huton._util.log_limiter import WRONG_TOKEN
from huton.config import Address
from huton.core.access.policy import DATA_ACCESS
from huton.core.peers.eviction import PendingConnections

PROTOCOL: Final = "http"
"""The name under which the HTTP server appears in the node's connection statistics."""

CONNECTIONS_MAX: Final = 1_024
"""Maximum number of client connections. Further clients get 503 and are disconnected."""

TARGET_BYTES_MAX: Final = 104 << 10
"""Maximum length of a request's path and query: enough for four percent-encoded keys. A longer one gets status 414."""

HEADER_BYTES_MAX: Final = 128 << 10
"""Maximum buffered size of an incomplete request line and headers. A larger request is rejected with status 431."""

BODY_BYTES_MAX: Final = 32 << 20
"""Maximum size of a request body; a larger body is rejected with status 413. The value size limit may be lower."""

IDLE_TIMEOUT_S: Final = 75.0
"""A connection that is idle for this long between requests is closed."""

REQUEST_TIMEOUT_S: Final = 30.0
"""How long the server waits for the headers once a request has started, and then for each chunk of the body."""

_BYTEARRAY: Final = re.compile(r"bytearray\(b(.*)\)", re.DOTALL)
"""Matches the ``bytearray(...)`` text that h11 puts in an error message to quote a malformed line."""


async def serve_http(
    context: ServerContext,
    env: Env,
    address: Address,
    *,
    tls: ssl.SSLContext | None = None,
    token: str | None = None,
    admin_token: str | None = None,
    hosts: Iterable[str] | None = None,
    task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve HTTP clients on *address* until cancelled.

    Args:
        tls: the TLS context for client connections, if any.
        token: the token that clients must send as ``Authorization: Bearer``, if any.
        admin_token: the token for membership and leadership changes. If *token* is set and *admin_token* is not, the
            server refuses such changes.
        hosts: names to accept in the ``Host`` header, in addition to loopback names, IP addresses and the node's
            advertised name. Any name is accepted if *hosts* is None, or if it is empty and *address* is not a loopback
            address. Unless *tls* or *token* is set, accepting any name allows DNS rebinding attacks.
        task_status: receives the bound address, with the actual port.

    Raises:
        OSError: the address cannot be bound.
        ConfigError: an item of *hosts* is not a valid host name.
    """
    names = None if hosts is None else allowed_hosts(address, str(context.admin.address), hosts)
    admin_token_bytes = None if admin_token is None else admin_token.encode()
    needs_host_check = token is None and context.credentials is None and tls is None
    access_policy = AccessPolicy(
        None if token is None else token.encode(),
        names if needs_host_check else None,
        admin_token_bytes,
        context.credentials,
    )

    stats = context.connection_stats.setdefault(PROTOCOL, ConnectionStats())

    async def handle(stream: trio.abc.Stream, slot: ClientSlot) -> None:
        connection = _HttpConnection(context, env.clock, stream, access_policy, slot)
        with slot.closing_on_change(context.credentials, lambda: connection.permissions):
            await connection.run()

    await listen(
        env,
        address,
        handle,
        tls=tls,
        certificates=context.certificates,
        stats=stats,
        warning_log=context.warning_log,
        connections_max=CONNECTIONS_MAX,
        background_tasks=(context.metrics_history.run,),
        task_status=task_status,
    )


async def serve_stream(context: ServerContext, env: Env, stream: trio.abc.Stream, policy: AccessPolicy) -> None:
    """Serve one connection that arrived on a Unix socket or on the peer port.

    The connection does not count against the HTTP port's limit, so an operator can reach a node whose port is full.
    """
    context.connection_stats.setdefault(PROTOCOL, ConnectionStats(connections_max=CONNECTIONS_MAX))

    def warn(kind: str, detail: str) -> None:
        context.warning_log.add(env.clock.now(), kind, env.network.peer_host(stream), detail)

    with trio.move_on_after(AUTH_TIMEOUT_S) as scope:
        slot = ClientSlot(ConnectionStats(connections_max=1), PendingConnections(lambda: 1), scope, warn)
        if policy == AccessPolicy(None, None):
            slot.admit()
        connection = _HttpConnection(context, env.clock, stream, policy, slot)
        with slot.closing_on_change(policy.credentials, lambda: connection.permissions):
            await connection.run()


class _HttpConnection:
    def __init__(
        self,
        context: ServerContext,
        clock: Clock,
        stream: trio.abc.Stream,
        access_policy: AccessPolicy,
        slot: ClientSlot,
    ) -> None:
        # The permissions of the latest authenticated request.
        self.permissions = DATA_ACCESS
        self._slot = slot
        self._stats = context.connection_stats[PROTOCOL]
        self._kind: RequestKind = "other"
        self._context = context
        self._clock = clock
        self._access_policy = access_policy
        self._stream = stream
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=HEADER_BYTES_MAX)
        self._reservation = get_request_budget().new_reservation()
        # True for a HEAD request, whose response has no body.
        self._head_only = False

    async def run(self) -> None:
        """Serve requests until the client disconnects or a request forces the connection to close."""
        while (response := await self._next_response()) is not None:
            await self._send(response)
            # Free the response, which may be large, before waiting for the next request.
            del response
            if self._h11.our_state is not h11.DONE or self._h11.their_state is not h11.DONE:
                await close_gracefully(self._stream)
                return
            self._h11.start_next_cycle()

    async def _next_response(self) -> Response | None:
        """Handle the next request and return its response, or None if there are no more requests."""
        try:
            request = await self._next_request()
            if request is None:
                return None
            try:
                return await self._handle_request(request)
            finally:
                self._reservation.release()
        except h11.RemoteProtocolError as error:
            reason = _BYTEARRAY.sub(r"\1", str(error))
            clear_tracebacks(error)
            return HttpProblem(error.error_status_hint, "bad-request", reason).to_response()
        except HttpProblem as problem:
            if isinstance(problem, WrongTokenError):
                self._slot.warn(WRONG_TOKEN, "")
            return problem.to_response()

    async def _next_request(self) -> h11.Request | None:
        """Return the next request's line and headers, or None if there are no more requests."""
        self._head_only = False
        self._kind = "other"
        if not self._h11.trailing_data[0]:
            with trio.move_on_after(IDLE_TIMEOUT_S):
                await self._receive()
            if not self._h11.trailing_data[0]:
                return None  # The client closed the connection or was idle for too long.
        whitespace_check = HeaderWhitespaceCheck()
        whitespace_check.feed(self._h11.trailing_data[0])
        with trio.move_on_after(REQUEST_TIMEOUT_S):
            while (event := self._h11.next_event()) is h11.NEED_DATA:
                whitespace_check.feed(await self._receive())
            return event if isinstance(event, h11.Request) else None
        raise HttpProblem(408, "timeout", "timed out waiting for the request headers")

    async def _receive(self) -> bytes:
        data = bytes(await self._stream.receive_some(RECEIVE_BYTES))
        self._h11.receive_data(data)
        return data

    async def _wait_disconnected(self) -> None:
        """Return when the client closes the connection. Called while a request is executing."""
        try:
            while await self._receive():
                # Buffer pipelined requests up to a limit. Beyond it, assume that the client is still connected.
                if len(self._h11.trailing_data[0]) > RECEIVE_BYTES:
                    await trio.sleep_forever()
        except trio.BrokenResourceError as error:
            clear_tracebacks(error)

    async def _handle_request(self, head: h11.Request) -> Response:
        """Authorize a request, read its body, and return the response.

        Raises:
            HttpProblem: the request is rejected. Its body may be unread.
            RemoteProtocolError: the body is malformed.
        """
        self._head_only = head.method == b"HEAD"
        if head.target.startswith(b"/v1/buckets/"):
            self._kind = "read" if head.method in (b"GET", b"HEAD") else "write"
        if len(head.target) > TARGET_BYTES_MAX:
            raise HttpProblem(414, "target-too-long", f"the request target is longer than {TARGET_BYTES_MAX} bytes")
        body_max = 0
        if is_status_page_request(head.method, head.target, head.headers):
            self._access_policy.check_host(head.headers)
            await self._read_body(head, body_max)
            return check_untagged_read(parse_preconditions(head.headers)) or status_page_response()
        if head.target.partition(b"?")[0] not in PROBE_PATHS:
            # Check access first, so that the body of an unauthorized request is never read.
            self.permissions = self._access_policy.check_access(head.headers)
            if not self._slot.admit():
                if head.target.partition(b"?")[0].split(b"/")[4:] == [b"watch"] and is_event_source(head.headers):
                    return retry_later_response("this node has too many connections")
                raise HttpProblem(503, "overloaded", "this node has too many connections")
            body_max = BODY_BYTES_MAX
        try:
            handler, path_parameters, query = find_route(head.method, head.target)
            _check_content_encoding(head)
        except HttpProblem:
            # A client that waits for 100 Continue need not send its body. For any other client, the server must consume
            # the body before it reads the next request.
            if not self._h11.they_are_waiting_for_100_continue:
                await self._read_body(head, body_max)
            raise
        if head.method != b"OPTIONS":
            self._access_policy.check_route(self.permissions, ROUTE_NAMES[handler], path_parameters, head.headers)
        body = await self._read_body(head, body_max)
        request = Request(path_parameters, query, list(head.headers), body, self._wait_disconnected, self.permissions)
        return await dispatch(self._context, head.method, handler, request)

    async def _read_body(self, head: h11.Request, maximum: int) -> bytes:
        for name, text in head.headers:
            # h11 has validated that the value is an integer.
            if name == b"content-length":
                if int(text) > maximum:
                    raise _too_large_error(maximum)
                await self._reservation.acquire(int(text))
        if self._h11.they_are_waiting_for_100_continue:
            await send(
                self._stream,
                [self._h11.send(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue")) or b""],
            )
        body = bytearray()
        while True:
            event = self._h11.next_event()
            if isinstance(event, h11.EndOfMessage):
                return bytes(body)
            if isinstance(event, h11.Data):
                body += event.data
                if len(body) > maximum:
                    raise _too_large_error(maximum)
                if len(body) > SMALL_MESSAGE_BYTES and not self._reservation.size:
                    # Without Content-Length, reserve the maximum size.
                    await self._reservation.acquire(maximum)
            else:
                with self._reservation.read_timeout(REQUEST_TIMEOUT_S) as timeout:
                    await self._receive()
                if timeout.cancelled_caught:
                    raise HttpProblem(408, "timeout", "timed out waiting for the request body")

    async def _send(self, response: Response) -> None:
        """Send *response*.

        Raises:
            BrokenResourceError: the client disconnected or reads too slowly.
        """
        self._stats.requests[self._kind] += 1
        if response.status >= 400:
            self._stats.record_error(str(response.status))
        head, body = self._encode_head(response), response.body
        if isinstance(body, bytes):
            await send(
                self._stream, [head, b"" if self._head_only else self._encode(h11.Data(data=body)), self._encode_end()]
            )
            return
        async with aclosing(body):
            await send(self._stream, [head])
            if not self._head_only:
                async for piece in body:
                    await self._send_chunk(piece)
        await send(self._stream, [self._encode_end()])

    async def _send_chunk(self, piece: bytes) -> None:
        # Even small chunks need a timeout, because the body's generator holds its resources while the send blocks.
        with trio.move_on_after(SEND_TIMEOUT_S) as timeout:
            await send(self._stream, [self._encode(h11.Data(data=piece))])
        if timeout.cancelled_caught:
            raise trio.BrokenResourceError(f"sending to the client timed out after {SEND_TIMEOUT_S:g} seconds")

    def _encode_head(self, response: Response) -> bytes:
        headers = [
            (b"Date", formatdate(self._clock.utc() / 1e9, usegmt=True).encode()),
            # Prevent other sites from embedding a response as an image or script.
            (b"Cross-Origin-Resource-Policy", b"same-origin"),
            *response.headers,
        ]
        if not any(name == b"Cache-Control" for name, _ in headers):
            headers.append((b"Cache-Control", b"no-store"))
        # Without Content-Length, h11 chooses the framing that the client's HTTP version supports.
        if response.status not in (204, 304) and isinstance(response.body, bytes):
            headers.append((b"Content-Length", b"%d" % len(response.body)))
        if self._h11.their_state in (h11.IDLE, h11.SEND_BODY, h11.ERROR) or not self._slot.admitted:
            # Close the connection, because the unread rest of this request would be parsed as the next request.
            # Unauthenticated connections are closed too.
            headers.append((b"Connection", b"close"))
        reason = HTTPStatus(response.status).phrase.encode()
        return self._encode(h11.Response(status_code=response.status, headers=headers, reason=reason))

    def _encode_end(self) -> bytes:
        return self._encode(h11.EndOfMessage())

    def _encode(self, event: h11.Event) -> bytes:
        return self._h11.send(event) or b""


def _check_content_encoding(head: h11.Request) -> None:
    """Refuse a write with a ``Content-Encoding``. The server does not decode bodies, and would store the encoded bytes.

    Raises:
        HttpProblem: 415, as in RFC 9110 §12.5.3.
    """
    if head.method in (b"GET", b"HEAD", b"OPTIONS"):
        return
    codings = b",".join(text for name, text in head.headers if name == b"content-encoding")
    if any(coding.strip().lower() not in (b"", b"identity") for coding in codings.split(b",")):
        raise HttpProblem(
            415,
            "unsupported-encoding",
            "Content-Encoding is not supported: send the body unencoded, or omit the header to store it as it is",
            headers=[(b"Accept-Encoding", b"identity")],
        )


def _too_large_error(maximum: int) -> HttpProblem:
    return HttpProblem(413, "body-too-large", f"the request body is larger than {maximum} bytes")
