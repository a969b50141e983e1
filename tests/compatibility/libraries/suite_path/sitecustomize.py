"""Let a library's test suite, and every Python process that it starts, connect only to the agent.

Redis' default address leads to the agent too, because RQ's tests have no option for another one. Any other attempt
fails before it reaches the network, and is recorded in the file that ``REFUSED_LOG`` names.
"""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path
from typing import Any, Final, NoReturn

PORT: Final = int(os.environ["REDIS_PORT"])
AGENT: Final = ("127.0.0.1", PORT)
REFUSED_LOG: Final = Path(os.environ["REFUSED_LOG"])

_getaddrinfo: Final = socket.getaddrinfo


def _refuse(address: object) -> NoReturn:
    with REFUSED_LOG.open("a") as log:
        print(os.environ.get("PYTEST_CURRENT_TEST", "the suite"), "tried to reach", address, file=log)
    raise ConnectionRefusedError(f"these tests may connect only to the agent, not to {address}")


def _resolve(host: str, port: int | str, *arguments: Any, **options: Any) -> Any:
    if host not in ("localhost", "127.0.0.1") or str(port) not in ("6379", str(PORT)):
        _refuse((host, port))
    return _getaddrinfo(*AGENT, *arguments, **options)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("socket.connect", "socket.sendto") and arguments[1] != AGENT:
        _refuse(arguments[1])


socket.getaddrinfo = _resolve
sys.addaudithook(_audit)
