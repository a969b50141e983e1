"""Agents in child processes, with timeouts that no stall reaches.

The election timeout keeps its default, so that a failover stays quick. A stall can therefore change the leader.
"""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import attrs

from huton.cli import agent_process
from huton.cli.agent_process import AgentProcess, free_addresses, stop_on_exit
from huton.cli.client.http_client import HttpClient
from tests.support.waiting import DEADLINE_S

__all__ = ["Agent", "free_addresses", "make_agents", "stop_on_exit"]


@attrs.define
class Agent(AgentProcess):
    """An ``AgentProcess`` for tests.

    Attributes:
        request_timeout: in seconds. Lower it if the test expects a request to time out. None omits the option.
        token: what ``client`` sends, if the agent requires a secret.
    """

    request_timeout: float | None = DEADLINE_S
    token: str | None = None

    @property
    def client(self) -> HttpClient:
        return HttpClient(self.http, token=self.token, timeout=DEADLINE_S)

    def arguments(self) -> list[str]:
        option = () if self.request_timeout is None else ("--request-timeout", str(self.request_timeout))
        return [*super().arguments(), *option]

    def wait(self) -> int:
        assert self._process is not None, "never started"
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(DEADLINE_S)
        return super().wait()

    def wait_ready(self, timeout: float = DEADLINE_S) -> None:
        super().wait_ready(timeout)


def make_agents(names: Sequence[str], directory: Path, *, request_timeout: float | None = DEADLINE_S) -> list[Agent]:
    """Return the agents of one cluster, on free ports, without starting them."""
    return [
        Agent(
            each.name,
            each.peer,
            each.resp,
            each.http,
            each.seeds,
            each.expect,
            directory,
            request_timeout=request_timeout,
        )
        for each in agent_process.make_agents(names, directory)
    ]
