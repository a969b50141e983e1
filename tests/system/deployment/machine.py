"""Run ``huton`` on an emulated host that has its own loopback address and name resolution.

    python -m tests.system.deployment.machine 127.3.4.1 hosts.json agent ...

The first argument replaces the addresses 0.0.0.0 and 127.0.0.1. Every lookup rereads *hosts.json*, and a name that is
not listed yet fails to resolve, as in DNS. Only loopback addresses resolve.
"""

from __future__ import annotations

import json
import socket
import sys
from pathlib import Path
from typing import Any

LOCAL_HOSTS = ("0.0.0.0", "127.0.0.1")


def emulate_host(address: str, hosts: Path) -> None:
    """Patch this process to resolve names as if it ran on the host at *address*."""
    look_up = socket.getaddrinfo

    def look_up_here(host: Any, *rest: Any, **more: Any) -> Any:
        name = host.decode() if isinstance(host, bytes) else host
        if name in LOCAL_HOSTS:
            return look_up(address, *rest, **more)
        known = json.loads(hosts.read_text()).get(name, name)
        addresses = known if isinstance(known, list) else [known]
        if not all(str(each).startswith("127.") for each in addresses):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [result for each in addresses for result in look_up(each, *rest, **more)]

    socket.getaddrinfo = look_up_here


if __name__ == "__main__":
    from huton.cli import main

    emulate_host(sys.argv[1], Path(sys.argv[2]))
    main(sys.argv[3:], prog_name="huton")
