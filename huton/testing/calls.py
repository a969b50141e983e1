"""The record of one call that a simulated program made to huton, and its place in the user's code."""

from __future__ import annotations

import linecache
import os
import sysconfig
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from pathlib import Path, PurePath
from typing import Final, NamedTuple

import attrs

from huton.sim.explain.recording import RecordedRequest

STANDARD_LIBRARY: Final = sysconfig.get_path("stdlib") + os.sep


@cache
def is_library_file(filename: str) -> bool:
    """Return whether *filename* belongs to the standard library or to an installed package."""
    parts = PurePath(filename).parts
    return filename.startswith((STANDARD_LIBRARY, "<frozen ")) or "site-packages" in parts or "dist-packages" in parts


class SourceLine(NamedTuple):
    """A line of the user's code."""

    filename: str
    number: int
    function: str

    def __str__(self) -> str:
        return f"{PurePath(self.filename).name}:{self.number}"

    @property
    def path(self) -> str:
        """The file's path, relative to the current directory if the file is inside it."""
        return self.filename.removeprefix(f"{Path.cwd()}{os.sep}")

    @property
    def code(self) -> str:
        """The text of the line, or "" if its file cannot be read."""
        return linecache.getline(self.filename, self.number).strip()


class Connection(NamedTuple):
    """The hosts of a TCP connection, and the functions that inject its faults."""

    client: str
    server: str
    drop: Callable[[], object]
    """Makes the network forget the connection."""
    delay: Callable[[int], object]
    """Keeps the client's data from the server for up to the given number of nanoseconds."""


@attrs.define(eq=False)
class TransactionTry:
    """One block of ``transaction``, or one call of the function of ``transact``.

    Attributes:
        calls: the calls that belong to it, and whether each of them writes.
        may_commit: whether its writes were submitted, and have not been rejected.
        conflict: the time and the text of the conflict that ``transact`` has caught.
    """

    calls: dict[Call, bool] = attrs.Factory(dict)
    may_commit: bool = False
    conflict: tuple[int, str] | None = None


@attrs.define(eq=False)
class Call:
    """One call of a public method, such as ``Bucket.get``, or one step on a TCP connection.

    Attributes:
        program: the name of the program that made the call.
        activity: what the program was working on, such as "request 7", or "".
        member: the name of the program's member or fake host, or "" for the test itself.
        stack: the lines of the user's code that led to the call, outermost first.
        method: the qualified name of the method.
        visit: the number of calls from the same ``site`` so far, including this one; 0 if no fault may be aimed at it.
        text: the receiver, the method and the arguments.
        outcome: the result or the error, or None while the call is in progress.
        is_disturbed: whether the call failed, timed out or was interrupted in a way that indicates a fault.
        has_crashed: whether the program crashed during the call.
        remarks: facts that the program could not see, such as that its member was behind.
        open_requests: the number of the call's requests to its member that have no reply yet.
        has_requests, has_writes: whether the call sent any request, and any write.
        request_errors: the names of the errors with which its requests failed because of a fault.
        writes: its write requests. Set only if the run has a ``Recording``.
        on_lease: called with the TTL, in seconds, of each lock that the call requests.
        on_write: called with each encoded command that the call submits.
        connection: set for a handshake or a request over TCP. A request counts as a write.
        peer: the host to which the call connects or sends, or "".
        tries: those of the transaction that the call has begun, if any.
    """

    program: str
    activity: str
    member: str
    stack: tuple[SourceLine, ...]
    method: str
    text: str
    started_at: int
    visit: int = 0
    ended_at: int | None = None
    outcome: str | None = None
    is_disturbed: bool = False
    has_crashed: bool = False
    remarks: list[str] = attrs.Factory(list)
    open_requests: int = 0
    has_requests: bool = False
    has_writes: bool = False
    request_errors: list[str] = attrs.Factory(list)
    writes: list[RecordedRequest] = attrs.Factory(list)
    on_lease: Callable[[float], object] | None = None
    on_write: Callable[[bytes], object] | None = None
    connection: Connection | None = None
    peer: str = ""
    tries: list[TransactionTry] = attrs.Factory(list)

    @property
    def site(self) -> object:
        """Identifies the place in the user's code. It includes the calling line, in case of a helper function."""
        return (self.stack[-2:], self.method)

    @property
    def actor(self) -> str:
        """The caller's name in a report."""
        return f"{self.activity} on {self.member}" if self.activity and self.member else self.program


current_call: Final[ContextVar[Call | None]] = ContextVar("huton_current_call", default=None)
"""The call on whose behalf the current task runs. Background tasks inherit it, so the call may have ended."""
