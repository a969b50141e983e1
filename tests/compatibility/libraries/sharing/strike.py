"""Kill the leader during a step, while the library is waiting for the reply to a command."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Any
from unittest import mock

import redis.asyncio
import redis.connection


@contextmanager
def leader_dies(after: int) -> Iterator[None]:
    """Kill the leader after redis-py, which all the libraries use, has made *after* sends within the block."""
    sent = count(1)

    def kill_leader() -> None:
        if next(sent) == after:
            os.kill(int(os.environ["LEADER"]), signal.SIGKILL)

    with ExitStack() as patches:
        for kind, wrap in ((redis.connection, _then), (redis.asyncio.connection, _then_async)):
            send = kind.AbstractConnection.send_packed_command
            patches.enter_context(
                mock.patch.object(kind.AbstractConnection, "send_packed_command", wrap(send, kill_leader))
            )
        yield


def _then(send: Callable[..., Any], kill_leader: Callable[[], None]) -> Callable[..., Any]:
    def send_and_kill(*arguments: Any, **named: Any) -> None:
        send(*arguments, **named)
        kill_leader()

    return send_and_kill


def _then_async(send: Callable[..., Any], kill_leader: Callable[[], None]) -> Callable[..., Any]:
    async def send_and_kill(*arguments: Any, **named: Any) -> None:
        await send(*arguments, **named)
        kill_leader()

    return send_and_kill
