"""``huton agent``: run a node as a standalone server."""

from __future__ import annotations

import logging
import os
import re
import sys
from pathlib import Path
from typing import Any, Final

import click

from huton._util.cli_output import exit_with_error, set_status_line
from huton._util.log_format import EscapingFormatter
from huton._util.security.secret_files import warn_if_readable_by_others
from huton._util.settings_table import SETTINGS
from huton._util.system.files import STDIN_PATH
from huton._util.text import clean_setting
from huton.cli.config_file import config_option, print_settings
from huton.cli.env_vars import refuse_misnamed_secrets
from huton.cli.options import EXIT_FAILED, EXIT_REMOVED, EXIT_USAGE, env_option
from huton.cli.progress import show_file_progress
from huton.cli.setting_options import (
    effective_options,
    make_config,
    read_settings,
    setting_options,
    with_argument_options,
    with_options,
)
from huton.config import load_server_tls, load_tls
from huton.errors import (
    AddressUnavailable,
    BackupUnavailable,
    ConfigError,
    CorruptRecord,
    Fenced,
    MemberRemoved,
    RemoteError,
    StorageError,
)

LOG_FORMAT: Final = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"


class LogLevelType(click.Choice[str]):
    """A log level. Also accepts ``warn`` for ``warning``, as many other programs do."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return super().convert("warning" if value.lower() == "warn" else value, param, ctx)


def _erase_progress(_record: logging.LogRecord) -> bool:
    """A log filter that erases the progress line of a restore, so that the message starts on an empty line."""
    set_status_line("")
    return True


def _name_options(record: logging.LogRecord) -> bool:
    """A log filter that makes the advice in huton's warnings name the agent's options."""
    if record.levelno >= logging.WARNING and record.name.startswith("huton."):
        record.msg, record.args = with_argument_options(record.getMessage()), ()
    return True


@click.command(
    epilog="""\b
Examples:
  Start a single-node cluster:
    huton agent --name one --data-dir data/one --bootstrap

\b
  Start a three-node cluster on one machine (one terminal per node):
    huton agent --name a --data-dir data/a --autopilot --expect 3 --peers 127.0.0.1:7420
    huton agent --name b --data-dir data/b --autopilot --expect 3 --peers 127.0.0.1:7420 \\
        --bind 127.0.0.1:7430 --resp 127.0.0.1:7431 --http 127.0.0.1:7432
    huton agent --name c --data-dir data/c --autopilot --expect 3 --peers 127.0.0.1:7420 \\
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
TIME is seconds, or a duration such as 500ms, 5m or 1d. SIZE is bytes, or a size
such as 500MB or 2GiB. In a settings file, names may use - or _, and an unknown
name is an error. To turn off a flag that the file sets, use its variable, as in
HUTON_SHARED=false. A list replaces the file's list.

\b
A cluster is bootstrapped once, when all expected members have connected. After
that, a node reads its membership from its data directory. A cluster of one
refuses to start if its options ask for more members, unless it has --autopilot.
With --autopilot, all nodes use the same options, now and later: --expect is the
number of voters to keep, and each node chooses its --name and --bind unless you
set them.

\b
With --bootstrap and an empty data directory, a node first looks for an existing
cluster, for up to 3 seconds, unless it has no peers and binds port 0. It exits if
one of its --peers is a member, or also has --bootstrap and a name that sorts first.

\b
SIGTERM or Ctrl-C stops the node. It remains a member and resumes when you
restart it. A second signal, a moment later, terminates it immediately. Neither
that nor a crash loses an acknowledged write. SIGHUP reloads the certificates;
the agent also reloads them when their files change.

\b
Members on several machines need the same key, from 'huton keygen':
  huton agent --data-dir data --cluster-key-file cluster.key \\
      --autopilot --expect 3 --peers huton.internal:7420
Redis and HTTP ports that other machines can reach also need --password-file or
--token-file. Either one secures all ports, so members then need a key or a peer secret
on one machine too. To use your own certificates, pass --tls-cert, --tls-key and --tls-ca.""",
)
@config_option
@click.option("--check", is_flag=True, help="Validate the settings, print them with their sources, and exit.")
@click.option("--json", "as_json", is_flag=True, help="With --check, print JSON, one object per line.")
@env_option("--bootstrap", is_flag=True, help="Bootstrap a single-node cluster; same as --expect 1.")
@setting_options(SETTINGS)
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
    expect: int | None,
    bootstrap: bool,
    tls_cert: Path | None,
    tls_key: Path | None,
    tls_ca: Path | None,
    revoked_certificates: Path | None,
    log_level: str,
    **_settings: object,
) -> None:
    """Run a node that serves Redis and HTTP clients."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(EscapingFormatter(LOG_FORMAT))
    handler.addFilter(_erase_progress)
    handler.addFilter(_name_options)
    logging.basicConfig(level=log_level.upper(), handlers=[handler])
    if as_json and not check:
        raise click.UsageError("--json applies only to --check")
    if bootstrap and expect not in (None, 1):
        raise click.UsageError(f"--bootstrap means --expect 1 and conflicts with --expect {expect}: pass only one")
    # Imported here so that the other commands do not load trio, lmdb and the node.
    from huton._runtime.node.key_file import load_cluster_keys
    from huton._runtime.node.port_secrets import check_client_ports, check_peer_port, common_secret
    from huton._runtime.node.restore import observe_restores
    from huton._server.agent import ListenAddresses, run_agent

    try:
        if len({tls_cert is None, tls_key is None, tls_ca is None}) > 1:
            raise ConfigError("--tls-cert, --tls-key and --tls-ca must be given together")
        tls = client_tls = None
        if tls_cert is not None and tls_key is not None and tls_ca is not None:
            tls = load_tls(tls_cert, tls_key, tls_ca, revoked_certificates)
            client_tls = load_server_tls(tls_cert, tls_key)
        elif revoked_certificates is not None:
            raise ConfigError("--revoked-certificates requires --tls-cert")
        settings = read_settings(SETTINGS)
        if bootstrap:
            settings["expect"] = 1
        if settings["restore"] == Path("-"):
            settings["restore"] = STDIN_PATH
        # The agent serves the client ports itself, so that its messages can name the command line options.
        ports = {name: settings.pop(name) for name, setting in SETTINGS.items() if setting.client_port}
        hosts, plain = ports.pop("http_hosts"), ports.pop("plain")
        # The peer port needs these secrets too.
        config = make_config(tls=tls, password=ports["password"], admin_token=ports["admin_token"], **settings)
        refuse_misnamed_secrets(os.environ, config)
        check_client_ports(config, has_client_ports=ports["resp"] is not None or ports["http"] is not None)
        check_peer_port(config)
        server_addresses = ListenAddresses(
            **ports,
            tls=client_tls,
            token=config.client_token,
            common_secret=common_secret(config),
            insecure=config.insecure,
            has_cluster_key=config.key_source is not None,
            has_credentials=config.credentials_file is not None,
            http_hosts=tuple(clean_setting(name) for names in hosts for name in clean_setting(names).split(",")),
            plain=tuple(name.lower() for names in plain for name in re.split(r"[,\s]+", clean_setting(names)) if name),
        )
        if tls_key is not None:
            warn_if_readable_by_others("--tls-key", tls_key)
        if check:
            load_cluster_keys(config)
            print_settings(effective_options(config), as_json)
            return
        observe_restores(show_file_progress)
        run_agent(config, server_addresses)
    except ConfigError as error:
        may_pass = isinstance(error, AddressUnavailable | BackupUnavailable)
        exit_with_error(EXIT_FAILED if may_pass else EXIT_USAGE, with_options(str(error)))
    except MemberRemoved as error:
        exit_with_error(EXIT_REMOVED, with_options(str(error)))
    except CorruptRecord as error:
        advice = "See docs/operate/backup.md to recover from a corrupt data directory"
        exit_with_error(EXIT_FAILED, f"{with_options(str(error))}. {advice}")
    except (StorageError, RemoteError, Fenced) as error:
        exit_with_error(EXIT_FAILED, with_options(str(error)))
    except OSError as error:
        reason = with_options(str(error.strerror))
        exit_with_error(EXIT_FAILED, f"{reason}: {error.filename}" if error.filename else str(error))
