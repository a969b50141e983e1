"""The table of a node's settings: the kind, the bounds and the agent's option for each field of ``Config``.

``Config`` validates its fields against this table, and ``huton agent`` builds its options, its environment variables
and the keys of its settings file from it. The defaults are those of the fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from math import isfinite
from typing import Final

import attrs

from huton._util.version import DATA_VERSION, DATA_VERSION_MIN

MAP_SIZE_BYTES_MIN: Final = 1 << 20
"""The smallest LMDB map size with which a data directory can be created."""

MAP_SIZE_BYTES_MAX: Final = 1 << 47
"""The size of a process's address space on current 64-bit machines."""

BACKUP_INTERVAL_S_MAX: Final = 366 * 86_400

FINAL_BACKUP_TIMEOUT_S: Final = 20.0
"""How long a stopping node may take to back up its last writes. Kubernetes kills a pod after 30 s."""


class Kind(Enum):
    """The kind of a setting's value."""

    FLAG = auto()
    TEXT = auto()
    NAMES = auto()
    ADDRESS = auto()
    ADDRESSES = auto()
    FILE = auto()
    BACKUP = auto()
    """A file, or a URL in object storage."""
    DIRECTORY = auto()
    COUNT = auto()
    BYTES = auto()
    SECONDS = auto()
    SECRET = auto()
    """The agent reads a secret from a file, because other users can see a command line."""
    KEY = auto()
    """A secret without an option: ``Config`` reads its variable, and another setting names its file."""
    TLS = auto()
    """The agent builds this value from several options."""


@attrs.frozen
class Setting:
    """One row of the table.

    Attributes:
        help: the description of the agent's option.
        minimum, maximum: a number outside these bounds is an error. A duration must also be positive and finite.
        cap: a larger number is lowered to this one, with a warning. Use it for values that a release has accepted.
        option: the name of the agent's option, if that is not the setting's name.
        alias: a second name of the option. The alias of a size counts in MiB.
        metavar: the placeholder for the value in the help, if not the usual one for its kind.
        client_port: only the Redis and HTTP ports use the setting.
        per_process: the processes that share a node do not compare the setting: it may differ, or has its own check.
    """

    kind: Kind
    help: str = ""
    minimum: float = 0
    maximum: int | None = None
    cap: int | None = None
    option: str | None = None
    alias: str | None = None
    metavar: str | None = None
    client_port: bool = False
    per_process: bool = False

    def check_bounds(self, number: float) -> None:
        """Raise ``ValueError`` unless the setting accepts *number*."""
        unit = " seconds" if self.kind is Kind.SECONDS else ""
        if self.maximum is not None and not self.minimum <= number <= self.maximum:
            bounds = self.minimum if self.minimum == self.maximum else f"{self.minimum} to {self.maximum}"
            raise ValueError(f"expected {bounds}{unit}, got {number}")
        if self.kind is Kind.SECONDS and not (number > 0 and isfinite(number * 1e9)):  # A node counts in nanoseconds.
            raise ValueError(f"expected a positive, finite number of seconds, got {number}")
        if number < self.minimum:
            raise ValueError(f"expected at least {self.minimum}{unit}, got {number}")


SETTINGS: Final[Mapping[str, Setting]] = {
    # The node and its cluster
    "autopilot": Setting(
        Kind.FLAG,
        "Form or join the cluster at --peers, keep --expect voters, and replace failed members. Set it on all members.",
    ),
    "autopilot_remove_after": Setting(Kind.SECONDS, "Time after which autopilot removes a silent learner."),
    "name": Setting(
        Kind.TEXT, "This node's name, unique in its cluster. Required without --autopilot.", per_process=True
    ),
    "data_dir": Setting(Kind.DIRECTORY, "Directory for this node's data; created if missing.", per_process=True),
    "shared": Setting(
        Kind.FLAG, "Also serve local processes that open the same data directory with shared=True.", per_process=True
    ),
    "bind": Setting(Kind.ADDRESS, "Address to listen on for other nodes."),
    "advertise": Setting(Kind.ADDRESS, "Address at which other nodes reach this node, if it differs from --bind."),
    "peers": Setting(
        Kind.ADDRESSES,
        "Addresses of the other nodes; may include this node. Every address of a DNS name counts. "
        "Separate with commas, or repeat.",
    ),
    "join": Setting(Kind.ADDRESSES, "Join an existing cluster through these members. One reachable member is enough."),
    "learner": Setting(Kind.FLAG, "Join as a non-voting replica, which does not count toward the quorum."),
    "expect": Setting(Kind.COUNT, "Number of members to bootstrap with, and of voters for autopilot.", minimum=1),
    "cluster_id": Setting(
        Kind.TEXT,
        "Belong only to the cluster with this id: a new node joins it, and never forms a cluster.",
        metavar="ID",
        per_process=True,
    ),
    "restore": Setting(
        Kind.BACKUP,
        "Bootstrap a single-node cluster from this backup; other nodes then --join it. FILE may be "
        "gzip-compressed or a pipe; '-' is standard input. A directory or a URL such as s3://bucket/prefix selects "
        "its latest backup.",
        per_process=True,
    ),
    "take_over": Setting(
        Kind.FLAG,
        "Treat this data directory as the authoritative copy, even if other members reject it or "
        "expect a different one. See docs/operate/backup.md.",
        per_process=True,
    ),
    # Client ports
    "resp": Setting(Kind.ADDRESS, "Address to listen on for Redis clients, or 'off'.", client_port=True),
    "resp_advertise": Setting(
        Kind.ADDRESS,
        "Address at which Sentinel clients reach this node's Redis port, if it differs from --resp.",
        client_port=True,
    ),
    "broker": Setting(
        Kind.FLAG,
        "Serve task queues such as Celery and RQ: all pops are at-least-once, and Redis clients see an outage as a "
        "connection error.",
        client_port=True,
    ),
    "at_most_once_pops": Setting(
        Kind.FLAG,
        "Never repeat a Redis client's blocking pop. If this node fails, the element can be lost instead.",
        client_port=True,
    ),
    "http": Setting(
        Kind.ADDRESS,
        "Address to listen on for HTTP clients, including the other huton commands, or 'off'.",
        client_port=True,
    ),
    "http_hosts": Setting(
        Kind.NAMES,
        "Host names to accept in HTTP requests, besides localhost, IP addresses and --advertise. Without this option, "
        "a loopback listener accepts no other name and any other listener accepts all names.",
        alias="http_host",
        client_port=True,
    ),
    # Security
    "cluster_key": Setting(Kind.KEY),
    "cluster_key_file": Setting(
        Kind.FILE,
        "File with the key from 'huton keygen', which gives the members mutual TLS. Reloaded on change. "
        "Default: the key in HUTON_CLUSTER_KEY.",
    ),
    "tls": Setting(Kind.TLS),
    "plain": Setting(
        Kind.NAMES,
        "Serve these ports without TLS, for example behind a proxy. Requires --insecure if other "
        "machines can reach them.",
        metavar="http,resp",
        client_port=True,
    ),
    "peer_secret": Setting(
        Kind.SECRET,
        "File with a shared secret that every member must know. The secret itself is never sent.",
        option="peer_secret_file",
    ),
    "allow_members": Setting(
        Kind.NAMES,
        "Allow only these node names as members. Separate with commas, or repeat. Default: any name.",
        alias="allow_member",
    ),
    "member_san": Setting(
        Kind.TEXT,
        "Admit only members whose certificate also has this DNS name, so that a client's certificate cannot join.",
        metavar="NAME",
    ),
    "credentials_file": Setting(
        Kind.FILE,
        "TOML file of named credentials, each with a role and optionally a list of buckets. Reloaded on change.",
    ),
    "password": Setting(
        Kind.SECRET,
        "File with the password for Redis clients. Without a token, other clients need it too.",
        option="password_file",
        client_port=True,
    ),
    "client_token": Setting(
        Kind.SECRET,
        "File with the token for HTTP clients and huton.connect. Without a password, Redis clients need it too.",
        option="token_file",
    ),
    "admin_token": Setting(
        Kind.SECRET,
        "File with the admin token, which also lets HTTP clients change membership and transfer leadership.",
        option="admin_token_file",
        client_port=True,
    ),
    "insecure": Setting(
        Kind.FLAG,
        "Allow listening on non-loopback addresses without a cluster key, TLS, password or token. A password or token "
        "then secures only its own ports.",
    ),
    # Backups
    "backup_dir": Setting(
        Kind.DIRECTORY,
        "Write scheduled backups to this existing directory. Of the members with this option, one writes each backup.",
    ),
    "backup_url": Setting(
        Kind.TEXT, "Write scheduled backups to object storage instead, such as s3://bucket/prefix.", metavar="URL"
    ),
    "backup_interval": Setting(
        Kind.SECONDS, "Time between scheduled backups, such as 15m or 1d.", minimum=1, maximum=BACKUP_INTERVAL_S_MAX
    ),
    "backup_keep": Setting(Kind.COUNT, "Number of scheduled backups to keep.", minimum=1),
    "backup_log_interval": Setting(
        Kind.SECONDS,
        "Also back up continuously: ship each write to the directory or URL after this time, such as 5s.",
        minimum=0.1,
        maximum=3600,
    ),
    # Timeouts
    "election_timeout": Setting(
        Kind.SECONDS,
        "Time allowed for an election. A leader that is silent for half of it is replaced. "
        "Keep it equal on all members.",
        minimum=1e-9,
    ),
    "heartbeat_interval": Setting(
        Kind.SECONDS,
        "Time between an idle leader's heartbeats; by default at most a quarter of --election-timeout. "
        "Keep it equal on all members.",
    ),
    "request_timeout": Setting(
        Kind.SECONDS,
        "Time after which a write or a linearizable read fails. Keep it below the timeout of your Redis clients: "
        "a write that they resend can be applied twice.",
        per_process=True,
    ),
    "view_age_max": Setting(
        Kind.SECONDS, "Time after which a view expires. An open view keeps old data on disk and in memory."
    ),
    "pause_time_while_down": Setting(
        Kind.FLAG, "Stop TTLs, rate limits and job delays while the cluster is down, suspended or without a leader."
    ),
    "data_version": Setting(
        Kind.COUNT,
        "Raise the data version to this one at once, and no further. By default, it rises seven days after an "
        "upgrade, or when a call needs it.",
        minimum=DATA_VERSION_MIN,
        maximum=DATA_VERSION,
    ),
    # Sizes
    "max_value_bytes": Setting(
        Kind.BYTES,
        "Maximum size of a value that clients of this node may write. Capped at 16MiB.",
        cap=16 << 20,  # VALUE_BYTES_CAP, which is in a higher layer
    ),
    "map_size_bytes": Setting(
        Kind.BYTES,
        "Disk quota. Applies to the log and to the data separately.",
        minimum=MAP_SIZE_BYTES_MIN,
        maximum=MAP_SIZE_BYTES_MAX,
        alias="quota_mib",
    ),
    "disk_reserve_bytes": Setting(
        Kind.BYTES, "Disk space to keep free. With less, the node rejects writes but still serves reads."
    ),
    "checkpoint_bytes": Setting(
        Kind.BYTES, "Applied data to buffer in memory before a checkpoint writes it to disk.", minimum=1
    ),
    "log_entries_kept": Setting(
        Kind.COUNT, "Number of old log entries to keep, so that a lagging member needs no snapshot."
    ),
    "log_bytes_kept": Setting(Kind.BYTES, "Maximum total size of the old log entries that are kept."),
}
"""The settings, in the order of the agent's help."""


def settings_of_kind(*kinds: Kind) -> tuple[str, ...]:
    """Return the names of the settings that have one of *kinds*."""
    return tuple(name for name, setting in SETTINGS.items() if setting.kind in kinds)
