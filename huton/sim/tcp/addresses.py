"""The addresses at which simulated members serve clients."""

from __future__ import annotations


def redis_address(member: str) -> str:
    """Return the address at which *member* serves Redis clients."""
    return f"{member}:6379"


def rpc_address(member: str) -> str:
    """Return the address at which *member* serves remote clients."""
    return f"{member}:6380"
