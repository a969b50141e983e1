"""The ``huton agent`` process: one node with its Redis and HTTP servers.

The agent runs until SIGINT or SIGTERM. A stopped node remains a cluster member and resumes from its stored state when
it is restarted.
"""

from __future__ import annotations

import gc
import logging
import os
import resource
import signal
import ssl
import sys
from functools import partial
from typing import Final

import attrs
import trio

from huton.api.node import Node, make_server_context, serve_shared_directory
from huton.api.open import open_node
from huton.config import Address, Config
from huton.errors import ConfigError, HutonError, SafetyViolation
from huton.eventloop.env import Env
from huton.node.system import system_env
from huton.rpc.shared_directory import SharedDirectory
from huton.server.agent_ports import PortExposure, log_port_exposures, peer_port_exposure
from huton.server.http.server import serve_http
from huton.server.redis.server import serve_resp
from huton.server.systemd import notify
from huton.server.tls_reload import CertificateFiles, CertificateReloader

__all__ = ["ListenAddresses", "run_agent"]

log = logging.getLogger("huton.agent")

GC_THRESHOLDS: Final = (50_000, 50, 100)
"""The garbage collector's thresholds, as passed to ``gc.set_threshold``.

The first is the number of allocations between two collections of the youngest generation. The others set how often the
older generations are collected, relative to the generation before.
"""

GIL_SWITCH_INTERVAL_S: Final = 0.0005
"""How long the thread that writes checkpoints may hold the GIL, which stalls the event loop.

Python's default of 5 ms causes noticeable delays.
"""

OPEN_FILES_MIN: Final = 10_240
"""The open file limit that a node with many clients needs. Shells often default to 1,024."""

SIGNAL_DEBOUNCE_S: Final = 0.5
"""Stop signals that arrive within this interval count as one signal.

A service manager may send the same signal to both the process and its process group.
"""


@attrs.frozen
class ListenAddresses:
    """The addresses and security settings of an agent's client ports. An address of None disables that server.

    Attributes:
        tls: the TLS context for client connections, if any.
        plain: the servers that do not use TLS, for example behind a proxy: "http", "resp".
        password: the password that Redis clients must send with AUTH, if any.
        token: the bearer token that HTTP clients must send, if any.
        admin_token: the bearer token for membership and leadership changes; see ``serve_http``.
        has_credentials: whether the node has named credentials, which secure both ports.
        http_hosts: additional host names that HTTP clients may use for the node; see ``serve_http``.
        insecure: allow non-loopback addresses without TLS or authentication.

    Raises:
        ConfigError: a non-loopback address lacks TLS or authentication.
    """

    resp: Address | None
    http: Address | None
    tls: ssl.SSLContext | None = None
    password: str | None = None
    token: str | None = None
    admin_token: str | None = None
    insecure: bool = False
    http_hosts: tuple[str, ...] = ()
    plain: tuple[str, ...] = ()
    has_credentials: bool = False

    def tls_for(self, option: str) -> ssl.SSLContext | None:
        """Return the TLS context of the "http" or "resp" server, or None if that server uses plaintext."""
        return None if option in self.plain else self.tls

    @property
    def allows_dns_rebinding(self) -> bool:
        """Whether a web page could reach the HTTP port through DNS rebinding; see ``huton.server.http.auth``."""
        unlocked = self.tls_for("http") is None and self.token is None and not self.http_hosts
        return self.http is not None and not self.http.is_loopback and unlocked and not self.has_credentials

    def __attrs_post_init__(self) -> None:
        for option in self.plain:
            if option not in ("http", "resp"):
                raise ConfigError(f"plain: expected http or resp, got {option!r}")
        if self.insecure:
            return
        listeners = (("resp", self.resp, "password", self.password), ("http", self.http, "token", self.token))
        for option, address, secret, secret_value in listeners:
            if address is None or address.is_loopback:
                continue
            tls = self.tls_for(option)
            missing = " and ".join(
                name
                for name, value in (("tls", tls), (f"a {secret}", secret_value or self.has_credentials))
                if not value
            )
            if missing:
                raise ConfigError(
                    f"{option}: {address} is reachable from other machines, which could read and change all data: "
                    f"configure {missing}, or set insecure if the network is trusted"
                )


def run_agent(config: Config, listen_addresses: ListenAddresses, certificates: CertificateFiles | None = None) -> None:
    """Run one node and its servers until a signal stops the process. Return after a clean shutdown.

    Args:
        certificates: the files behind the peer and client TLS contexts. They are reloaded on change and on SIGHUP.

    Raises:
        ConfigError: the configuration is invalid.
        StorageError: the data directory cannot be used as configured.
        RemoteError: the cluster rejects the node.
        OSError: an address cannot be bound, or the disk failed.
        SafetyViolation: a safety guarantee was violated. The error keeps its full traceback.
    """
    # The log and the changes not yet in a checkpoint keep many objects alive, and the agent creates few reference
    # cycles. With Python's default thresholds, garbage collection takes 10 % of the time.
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft_limit != resource.RLIM_INFINITY and soft_limit < OPEN_FILES_MIN:
        new_limit = OPEN_FILES_MIN if hard_limit == resource.RLIM_INFINITY else min(OPEN_FILES_MIN, hard_limit)
        resource.setrlimit(resource.RLIMIT_NOFILE, (new_limit, hard_limit))
    try:
        trio.run(_run_until_stopped, config, listen_addresses, certificates)
    except BaseExceptionGroup as group:
        error = _single_expected_error(group)
        if error is None:
            raise
        raise error from group


def _single_expected_error(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    """Return the error in *group* if there is only one and it has an expected type, such as ``ConfigError``.

    Otherwise return None, and the caller must report the whole group.
    """
    # A stopped node raises ClosedResourceError in its callers. That error is a consequence, not the cause.
    _, causes = group.split(trio.ClosedResourceError)
    first: BaseException | None = causes
    while isinstance(first, BaseExceptionGroup) and len(first.exceptions) == 1:
        first = first.exceptions[0]
    # Safety violations and unexpected errors are reported with their full traceback.
    return first if isinstance(first, HutonError | OSError) and not isinstance(first, SafetyViolation) else None


async def _run_until_stopped(
    config: Config, listen_addresses: ListenAddresses, certificates: CertificateFiles | None
) -> None:
    env = system_env(config, may_block=True)
    async with trio.open_nursery() as nursery:
        reloader = None
        if certificates is not None and config.tls is not None and listen_addresses.tls is not None:
            reloader = CertificateReloader(env, certificates, config.tls, listen_addresses.tls)
            nursery.start_soon(reloader.run)
        running = trio.CancelScope()
        await nursery.start(_handle_signals, running, reloader)
        with running:
            await _serve(config, listen_addresses, env)
        nursery.cancel_scope.cancel()
    log.info("%s stopped", config.name)


async def _handle_signals(
    running: trio.CancelScope,
    reloader: CertificateReloader | None,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Cancel *running* on the first SIGINT or SIGTERM, and exit immediately on a second one.

    A second signal within ``SIGNAL_DEBOUNCE_S`` is ignored. SIGHUP reloads the certificates, but stops the agent if the
    agent's terminal was closed.
    """
    stop_started_at = 0.0
    in_terminal = os.isatty(0)
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        task_status.started()
        async for number in signals:
            name = signal.Signals(number).name
            if number == signal.SIGHUP and in_terminal == os.isatty(0):
                if reloader is None:
                    log.info("SIGHUP: no certificates to reload")
                else:
                    reloader.request_reload()
            elif not running.cancel_called:
                stop_started_at = trio.current_time()
                log.info("%s: stopping; send a second signal to exit immediately", name)
                running.cancel()
            elif trio.current_time() - stop_started_at > SIGNAL_DEBOUNCE_S:
                log.warning("received %s again: exiting immediately", name)
                os._exit(128 + number)


async def _serve(config: Config, listen_addresses: ListenAddresses, env: Env) -> None:
    directory = SharedDirectory(config.data_dir)
    directory.claim_for_agent(shared=config.shared)
    async with open_node(attrs.evolve(config, shared=False), env=env) as node, trio.open_nursery() as nursery:
        if config.shared:
            nursery.start_soon(serve_shared_directory, node, directory)
        log.info("%s has peer address %s and data directory %s", node.name, node.address, config.data_dir)
        context = make_server_context(node)
        http = partial(
            serve_http,
            tls=listen_addresses.tls_for("http"),
            token=listen_addresses.token,
            admin_token=listen_addresses.admin_token,
            hosts=listen_addresses.http_hosts,
        )
        exposures = [peer_port_exposure(config, config.bind if config.bind.port else node.address)]
        resp = partial(serve_resp, tls=listen_addresses.tls_for("resp"), password=listen_addresses.password)
        for option, serve, address, key, secret in (
            ("resp", resp, listen_addresses.resp, "password", listen_addresses.password),
            ("http", http, listen_addresses.http, "token", listen_addresses.token),
        ):
            if address is not None:
                try:
                    bound = await nursery.start(serve, context, env, address)
                except OSError as error:
                    raise ConfigError(f"{option}: cannot listen on {address}: {error}") from error
                exposures.append(
                    PortExposure(
                        f"{option.upper()} clients are served at {bound}",
                        bound,
                        credentials=_describe_credentials(key, secret, named=listen_addresses.has_credentials),
                        securing_options=f"--{key}-file",
                    )
                )
        log_port_exposures(exposures)
        if listen_addresses.allows_dns_rebinding:
            log.warning(
                "insecure: a web page opened on any machine that can reach %s may access the data (DNS "
                "rebinding); list this node's host names with --http-host",
                listen_addresses.http,
            )
        if config.insecure:
            log.warning("insecure: any client that can reach this node's ports may be able to read and change all data")
        await _report_ready(node)
        await trio.sleep_forever()


def _describe_credentials(kind: str, secret: str | None, *, named: bool) -> tuple[str, ...]:
    """Describe what a client port accepts: its *secret* of this *kind*, named credentials, or both."""
    if secret is None:
        return ("a named credential",) if named else ()
    return (f"the {kind} or a named credential" if named else f"the {kind}",)


async def _report_ready(node: Node) -> None:
    """Wait until the node is ready, then log that and notify the service manager."""
    await node.wait_ready()
    status = node.status()
    log.info(
        "ready: 1 of %d members in cluster %s, leader is %s", len(status.members), status.cluster_id, status.leader
    )
    await notify("READY=1", f"STATUS=ready: 1 of {len(status.members)} members")
