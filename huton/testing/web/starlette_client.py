"""Run the application behind a ``TestClient`` of Starlette or FastAPI in the simulation of ``huton_tasks``.

Such a client starts a thread, usually in a fixture that knows nothing of huton. The rest of that fixture stays real.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partialmethod
from typing import Any
from unittest import mock


class StarletteClients:
    """Patches ``TestClient`` until *cleanup* is closed. *activate* lets the test's thread enter the simulation."""

    def __init__(self, activate: Callable[[], AbstractContextManager[None]], cleanup: ExitStack) -> None:
        self._activate = activate
        self._cleanup = cleanup
        self._test_thread = threading.current_thread()
        self._started: list[object] = []
        self._is_patched = False

    def patch(self) -> None:
        """Patch the class, if it has been imported."""
        if self._is_patched or (module := sys.modules.get("starlette.testclient")) is None:
            return
        self._is_patched = True

        def call(client: Any, name: str, real: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            if name == "__enter__":
                self._started.append(client)
            if name == "__exit__" and client not in self._started:
                return real(client, *args, **kwargs)
            if client.portal is not None and client not in self._started:
                # The client is older than the simulation. Without a portal, it starts a thread for each request.
                self._cleanup.enter_context(mock.patch.object(client, "portal", None))
            with self._activate() if threading.current_thread() is self._test_thread else nullcontext():
                return real(client, *args, **kwargs)

        for name in ("__enter__", "__exit__", "send"):
            method = partialmethod(call, name, getattr(module.TestClient, name))
            self._cleanup.enter_context(mock.patch.object(module.TestClient, name, method))
