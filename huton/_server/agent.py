"""The ``huton agent`` process: one node with its Redis and HTTP servers.

The agent runs until SIGINT or SIGTERM. A stopped node remains a cluster member and resumes from its stored state when
it is restarted. An agent that hangs exits with code 1: see ``huton._server.shared.watchdog``.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from typing import Final

import attrs
import trio

from huton._api.node import Node, make_server_context, serve_shared_directory
from huton._api.open import open_node
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.system import system_env
from huton._runtime.node.transport.listener import bound_address, check_ports
from huton._runtime.shared.directory import SharedDirectory
from huton._server.agent_ports import log_port_exposures, peer_port_exposure
from huton._server.client_ports import ListenAddresses, start_client_ports, warn_if_insecure
from huton._server.process_tuning import tune_interpreter
from huton._server.shared.watchdog import Heartbeat
from huton._server.systemd import notify
from huton._util.system.loggers import get_logger
from huton._util.system.processes import raise_open_files_limit
from huton._util.system.signals import HANGUP_SIGNALS, STOP_SIGNALS
from huton.config import Config, restores_on_start
from huton.errors import HutonError, SafetyViolation

__all__ = ["ListenAddresses", "run_agent"]

log = get_logger("huton.agent")

OPEN_FILES_MIN: Final = 10_240
"""The open file limit that a node with many clients needs. Shells often default to 1,024."""

SIGNAL_DEBOUNCE_S: Final = 0.5
"""Stop signals that arrive within this interval count as one signal.

A service manager may send the same signal to both the process and its process group.
"""


def run_agent(config: Config, listen_addresses: ListenAddresses) -> None:
    """Run one node and its servers until a signal stops the process. Return after a clean shutdown.

    Raises:
        ConfigError: the configuration is invalid.
        StorageError: the data directory cannot be used as configured.
        RemoteError: the cluster rejects the node.
        OSError: an address cannot be bound, or the disk failed.
        SafetyViolation: a safety guarantee was violated. The error keeps its full traceback.
    """
    tune_interpreter()
    raise_open_files_limit(OPEN_FILES_MIN)
    try:
        trio.run(_run_until_stopped, config, listen_addresses)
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


async def _run_until_stopped(config: Config, listen_addresses: ListenAddresses) -> None:
    env = system_env(config, may_block=True)
    async with ProtectedNursery() as nursery:
        nursery.start_soon(Heartbeat().run, config.data_dir)
        reloads: list[Callable[[], None]] = []
        running = trio.CancelScope()
        await nursery.start(_handle_signals, running, reloads)
        with running:
            await _serve(config, listen_addresses, env, reloads)
        nursery.cancel_scope.cancel()
    log.info("%s stopped", "the agent" if config.autopilot else config.name)


async def _handle_signals(
    running: trio.CancelScope,
    reloads: list[Callable[[], None]],
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Cancel *running* on the first SIGINT or SIGTERM, and exit immediately on a second one.

    A second signal within ``SIGNAL_DEBOUNCE_S`` is ignored. SIGHUP calls *reloads*, but stops the agent if the
    agent's terminal was closed.
    """
    stop_started_at = 0.0
    in_terminal = os.isatty(0)
    with trio.open_signal_receiver(*STOP_SIGNALS, *HANGUP_SIGNALS) as signals:
        task_status.started()
        async for number in signals:
            name = signal.Signals(number).name
            if number in HANGUP_SIGNALS and in_terminal == os.isatty(0):
                if not reloads:
                    log.info("SIGHUP: no certificates to reload")
                for reload in reloads:
                    reload()
            elif not running.cancel_called:
                stop_started_at = trio.current_time()
                log.info("%s: stopping; send a second signal to exit immediately", name)
                running.cancel()
            elif trio.current_time() - stop_started_at > SIGNAL_DEBOUNCE_S:
                log.warning("received %s again: exiting immediately", name)
                os._exit(128 + number)


async def _serve(
    config: Config, listen_addresses: ListenAddresses, env: Env, reloads: list[Callable[[], None]]
) -> None:
    directory = SharedDirectory(config.data_dir)
    directory.claim_for_agent(shared=config.shared)
    if restores_on_start(config):
        await check_ports(env, {"resp": listen_addresses.resp, "http": listen_addresses.http})
    async with open_node(attrs.evolve(config, shared=False), env=env) as node, ProtectedNursery() as nursery:
        context = make_server_context(node)
        if context.certificates is not None:
            context.certificates.only_renewals = False
            reloads.append(context.certificates.request_reload)
        if config.shared:
            nursery.start_soon(serve_shared_directory, node, directory)
        log.info("%s has peer address %s and data directory %s", node.name, node.address, config.data_dir)
        exposures = await start_client_ports(nursery, context, env, listen_addresses)
        log_port_exposures([peer_port_exposure(config, bound_address(config, node.address)), *exposures])
        warn_if_insecure(listen_addresses, "--http-host")
        await _report_ready(node)
        await trio.sleep_forever()


async def _report_ready(node: Node) -> None:
    """Wait until the node is ready, then log that and notify the service manager."""
    await node.wait_ready()
    status = node.status()
    summary = f"ready: member of a cluster of {len(status.members)}"
    log.info("%s with id %s, leader is %s", summary, status.cluster_id, status.leader)
    await notify("READY=1", f"STATUS={summary}")
