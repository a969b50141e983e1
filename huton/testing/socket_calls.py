"""Record the traffic of a TCP connection as calls, and aim faults at them.

The protocol does not matter. A *request* is everything that the connecting side sends until it next receives, and the
*reply* is what the other side sends after it has begun to read the request.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from math import inf
from typing import Final

import attrs

from huton.sim.options import MS, SECOND
from huton.testing.call_format import format_error, format_result
from huton.testing.call_recorder import calling_lines, yield_to_fault
from huton.testing.calls import Call, Connection
from huton.testing.runtime.cooperative_thread import activity, current
from huton.testing.runtime.network import TEST_HOST
from huton.testing.runtime.sockets import ConnectionObserver, SimulatedSocket
from huton.testing.simulation import Simulation

KEPT_BYTES_MAX: Final = 2048
"""A report describes a request or a reply by this many of its first bytes."""

TIMEOUT_MIN_NS: Final = 100 * MS
"""A caller that closes its socket sooner than this has not been waiting for a reply."""

HTTP_LINE: Final = re.compile(rb"([A-Z]+ [!-~]+) HTTP/1\.[01]\r\n|HTTP/1\.[01] (\d{3}[ -~]*)\r\n")
WEBSOCKET_UPGRADE: Final = re.compile(rb"HTTP/1\.1 101 .*\nupgrade: *websocket", re.IGNORECASE | re.DOTALL)
TLS_HANDSHAKE: Final = (b"\x14\x03", b"\x16\x03")
TLS_DATA: Final = (b"\x15\x03", b"\x17\x03")


@attrs.define
class _Message:
    """Consecutive sends, or consecutive reads, of one socket."""

    call: Call
    is_sent: bool
    data: bytes = b""

    def extend(self, data: bytes, *, is_masked: bool) -> str:
        """Add *data*, and return a description of the whole message. It omits the headers of HTTP."""
        self.data += data[: KEPT_BYTES_MAX - len(self.data)]
        if is_masked:  # aiohttp draws its masks from a generator that outlives the run.
            return "WebSocket data"
        if self.data.startswith(TLS_HANDSHAKE + TLS_DATA):
            return "a TLS handshake" if self.data.startswith(TLS_HANDSHAKE) else "TLS data"
        if (match := HTTP_LINE.match(self.data)) is None:
            return format_result(None, "", self.data)
        line, body = (match[1] or match[2])[:100].decode().strip(), self.data.partition(b"\r\n\r\n")[2]
        return f"{line} {format_result(None, '', body)}" if body else line


class SocketCalls(ConnectionObserver):
    """Records one connection. The client has one open call at a time: its handshake, or its latest request."""

    def __init__(self, simulation: Simulation) -> None:
        self._world = simulation.world
        self._log = simulation.event_log
        self._sockets = simulation.sockets
        self._faults = simulation.fault_plan.aimed_faults
        self._messages: dict[SimulatedSocket, _Message] = {}
        self._sent_bytes: Counter[SimulatedSocket] = Counter()
        self._read_bytes: Counter[SimulatedSocket] = Counter()
        self._is_websocket = False
        # Where the latest request and its reply begin in their streams. Earlier data may still be on its way.
        self._request_offset = self._reply_offset = inf

    def on_connect(self, sock: SimulatedSocket) -> None:
        self._client = sock
        self._begin(self._new_call(sock, f"connect to {self._peer_of(sock)}"), "connect")

    def on_connected(self, code: int, hint: str) -> None:
        self._call.remarks += [hint] if hint else []
        self._end(self._call, f"fails: {os.strerror(code)}" if code else "ok", "failed" if code else "")

    def on_send(self, sock: SimulatedSocket, data: bytes) -> None:
        message = previous = self._messages.get(sock)
        offset = self._sent_bytes[sock]
        self._sent_bytes[sock] += len(data)
        # In TLS 1.3, the first request directly follows the client's last message of the handshake.
        if (
            message is None
            or not message.is_sent
            or (message.data.startswith(TLS_HANDSHAKE) and data.startswith(TLS_DATA))
        ):
            message = self._messages[sock] = _Message(self._new_call(sock, ""), is_sent=True)
        call = message.call
        description = message.extend(data, is_masked=self._is_websocket and sock is self._client)
        call.peer = sock.peer_host
        call.text = f"send {description} to {self._peer_of(sock)}"
        self._is_websocket |= WEBSOCKET_UPGRADE.match(message.data) is not None
        if message is previous:
            return
        if sock is self._client:
            if not call.stack and previous is None:
                call.stack = self._call.stack  # aiohttp connects in the caller's task, but may send in another one.
            call.has_writes = not data.startswith(TLS_HANDSHAKE)
            self._request_offset, self._reply_offset = offset, inf
            if self._call.outcome is None:
                self._complete_call()
            self._begin(call, "request" if call.has_writes else "handshake")
            self._remark(f"{sock.peer_host} did NOT read this request")
            return
        if self._reply_offset == inf and self._read_bytes[sock] > self._request_offset:
            self._remark(f"{sock.host} DID read this request, and began its reply at {self._time}")
            self._reply_offset = offset
            # The abandoned requests have now been overtaken. Deliver them before the test checks its results.
            for client in list(self._sockets.delayed):
                if client.peer_host == sock.host and client.has_sent_eof:
                    client.end_delay()
            self._yield_if(self._call.visit > 0 and self._faults.before_reply(self._call))
        self._record(call, "ok")

    def on_receive(self, sock: SimulatedSocket, data: bytes) -> None:
        is_waiting = sock is self._client and self._call.outcome is None
        offset = self._read_bytes[sock]
        self._read_bytes[sock] += len(data)
        is_reply = is_waiting and self._read_bytes[sock] > self._reply_offset
        if not data:
            if is_waiting:
                self._end(self._call, f"{sock.peer_host} closes the connection without a reply", "failed")
            return
        message = self._messages.get(sock)
        if is_reply:
            message = self._messages[sock] = _Message(self._call, is_sent=False)
            self._complete_call()
        elif message is None or message.is_sent:
            call = self._new_call(sock, f"receive from {self._peer_of(sock)}")
            message = self._messages[sock] = _Message(call, is_sent=False)
            self._record(call, "")
        if sock is not self._client and offset <= self._request_offset < self._read_bytes[sock]:
            self._remark(f"{sock.host} DID read this request, at {self._time}")
        message.call.outcome = message.extend(data, is_masked=self._is_websocket and sock is not self._client)
        self._yield_if(is_reply and self._call.visit > 0 and self._faults.after_call(self._call))

    def on_end(self, sock: SimulatedSocket, error: OSError | None) -> None:
        is_waiting = sock is self._client and self._call.outcome is None
        if error is not None and is_waiting:
            self._end(self._call, f"raises {format_error(error)}", "failed")
        elif error is not None:
            call = self._new_call(sock, f"use the connection to {self._peer_of(sock)}")
            self._record(call, f"raises {format_error(error)}", "failed")
        elif is_waiting and self._world.now - self._call.started_at >= TIMEOUT_MIN_NS:
            self._end(self._call, "no reply; the caller closes the connection", "timed out")
        elif is_waiting:
            self._end(self._call, "the caller closes the connection")

    @property
    def _time(self) -> str:
        return f"{self._world.now / SECOND:.3f}s"

    def _peer_of(self, sock: SimulatedSocket) -> str:
        return f"{sock.peer_host}:{sock.peer_address[1]}" if sock is self._client else sock.peer_host

    def _new_call(self, sock: SimulatedSocket, text: str) -> Call:
        host = "" if sock.host == TEST_HOST else sock.host
        return Call(sock.owner.program, activity.get(), host, calling_lines() or (), "", text, self._world.now)

    def _begin(self, call: Call, kind: str) -> None:
        """Make *call* the client's open call. It is a target for faults if either end is on a member."""
        client, members = self._client, self._world.members
        self._call = call
        # A site must recur in other runs, which may choose another member or port.
        call.method = f"{kind} {'member' if client.peer_host in members else client.peer_host}"
        call.connection = Connection(
            client.host, client.peer_host, lambda: setattr(client, "is_dropped", True), client.delay
        )
        call.peer = client.peer_host
        self._yield_if((client.host in members or client.peer_host in members) and self._faults.before_call(call))
        if _is_alive():
            self._log.begin_call(self._world.now, call)

    def _record(self, call: Call, outcome: str, disturbance: str = "") -> None:
        if _is_alive():
            self._log.begin_call(self._world.now, call)
            self._end(call, outcome, disturbance)

    def _end(self, call: Call, outcome: str, disturbance: str = "") -> None:
        self._log.end_call(self._world.now, call, outcome, disturbance if self._world.injected_faults else "")

    def _complete_call(self) -> None:
        self._call.remarks.clear()
        self._end(self._call, "ok")

    def _remark(self, text: str) -> None:
        """Say what has become of the open request, in case its caller never reads a reply."""
        self._call.remarks[:] = [text]

    def _yield_if(self, has_fault: bool) -> None:
        if has_fault and current.thread is not None:
            yield_to_fault(current.thread)


def _is_alive() -> bool:
    return current.thread is not None and not current.thread.terminating
