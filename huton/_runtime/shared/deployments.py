"""Decide whose code and settings the node of a shared data directory runs. This module does no I/O.

A *deployment* is an installation of huton together with a node's settings, its user and its storage credentials. Every
attached program has one, and so has the node. The node keeps its deployment while a program still has it, so
overlapping workers cannot make it alternate.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

SETTLE_S: Final = 3.0
"""How long a deployment must be the best one before the node moves to it. A short script changes nothing."""

RESTART_GRACE_S: Final = 8.0
"""How long programs may be away for a restart before the node drops their settings or their data version."""

LIMITS: Final = ("max_value_bytes", "map_size_bytes", "view_age_max")
"""The settings for which a lower value could fail the calls of a program that relies on the default."""

ON_START: Final = "on start"
"""The value of the setting ``restore`` for restore on start. Any other restore happens once, and does not count."""

NO_PORT: Final = "no port"
"""The value of the setting ``bind`` for a node that does not listen for other nodes."""

CLIENT_SECRETS: Final = ("password", "client_token", "credentials_file")
MEMBER_SECRETS: Final = ("cluster_key", "cluster_key_file", "tls", "peer_secret")


def _find_set(settings: Mapping[str, str], names: Sequence[str]) -> list[str]:
    return [name for name in names if settings.get(name, "null") != "null"]


def opens_a_port(settings: Mapping[str, str], node: Mapping[str, str]) -> bool:
    """Return whether *settings* would leave a port open without a secret that the settings *node* have."""
    return Deployment("", 0, dict(node), frozenset(node)).find_missing_secret(settings) is not None


def find_backup_target(settings: Mapping[str, str]) -> str | None:
    """Return the directory or the URL of the backups in the result of ``describe_settings``, if any."""
    values = [settings.get(name, "null") for name in ("backup_dir", "backup_url")]
    return next((value for value in values if value != "null"), None)


@attrs.frozen
class Deployment:
    """The code and settings with which a program would run the node.

    Attributes:
        installation: identifies the virtual environment and the files of huton.
        data_version: the newest data version that this code can read.
        settings: see ``describe_settings``.
        given: the names of the settings that the program passed itself.
        inherited: see ``describe_inherited``.
    """

    installation: str
    data_version: int
    settings: dict[str, str]
    given: frozenset[str] = attrs.field(eq=False)
    inherited: dict[str, str] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        for name in LIMITS:
            float(self.settings.get(name, 0))  # An invalid offer must fail while it is decoded.

    @property
    def restores_on_start(self) -> bool:
        """Whether the node's disk may not outlast it."""
        return self.settings.get("restore") == ON_START

    @property
    def backup_target(self) -> str | None:
        """See ``find_backup_target``."""
        return find_backup_target(self.settings)

    def matches(self, other: Deployment) -> bool:
        """Return whether both are the same in all that both state.

        After an upgrade in place, an old program starts the new code, which knows more settings than the program.
        """
        is_alike = all(other.inherited.get(name, value) == value for name, value in self.inherited.items())
        return is_alike and self.installation == other.installation and not self.differences(other)

    def extends(self, other: Deployment) -> bool:
        """Return whether this deployment only adds settings to *other*, so that it can serve the programs of both."""
        changed, secrets = self.differences(other), CLIENT_SECRETS + MEMBER_SECRETS
        # Programs need no secret for the directory's socket, so one that passed None for a secret can do with any.
        fixed = other.given - set(secrets).difference(_find_set(other.settings, secrets))
        return (
            bool(changed)
            and changed <= self.given - fixed
            and self.data_version >= other.data_version
            and all(float(self.settings[name]) >= float(other.settings[name]) for name in LIMITS if name in changed)
        )

    def find_missing_secret(self, node: Mapping[str, str]) -> str | None:
        """Return the name of a secret of this deployment, without which a port is open under the settings *node*.

        Another value of a secret does not count, so that it can be rotated. Nor does a secret for members on an
        ``insecure`` node, because all members of its cluster must begin to require it at about the same time.
        """
        has_peer_port, is_insecure = node.get("bind", NO_PORT) != NO_PORT, node.get("insecure") == "true"
        wanted: list[str] = []
        if (has_peer_port or _find_set(node, ("http", "resp"))) and (
            is_insecure or not _find_set(node, CLIENT_SECRETS)
        ):
            wanted += CLIENT_SECRETS
        if has_peer_port and not (is_insecure or _find_set(node, MEMBER_SECRETS)):
            wanted += MEMBER_SECRETS
        own = [name for name in _find_set(self.settings, wanted) if name in self.given]
        return next((name for name in own if not _find_set(node, [name])), None)

    def can_continue(self, other: Deployment) -> bool:
        """Return whether this deployment has all settings of *other*, whatever its code and its user."""
        return other.given <= self.settings.keys() and not self.differences(other)

    def differences(self, other: Deployment) -> set[str]:
        """Return the names of the settings that have another value in *other*."""
        return {name for name, value in self.settings.items() if other.settings.get(name, value) != value}


class DeploymentChoice:
    """Chooses the deployment that should replace *running*.

    Attributes:
        failed: the deployments that could not open the node. Each is tried again only after all its programs have left.
        obstacle: why the node cannot move, although no program has had its deployment for a while; or "".
    """

    def __init__(self, running: Deployment) -> None:
        self.failed: list[Deployment] = []
        self.obstacle = ""
        self._running = running
        self._best: Deployment | None = None
        self._best_since = 0.0
        self._blocked_since: float | None = None

    def update(self, now: float, programs: Sequence[Deployment], data_version: int) -> Deployment | None:
        """Return the deployment to move to now, if any.

        Args:
            programs: the deployments of the attached programs, in the order of their arrival.
            data_version: the version of the stored data.
        """
        running = self._running
        self.failed = [deployment for deployment in self.failed if deployment in programs]
        candidates = [one for one in reversed(programs) if one.data_version >= data_version]
        obstacle = "the remaining programs are too old for its data"
        if candidates and running.restores_on_start:
            candidates = [one for one in candidates if one.backup_target is not None]
            obstacle = (
                "the remaining programs would end the backups of its restore on start: close them all to end those"
            )
        if candidates:
            candidates = [
                one for one in candidates if not any(each.find_missing_secret(one.settings) for each in programs)
            ]
            obstacle = obstacle if candidates else "the remaining programs would open a port that another one secures"
        users = list(filter(running.matches, programs))
        if users:
            candidates = [one for one in candidates if all(map(one.extends, [running, *users]))]
        else:  # Another user, timeout or storage key does not cost a program the settings that it shares with the node.
            heirs = list(filter(attrs.evolve(running, inherited={}).matches, programs))
            if heirs:
                candidates = [one for one in candidates if one in heirs or all(map(one.extends, heirs))]
        if candidates or users or not programs:
            self._blocked_since = None
        elif self._blocked_since is None:
            self._blocked_since = now
        is_blocked = self._blocked_since is not None and now - self._blocked_since >= RESTART_GRACE_S
        self.obstacle = obstacle if is_blocked else ""
        # An application passes more settings than a shell beside it. A tie does not restart the waiting time.
        best = max(candidates, key=lambda one: (len(one.given), one.data_version, one == self._best), default=None)
        if best != self._best:
            self._best, self._best_since = best, now
        if best is None or best in self.failed:  # The second best could be a shell without the application's ports.
            return None
        drops_settings = not best.differences(running) <= best.given
        return best if now - self._best_since >= (RESTART_GRACE_S if drops_settings else SETTLE_S) else None


class DataVersionHold:
    """Decides whether the node keeps its data version, so that older programs can still read and restart it."""

    def __init__(self, *, is_held: bool) -> None:
        self.is_held = is_held
        self._upgraded_since: float | None = None

    def update(self, now: float, *, has_older: bool, has_current: bool) -> None:
        """Record which versions are attached. Having no program at all is no sign that the upgrade is complete."""
        self.is_held |= has_older
        if has_older or not has_current:
            self._upgraded_since = None
        elif self._upgraded_since is None:
            self._upgraded_since = now
        elif now - self._upgraded_since >= RESTART_GRACE_S:
            self.is_held = False
