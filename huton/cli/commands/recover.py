"""``huton recover``: create a new cluster from the surviving data after quorum loss."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import escape_controls
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE, PathType, env_option
from huton.cli.output import json_option, print_json
from huton.cli.setting_options import read_settings, setting_options, with_argument_options
from huton.config import Config, load_tls
from huton.errors import ConfigError, StorageError

if TYPE_CHECKING:
    from huton._lmdb.salvage import SalvagedDirectory


NODE_SETTINGS: Final = ("cluster_key_file", "peer_secret", "map_size_bytes")
"""The agent's settings that a recovery needs too."""


@click.command(
    short_help="Create a new cluster from surviving data after quorum loss.",
    epilog="""\b
Examples:
  huton recover --data-dir data/a
  huton recover --data-dir disks/a --data-dir disks/b --take-over

\b
Stop all agents that use the directories first. The most up-to-date directory
becomes a single-node cluster; its previous contents are kept in its subdirectory
'former'. Start that agent with --autopilot, or with --bootstrap in place of
--expect and --join. Then join the other machines to it with empty data directories.

\b
Pass the same cluster key, certificates or peer secret as to the agents. A crash
during recovery leaves either the old directory or the new one.

\b
From a corrupt directory, the command keeps each record whose checksum is valid.
It rebuilds indexes and counters, and reports what it could not read:
  a key or a job             is dropped
  an element                 drops its whole collection
  a bucket or queue name     is replaced by 'lost-' and a number; a recently
                             cleared bucket or purged queue can return that way
  a size limit               leaves the bucket without a limit
  a session                  lets a retried write take effect twice
  a log entry                is dropped with all later ones
The writes since the last checkpoint are then applied to what is left. One that
depended on a lost record can have another effect: an increment starts from 0, a
condition fails, or a finished job runs again.

\b
Exit code 2: a directory is unusable, or confirmation (--take-over) is missing.
Exit code 3: the cluster still has a quorum. In both cases nothing was changed.""",
)
@env_option(
    "--data-dir",
    required=True,
    multiple=True,
    type=PathType(directory=True),
    help="A member's data directory. Repeat for each surviving directory.",
)
@click.option("--take-over", is_flag=True, help="Confirm, without a prompt, that the other members are lost forever.")
@env_option("--tls-cert", type=PathType(), help="Same as for 'huton agent'.")
@env_option("--tls-key", type=PathType(), help="Same as for 'huton agent'.")
@env_option("--tls-ca", type=PathType(), help="Same as for 'huton agent'.")
@setting_options(NODE_SETTINGS)
@json_option
def recover(
    *,
    data_dir: tuple[Path, ...],
    take_over: bool,
    tls_cert: Path | None,
    tls_key: Path | None,
    tls_ca: Path | None,
    as_json: bool,
    **_settings: object,
) -> None:
    """Create a new cluster from the surviving data of a cluster that has permanently lost its quorum."""
    from huton._runtime.node.recovery.force_new_cluster import (  # imported late: loads lmdb and trio
        close_all,
        open_salvaged_directories,
    )

    try:
        tls = None
        if tls_cert is not None and tls_key is not None and tls_ca is not None:
            tls = load_tls(tls_cert, tls_key, tls_ca)
        settings = read_settings(NODE_SETTINGS)
        salvaged = open_salvaged_directories(data_dir, settings["map_size_bytes"])
        try:
            name = salvaged[0].identity.name
            config = Config(name=name, data_dir=data_dir[0], tls=tls, **settings)
            _recover(salvaged, config, take_over=take_over, as_json=as_json)
        finally:
            close_all(salvaged)
    except (ConfigError, StorageError) as error:
        exit_with_error(EXIT_USAGE, str(error))
    except OSError as error:
        exit_with_error(EXIT_USAGE, f"{error.strerror or error}: {error.filename}" if error.filename else str(error))


def _recover(salvaged: Sequence[SalvagedDirectory], config: Config, *, take_over: bool, as_json: bool) -> None:
    """Create a new cluster from the first data directory in *salvaged*, which is the most up-to-date one.

    The cluster is created only if the old cluster has lost its quorum and the user confirms.
    """
    from random import SystemRandom

    from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, is_disputed

    newest = salvaged[0]
    for candidate in salvaged:
        _echo(
            (
                f"{candidate.directory.path}: {candidate.identity.name}, up to entry {candidate.last.index:,} "
                f"of term {candidate.last.term}"
            )
            + (" (most up to date)" if candidate is newest and len(salvaged) > 1 else "")
        )
        for damage in candidate.losses:
            _echo(f"  corrupt: {damage}")
        if is_disputed(candidate):
            _echo("  disputed: its data differed from another member's, and may be wrong")
    objection = _check_quorum_lost(newest, config)
    if objection:
        exit_with_error(EXIT_UNAVAILABLE, escape_controls(objection))
    for difference in _data_loss_warnings(salvaged):
        _echo(difference)
    if not take_over:
        if not sys.stdin.isatty():
            exit_with_error(
                EXIT_USAGE,
                "nothing was changed: pass --take-over to confirm that the other members are permanently lost",
            )
        if not click.confirm("Are the other members permanently lost?", err=as_json):
            exit_with_error(EXIT_UNAVAILABLE, "nothing was changed")
    path = newest.directory.path
    cluster_info = force_new_cluster(newest, config.map_size_bytes, SystemRandom().randbytes)
    _echo(
        f"{path} now holds the new cluster {cluster_info.cluster_id.hex()}, with {config.name} as its "
        "only member: start its agent with --autopilot, or with --bootstrap in place of --expect and --join"
    )
    _echo(f"join the other nodes with empty data directories; the previous data is in {path / 'former'}")
    if as_json:
        print_json({"data_dir": str(path), "name": config.name, "cluster_id": cluster_info.cluster_id.hex()})


def _check_quorum_lost(newest: SalvagedDirectory, config: Config) -> str:
    """Contact the other members to check that the cluster has lost its quorum.

    Return "" if the quorum is lost. Otherwise return a message that says that recovery is not needed.
    """
    import trio

    from huton._runtime.node.recovery.force_new_cluster import is_quorum, known_members, local_member
    from huton._runtime.node.recovery.probe import probe_members

    local_id = newest.identity.node_id
    others = [member for member in known_members(newest) if member.id != local_id]
    replies = trio.run(partial(probe_members, config, local_member(newest), newest.cluster_info.cluster_id, others))
    for reply in replies:
        _echo(f"{reply.member.id.partition('#')[0]} at {reply.member.address}: {with_argument_options(reply.text)}")
    reachable = [reply.member.id for reply in replies if reply.is_alive]
    if is_quorum(newest, reachable):
        return (
            (
                "the cluster still has a quorum and needs no recovery: restart this node with an empty data "
                "directory and --join (with autopilot, omit --join)"
            )
            if newest.losses
            else "the cluster still has a quorum and needs no recovery: start the agent as before"
        )
    if not newest.losses and is_quorum(newest, [local_id, *reachable]):
        return "this node restores the quorum, so no recovery is needed: start the agent as before"
    return ""


def _data_loss_warnings(salvaged: Sequence[SalvagedDirectory]) -> Iterator[str]:
    """Yield warnings that the recovered data may lack acknowledged writes or contain unacknowledged ones."""
    from huton._runtime.node.recovery.force_new_cluster import is_quorum

    newest = salvaged[0]
    intact = [candidate.identity.node_id for candidate in salvaged if not candidate.losses]
    if not newest.losses and is_quorum(newest, intact):
        yield "no acknowledged write is lost: these directories form a quorum"
    else:
        yield "acknowledged writes may be lost if only the other members had them"
    maybe_uncommitted = newest.last.index - newest.checkpoint.index
    if maybe_uncommitted:
        yield f"the last {maybe_uncommitted:,} entries may include writes that were never acknowledged"


def _echo(text: str) -> None:
    """Print a line of the report. With --json, it goes to standard error."""
    click.echo(escape_controls(text), err=click.get_current_context().params["as_json"])
