"""Remember the addresses at which another cluster was met while looking for members."""

from __future__ import annotations

from typing import Final

EXPIRY_NS: Final = 10_000_000_000
"""How long an address is remembered. Members try each configured address about once per second."""

ADDRESSES_MAX: Final = 64
"""Further addresses are ignored."""


class OtherClusters:
    """The nodes of other clusters that this node's seeds list, or whose seeds list this node."""

    def __init__(self) -> None:
        self._met_at: dict[str, int] = {}

    def record(self, now: int, address: str) -> None:
        """Record that the node at *address* belongs to another cluster."""
        self._met_at = {each: self._met_at[each] for each in self.addresses(now)}
        if address in self._met_at or len(self._met_at) < ADDRESSES_MAX:
            self._met_at[address] = now

    def addresses(self, now: int) -> tuple[str, ...]:
        """Return the addresses that were recorded recently, sorted."""
        return tuple(sorted(address for address, at in self._met_at.items() if now - at < EXPIRY_NS))
