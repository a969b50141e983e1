"""Listen on the peer port, where a node accepts connections from other nodes."""

from __future__ import annotations

from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import count
from typing import Final

import attrs
import trio

from huton._runtime.eventloop.env import Env, Network, TlsListener
from huton._runtime.eventloop.ticker import sleep_aligned
from huton._runtime.node.transport.names import SEARCH_INTERVAL_NS, resolve_all
from huton._util.address import Address, is_address, parse_address
from huton._util.system.loggers import get_logger
from huton._util.system.tcp import gethostname, is_missing_address
from huton.config import ANY_HOST, NO_ADDRESS, Config, DirectoryConfig, Tls
from huton.errors import AddressUnavailable, ConfigError

log = get_logger("huton.node")

LOG_EVERY_ATTEMPTS: Final = 10
"""A node that cannot choose its address logs that after every this many attempts."""

ADDRESS_CHECK_INTERVAL_NS: int = 5_000_000_000
"""How often a node checks that the machine still has the address that the node chose."""

Listeners = list[trio.abc.Listener[trio.abc.Stream]]


async def listen(config: Config, env: Env, last_address: str = "") -> tuple[Listeners, Address]:
    """Listen for other members, and return the listeners with the address to advertise.

    A node that chooses its own address waits until it has found one.

    Args:
        last_address: the address that the node advertised before its restart, if any.

    Raises:
        ConfigError: the address cannot be bound, or there is none to advertise.
    """
    network, bind = env.network, config.bind
    if isinstance(config, DirectoryConfig) and not config.listens:
        return [], NO_ADDRESS
    if _chooses_bind(config):
        *preferred, bind = await _wait_for_own_addresses(config, env, last_address)
        for address in preferred:
            with suppress(OSError):  # Another member on this machine has that address.
                return await network.listen(address.host, address.port), address
    host = bind.host
    if config.advertise is None and host in (ANY_HOST, "::"):
        if not (config.autopilot and config.peers):
            raise ConfigError(f"advertise: peers cannot connect to {bind}; set it to an address that they can reach")
        own = await _wait_for_own_addresses(config, env, last_address)
        host = min(own, key=lambda each: (":" in each.host) != (":" in bind.host)).host
    try:
        listeners = await network.listen(bind.host, bind.port)
    except OSError as error:
        raise listen_error("bind", bind, error) from error
    return listeners, config.advertise or Address(host, network.bound_port(listeners[0]))


def listen_error(setting: str, address: Address, error: OSError) -> ConfigError:
    """Return the exception for an *error* while listening on *address*."""
    kind = AddressUnavailable if is_missing_address(error) else ConfigError
    return kind(f"{setting}: cannot listen on {address}: {error}")


async def check_ports(env: Env, addresses: dict[str, Address | None]) -> None:
    """Raise ``ConfigError`` unless the *addresses*, by setting, can all be bound now."""
    async with AsyncExitStack() as stack:
        for setting, address in addresses.items():
            try:
                for listener in [] if address is None else await env.network.listen(address.host, address.port):
                    stack.push_async_callback(trio.aclose_forcefully, listener)
            except OSError as error:
                raise listen_error(setting, address or NO_ADDRESS, error) from error


async def watch_address(config: Config, env: Env, advertised: Address) -> None:
    """Check until cancelled that this machine still has the address that the node chose. Return if it chose none.

    A machine without any address is only offline, and may get the same address back.

    Raises:
        AddressUnavailable: the machine has another address instead.
    """
    if config.advertise is not None or not (_chooses_bind(config) or config.bind.host in (ANY_HOST, "::")):
        return
    was_lost = False
    while True:
        await sleep_aligned(env.clock, ADDRESS_CHECK_INTERVAL_NS)
        is_lost = not _is_local(env.network, advertised)
        if is_lost and was_lost and (found := await _own_addresses(config, env.network, "")):
            change = f"this machine's address has changed from {advertised.host} to {found[0].host}"
            log.error("stopping, because %s", change)  # A program's later calls raise only ``Closed``.
            raise AddressUnavailable(f"{change}: start the node again")
        was_lost = is_lost


def bound_address(config: Config, advertised: Address) -> Address:
    """Return the address on which a node listens, given the address that ``listen`` returned."""
    return advertised if _chooses_bind(config) or not config.bind.port else config.bind


def _chooses_bind(config: Config) -> bool:
    return isinstance(config, DirectoryConfig) and config.chooses_address and config.advertise is None


def _is_local(network: Network, address: Address) -> bool:
    return address.is_loopback or (not address.needs_lookup and network.source_host(address.host) == address.host)


async def _wait_for_own_addresses(config: Config, env: Env, last_address: str) -> list[Address]:
    attempts = count()
    while not (found := await _own_addresses(config, env.network, last_address)):
        if next(attempts) % LOG_EVERY_ATTEMPTS == 0:
            log.warning(
                "still waiting for a reachable IP address of %s, from which this node derives its own address: check "
                "the name, or set bind",
                ", ".join(map(str, config.peers)),
            )
        await env.clock.sleep_until(env.clock.now() + SEARCH_INTERVAL_NS)
    return found


async def _own_addresses(config: Config, network: Network, last_address: str) -> list[Address]:
    """Return the addresses of this machine at which the nodes at ``peers`` can probably reach it, the best first."""
    is_local = partial(_is_local, network)
    port = config.peers[0].port
    peers = await resolve_all(network, config.peers)
    if not all(peer.is_loopback for peer in peers):
        peers = [peer for peer in peers if not peer.is_loopback]
    found = list(filter(is_local, peers))
    if not found:  # The names may list this machine only later.
        sources = [network.source_host(peer.host) for peer in peers if not peer.needs_lookup]
        found = [Address(host, port) for host in sources if host is not None]
    if not found and is_address(last_address) and (last := parse_address(last_address)).port and is_local(last):
        found = [last]
    if not found:
        named = [Address(host, port) for host in await network.resolve(gethostname())]
        found = [address for address in named if is_local(address) and not address.is_loopback]
    return sorted(found, key=lambda address: (str(address) != last_address, ":" in address.host))


def keep_open(listeners: Listeners) -> Listeners:
    """Wrap *listeners*, so that they stay open when the task that serves them ends."""
    return [_BorrowedListener(listener) for listener in listeners]


@attrs.frozen
class _BorrowedListener(trio.abc.Listener[trio.abc.Stream]):
    listener: trio.abc.Listener[trio.abc.Stream]

    async def accept(self) -> trio.abc.Stream:
        return await self.listener.accept()

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


def wrap_tls(tls: Tls | None, listeners: Listeners) -> Listeners:
    """Wrap *listeners* in TLS, unless *tls* is None."""
    return listeners if tls is None else [TlsListener(listener, lambda: tls.accept) for listener in listeners]
