"""``huton restore``: create a data directory from a backup."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from huton.base.cli_output import exit_with_error
from huton.base.text import escape_controls
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE, BackupType, PathType, env_option
from huton.cli.output import json_option, print_result
from huton.cli.progress import show_file_progress
from huton.cli.setting_options import read_settings, setting_options
from huton.config import Config, make_directory_config
from huton.errors import BackupUnavailable, ConfigError, HutonError
from huton.system.files import STDIN_PATH

__all__ = ["restore"]

NODE_SETTINGS: Final = ("map_size_bytes",)
"""The agent's settings that a restore needs too."""


@click.command(
    short_help="Create a data directory from a backup.",
    epilog="""\b
Examples:
  huton restore cluster.backup --data-dir data
  huton restore s3://bucket/prefix --data-dir data/a --name a
  huton restore 's3://bucket/prefix?before=2026-01-31T04:00Z' --data-dir data

\b
The directory becomes a new single-node cluster, which an agent or a program can
open. If the restore is interrupted, run the same command again.

\b
Exit code 2: the backup is missing, unreadable or corrupt, the prefix has unrelated
backups to choose from, or the directory already belongs to a cluster.
Exit code 3: the storage is unavailable; try again later.""",
)
@click.argument("source", type=BackupType())
@env_option("--data-dir", required=True, type=PathType(directory=True), help="The new data directory.")
@env_option("--name", help="The name of its node. Default: main, as in huton.open.")
@setting_options(NODE_SETTINGS)
@json_option
def restore(*, source: Path | str, data_dir: Path, name: str | None, as_json: bool, **_settings: object) -> None:
    """Restore SOURCE: a file, '-' for standard input, or the URL of a backup. A prefix selects its latest backup."""
    import trio  # slow to import

    from huton.node.restore import observe_restores

    observe_restores(show_file_progress)
    settings = {"name": name, "shared": False, "restore": STDIN_PATH if source == Path("-") else source}
    try:
        cluster_id = trio.run(_restore, make_directory_config(data_dir, settings | read_settings(NODE_SETTINGS)))
    except HutonError as error:
        exit_with_error(
            EXIT_UNAVAILABLE if isinstance(error, BackupUnavailable) else EXIT_USAGE, escape_controls(str(error))
        )
    text = escape_controls(f"restored {data_dir} as cluster {cluster_id}")
    print_result(as_json, text, data_dir=str(data_dir), cluster_id=cluster_id)


async def _restore(config: Config) -> str | None:
    """Restore the backup, and return the id of the new cluster."""
    from huton.api.embedded import open_embedded
    from huton.node.core import NodeCore

    def check_is_new(core: NodeCore) -> None:
        if core.cluster_id is not None:
            raise ConfigError(f"{config.data_dir} already belongs to a cluster: restore into a new directory")

    async with open_embedded(config, None, check_is_new) as node:
        await node.wait_ready()
        return node.status().cluster_id
