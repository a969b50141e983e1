"""Load a node's cluster keys, and follow their file while the node runs."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._util.security.keys import CLUSTER_KEY, Keys, load_keys
from huton._util.security.secret_files import warn_if_readable_by_others
from huton._util.system.loggers import get_logger
from huton.config import Config
from huton.errors import ConfigError

log: Final = get_logger("huton.node")

POLL_INTERVAL_NS: int = 1_000_000_000
"""How often the file is read. A change is loaded once two reads agree, so that a partly written file is not loaded."""


def load_cluster_keys(config: Config) -> ClusterKeys | None:
    """Issue the node's certificate, if it has a cluster key. Blocks, and raises ``ConfigError`` for an unusable key."""
    names = [name for name in (config.name, config.member_san) if name]
    return None if config.key_source is None else ClusterKeys(config.key_source, names)


class ClusterKeys:
    """The TLS contexts that the member with the DNS *names* gets from the keys in *source*. The constructor blocks.

    Attributes:
        tls: the contexts of the peer port.

    Raises:
        ConfigError: the file is unreadable or invalid.
    """

    def __init__(self, source: Keys | Path, names: Sequence[str]) -> None:
        from huton._util.security.key_certificates import authorities_of, member_tls

        self._source = source
        self._names = names
        self._keys = load_keys(CLUSTER_KEY, source)
        self._authorities = authorities_of(self._keys)
        self._server_contexts: list[tuple[ssl.SSLContext, Sequence[str]]] = []
        self.tls: Final = member_tls(self._keys, names)
        if isinstance(source, Path):
            warn_if_readable_by_others("cluster_key_file", source)

    def make_server_context(self, hosts: Sequence[str]) -> ssl.SSLContext:
        """Return a context for the Redis and HTTP ports, with a certificate for this member and for *hosts*."""
        context, names = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), (*self._names, *hosts)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        self._authorities[0].certify_member(context, names)
        self._server_contexts.append((context, names))
        return context

    async def reload_on_change(self, env: Env, disconnect_all: Callable[[], None]) -> None:
        """Poll the file, if there is one, until cancelled. While it is unreadable or invalid, keep the current keys.

        *disconnect_all* is called after a key was removed, because its holders would otherwise stay connected.
        """
        self._log_keys()
        handled: str = self._keys
        previous = handled
        while isinstance(self._source, Path):
            await sleep_aligned(env.clock, POLL_INTERVAL_NS)
            content = await env.offload.run_sync(self._read)
            if content == previous != handled:
                try:
                    await self._replace(env, content, disconnect_all)
                except ConfigError as error:
                    log.warning("cannot reload the cluster keys, keeping the old ones: %s", error)
                    if isinstance(content, Keys):
                        continue  # The keys are valid, so the cause may pass, such as a lack of file descriptors.
                handled = content
            previous = content

    def _read(self) -> Keys | str:
        """Return the keys in the file, or the reason why they are unusable."""
        try:
            return load_keys(CLUSTER_KEY, self._source)
        except ConfigError as error:
            return str(error)

    async def _replace(self, env: Env, content: Keys | str, disconnect_all: Callable[[], None]) -> None:
        from huton._util.security.key_certificates import authorities_of, member_tls

        if not isinstance(content, Keys):
            raise ConfigError(content)
        tls = await env.offload.run_sync(partial(member_tls, content, self._names))
        authorities = authorities_of(content)
        for context, names in self._server_contexts:
            authorities[0].certify_member(context, names)
        self.tls.accept, self.tls.dial = tls.accept, tls.dial
        if {each.id for each in self._authorities} - {each.id for each in authorities}:
            disconnect_all()
        self._keys, self._authorities = content, authorities
        self._log_keys()

    def _log_keys(self) -> None:
        ids = [authority.id for authority in self._authorities]
        log.info("cluster keys: signing with %s, trusting %s", ids[0], ", ".join(ids))
