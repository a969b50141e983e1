"""Local sockets for Windows: loopback TCP, on which both sides prove that they can write to the socket's directory.

The socket's path is a file with the number of the port. That number is no secret, and the file may be stale.

1. The client chooses a random secret. In the directory, it creates an empty *ticket* file, whose name is a hash of the
   secret and the port. It then sends the secret.
2. The listener writes a byte to that ticket, and sends a byte. Without a ticket, it closes the connection.
3. The client checks that the ticket has been written to. Windows deletes the ticket when the client closes it or dies.

A user who can list the directory learns only the hash. A program that has taken a stale port learns the secret, which
is of no use on any other port.
"""

from __future__ import annotations

import hashlib
import os
import select
import socket
import sys
import threading
import time
from collections import deque
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Self

import trio

HOST: Final = "127.0.0.1"

SECRET_BYTES: Final = 32

HANDSHAKE_TIMEOUT_S: Final = 5.0
"""How long a client waits for a listener whose process is suspended."""

PENDING_MAX: Final = 256
"""The most connections that have sent no secret yet. Beyond that, the oldest is closed. ``select`` takes 512."""

ADMITTED_MAX: Final = 1_024
"""The most connections that wait for ``accept``. Further ones are closed."""

RETRY_DELAY_S: Final = 0.05
"""The pause after an error, such as a lack of memory for sockets."""

# Windows takes seconds to refuse a connection, and another program may have taken a stale port. So each listener holds
# a named event, which vanishes with its process. It is only a hint.
EVENT_NAME: Final = "Global\\huton-port-{}"

if sys.platform == "win32":
    import _winapi
    import ctypes

    from huton._util.system.files import open_file
    from huton._util.system.win32 import kernel32

    def connect(connection: socket.socket, path: Path) -> None:
        """Connect the TCP socket *connection* to the listener at *path*.

        Raises:
            FileNotFoundError, ConnectionError, TimeoutError: no user of the directory is listening.
            PermissionError: this user cannot write to the directory.
        """
        port, secret = _read_port(path), os.urandom(SECRET_BYTES)
        if event := kernel32.OpenEventW(_winapi.SYNCHRONIZE, False, EVENT_NAME.format(port)):
            _winapi.CloseHandle(event)
        elif not isinstance(ctypes.WinError(ctypes.get_last_error()), PermissionError):  # The event of another user.
            raise ConnectionRefusedError
        ticket = open_file(_ticket_path(path, port, secret), os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_TEMPORARY)
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.connect((HOST, port))
            connection.settimeout(HANDSHAKE_TIMEOUT_S)
            connection.sendall(secret)
            if not connection.recv(1) or not os.read(ticket, 1):
                raise ConnectionRefusedError
        finally:
            os.close(ticket)

    def _read_port(path: Path) -> int:
        try:
            fd = open_file(path, os.O_RDONLY)
        except PermissionError:
            time.sleep(RETRY_DELAY_S)  # Windows reports this too for a file that is being deleted.
            fd = open_file(path, os.O_RDONLY)
        with os.fdopen(fd, "rb") as file:
            digits = file.read(5)
        if not digits.isdigit() or int(digits) >= 1 << 16:
            raise ConnectionRefusedError
        return int(digits)

    def _ticket_path(path: Path, port: int, secret: bytes) -> Path:
        return path.with_name(f"{path.name}.{hashlib.sha256(b'%b%d' % (secret, port)).hexdigest()[:32]}")

    class LoopbackListener(trio.socket.SocketType):
        """Listens at *path*. A thread admits the clients, so they can connect while the event loop is busy."""

        def __init__(self, path: Path) -> None:
            self._path: Final = path
            self._pending: Final[dict[socket.socket, bytes]] = {}
            self._admitted: Final[deque[socket.socket]] = deque()
            with ExitStack() as stack:
                self._socket: Final = stack.enter_context(socket.socket())
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
                self._socket.setblocking(False)
                self._socket.bind((HOST, 0))
                self._socket.listen(socket.SOMAXCONN)
                self._port: Final[int] = self._socket.getsockname()[1]
                if event := kernel32.CreateEventW(None, False, False, EVENT_NAME.format(self._port)):
                    stack.callback(_winapi.CloseHandle, event)
                # The thread sends one byte for each admitted client, and ends when it receives one.
                self._loop_end, self._thread_end = map(stack.enter_context, socket.socketpair())
                # The file is overwritten in place, because Windows cannot replace it while a client is reading it.
                with os.fdopen(open_file(path, os.O_WRONLY | os.O_CREAT), "wb") as file:
                    file.write(b"%05d\n" % self._port)
                self._thread: Final = threading.Thread(target=self._run, name="huton-listener", daemon=True)
                self._thread.start()
                self._resources: Final = stack.pop_all()

        def __enter__(self) -> Self:
            return self

        def __exit__(self, *_: object) -> None:
            self.close()

        def fileno(self) -> int:
            return self._socket.fileno()

        async def accept(self) -> tuple[trio.socket.SocketType, None]:
            await trio.lowlevel.wait_readable(self._loop_end)
            self._loop_end.recv(1)
            return trio.socket.from_stdlib_socket(self._admitted.popleft()), None

        def close(self) -> None:
            if self.fileno() >= 0:
                self._loop_end.send(b"\n")
                self._thread.join()
                self._resources.close()
                for connection in (*self._pending, *self._admitted):
                    connection.close()

        def _run(self) -> None:
            while True:
                try:
                    readable = select.select([self._thread_end, self._socket, *self._pending], [], [])[0]
                    if self._thread_end in readable:
                        return
                    for connection in self._pending.keys() & readable:
                        self._receive_secret(connection)
                    if self._socket in readable:
                        self._pending[self._socket.accept()[0]] = b""
                    if len(self._pending) > PENDING_MAX:
                        del self._pending[oldest := next(iter(self._pending))]
                        oldest.close()
                except OSError:
                    time.sleep(RETRY_DELAY_S)

        def _receive_secret(self, connection: socket.socket) -> None:
            secret = self._pending.pop(connection)
            with suppress(OSError):
                connection.setblocking(False)
                secret += (data := connection.recv(SECRET_BYTES - len(secret)))
                if data and len(secret) < SECRET_BYTES:
                    self._pending[connection] = secret
                    return
                if data and len(self._admitted) < ADMITTED_MAX:
                    ticket = _ticket_path(self._path, self._port, secret)
                    with os.fdopen(open_file(ticket, os.O_WRONLY | os.O_TEMPORARY), "wb") as file:
                        file.write(b"\n")
                    connection.send(b"\n")
                    self._admitted.append(connection)
                    self._thread_end.send(b"\n")
                    return
            connection.close()
