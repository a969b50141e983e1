"""Serve the Redis and HTTP ports of an embedded or shared node. ``open_embedded`` loads this module on demand."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from huton._runtime.backend.server_context import ServerContext
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.port_secrets import common_secret
from huton._runtime.node.transport.listener import bound_address
from huton._server.agent_ports import log_port_exposures, peer_port_exposure
from huton._server.client_ports import ListenAddresses, start_client_ports, warn_if_insecure
from huton.config import Config, DirectoryConfig, load_server_tls
from huton.errors import ConfigError


class EmbeddedPorts:
    """The client ports that *config* asks for. The constructor blocks while it reads the certificate.

    Raises:
        ConfigError: a port that other machines can reach lacks TLS or credentials, or the certificate is unusable.
    """

    def __init__(self, config: Config) -> None:
        tls = None
        needs_tls = any(getattr(config, port) is not None and port not in config.plain for port in ("http", "resp"))
        if config.tls is not None and needs_tls:
            if config.tls.files is None:
                raise ConfigError("tls: the http and resp ports need TLS settings from huton.config.load_tls")
            tls = load_server_tls(*config.tls.files[:2])
        self._config = config
        self._addresses = ListenAddresses(
            resp=config.resp,
            resp_advertise=config.resp_advertise,
            http=config.http,
            tls=tls,
            password=config.password,
            token=config.client_token,
            admin_token=config.admin_token,
            insecure=config.insecure,
            has_cluster_key=config.key_source is not None,
            http_hosts=config.http_hosts,
            plain=config.plain,
            common_secret=common_secret(config),
            broker=config.broker,
            at_most_once_pops=config.at_most_once_pops,
            has_credentials=config.credentials_file is not None,
        )

    @asynccontextmanager
    async def serve(self, node: LocalNode, context: ServerContext) -> AsyncIterator[None]:
        """Serve the ports during the block, and close them before the node stops.

        Raises:
            ConfigError: an address cannot be bound.
        """
        # The servers are tasks of the node. A nursery around the block would wrap the program's errors in a group.
        scope, started, stopped = trio.CancelScope(), trio.Event(), trio.Event()
        errors: list[ConfigError] = []

        async def run() -> None:
            try:
                with scope:
                    async with ProtectedNursery() as nursery:
                        try:
                            await self._start(nursery, node, context)
                        except ConfigError as error:
                            errors.append(error)
                        started.set()
            finally:
                stopped.set()

        node.start_soon(run)
        try:
            await started.wait()
            if errors:
                raise errors[0]
            yield
        finally:
            scope.cancel()
            if started.is_set():
                with trio.CancelScope(shield=True):
                    await stopped.wait()

    async def _start(self, nursery: ProtectedNursery, node: LocalNode, context: ServerContext) -> None:
        config = self._config
        exposures = await start_client_ports(nursery, context, node.env, self._addresses)
        if not isinstance(config, DirectoryConfig) or config.listens:
            exposures.append(peer_port_exposure(config, bound_address(config, context.admin.address)))
        log_port_exposures(exposures)
        warn_if_insecure(self._addresses, "http_hosts")
