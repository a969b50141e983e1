"""A client for several agents of one cluster, which moves to another agent when the current one fails."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from typing import Final

import attrs

from huton.cli.client.http_client import HttpClient, NodeClient, NotSent, Response, Unreachable
from huton.errors import HutonError, NoLeader, Overloaded

PROBE_TIMEOUT_S: Final = 2.0
"""How long an agent may take to say whether it is ready. An agent that is not ready says so after 0.5 s."""

NOT_EXECUTED: Final = (NotSent, NoLeader, Overloaded)
"""The errors that prove that a write was not applied. After any other error, sending it again could apply it twice."""

READ_FAILED: Final = (Unreachable, NoLeader, Overloaded)


@attrs.frozen
class FailoverClient(NodeClient):
    """A client that uses the first ready agent among *agents*, and keeps using that agent until a request fails.

    An agent is asked whether it is ready before it gets its first request. Otherwise a write could go to an agent that
    hangs or is cut off, and end with an unknown outcome although another agent works.

    The caller of ``watch`` must use ``agents_ready_first``, because only the caller knows where to resume.
    """

    agents: tuple[HttpClient, ...]
    # The agent that served the last request, if any. Copies of this client share the list.
    _current: list[HttpClient] = attrs.field(factory=list)

    @property
    def target(self) -> str:
        return ", ".join(agent.target for agent in self._current or self.agents)

    def agents_ready_first(self) -> list[HttpClient]:
        """Return all agents, beginning with the one that a request would go to."""
        first = list(itertools.islice(self._candidates([]), 1))
        return first + [agent for agent in self.agents if agent not in first]

    def backup(self, *, local: bool = False) -> Iterator[bytes]:
        def start(agent: HttpClient) -> Iterator[bytes]:
            # Two agents produce different backups, so only the start of a backup can fail over.
            chunks = agent.backup(local=local)
            return itertools.chain([next(chunks, b"")], chunks)

        yield from self._call(start, READ_FAILED)

    def _request_once(self, method: str, target: str, body: bytes | None) -> Response:
        return self._call(
            lambda agent: agent._request_once(method, target, body), READ_FAILED if method == "GET" else NOT_EXECUTED
        )

    def _call[T](self, request: Callable[[HttpClient], T], safe_errors: tuple[type[HutonError], ...]) -> T:
        """Call *request* with one agent after another, for as long as it raises one of *safe_errors*."""
        errors: list[HutonError] = []
        for agent in self._candidates(errors):
            try:
                result = request(attrs.evolve(agent, timeout=self.timeout))
            except safe_errors as error:
                errors.append(error if isinstance(error, Unreachable) else type(error)(f"{agent.target}: {error}"))
                self._current.clear()
            else:
                self._current[:] = [agent]
                return result
        # An agent that answered may recover, and ``retry_timeout`` applies to its type of error.
        kind = next((type(error) for error in errors if not isinstance(error, Unreachable)), Unreachable)
        raise kind(f"no agent could serve the request: {'; '.join(map(str, errors))}")

    def _candidates(self, errors: list[HutonError]) -> Iterator[HttpClient]:
        """Yield the current agent, then the ready ones, then the others that answer. Add the rest to *errors*."""
        current = list(self._current)
        yield from current
        not_ready = []
        for agent in self.agents:
            if agent in current:
                continue
            try:
                is_ready = attrs.evolve(agent, timeout=min(self.timeout, PROBE_TIMEOUT_S)).is_ready()
            except Unreachable as error:
                errors.append(error)
                continue
            if is_ready:
                yield agent
            else:
                not_ready.append(agent)
        yield from not_ready
