"""Decide when the process of a shared node hands over and when it exits. This module does no I/O.

``huton._server.shared.process`` reports each event to a ``Lifecycle``, and executes the actions that it returns.

    OPENING ─► SERVING ─► HANDING_OVER    a failed handover returns to OPENING
       └──────────┴─────► STOPPING
"""

from __future__ import annotations

from collections.abc import Hashable
from enum import Enum, auto
from math import inf
from typing import Final, Generic, TypeVar

import attrs

from huton._runtime.shared.deployments import DataVersionHold, Deployment, DeploymentChoice
from huton._util.version import DATA_VERSION

IDLE_TIMEOUT_S: Final = 5.0
"""How long the process keeps running without a connected client."""

ASK_INTERVAL_S: Final = 15.0
"""How long the owner waits for a successor before it asks the programs again."""

C = TypeVar("C", bound=Hashable)
P = TypeVar("P", bound=Hashable)


class Phase(Enum):
    """What the process is doing with its node."""

    OPENING = auto()
    SERVING = auto()
    HANDING_OVER = auto()
    STOPPING = auto()


class Departure(Enum):
    """What happens to the last writes of a program that has closed the directory."""

    EXIT = auto()
    """The process writes its final backup and exits. The program waits for that."""
    FLUSH = auto()
    """The node continues with restore on start. The program asks it for a backup, and waits for that."""
    CONTINUE = auto()
    """The node continues, and its disk is meant to last."""


@attrs.frozen
class AskForSuccessor:
    """Ask the programs that have *deployment* to start a successor."""

    deployment: Deployment


@attrs.frozen
class Tell:
    """Log *warning*, which reaches all programs."""

    warning: str


@attrs.frozen
class Exit:
    """Close the node, and exit."""


@attrs.frozen
class HandOver:
    """Close the node, and let the successor open it.

    Attributes:
        needs_final_backup: whether the successor will not continue this node's backups.
        warning: what the programs must learn, or "".
    """

    needs_final_backup: bool
    warning: str


class Lifecycle(Generic[C, P]):
    """The decisions of a process that has the deployment *running*. Times are in seconds.

    Args:
        is_first: whether the process has no predecessor, whose clients would need time to show their versions.

    Attributes:
        clients: each connection for calls, with its ``ClientHello.data_version`` if it has sent one.
        programs: each connection that has offered a deployment, in the order of arrival.
        is_terminating: whether the process has received SIGTERM. It then exits as soon as it has no client.
    """

    def __init__(self, running: Deployment, *, is_first: bool) -> None:
        self.running: Final = running
        self.phase = Phase.OPENING
        self.clients: Final[dict[C, int | None]] = {}
        self.programs: Final[dict[P, Deployment]] = {}
        self.is_terminating = False
        self._choice = DeploymentChoice(running)
        self._hold = DataVersionHold(is_held=not is_first)
        self._wanted: Deployment | None = None
        self._asked_at = -inf
        self._idle_since: float | None = None
        self._told = ""

    def attach(self, client: C, data_version: int | None = None) -> None:
        """Record a new client, or the version of a known one."""
        self.clients[client] = data_version

    def leave(self, now: float, client: C) -> None:
        """Record the end of a client's connection."""
        del self.clients[client]
        self._idle_since = now

    def opened(self) -> None:
        """Record that the node is open."""
        if self.phase is Phase.OPENING:
            self.phase = Phase.SERVING

    def failed(self) -> None:
        """Record that the node has stopped with an error, or did not open."""
        self.phase = Phase.STOPPING

    def holds_data_version(self, now: float, *, has_foreign_standby: bool) -> bool:
        """Return whether an older program, or a standby that another program has started, may need the data."""
        versions = [version for version in self.clients.values() if version is not None]
        has_older = min(versions, default=DATA_VERSION) < DATA_VERSION or has_foreign_standby
        self._hold.update(now, has_older=has_older, has_current=bool(versions))
        return self._hold.is_held

    def tick(self, now: float, data_version: int | None) -> AskForSuccessor | Tell | Exit | None:
        """Return the action that is due. *data_version* is that of the stored data, or None before the bootstrap."""
        if self._idle_since is None:
            self._idle_since = now
        if self.phase in (Phase.HANDING_OVER, Phase.STOPPING):
            return None
        if not self.clients and (self.is_terminating or now - self._idle_since >= IDLE_TIMEOUT_S):
            self.phase = Phase.STOPPING
            return Exit()
        if self.phase is Phase.OPENING or data_version is None:
            return None
        offers, has_legacy = list(self.programs.values()), 0 in self.clients.values()
        self._wanted = self._choice.update(now, offers, data_version, has_legacy_programs=has_legacy)
        if self._wanted is None:
            self._asked_at = -inf
        elif now - self._asked_at >= ASK_INTERVAL_S:
            self._asked_at = now
            return AskForSuccessor(self._wanted)
        told, self._told = self._told, self._choice.obstacle
        if self._told not in ("", told):
            return Tell(f"the node keeps its previous code and settings, because {self._told}")
        return None

    def release(self, *, has_live_client: bool) -> Departure:
        """Decide what follows when a program has closed the directory."""
        if self.phase is Phase.STOPPING or not (has_live_client or self.phase is Phase.HANDING_OVER):
            self.phase = Phase.STOPPING
            return Departure.EXIT
        return Departure.FLUSH if self.running.restores_on_start else Departure.CONTINUE

    def successor_ready(self, successor: Deployment) -> HandOver | None:
        """Decide whether to hand over to a process that has the deployment *successor*."""
        if self.phase is not Phase.SERVING or self._wanted is None or not successor.matches(self._wanted):
            return None
        self.phase, target = Phase.HANDING_OVER, self.running.backup_target
        warning = ""
        if target is not None and successor.backup_target is None:
            warning = f"the backups to {target} end, because the node moves to a program without a backup target"
        return HandOver(target not in (None, successor.backup_target), warning)

    def successor_failed(self) -> Deployment:
        """Record that the node must open again. Return the deployment whose programs must learn the reason."""
        wanted, self._wanted, self.phase = self._wanted, None, Phase.OPENING
        assert wanted is not None, "the choice does not change during a handover"
        self._choice.failed.append(wanted)
        return wanted
