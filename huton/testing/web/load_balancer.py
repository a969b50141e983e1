"""A simulated load balancer, which starts an application on several members and is the transport of an httpx client."""

from __future__ import annotations

import pkgutil
import re
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from http.cookiejar import CookieJar
from inspect import isroutine
from itertools import count
from types import ModuleType
from typing import Any, Final, Literal

import httpx

from huton.errors import InvalidRequest
from huton.sim.model.member import SimMember
from huton.testing.runtime.cooperative_thread import CooperativeThread, NotSimulated, current
from huton.testing.runtime.private_modules import PrivateModules, project_packages
from huton.testing.simulation import UserProcess, UserProgram
from huton.testing.web.exchange import Exchange
from huton.testing.web.servers import Server

HOST: Final = "localhost"
"""The host name that applications see."""

CLIENT_OPTIONS: Final[dict[str, Any]] = {"base_url": f"http://{HOST}", "timeout": 30.0, "trust_env": False}

APP_PATTERN: Final = re.compile(r"([\w.]+:[\w.]+)(\(\))?")


class LoadBalancer(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """Runs an application on each of *members*, and routes requests to the instances. See ``Cluster.serve``.

    Args:
        test: the process of the test.
    """

    def __init__(
        self,
        test: UserProcess,
        app: str | Callable[[], object],
        members: Sequence[SimMember],
        shared: Iterable[ModuleType],
        loop: Literal["trio", "asyncio"],
    ) -> None:
        if loop not in ("trio", "asyncio"):
            raise InvalidRequest(f"loop: expected 'trio' or 'asyncio', got {loop!r}")
        if not members:
            raise InvalidRequest("on: expected at least one member, got none")
        self._test = test
        self._test_thread = threading.current_thread()
        self._simulation = test.simulation
        self._loop: Final = loop
        self._shared = _check_shared(shared)
        self._name, self._load, self._packages = _check_app(app)
        self._cookies = CookieJar()
        self._servers: dict[UserProcess, Server] = {}
        self._programs = {
            member.name: UserProgram(f"{self._name} on {member.name}", member, "plain", self._run, is_server=True)
            for member in members
        }
        self._simulation.fault_plan.start()
        for program in self._programs.values():
            self._simulation.start(program)

    def client(self) -> httpx.Client:
        return httpx.Client(transport=self, cookies=self._cookies, **CLIENT_OPTIONS)

    def async_client(self) -> httpx.AsyncClient:
        return httpx.AsyncClient(transport=self, cookies=self._cookies, **CLIENT_OPTIONS)

    # ------------------------------------------------------------------ the instances

    async def _run(self, process: UserProcess) -> None:
        if self._packages:
            process.use_modules(PrivateModules(self._packages, self._shared))
        app = self._load()
        if not callable(app):
            raise InvalidRequest(f"app: expected {self._name} to give a WSGI or ASGI application, got {app!r}")
        self._server(process).run(app, self._loop)

    def _server(self, process: UserProcess) -> Server:
        if process not in self._servers:
            self._servers[process] = Server(process)
        return self._servers[process]

    # ------------------------------------------------------------------ the transport

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        thread = self._calling_thread()
        request.read()
        return self._send(request).response.get(thread)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        thread = self._calling_thread()
        await request.aread()
        return await self._send(request).response.aget(thread)

    def _calling_thread(self) -> CooperativeThread:
        if current.thread is None and threading.current_thread() is not self._test_thread:
            raise NotSimulated("a real thread cannot send requests to a simulated application: use @simulate")
        return current.thread or self._test.main

    def _send(self, request: httpx.Request) -> Exchange:
        host = request.url.host
        if host != HOST and host not in self._programs:
            raise InvalidRequest(
                f"unknown host {host!r}: expected a path, or a URL with one of the hosts {', '.join(self._programs)}"
            )
        if host != HOST:
            # All instances are one site, with one host name and one set of cookies.
            request.url = request.url.copy_with(host=HOST)
            if request.headers.get("host") == host:
                request.headers["host"] = HOST
            httpx.Cookies(self._cookies).set_cookie_header(request)
        # The server gets the complete body, with its length.
        headers = [(name, value) for name, value in request.headers.raw if name.lower() != b"transfer-encoding"]
        forwarded = httpx.Request(request.method, request.url, headers=headers, content=request.content)
        exchange = Exchange(self._simulation, next(self._test.local(_request_numbers)), forwarded)
        exchange.after_network_delay("request", partial(self._route, exchange, host))
        if (timeout := request.extensions.get("timeout", {}).get("read")) is not None:
            message = f"no response within {timeout:g} s".encode()
            self._simulation.world.call_later(round(timeout * 1e9), partial(exchange.deliver, 504, [], message))
        return exchange

    def _route(self, exchange: Exchange, host: str) -> None:
        programs = self._programs.values() if host == HOST else [self._programs[host]]
        running = [program.process for program in programs if program.process is not None]
        # If every instance is still starting, the request waits for one of them.
        candidates = [process for process in running if self._server(process).is_ready] or running
        if not candidates:
            exchange.note_arrival("no member" if host == HOST else host)
            exchange.respond(503, [], b"the application is not running")
            return
        process = self._simulation.world.rng.choice(candidates, "http", exchange.name, "member")
        assert process.member is not None
        exchange.note_arrival(process.member.name)
        message = f"the application on {process.member.name} stopped before it responded".encode()
        process.on_exit.append(partial(exchange.respond, 502, [], message))
        self._server(process).requests.put(exchange)


def _request_numbers() -> count[int]:
    return count(1)


def _check_shared(shared: object) -> list[str]:
    """Return the names of the modules *shared*."""
    modules: list[Any] = list(shared) if isinstance(shared, Iterable) else [shared]
    if not all(isinstance(module, ModuleType) for module in modules):
        raise InvalidRequest(f"shared: expected a list of imported modules, got {shared!r}")
    return [module.__name__ for module in modules]


def _check_app(app: object) -> tuple[str, Callable[[], object], frozenset[str]]:
    """Return the name of *app*, a function that loads it, and the packages of which each process needs its own copy."""
    if isinstance(app, partial) or isroutine(app):
        return getattr(app, "__name__", "app"), app, frozenset()
    match = APP_PATTERN.fullmatch(app) if isinstance(app, str) else None
    if match is None:
        raise InvalidRequest(
            "app: each member needs its own instance, so expected 'module:app', 'module:create_app()' or a function "
            f"that creates the application, got {app!r}"
        )
    module = match[1].partition(":")[0]
    try:
        packages = project_packages(module)
    except ModuleNotFoundError as error:
        raise InvalidRequest(f"app: {error}; is its directory on sys.path?") from None

    def load() -> object:
        found = pkgutil.resolve_name(match[1])
        return found() if match[2] else found

    return module, load, packages
