"""``Config``: a node's settings, and their validation."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final, TypedDict

# attrs loads its submodules lazily, so PyInstaller finds only those that an import statement names.
import attr.validators  # noqa: F401  # for outcome, a dependency of trio
import attrs
import attrs.converters

from huton._util.address import Address, parse_address
from huton._util.durations import Seconds, to_seconds
from huton._util.object_url import is_url, parse_object_url
from huton._util.security.keys import (
    CLIENT_KEY,
    CLUSTER_KEY,
    Keys,
    check_key_path,
    check_keys,
    find_in_environment,
    hide_keys,
    hide_keys_in,
)
from huton._util.security.tls import Tls, load_client_tls, load_server_tls, load_tls
from huton._util.settings_table import BACKUP_INTERVAL_S_MAX, MAP_SIZE_BYTES_MIN, SETTINGS, Kind, settings_of_kind
from huton._util.system.files import absolute_path
from huton._util.system.loggers import get_logger
from huton._util.text import clean_setting
from huton._util.user_files import clean_path
from huton.core.kv.limits import describe_value, to_builtin
from huton.errors import ConfigError

__all__ = [
    "BACKUP_INTERVAL_S_MAX",
    "MAP_SIZE_BYTES_MIN",
    "REDIS_REQUEST_TIMEOUT_S",
    "Address",
    "Config",
    "DirectoryConfig",
    "Settings",
    "Tls",
    "check_client_key",
    "check_config",
    "expand_home",
    "hide_keys_in",
    "load_client_tls",
    "load_server_tls",
    "load_tls",
    "make_directory_config",
    "parse_address",
    "parse_addresses",
]

REDIS_REQUEST_TIMEOUT_S: Final = 4.0
"""The request timeout of a node that serves Redis clients, in seconds.

Many Redis clients time out after 5 seconds and resend the request. The node must reply sooner, because a resent write
could be applied twice.
"""

DEFAULT_NAME: Final = "main"
"""The name that ``open`` gives the node of a new data directory."""

NO_ADDRESS: Final = Address("127.0.0.1", 0)
"""The address of a node that listens on no port."""

ANY_HOST: Final = "0.0.0.0"  # noqa: S104  # ``Config`` demands TLS or ``insecure`` for it.

log = get_logger(__name__)


def expand_home(path: str | os.PathLike[str]) -> Path:
    """Return *path* with a leading ``~`` replaced by the home directory, unless the literal path exists.

    Raises:
        ConfigError: the home directory cannot be determined.
    """
    given = Path(path)
    if not str(given).startswith("~") or given.exists():
        return given
    try:
        return given.expanduser()
    except RuntimeError as error:
        raise ConfigError(f"{given}: {error}") from error


def _convert_name(value: str) -> str:
    given: object = to_builtin(value)
    return clean_setting(given) if isinstance(given, str) else value


def _convert_path(value: str | bytes | os.PathLike[str], setting: str) -> Path:
    try:
        return clean_path(os.fsdecode(to_builtin(value)))
    except TypeError:
        raise ConfigError(f"{setting}: expected a path, got {describe_value(value)}") from None
    except ValueError as error:
        raise ConfigError(f"{setting}: {error}") from error


def _convert_restore(value: str | bytes | os.PathLike[str] | None) -> Path | str | None:
    if isinstance(value, str) and is_url(value):
        return value
    return None if value is None else _convert_path(value, "restore")


def _convert_credentials_file(value: str | bytes | os.PathLike[str] | None) -> Path | None:
    return None if value is None else _convert_path(value, "credentials_file")


def _convert_cluster_key(value: str | Sequence[str] | None) -> Keys | None:
    value = hide_keys(value)
    return None if value is None else check_keys(CLUSTER_KEY, value, CLUSTER_KEY)


def _convert_cluster_key_file(value: str | bytes | os.PathLike[str] | None) -> Path | None:
    return None if value is None else check_key_path(CLUSTER_KEY, _convert_path(value, "cluster_key_file"))


def _convert_backup_dir(value: str | bytes | os.PathLike[str] | None) -> Path | None:
    if isinstance(value, str) and is_url(value):
        raise ConfigError("backup_dir: expected a directory, got a URL: set backup_url instead")
    # An absolute path stays valid when the program changes its working directory.
    return None if value is None else _convert_path(value, "backup_dir").absolute()


def _convert_data_dir(value: str | bytes | os.PathLike[str]) -> Path:
    path = _convert_path(value, "data_dir")
    if str(path).endswith("\r"):
        log.warning(
            "data_dir: using the existing directory %r, whose name ends in a carriage return; stop the "
            "node to rename it",
            str(path),
        )
    return path


def _convert_address(value: str | Address, setting: str) -> Address:
    value = to_builtin(value)
    return parse_address(clean_setting(value), setting=setting) if isinstance(value, str) else value


def _convert_bind(value: str | Address) -> Address:
    return _convert_address(value, "bind")


def _convert_advertise(value: str | Address | None) -> Address | None:
    return None if value is None else _convert_address(value, "advertise")


def _convert_http(value: str | Address | None) -> Address | None:
    return None if value is None else _convert_address(value, "http")


def _convert_resp(value: str | Address | None) -> Address | None:
    return None if value is None else _convert_address(value, "resp")


def _convert_resp_advertise(value: str | Address | None) -> Address | None:
    return None if value is None else _convert_address(value, "resp_advertise")


def _convert_allow_members(value: str | Iterable[str] | None) -> tuple[str, ...]:
    return _convert_names(value, "allow_members")


def _convert_http_hosts(value: str | Iterable[str] | None) -> tuple[str, ...]:
    return _convert_names(value, "http_hosts")


def _convert_plain(value: str | Iterable[str] | None) -> tuple[str, ...]:
    return _convert_names(value, "plain")


def _convert_names(value: str | Iterable[str] | None, setting: str) -> tuple[str, ...]:
    given: object = to_builtin(value)
    if given is None or given is False:
        return ()
    if isinstance(given, str):
        given = (given,)
    if not isinstance(given, Iterable):
        raise ConfigError(f"{setting}: expected a list of names, got {describe_value(value)}")
    names: list[str] = []
    for item in map(to_builtin, given):
        if not isinstance(item, str):
            raise ConfigError(f"{setting}: expected a name, got {describe_value(item)}")
        names += [name for name in re.split(r"[,\s]+", clean_setting(item)) if name]
    return tuple(names)


def _convert_peers(value: str | Address | Iterable[str | Address] | None) -> tuple[Address, ...]:
    return parse_addresses(value, "peers")


def _convert_join(value: str | Address | Iterable[str | Address] | None) -> tuple[Address, ...]:
    return parse_addresses(value, "join")


def parse_addresses(value: str | Address | Iterable[str | Address] | None, setting: str) -> tuple[Address, ...]:
    """Parse one or more addresses. A single string may contain several, separated by commas or whitespace.

    Raises:
        ConfigError: an address is invalid; the message names *setting*.
    """
    value = to_builtin(value)
    if value is None:
        return ()
    if isinstance(value, str):
        value = re.split(r"[,\s]+", clean_setting(value).strip(", \t\r\n"))
    elif isinstance(value, Address) or not isinstance(value, Iterable):
        value = (value,)
    return tuple(
        _convert_address(item, setting) for item in map(to_builtin, value) if not isinstance(item, str) or item
    )


_TYPES: Final[Mapping[Kind, type | tuple[type, ...]]] = {
    Kind.FLAG: bool,
    Kind.TEXT: str,
    Kind.NAMES: tuple,
    Kind.ADDRESS: Address,
    Kind.ADDRESSES: tuple,
    Kind.FILE: Path,
    Kind.BACKUP: (Path, str),
    Kind.DIRECTORY: Path,
    Kind.COUNT: int,
    Kind.BYTES: int,
    Kind.SECONDS: (int, float),
    Kind.SECRET: str,
    Kind.TLS: Tls,
}
"""The type that each kind of setting has after its conversion."""


def _check_setting(name: str, value: object) -> object:
    """Check *value* against the row *name* of ``SETTINGS``, and return the value that the node will use."""
    setting = SETTINGS[name]
    if not isinstance(value, _TYPES[setting.kind]) or (isinstance(value, bool) and setting.kind is not Kind.FLAG):
        may_be_secret = setting.kind in (Kind.SECRET, Kind.TLS)
        description = f"a {type(value).__name__}" if may_be_secret else describe_value(value)
        raise ConfigError(f"{name}: {description} has the wrong type")
    if not isinstance(value, int | float):
        return value
    if isinstance(value, int) and value.bit_length() > 1000:  # Too large to convert to a float.
        raise ConfigError(f"{name}: {describe_value(value)} is out of range")
    try:
        setting.check_bounds(value)
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from None
    if setting.cap is not None and value > setting.cap:
        log.warning("%s: %s is capped at %s, the largest supported value", name, value, setting.cap)
        return setting.cap
    return value


@attrs.frozen(kw_only=True)
class Config:
    """The settings of one node. The node learns everything else from its data directory and its peers.

    Each duration is a number of seconds or a ``timedelta``, and is stored as seconds.

    Attributes:
        name: this member's name, unique in its cluster: 1 to 64 letters, digits, ``-``, ``_`` or ``.``. With
            autopilot, ``open`` and the agent default to the host name and a random suffix, which the directory keeps.
            Set the name yourself if you use ``tls`` or ``allow_members``.
        data_dir: the directory for the node's data; created if missing.
        bind: the address on which to listen for other members (peers). With autopilot, ``open`` and the agent default
            to the first free address in ``peers`` that belongs to this machine, or else the one with a route to the
            peers, preferring IPv4; with ``advertise``, to all IPv4 interfaces. If the machine then gets another
            address, a shared node restarts within about 10 seconds, and any other stops with ``AddressUnavailable``.
        advertise: the address at which peers reach this node; by default ``bind``, with the port actually bound.
        peers: addresses at which to start looking for other members; may include this node's own. Every address of a
            DNS name counts, and names are resolved again while the node looks for members.
        join: addresses of members of an existing cluster that this node should join.
        shared: let several processes open this data directory, each with ``shared=True``. The node then runs in a
            separate process.
        learner: join as a non-voting member, which replicates all data but does not count towards the quorum.
        expect: the number of initial members with which to bootstrap a new cluster. With None, the node must already
            belong to a cluster or use ``join``. If ``open`` gets ``peers`` without it, a new node waits for them. It
            then joins their cluster, or forms one with them.
            docs/reference/clusters.md lists all cases, and the settings that a cluster of one refuses.
        autopilot: manage the membership automatically. A new node joins the cluster that it finds at ``peers``, or
            forms one if there is none. The cluster keeps ``expect`` voters, makes further nodes learners, and replaces
            failed voters with them. Set it on all members.
        autopilot_remove_after: seconds of silence after which autopilot removes a learner. A member that returns later
            joins again, and needs a new copy of the data. Its views then expire, its watches continue with a reset,
            and its subscriptions report lost messages.
        cluster_id: the id of the only cluster to which this node may belong, as in ``NodeStatus.cluster_id``. A new
            node then joins that cluster through ``peers`` or ``join``, and never forms one. A directory of another
            cluster raises ``WrongCluster``. A restore or a recovery creates a new id.
        restore: a backup file from which to bootstrap a new single-member cluster, which other nodes can then join.
            It may be the URL of a backup in object storage. A prefix or a directory selects the latest state that it
            has. If it equals ``backup_url`` and there is no backup yet, the node starts without data.
            A data directory that has other data raises ``ConfigError``, as does an ``expect`` above 1. A
            shared node runs in another process, so it needs a file or a named pipe instead of standard input.
        take_over: declare this data directory the authoritative copy of the member. The node then runs in three cases
            in which it would otherwise refuse to: another copy is running, the other members know that this directory
            is outdated, or another cluster expects a member with this name at this address. Read
            docs/operate/backup.md first.
        cluster_key: the key from ``huton keygen``, with which members authenticate each other and encrypt their
            traffic. Given a list, the node signs with the first key and trusts all. Needs the extra ``tls``.
            The key appears in no log, ``repr`` or pickle, so a ``Config`` with a key can be pickled only if that key is
            in ``HUTON_CLUSTER_KEY``, from which the receiving process reads it.
        cluster_key_file: a file with such keys, one per line, which the node reloads when it changes. Without either
            setting, a node that has a peer port uses ``HUTON_CLUSTER_KEY`` or ``HUTON_CLUSTER_KEY_FILE``, if set.
        tls: your own certificates, in place of a cluster key. If both are set, only ``http`` and ``resp`` use these.
            To renew them, assign new contexts to the attributes ``accept`` and ``dial``.
        peer_secret: a shared secret with which members authenticate each other. It is never sent over the network.
        allow_members: the member names to accept besides this node's own; empty accepts any name. Names are not
            authenticated without a cluster key, ``tls`` or ``peer_secret``.
        member_san: a DNS name that a member's certificate must contain besides the member's own name, such as
            ``member.huton``. A certificate without it can be used by a client, but cannot join the cluster.
        credentials_file: a TOML file of named credentials for clients, each with a role and optionally a list of
            buckets; see docs/operate/security.md. The node reloads the file when it changes. It holds up to 1,000
            credentials, each with its own secret of up to 512 bytes. If a password or token equals such a secret, the
            named credential applies. Redis' ``AUTH`` without a name means the name ``default``.
        client_token: the token that remote clients need; see ``huton.connect``. With this token, a password or
            named credentials, no port admits a client or a member without a secret: see docs/operate/security.md.
        http, resp: the addresses on which the node serves HTTP and Redis clients, as an agent does; by default none.
            The HTTP port requires ``client_token`` if that is set. Both ports use the certificate in ``tls``.
            Without it, a port that other machines can reach gets a certificate from the cluster key.
        resp_advertise: the address at which Sentinel clients reach the Redis port, if it differs from ``resp``.
        password: the password that Redis clients must send. Without named credentials, ``password`` and
            ``client_token`` each stand in for the other if only one is set.
        broker: make the Redis port a broker for task queues: all pops are at-least-once, and an outage looks like a
            connection error to clients.
        at_most_once_pops: never repeat a Redis client's blocking pop, such as ``BLPOP``. If the node fails, the element
            can be lost instead. It cannot be combined with ``broker``.
        admin_token: the token that also lets HTTP clients change the membership and the leader.
        http_hosts: host names to accept in HTTP requests, besides localhost, IP addresses and ``advertise``.
        plain: the client ports that do not use TLS, for example behind a proxy: "http", "resp" or both.
        insecure: allow listening on a non-loopback address without TLS, or on such a client port without credentials.
            A password or token then secures only its own ports, and members need no secret.
        backup_dir: an existing directory outside ``data_dir``, to which the node writes scheduled backups. Of the
            members that have this setting, one writes each backup. huton does not create the directory, because that
            would hide a missing mount. A backup fails if one write takes longer than ``view_age_max``, or if the disk
            stops responding for 30 seconds. On the data directory's disk, it leaves twice ``disk_reserve_bytes`` free.
        backup_url: like ``backup_dir``, but a prefix in object storage, such as ``s3://bucket/prefix``. It needs the
            extra ``s3``, and takes its credentials from the environment; see docs/operate/backup.md. A shared node
            inherits the environment of the process that starts it. The URL's options ``endpoint`` and ``region``
            override ``AWS_ENDPOINT_URL`` and ``AWS_REGION``.
        backup_interval: seconds between scheduled backups; at least 1.
        backup_keep: the number of scheduled backups to keep. Additional ones, such as the backup that a stopping node
            writes, do not displace the first backup of an interval.
        backup_log_interval: also back up continuously: each write reaches ``backup_dir`` or ``backup_url`` after this
            many seconds, and ``huton restore --at`` can restore any moment of the last ``backup_keep`` intervals.
            With restore on start, each write is stored before it commits, and this setting has no effect.
        election_timeout: the time allowed for an election, in seconds; the actual limit is up to twice as long. A
            leader that is silent for half of ``election_timeout`` is replaced. That takes longer if
            ``heartbeat_interval`` is above a quarter of it, if the followers' disks are full, or during a long command.
        heartbeat_interval: seconds between an idle leader's heartbeats. If ``election_timeout`` is shorter than a
            second, the default is reduced to a quarter of ``election_timeout``.
        request_timeout: seconds after which a write or a linearizable read fails. With ``resp``, the default is reduced
            to 4, because many Redis clients send a request again after 5 seconds. Waiting for a long command does not
            count.
        view_age_max: seconds after which a view (a read-only picture of the data at one moment) expires. An open view
            keeps old data on disk and in memory.
        pause_time_while_down: stop TTLs, rate limits and job delays while the directory is closed, the machine is
            suspended or the cluster has no leader. Set it on all members.
        data_version: raise the format of the data to this version at once, and no further, so that the release with
            that version can still open it. By default, existing data keeps its version for seven days after an
            upgrade, or until a call needs a newer one. The version never decreases.
        max_value_bytes: the maximum size of a value. A setting above 16 MiB is capped, with a warning in the log.
        map_size_bytes: the quota: the maximum size of each of the two LMDB maps, the memory-mapped database
            files that hold the log and the data.
        disk_reserve_bytes: the space to keep free on the disk and in each LMDB map. In a map, at most an eighth is kept
            free. With less free space, the node rejects writes but still serves reads. A write of more than a quarter
            of the reserve fails earlier if it does not fit.
        checkpoint_bytes: how much applied data is buffered in memory before a checkpoint writes it to disk. The node
            lowers this value if ``map_size_bytes`` is small or space is low.
        log_entries_kept, log_bytes_kept: how much of the log to retain before the last checkpoint; the smaller limit
            applies. A lagging member can catch up from these entries instead of a snapshot. The node retains less if
            ``map_size_bytes`` is small. By default, a sole member without continuous backup retains 4 MiB.
    """

    name: str = attrs.field(converter=_convert_name)
    data_dir: Path = attrs.field(converter=_convert_data_dir)
    bind: Address = attrs.field(default=Address("127.0.0.1", 7420), converter=_convert_bind)
    advertise: Address | None = attrs.field(default=None, converter=_convert_advertise)
    peers: tuple[Address, ...] = attrs.field(default=(), converter=_convert_peers)
    join: tuple[Address, ...] = attrs.field(default=(), converter=_convert_join)
    shared: bool = False
    learner: bool = False
    expect: int | None = None
    autopilot: bool = False
    autopilot_remove_after: float = attrs.field(default=300.0, converter=to_seconds)
    cluster_id: str | None = None
    restore: Path | str | None = attrs.field(default=None, converter=_convert_restore)
    take_over: bool = False
    cluster_key: Keys | None = attrs.field(default=None, converter=_convert_cluster_key, repr=False)
    cluster_key_file: Path | None = attrs.field(default=None, converter=_convert_cluster_key_file)
    tls: Tls | None = None
    peer_secret: str | None = attrs.field(default=None, repr=False)
    allow_members: tuple[str, ...] = attrs.field(default=(), converter=_convert_allow_members)
    member_san: str | None = None
    credentials_file: Path | None = attrs.field(default=None, converter=_convert_credentials_file)
    client_token: str | None = attrs.field(default=None, repr=False)
    http: Address | None = attrs.field(default=None, converter=_convert_http)
    resp: Address | None = attrs.field(default=None, converter=_convert_resp)
    resp_advertise: Address | None = attrs.field(default=None, converter=_convert_resp_advertise)
    password: str | None = attrs.field(default=None, repr=False)
    broker: bool = False
    at_most_once_pops: bool = False
    admin_token: str | None = attrs.field(default=None, repr=False)
    http_hosts: tuple[str, ...] = attrs.field(default=(), converter=_convert_http_hosts)
    plain: tuple[str, ...] = attrs.field(default=(), converter=_convert_plain)
    insecure: bool = False
    backup_dir: Path | None = attrs.field(default=None, converter=_convert_backup_dir)
    backup_url: str | None = None
    backup_interval: float = attrs.field(default=3600.0, converter=to_seconds)
    backup_keep: int = 24
    backup_log_interval: float | None = attrs.field(default=None, converter=attrs.converters.optional(to_seconds))
    election_timeout: float = attrs.field(default=1.0, converter=to_seconds)
    heartbeat_interval: float = attrs.field(default=0.25, converter=to_seconds)
    request_timeout: float = attrs.field(default=5.0, converter=to_seconds)
    view_age_max: float = attrs.field(default=10.0, converter=to_seconds)
    pause_time_while_down: bool = False
    data_version: int | None = None
    max_value_bytes: int = 8 << 20
    map_size_bytes: int = 64 << 30
    disk_reserve_bytes: int = 64 << 20
    checkpoint_bytes: int = 8 << 20
    log_entries_kept: int = 50_000
    log_bytes_kept: int = 64 << 20

    def __attrs_post_init__(self) -> None:
        for field in attrs.fields(Config):
            if SETTINGS[field.name].kind is Kind.KEY:
                continue  # Its converter has checked it, and a built-in string would not hide it.
            value = to_builtin(getattr(self, field.name))
            if value is not None or field.default is not None:
                object.__setattr__(self, field.name, _check_setting(field.name, value))
        for name in settings_of_kind(Kind.ADDRESSES):
            if not all(isinstance(peer, Address) for peer in getattr(self, name)):
                raise ConfigError(f"{name}: expected addresses such as 'host:7420'")
        for setting, names in (("name", (self.name,)), ("allow_members", self.allow_members)):
            for name in names:
                if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name):
                    raise ConfigError(f"{setting}: expected 1 to 64 letters, digits, '-', '_' or '.', got {name!r}")
        for setting in settings_of_kind(Kind.SECRET):
            if getattr(self, setting) == "":
                raise ConfigError(f"{setting}: must not be empty")
            check_secret(setting, getattr(self, setting))
        self._find_cluster_key()
        has_tls = self.tls is not None or self.key_source is not None
        if self.member_san is not None:
            if not re.fullmatch(r"[A-Za-z0-9._-]{1,253}", self.member_san):
                raise ConfigError(f"member_san: expected a DNS name such as 'member.huton', got {self.member_san!r}")
            if not has_tls:
                raise ConfigError("member_san: it names an entry in the members' certificates, so set tls too")
        if not has_tls and not self.insecure and not self.bind.is_loopback:
            raise ConfigError(
                f"bind: {self.bind} is reachable from other machines, which could read and change all data: "
                "create a key with 'huton keygen' and pass it as cluster_key, --cluster-key-file or HUTON_CLUSTER_KEY; "
                "or set tls, or set insecure if the network is trusted"
            )
        self._check_discovery()
        if self.restore is not None:
            if self.join or self.expect not in (None, 1):
                raise ConfigError(
                    "restore: a backup is restored into a new single-member cluster, so omit join= and expect=; "
                    "start the other nodes with join= only"
                )
            object.__setattr__(self, "expect", 1)
        if self.join and self.expect is not None:
            raise ConfigError(
                "join, expect: set only one of them: join= joins an existing cluster, and expect= creates one"
            )
        if self.learner and not self.join:
            raise ConfigError("learner: only a node that joins an existing cluster can be a learner: set join= too")
        if self.expect is not None and self.expect > 1 and not self.peers:
            raise ConfigError(f"peers: at least one seed peer is required with expect={self.expect}")
        if self.resp is not None and self.request_timeout == attrs.fields(Config).request_timeout.default:
            object.__setattr__(self, "request_timeout", REDIS_REQUEST_TIMEOUT_S)
        default_heartbeat = attrs.fields(Config).heartbeat_interval.default
        if self.heartbeat_interval == default_heartbeat and self.election_timeout < 4 * default_heartbeat:
            object.__setattr__(self, "heartbeat_interval", self.election_timeout / 4)
        if self.heartbeat_interval >= self.election_timeout:
            raise ConfigError(
                f"heartbeat_interval: expected less than election_timeout ({self.election_timeout:g} s), "
                f"got {self.heartbeat_interval:g} s"
            )
        self._check_urls()
        self._check_backup_schedule()

    @property
    def listens(self) -> bool:
        """Whether the node opens a TCP port for other members."""
        return True

    @property
    def key_source(self) -> Keys | Path | None:
        """The cluster keys or their file; None if the node has no cluster key."""
        return self.cluster_key or self.cluster_key_file

    def _find_cluster_key(self) -> None:
        if self.cluster_key is not None and self.cluster_key_file is not None:
            raise ConfigError("cluster_key, cluster_key_file: set only one of them")
        if self.key_source is None and self.listens:
            source = find_in_environment(CLUSTER_KEY)
            object.__setattr__(self, "cluster_key_file" if isinstance(source, Path) else "cluster_key", source)

    def __getstate__(self) -> dict[str, object]:
        return attrs.asdict(self, recurse=False)

    def __setstate__(self, state: dict[str, object]) -> None:
        """Restore a pickle. Settings that an earlier release lacked get their defaults."""
        for field in attrs.fields(type(self)):
            object.__setattr__(self, field.name, state.get(field.name, field.default))
        object.__setattr__(self, "cluster_id", self.cluster_id or None)  # Version 0.3 stored "" for any cluster.

    def _check_discovery(self) -> None:
        if self.autopilot and (self.join or self.learner):
            raise ConfigError(
                "autopilot: it decides when a node joins and whether it votes, so set peers= instead of join= and "
                "learner="
            )
        if self.autopilot and self.expect is None:
            raise ConfigError("autopilot: set expect= to the number of voters to keep, such as 3")
        if self.autopilot and self.restore is not None and self.expect != 1:
            raise ConfigError(
                "autopilot, restore: each node would restore its own cluster: create the data directory of one node "
                "with 'huton restore', and start all nodes without restore="
            )
        if self.cluster_id is not None:
            cluster_id = clean_setting(self.cluster_id).lower()
            if not re.fullmatch("[0-9a-f]{32}", cluster_id):
                raise ConfigError(f"cluster_id: expected 32 hexadecimal digits, got {describe_value(self.cluster_id)}")
            if self.restore is not None:
                raise ConfigError("cluster_id, restore: a restored cluster gets a new id, so set only one of them")
            object.__setattr__(self, "cluster_id", cluster_id)

    def _check_urls(self) -> None:
        for name in ("restore", "backup_url"):
            if isinstance(text := getattr(self, name), str):
                try:
                    url = parse_object_url(text)
                except ValueError as error:
                    raise ConfigError(f"{name}: {error}") from None
                if name == "backup_url" and url != url / "":
                    raise ConfigError("backup_url: expected a prefix, without a backup's name or 'before'")

    def _check_backup_schedule(self) -> None:
        if self.backup_url is not None:
            if self.backup_dir is not None:
                raise ConfigError("backup_dir, backup_url: set only one of them")
        elif self.backup_dir is None:
            for name in ("backup_interval", "backup_keep", "backup_log_interval"):
                if getattr(self, name) != getattr(attrs.fields(Config), name).default:
                    raise ConfigError(f"{name}: no backups are scheduled: set backup_dir too, or backup_url")
        # Resolving the paths would access the backup disk, which may hang.
        elif Path(os.path.normpath(self.backup_dir)).is_relative_to(os.path.normpath(self.data_dir.absolute())):
            raise ConfigError(f"backup_dir: expected a directory outside the data directory, got {self.backup_dir}")


WRITER_SETTINGS: Final = (
    *("bind", "peers", "join", "autopilot", "cluster_id", "take_over"),
    *("http", "resp", "restore", "backup_dir", "backup_url"),
)
"""The settings that ``read_only=True`` refuses, because ignoring them would mislead the caller."""


class Settings(TypedDict, total=False):
    """The keyword arguments of ``open``. Except for the first two, each has the same meaning as in ``Config``."""

    read_only: bool
    name: str | None
    bind: str | Address | None
    advertise: str | Address | None
    peers: str | Address | Iterable[str | Address] | None
    join: str | Address | Iterable[str | Address] | None
    shared: bool
    learner: bool
    expect: int | None
    autopilot: bool
    autopilot_remove_after: Seconds
    cluster_id: str | None
    restore: str | os.PathLike[str] | None
    take_over: bool
    cluster_key: str | Sequence[str] | None
    cluster_key_file: str | os.PathLike[str] | None
    tls: Tls | None
    peer_secret: str | None
    allow_members: str | Iterable[str] | None
    member_san: str | None
    credentials_file: str | os.PathLike[str] | None
    client_token: str | None
    http: str | Address | None
    resp: str | Address | None
    resp_advertise: str | Address | None
    password: str | None
    broker: bool
    at_most_once_pops: bool
    admin_token: str | None
    http_hosts: str | Iterable[str] | None
    plain: str | Iterable[str] | None
    insecure: bool
    backup_dir: str | os.PathLike[str] | None
    backup_url: str | None
    backup_interval: Seconds
    backup_keep: int
    backup_log_interval: Seconds
    election_timeout: Seconds
    heartbeat_interval: Seconds
    request_timeout: Seconds
    view_age_max: Seconds
    pause_time_while_down: bool
    data_version: int | None
    max_value_bytes: int
    map_size_bytes: int
    disk_reserve_bytes: int
    checkpoint_bytes: int
    log_entries_kept: int
    log_bytes_kept: int


@attrs.frozen(kw_only=True, getstate_setstate=False)
class DirectoryConfig(Config):
    """The ``Config`` that ``open`` builds. Settings that the caller omitted come from the data directory.

    Attributes:
        given: the names of the settings that the caller passed.
        read_only: see ``open``.
    """

    given: tuple[str, ...] = attrs.field(converter=tuple[str, ...])
    read_only: bool = False

    @property
    def listens(self) -> bool:
        """Whether the node opens a TCP port for other members."""
        return "bind" in self.given or self.chooses_address

    @property
    def chooses_address(self) -> bool:
        """Whether the node listens on an address that it derives from ``peers``, because ``bind`` was omitted."""
        return self.autopilot and bool(self.peers) and "bind" not in self.given

    @property
    def is_from_handle(self) -> bool:
        """Whether these settings come from a pickled node, so that the directory must already hold ``cluster_id``."""
        return self.cluster_id is not None and "cluster_id" not in self.given

    @property
    def adopts_name(self) -> bool:
        """Whether the node takes its name from an existing data directory, because the caller passed no ``name``."""
        return "name" not in self.given

    @property
    def bootstraps_implicitly(self) -> bool:
        """Whether the node forms a single-node cluster only because that is the default.

        This is the case if the caller of ``open`` passed none of ``join``, ``restore`` and ``expect``.
        """
        return not self.join and self.restore is None and "expect" not in self.given

    @property
    def follows_peers(self) -> bool:
        """Whether a new node joins the cluster at ``peers``, or adopts their ``expect``, because it has none itself."""
        return self.bootstraps_implicitly and bool(self.peers)


def make_directory_config(path: str | os.PathLike[str], settings: Mapping[str, object]) -> DirectoryConfig:
    """Validate the arguments of ``open``, and return them as a ``DirectoryConfig``.

    A setting whose value is None is treated as if the caller had not passed it.

    Raises:
        ConfigError: the path or a setting is invalid.
    """
    hide_keys_in(settings)
    for setting in settings:
        if setting not in Settings.__annotations__:
            similar = get_close_matches(setting, Settings.__annotations__, n=1)
            raise ConfigError(f"{setting}: unknown setting" + (f"; did you mean {similar[0]}?" if similar else ""))
    # Any: ``Config`` checks the types.
    given: dict[str, Any] = {setting: value for setting, value in settings.items() if value is not None}
    defaults: dict[str, Any] = {"name": DEFAULT_NAME, "bind": NO_ADDRESS, "shared": True}
    defaults["read_only"] = flag = given.pop("read_only", False)
    if not isinstance(flag, bool):
        raise ConfigError(f"read_only: expected True or False, got {type(flag).__name__}")
    if defaults["read_only"]:
        given.pop("shared", None)
        if refused := [setting for setting in WRITER_SETTINGS if given.get(setting)]:
            raise ConfigError(f"{refused[0]}, read_only: a read-only program starts no node: set only one of them")
    if given.get("autopilot"):
        if "peers" in given:
            given["peers"] = peers = _convert_peers(given["peers"])
            if peers and all(isinstance(peer, Address) for peer in peers):
                host = peers[0].host if all(peer.is_loopback for peer in peers) else ANY_HOST
                defaults["bind"] = Address(host, peers[0].port)
    elif not given.get("join"):
        defaults["expect"] = 1
    # An absolute path stays valid when the program changes its working directory.
    data_dir = _convert_path(path, "path").absolute()
    for setting, convert in (
        ("restore", _convert_restore),
        ("cluster_key_file", _convert_cluster_key_file),
        ("credentials_file", _convert_credentials_file),
    ):
        if isinstance(file := convert(given.get(setting)), Path):
            given[setting] = absolute_path(file)
    config = DirectoryConfig(data_dir=data_dir, given=tuple(given), **defaults | given)
    for setting in ("advertise", "peers", "join"):
        if getattr(config, setting) and not config.listens:
            raise ConfigError(f"{setting}: a node needs a port to be a member of a larger cluster: pass bind= too")
    return config


def restores_on_start(config: Config) -> bool:
    """Return whether the node restores the latest state of its own backups, so that its disk may not outlast it."""
    if isinstance(config.restore, str):
        urls = [attrs.evolve(parse_object_url(it), region=None) for it in (config.restore, config.backup_url) if it]
        return len(urls) == 2 and urls[0] == urls[1]
    if config.restore is None or config.backup_dir is None:
        return False
    return os.path.realpath(config.restore) == os.path.realpath(config.backup_dir)


def check_secret(setting: str, secret: str | None) -> None:
    """Check that *secret* can be encoded as UTF-8. The error message does not reveal the secret.

    Raises:
        ConfigError: *secret* contains a surrogate character. This happens if it was read from an environment variable
            that is not valid UTF-8.
    """
    try:
        (secret or "").encode()
    except UnicodeEncodeError:
        raise ConfigError(f"{setting}: expected valid Unicode text") from None


def check_client_key(client_key: object) -> Keys | None:
    """Return the argument *client_key* of ``connect`` as ``Keys``. Raises ``ConfigError`` if it is invalid."""
    return None if client_key is None else check_keys(CLIENT_KEY, hide_keys(client_key), CLIENT_KEY)


def check_config(config: object) -> None:
    """Check that *config* is a ``Config``.

    Raises:
        ConfigError: *config* has another type.
    """
    if not isinstance(config, Config):
        raise ConfigError(f"config: expected a huton.Config, got {type(config).__name__}")
