"""These tests connect clients to nodes too."""

from tests.runtime.rpc.conftest import long_handshake_timeouts

__all__ = ["long_handshake_timeouts"]
