"""Expand configured DNS names into all their addresses, for members and for clients."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from huton._runtime.eventloop.env import Clock, Network
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._util.address import Address

SEARCH_INTERVAL_NS: Final = 1_000_000_000
"""How often names are resolved while a node or a client is looking for members."""

IDLE_INTERVAL_NS: Final = 10_000_000_000
"""How often names are resolved otherwise."""


async def resolve_all(network: Network, addresses: Sequence[Address], own: Address | None = None) -> list[Address]:
    """Return *addresses* with each name replaced by its IP addresses. A name that has none stays in the list.

    *own* is the caller's address, if it is a member. Members usually listen on one address, so the results that differ
    in kind from *own* are omitted if the name has others: a name may list each machine with IPv4 and with IPv6.
    """
    found = {address: [address] for address in addresses}

    async def resolve(name: Address) -> None:
        results = [Address(host, name.port) for host in await network.resolve(name.host)]
        if own is not None:
            results = [each for each in results if (":" in each.host) == (":" in own.host)] or results
            if not own.is_loopback and not own.needs_lookup:
                # Many systems map their own host name to a loopback address.
                results = [own if each.is_loopback and each.port == own.port else each for each in results]
        found[name] = results or [name]

    async with ProtectedNursery() as nursery:
        for address in found:
            if address.needs_lookup:
                nursery.start_soon(resolve, address)
    return list(dict.fromkeys(each for results in found.values() for each in results))


async def follow_names(
    network: Network,
    clock: Clock,
    addresses: Sequence[Address],
    *,
    is_searching: Callable[[], bool],
    on_resolved: Callable[[tuple[str, ...]], None],
    own: Address | None = None,
) -> None:
    """Pass the result of ``resolve_all`` to *on_resolved*, and repeat that forever if *addresses* contains a name."""
    while True:
        on_resolved(tuple(map(str, await resolve_all(network, addresses, own))))
        if not any(address.needs_lookup for address in addresses):
            return
        for _ in range(IDLE_INTERVAL_NS // SEARCH_INTERVAL_NS):
            await clock.sleep_until(clock.now() + SEARCH_INTERVAL_NS)
            if is_searching():
                break
