"""Wait for the reason that ``huton status`` gives for a node that is not ready."""

from __future__ import annotations

from huton.config import Address
from tests.support.command import huton
from tests.support.waiting import wait_until


def wait_for_reason(address: Address, reason: str) -> None:
    """Repeat ``status --wait`` until it gives *reason*. It gives another if the agent is slow to report its status."""

    def error() -> str:
        result = huton("status", "--wait", "--timeout", "0.5", "--address", str(address))
        assert (result.returncode, result.stdout) == (3, b"")
        return result.stderr.decode()

    wait_until(lambda: error().startswith(f"Error: not ready after 0.5 s: {reason}"), error)
