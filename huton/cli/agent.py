"""``huton agent``: run a node as a standalone server."""

from __future__ import annotations

import logging
import re
import sys
from pathlib import Path
from typing import Any, Final

import click

from huton.base.cli_output import exit_with_error, set_status_line
from huton.base.secret_files import read_secret, warn_if_readable_by_others
from huton.base.text import EscapingFormatter, clean_setting
from huton.cli.config_file import config_option, print_settings
from huton.cli.options import (
    EXIT_FAILED,
    EXIT_REMOVED,
    EXIT_USAGE,
    HTTP_DEFAULT,
    AddressType,
    DurationType,
    PathType,
    env_option,
)
from huton.cli.progress import show_file_progress
from huton.config import BACKUP_INTERVAL_S_MAX, REDIS_REQUEST_TIMEOUT_S, Address, Config
from huton.errors import ConfigError, CorruptRecord, MemberRemoved, RemoteError, StorageError

__all__ = ["agent"]

BIND_DEFAULT: Final = "127.0.0.1:7420"
RESP_DEFAULT: Final = "127.0.0.1:7421"

LOG_FORMAT: Final = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"


class LogLevelType(click.Choice[str]):
    """A log level. Also accepts ``warn`` for ``warning``, as many other programs do."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert("warning" if value.lower() == "warn" else value, param, ctx)


def split_peers(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> tuple[Address, ...]:
    """Accept peers as repeated options, separated by commas, or both."""
    address_type = AddressType()
    parts = [part for value in values for part in re.split(r"[,\s]+", clean_setting(value)) if part]
    return tuple(peer for part in parts if (peer := address_type.convert(part, param, ctx)) is not None)


def _erase_progress(_record: logging.LogRecord) -> bool:
    """A log filter that erases the progress line of a restore, so that the message starts on an empty line."""
    set_status_line("")
    return True


@click.command(
    epilog="""\b
Examples:
  Start a single-node cluster:
    huton agent --name one --data-dir data/one --bootstrap

\b
  Start a three-node cluster on one machine (one terminal per node):
    huton agent --name a --data-dir data/a --expect 3 --peers 127.0.0.1:7420
    huton agent --name b --data-dir data/b --expect 3 --peers 127.0.0.1:7420 \\
        --bind 127.0.0.1:7430 --resp 127.0.0.1:7431 --http 127.0.0.1:7432
    huton agent --name c --data-dir data/c --expect 3 --peers 127.0.0.1:7420 \\
        --bind 127.0.0.1:7440 --resp 127.0.0.1:7441 --http 127.0.0.1:7442

\b
  Add a node to an existing cluster:
    huton agent --name d --data-dir data/d --join 127.0.0.1:7420 \\
        --bind 127.0.0.1:7450 --resp 127.0.0.1:7451 --http 127.0.0.1:7452

\b
  Use environment variables, as under a service manager:
    export HUTON_NAME=a HUTON_DATA_DIR=/var/lib/huton
    export HUTON_EXPECT=3 HUTON_PEERS=127.0.0.1:7420,127.0.0.1:7430
    huton agent

\b
  Use a settings file, and check it first:
    huton agent --config huton.toml --check && huton agent --config huton.toml

\b
A cluster is bootstrapped once, when all expected members have connected. After
that, a node reads its membership from its data directory and ignores --expect,
--bootstrap, --restore and --join.

\b
SIGTERM or Ctrl-C stops the node. It remains a member and resumes when you
restart it. A second signal, a moment later, terminates it immediately. Neither
that nor a crash loses an acknowledged write. SIGHUP reloads the certificates;
the agent also reloads them when their files change.

\b
Ports that other machines can reach require TLS and authentication:
  huton agent --name a --data-dir data/a --expect 3 --peers 10.0.0.1:7420,10.0.0.2:7420 \\
      --bind 10.0.0.1:7420 --resp 10.0.0.1:7421 --http 10.0.0.1:7422 \\
      --tls-cert a.crt --tls-key a.key --tls-ca ca.crt \\
      --password-file password --token-file token
On a trusted network, you can pass --insecure instead.""",
)
@config_option
@click.option("--check", is_flag=True, help="Validate the settings, print them with their sources, and exit.")
@click.option("--json", "as_json", is_flag=True, help="With --check, print JSON, one object per line.")
@env_option("--name", required=True, help="This node's name, unique in its cluster.")
@env_option(
    "--bind", type=AddressType(), default=BIND_DEFAULT, show_default=True, help="Address to listen on for other nodes."
)
@env_option(
    "--advertise", type=AddressType(), help="Address at which other nodes reach this node, if it differs from --bind."
)
@env_option(
    "--peers",
    multiple=True,
    metavar="HOST:PORT,...",
    callback=split_peers,
    help="Addresses of the other nodes; may include this node. Separate with commas, or repeat.",
)
@env_option(
    "--join",
    multiple=True,
    metavar="HOST:PORT,...",
    callback=split_peers,
    help="Join an existing cluster through these members. One reachable member is enough.",
)
@env_option("--learner", is_flag=True, help="Join as a non-voting replica, which does not count toward the quorum.")
@env_option("--expect", type=click.IntRange(min=1), metavar="N", help="Number of members to bootstrap with.")
@env_option("--bootstrap", is_flag=True, help="Bootstrap a single-node cluster; same as --expect 1.")
@env_option(
    "--restore",
    type=PathType(),
    metavar="FILE",
    help=(
        "Bootstrap a single-node cluster from this backup; other nodes then --join it. FILE may be "
        "gzip-compressed or a pipe; '-' is standard input."
    ),
)
@env_option(
    "--take-over",
    is_flag=True,
    help=(
        "Treat this data directory as the authoritative copy, even if other members reject it or "
        "expect a different one. See docs/disaster-recovery.md."
    ),
)
@env_option(
    "--data-dir",
    required=True,
    type=PathType(directory=True),
    help="Directory for this node's data; created if missing.",
)
@env_option(
    "--shared",
    is_flag=True,
    help="Also serve local processes that open the same data directory with shared=True.",
)
@env_option(
    "--quota-mib",
    type=click.IntRange(min=1, max=1 << 20),
    default=64 << 10,
    show_default=True,
    metavar="MIB",
    help="Disk quota. Applies to the log and to the data separately.",
)
@env_option(
    "--value-mib",
    type=click.IntRange(min=1, max=15),
    default=1,
    show_default=True,
    metavar="MIB",
    help="Maximum size of a value that clients of this node may write.",
)
@env_option(
    "--backup-dir",
    type=PathType(directory=True),
    help="Write scheduled backups to this existing directory. Of the members with this option, one writes each backup.",
)
@env_option(
    "--backup-interval",
    type=DurationType(BACKUP_INTERVAL_S_MAX),
    default="1h",
    show_default=True,
    help="Time between scheduled backups, such as 15m or 1d.",
)
@env_option(
    "--backup-keep",
    type=click.IntRange(min=1),
    default=24,
    show_default=True,
    metavar="N",
    help="Number of scheduled backups to keep in --backup-dir.",
)
@env_option(
    "--resp",
    type=AddressType(allow_off=True),
    default=RESP_DEFAULT,
    show_default=True,
    help="Address to listen on for Redis clients, or 'off'.",
)
@env_option(
    "--broker",
    is_flag=True,
    help=(
        "Serve task queues such as Celery and RQ: pops are at-least-once, and Redis clients see an outage as a "
        "connection error."
    ),
)
@env_option(
    "--http",
    type=AddressType(allow_off=True),
    default=HTTP_DEFAULT,
    show_default=True,
    help="Address to listen on for HTTP clients, including the other huton commands, or 'off'.",
)
@env_option(
    "--http-host",
    multiple=True,
    metavar="NAME",
    help=(
        "Host name to accept in HTTP requests, besides localhost, IP addresses and --advertise. "
        "Without this option, a loopback listener accepts no other name and any other listener "
        "accepts all names."
    ),
)
@env_option(
    "--tls-cert",
    type=PathType(),
    help="This node's certificate (PEM); it must list the node's name as a DNS name. Enables TLS on all ports.",
)
@env_option("--tls-key", type=PathType(), help="Private key for --tls-cert.")
@env_option("--tls-ca", type=PathType(), help="CA certificate used to verify other nodes.")
@env_option(
    "--revoked-certificates",
    type=PathType(),
    metavar="FILE",
    help="Certificate revocation list (CRL, in PEM) signed by the CA.",
)
@env_option(
    "--plain",
    multiple=True,
    metavar="http,resp",
    help=(
        "Serve these ports without TLS, for example behind a proxy. Requires --insecure if other "
        "machines can reach them."
    ),
)
@env_option(
    "--peer-secret-file",
    type=PathType(),
    help="File with a shared secret that every member must know. The secret itself is never sent.",
)
@env_option(
    "--allow-member",
    multiple=True,
    metavar="NAME,...",
    help="Allow only these node names as members. Separate with commas, or repeat. Default: any name.",
)
@env_option(
    "--member-san",
    metavar="NAME",
    help="Admit only members whose certificate also has this DNS name, so that a client's certificate cannot join.",
)
@env_option(
    "--credentials-file",
    type=PathType(),
    help="TOML file of named credentials, each with a role and optionally a list of buckets. Reloaded on change.",
)
@env_option(
    "--password-file",
    type=PathType(),
    help="File with the password for Redis clients.",
)
@env_option(
    "--token-file",
    type=PathType(),
    help="File with the bearer token for HTTP clients.",
)
@env_option(
    "--admin-token-file",
    type=PathType(),
    help="File with the admin token, which also lets HTTP clients change membership and transfer leadership.",
)
@env_option(
    "--insecure",
    is_flag=True,
    help="Allow listening on non-loopback addresses without TLS, password or token.",
)
@env_option(
    "--log-level",
    default="info",
    show_default=True,
    type=LogLevelType(["debug", "info", "warning", "error"], case_sensitive=False),
    help="Minimum level of the messages logged to standard error.",
)
def agent(
    *,
    check: bool,
    as_json: bool,
    name: str,
    bind: Address,
    advertise: Address | None,
    peers: tuple[Address, ...],
    join: tuple[Address, ...],
    learner: bool,
    expect: int | None,
    bootstrap: bool,
    restore: Path | None,
    take_over: bool,
    data_dir: Path,
    shared: bool,
    quota_mib: int,
    value_mib: int,
    backup_dir: Path | None,
    backup_interval: float,
    backup_keep: int,
    resp: Address | None,
    http: Address | None,
    http_host: tuple[str, ...],
    tls_cert: Path | None,
    tls_key: Path | None,
    tls_ca: Path | None,
    revoked_certificates: Path | None,
    plain: tuple[str, ...],
    peer_secret_file: Path | None,
    allow_member: tuple[str, ...],
    member_san: str | None,
    credentials_file: Path | None,
    password_file: Path | None,
    token_file: Path | None,
    admin_token_file: Path | None,
    insecure: bool,
    broker: bool,
    log_level: str,
) -> None:
    """Run a node that serves Redis and HTTP clients."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(EscapingFormatter(LOG_FORMAT))
    handler.addFilter(_erase_progress)
    logging.basicConfig(level=log_level.upper(), handlers=[handler])
    if as_json and not check:
        raise click.UsageError("--json applies only to --check")
    if bootstrap and expect not in (None, 1):
        raise click.UsageError(f"--bootstrap means --expect 1 and conflicts with --expect {expect}: pass only one")
    # Imported here so that the other commands do not load trio, lmdb and the node.
    from huton.node.restore import observe_restores
    from huton.server.agent import ListenAddresses, run_agent
    from huton.server.tls_reload import CertificateFiles

    try:
        if len({tls_cert is None, tls_key is None, tls_ca is None}) > 1:
            raise ConfigError("--tls-cert, --tls-key and --tls-ca must be given together")
        tls = client_tls = certificates = None
        if tls_cert is not None and tls_key is not None and tls_ca is not None:
            certificates = CertificateFiles(tls_cert, tls_key, tls_ca, revoked_certificates)
            tls, client_tls = certificates.load()
        elif revoked_certificates is not None:
            raise ConfigError("--revoked-certificates requires --tls-cert")
        config = Config(
            name=name,
            data_dir=data_dir,
            shared=shared,
            bind=bind,
            advertise=advertise,
            peers=peers,
            join=join,
            learner=learner,
            expect=1 if bootstrap else expect,
            restore=Path("/dev/stdin") if restore == Path("-") else restore,
            take_over=take_over,
            map_size_bytes=quota_mib << 20,
            max_value_bytes=value_mib << 20,
            backup_dir=backup_dir,
            backup_interval=backup_interval,
            backup_keep=backup_keep,
            request_timeout=REDIS_REQUEST_TIMEOUT_S,
            tls=tls,
            peer_secret=read_secret("--peer-secret-file", peer_secret_file),
            allow_members=allow_member,
            member_san=member_san,
            credentials_file=credentials_file,
            client_token=read_secret("--token-file", token_file),
            insecure=insecure,
        )
        server_addresses = ListenAddresses(
            resp=resp,
            http=http,
            tls=client_tls,
            password=read_secret("--password-file", password_file),
            token=read_secret("--token-file", token_file),
            admin_token=read_secret("--admin-token-file", admin_token_file),
            insecure=insecure,
            broker=broker,
            has_credentials=credentials_file is not None,
            http_hosts=tuple(clean_setting(name) for names in http_host for name in clean_setting(names).split(",")),
            plain=tuple(name.lower() for names in plain for name in re.split(r"[,\s]+", clean_setting(names)) if name),
        )
        if tls_key is not None:
            warn_if_readable_by_others("--tls-key", tls_key)
        if check:
            print_settings(as_json)
            return
        observe_restores(show_file_progress)
        run_agent(config, server_addresses, certificates)
    except ConfigError as error:
        exit_with_error(EXIT_USAGE, str(error))
    except MemberRemoved as error:
        exit_with_error(EXIT_REMOVED, str(error))
    except CorruptRecord as error:
        exit_with_error(EXIT_FAILED, f"{error}. See docs/disaster-recovery.md to recover from a corrupt data directory")
    except (StorageError, RemoteError) as error:
        exit_with_error(EXIT_FAILED, str(error))
    except OSError as error:
        exit_with_error(EXIT_FAILED, f"{error.strerror}: {error.filename}" if error.filename else str(error))
