"""These tests run servers too."""

from tests.server.conftest import long_server_timeouts

__all__ = ["long_server_timeouts"]
