"""The WSGI and ASGI servers that run an application in a simulated process."""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, Literal, NoReturn

import anyio
import httpx

from huton.testing.runtime.cooperative_thread import activity
from huton.testing.runtime.loops import LOOP_ADAPTERS
from huton.testing.simulation import TestFailed, UserProcess
from huton.testing.web.exchange import Exchange, Mailbox

CLIENT_ADDRESS: Final = ("127.0.0.1", 50_000)

ERROR_BODY: Final = b"Internal Server Error"

_exchange: Final[ContextVar[Exchange | None]] = ContextVar("exchange", default=None)
"""The request that the calling code handles."""


class Server:
    """Serves one instance of an application in *process*.

    Attributes:
        requests: the requests that the application has not started to handle.
        is_ready: whether the application has started.
    """

    def __init__(self, process: UserProcess) -> None:
        self.requests: Final[Mailbox[Exchange]] = Mailbox()
        self.is_ready = False
        self._process = process

    def run(self, app: Any, loop: Literal["trio", "asyncio"]) -> None:
        """Serve *app* until the process ends. Call this method in the process's main thread."""
        _catch_framework_errors(app, self._process.simulation.cleanup)
        if inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__):
            thread = self._process.main
            thread.is_sync = thread.in_user_code = False
            LOOP_ADAPTERS[loop].run(thread, partial(self._serve_asgi, app))
        else:
            self._serve_wsgi(app)

    # ------------------------------------------------------------------ WSGI: a thread for each request

    def _serve_wsgi(self, app: Any) -> NoReturn:
        def with_encoded_path(environ: dict[str, Any], start_response: Callable[..., Any]) -> Any:
            # httpx passes the path as text, but PEP 3333 requires its UTF-8 bytes, decoded as Latin-1.
            return app({**environ, "PATH_INFO": environ["PATH_INFO"].encode().decode("latin-1")}, start_response)

        transport = httpx.WSGITransport(with_encoded_path, raise_app_exceptions=False)
        self.is_ready = True
        while True:
            self._process.start_thread(partial(_handle_wsgi, transport, self.requests.get(self._process.main)))

    # ------------------------------------------------------------------ ASGI: a task for each request

    async def _serve_asgi(self, app: Any) -> None:
        state: dict[str, Any] = {}
        startup: Mailbox[BaseException | None] = Mailbox()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._run_lifespan, app, state, startup)
            error = await startup.aget(self._process.main)
            while error is None:
                self.is_ready = True
                tasks.start_soon(_handle_asgi, app, state, await self.requests.aget(self._process.main))
            tasks.cancel_scope.cancel()
        assert error is not None
        raise error

    async def _run_lifespan(self, app: Any, state: dict[str, Any], startup: Mailbox[BaseException | None]) -> None:
        """Run the ASGI lifespan protocol, and put the startup error or None into *startup*."""
        pending = [{"type": "lifespan.startup"}]
        replies: list[dict[str, Any]] = []

        async def receive() -> dict[str, Any]:
            if not pending:
                await anyio.sleep_forever()  # A simulated process ends only by crashing.
            return pending.pop()

        async def send(message: dict[str, Any]) -> None:
            replies.append(message)
            if message["type"] == "lifespan.startup.complete":
                startup.put(None)

        try:
            await app({"type": "lifespan", "asgi": {"version": "3.0"}, "state": state}, receive, send)
        except Exception as error:
            if self.is_ready:
                raise
            # An application that raises an error without replying does not support the protocol. Django is one.
            startup.put(error if replies else None)
        else:
            failures = [reply.get("message", "") for reply in replies if reply["type"] == "lifespan.startup.failed"]
            startup.put(TestFailed(f"the application failed to start: {failures[0]}") if failures else None)


def _handle_wsgi(transport: httpx.WSGITransport, exchange: Exchange) -> None:
    activity.set(exchange.name)
    _exchange.set(exchange)
    try:
        response = transport.handle_request(exchange.request)
        assert isinstance(response.stream, httpx.SyncByteStream)
        try:
            exchange.respond(response.status_code, response.headers.raw, b"".join(response.stream))
        finally:
            response.close()
    except Exception as error:
        exchange.report_error(error)
        exchange.respond(500, [], ERROR_BODY)


async def _handle_asgi(app: Any, state: dict[str, Any], exchange: Exchange) -> None:
    """Call *app*. httpx's transport is not used, because it would hold the response until background tasks end."""
    activity.set(exchange.name)
    _exchange.set(exchange)
    request, start, chunks = exchange.request, {}, []
    unread = [{"type": "http.request", "body": request.content, "more_body": False}]
    complete = anyio.Event()

    async def receive() -> dict[str, Any]:
        if unread:
            return unread.pop()
        await complete.wait()
        return {"type": "http.disconnect"}

    async def send(message: dict[str, Any]) -> None:
        if message["type"] == "http.response.start":
            start.update(message)
        elif message["type"] == "http.response.body":
            chunks.append(b"" if request.method == "HEAD" else message.get("body", b""))
            if not message.get("more_body"):
                exchange.respond(start["status"], list(start.get("headers", ())), b"".join(chunks))
                complete.set()

    scope = {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": request.url.scheme,
        "path": request.url.path,
        "raw_path": request.url.raw_path.partition(b"?")[0],
        "query_string": request.url.query,
        "root_path": "",
        "headers": [(name.lower(), value) for name, value in request.headers.raw],
        "server": (request.url.host, request.url.port or 80),
        "client": CLIENT_ADDRESS,
        "state": dict(state),
    }
    try:
        await app(scope, receive, send)
    except Exception as error:
        exchange.report_error(error)
    exchange.respond(500, [], ERROR_BODY)


# ------------------------------------------------------------------ exceptions that a framework turns into status 500


def _catch_framework_errors(app: Any, cleanup: ExitStack) -> None:
    """Report the unhandled exceptions of Flask and Django, and keep their tracebacks out of pytest's captured log."""
    for module in ("flask.signals", "django.core.signals"):
        if module in sys.modules:
            signal = sys.modules[module].got_request_exception
            signal.connect(_on_framework_error)
            cleanup.callback(signal.disconnect, _on_framework_error)
    for logger in (logging.getLogger("django.request"), getattr(app, "logger", None)):
        if isinstance(logger, logging.Logger):
            logger.addFilter(_is_not_in_report)
            cleanup.callback(logger.removeFilter, _is_not_in_report)


def _on_framework_error(sender: object, **details: object) -> None:
    exchange, error = _exchange.get(), sys.exception()
    if exchange is not None and error is not None:
        exchange.report_error(error)


def _is_not_in_report(record: logging.LogRecord) -> bool:
    return _exchange.get() is None or not (record.name == "django.request" or record.funcName == "log_exception")
