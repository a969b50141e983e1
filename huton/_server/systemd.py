"""Notify the service manager of the node's state, with the protocol of systemd's ``Type=notify``."""

from __future__ import annotations

import os
from typing import Final

from huton._util.system.local_sockets import send_datagram
from huton._util.system.loggers import get_logger
from huton._util.text import escape_controls

log: Final = get_logger("huton.systemd")


async def notify(*lines: str) -> None:
    """Send *lines*, such as ``READY=1``, to the socket in ``NOTIFY_SOCKET``, if that variable is set.

    Wait if the socket's queue is full. Other errors are only logged, because the node works without the notification.
    """
    name = os.environ.get("NOTIFY_SOCKET", "")
    if not name:
        return
    # An abstract socket's name starts with a NUL byte, which an environment variable cannot contain.
    address = os.fsencode(name) if name.startswith("/") else b"\0" + os.fsencode(name[1:])
    try:
        if name[0] not in "/@":
            raise ValueError("expected an absolute path, or an abstract socket name that starts with @")
        await send_datagram(address, "\n".join(lines).encode())
    except (OSError, ValueError) as error:
        log.warning("cannot notify the service manager at NOTIFY_SOCKET=%s: %s", escape_controls(name), error)
