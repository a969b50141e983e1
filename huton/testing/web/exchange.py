"""An HTTP request with its eventual response, and the queue in which a server receives requests."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import anyio
import httpx

from huton.errors import InvalidRequest, NotShared, RequestError, WrongThread
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, current
from huton.testing.simulation import Simulation

BODY_CHARACTERS_MAX: Final = 120
"""How much of a body the failure report shows."""

NETWORK_DELAY_NS: Final = (100_000, 5_000_000)
"""The shortest and the longest time that a request or a response spends on the network."""


class Mailbox[T]:
    """A queue from which one simulated thread or task receives."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._wake: Callable[[], object] = lambda: None

    def put(self, item: T) -> None:
        self._items.append(item)
        self._wake()

    def get(self, thread: CooperativeThread) -> T:
        """Block *thread*, which is the calling thread, until there is an item."""
        self._wake = thread.wake
        try:
            while not self._items:
                thread.block(NEVER)
        finally:
            self._wake = lambda: None
        return self._items.popleft()

    async def aget(self, thread: CooperativeThread) -> T:
        """Wait for an item in the event loop that *thread* runs."""
        while not self._items:
            arrived = anyio.Event()
            self._wake = lambda: thread.send(arrived.set)  # noqa: B023  # it is replaced with the event
            await arrived.wait()
        return self._items.popleft()


class Exchange:
    """One HTTP request, whose body has been read. The client gets the first response that arrives.

    Attributes:
        name: the name in the failure report, such as "request 7".
        response: receives the response.
        is_answered: whether the server has sent a response.
    """

    def __init__(self, simulation: Simulation, number: int, request: httpx.Request) -> None:
        self.name: Final = f"request {number}"
        self.request: Final = request
        self.response: Final[Mailbox[httpx.Response]] = Mailbox()
        self.is_answered = False
        self._simulation = simulation
        self._has_arrived = False

    def after_network_delay(self, direction: str, action: Callable[[], None]) -> None:
        world = self._simulation.world
        world.call_later(world.rng.between(*NETWORK_DELAY_NS, "http", self.name, direction), action)

    def note(self, text: str) -> None:
        """Add a line about this request to the failure report."""
        self._simulation.event_log.record(self._simulation.world.now, "note", self.name, text)

    def note_arrival(self, member: str) -> None:
        request = self.request
        self.note(f"{request.method} {request.url.raw_path.decode()}{_format_body(request.content)} -> {member}")

    def respond(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> None:
        """Send a response to the client, unless the server has already sent one."""
        if not self.is_answered:
            self.is_answered = True
            self.after_network_delay("response", lambda: self.deliver(status, headers, body))

    def deliver(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> None:
        """Give the client a response now, unless it already has one."""
        if not self._has_arrived:
            self._has_arrived = True
            self.note(f"response {status}{_format_body(body)}")
            self.response.put(httpx.Response(status, headers=headers, stream=httpx.ByteStream(body)))

    def report_error(self, error: BaseException) -> None:
        """Record an exception that the application did not handle. Fail the run unless a fault can cause it."""
        if current.thread is not None and current.thread.terminating:
            return  # The run has ended.
        self.note(f"the app raises {type(error).__name__}")
        if not _is_caused_by_fault(error):
            self._simulation.fail(error)


def _is_caused_by_fault(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(_is_caused_by_fault(each) for each in error.exceptions)
    if isinstance(error, RequestError | TimeoutError):
        return not isinstance(error, InvalidRequest | NotShared | WrongThread)
    return error.__cause__ is not None and _is_caused_by_fault(error.__cause__)


def _format_body(body: bytes) -> str:
    """Return the start of *body* on one line, after a space. Omit HTML pages, such as a framework's error page."""
    try:
        text = " ".join(body.decode().split())
    except UnicodeDecodeError:
        return f" ({len(body):,} bytes)"
    if not text or text.lower().startswith(("<!doctype", "<html")):
        return ""
    if not text.isprintable():
        return f" ({len(body):,} bytes)"
    return f" {text}" if len(text) <= BODY_CHARACTERS_MAX else f" {text[:BODY_CHARACTERS_MAX]}…"
