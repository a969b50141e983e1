"""``huton restore``: create a data directory from a backup."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from huton._util.cli_output import exit_with_error
from huton._util.object_url import ARCHIVE_NAME, BACKUP_SUFFIXES, parse_object_url, parse_time
from huton._util.system.files import STDIN_PATH
from huton._util.text import clean_setting, escape_controls
from huton._util.user_files import is_backup_folder, open_decompressed
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE, BackupType, PathType, env_option, parse_duration
from huton.cli.output import format_table, json_option, print_json, print_result, print_warning
from huton.cli.progress import show_file_progress
from huton.cli.setting_options import read_settings, setting_options
from huton.config import Config, make_directory_config
from huton.errors import BackupUnavailable, HutonError

NODE_SETTINGS: Final = ("map_size_bytes",)
"""The agent's settings that a restore needs too."""

CLOCK_SKEW_S_MAX: Final = 60
"""``--at`` may be this far ahead of this machine's clock. A later time probably lacks its offset."""


def _parse_moment(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int | None:
    """Return the value of ``--at`` in milliseconds since 1970."""
    if text is None:
        return None
    try:
        seconds = _parse_seconds(clean_setting(text))
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if seconds > time.time() + CLOCK_SKEW_S_MAX:
        raise click.BadParameter(f"{escape_controls(text)} is in the future. A time without an offset is in UTC")
    if seconds < 0:
        raise click.BadParameter("expected a time after 1970")
    return round(seconds * 10**6) // 1000


def _parse_seconds(text: str) -> float:
    if re.fullmatch(r"[0-9]{9,10}(\.[0-9]+)?", text):  # Eight digits are a date.
        return float(text)
    if text.endswith(" ago"):
        # The status page spells the units out.
        duration = re.sub(r"(second|minute|hour|day)s?", lambda unit: unit[0][0], text.removesuffix(" ago"))
        if (age := parse_duration(duration)) is not None:
            return time.time() - age
    return parse_time(
        text.removesuffix(" UTC"), "2026-01-31T04:00:00Z, 2026-01-31T05:00+01:00, 1769832000 or '10m ago'"
    )


@click.command(
    short_help="Create a data directory from a backup.",
    epilog="""\b
Examples:
  huton restore cluster.backup --data-dir data
  huton restore s3://bucket/prefix --data-dir data/a --name a
  huton restore s3://bucket/prefix --list
  huton restore s3://bucket/prefix --at 2026-01-31T04:00Z --data-dir data

\b
The directory becomes a new single-node cluster, which an agent or a program can
open. If the restore is interrupted, run the same command again. SOURCE may be
gzip-compressed. Corruption in a pipe is detected only during the restore.

\b
--at uses the members' wall clocks, and is precise to a few milliseconds. It fails if
the time is after the end of an archive and later backups exist. If a base is damaged,
the restore warns, and replays from the previous one.

\b
Exit code 2: the backup is missing, unreadable or corrupt, the prefix has unrelated
backups to choose from, or the directory already belongs to a cluster.
Exit code 3: the storage is unavailable; try again later.""",
)
@click.argument("source", type=BackupType(directory=True))
@env_option("--data-dir", type=PathType(directory=True), help="The new data directory. Required without --list.")
@env_option("--name", help="The name of its node. Default: main, as in huton.open.")
@click.option(
    "--at",
    metavar="TIME",
    callback=_parse_moment,
    help="Restore this moment from a continuous backup: a time (UTC without an offset), Unix seconds or '10m ago'.",
)
@click.option("--list", "list_only", is_flag=True, help="Only list the backups and the times that can be restored.")
@setting_options(NODE_SETTINGS)
@json_option
def restore(
    *,
    source: Path | str,
    data_dir: Path | None,
    name: str | None,
    at: int | None,
    list_only: bool,
    as_json: bool,
    **_settings: object,
) -> None:
    """Restore SOURCE: a file, '-' for standard input, or a URL. A directory or a prefix selects its latest state."""
    import trio  # slow to import

    from huton._runtime.node.restore import observe_restores

    if at is not None and list_only:
        raise click.UsageError("--at cannot be used with --list")
    if at is not None or list_only:
        _check_is_folder(source, "--list" if list_only else "--at")
    observe_restores(show_file_progress)
    settings: dict[str, object] = {
        "name": name,
        "shared": False,
        "restore": STDIN_PATH if source == Path("-") else source,
    }
    try:
        if list_only:
            _print_listing(as_json, trio.run(_list, source))
            return
        if data_dir is None:
            raise click.UsageError("Missing option '--data-dir'.")
        # TTLs must not count down until the directory is opened.
        settings["pause_time_while_down"] = True
        config = make_directory_config(data_dir, settings | read_settings(NODE_SETTINGS))
        cluster_id, until = trio.run(_restore, config, at)
    except HutonError as error:
        exit_with_error(
            EXIT_UNAVAILABLE if isinstance(error, BackupUnavailable) else EXIT_USAGE, escape_controls(str(error))
        )
    text = f"restored {data_dir} as cluster {cluster_id}" + (f", with the writes up to {until}" if until else "")
    print_result(as_json, text, data_dir=str(data_dir), cluster_id=cluster_id, until=until)


def _check_is_folder(source: Path | str, option: str) -> None:
    if isinstance(source, str):
        url = parse_object_url(source)
        is_folder = url.before is None and not url.name.endswith(BACKUP_SUFFIXES)
    else:
        is_folder = is_backup_folder(source)
    if not is_folder:
        raise click.UsageError(f"{option} needs an existing directory of backups, or a prefix without 'before'")


async def _restore(config: Config, time_ms: int | None) -> tuple[str | None, str | None]:
    """Restore the backup. Return the id of the new cluster, and the time of the backup if huton has chosen it."""
    from huton._api.embedded import open_embedded
    from huton._runtime.node.local_node import LocalNode
    from huton.core.archive.catalog import format_time
    from huton.core.kv.backup import BackupReader

    until = None

    def read_backup_time(local_node: LocalNode) -> None:
        nonlocal until
        if isinstance(fetched := local_node.config.restore, Path) and fetched != config.restore:
            with fetched.open("rb") as file:
                until = format_time(BackupReader(open_decompressed(file)).written_ns // 10**6)

    async with open_embedded(config, None, read_backup_time, time_ms, must_be_new=True) as node:
        await node.wait_ready()
        return node.status().cluster_id, until


async def _list(source: Path | str) -> list[dict[str, str]]:
    """Return each backup in *source* and each range of an archive, oldest first."""
    from huton._runtime.backups.archive_store import open_store
    from huton._runtime.backups.restore_source import choose
    from huton._runtime.node.restore import restore_error
    from huton.core.archive.catalog import format_time
    from huton.core.archive.plan import restorable_archives
    from huton.core.archive.prefix import survey_prefix

    store, name = open_store(source)
    try:
        if name:
            rows, archives = [], []
            with suppress(FileNotFoundError):
                archives.append((await choose(store, source))[0])
        else:
            survey = await survey_prefix(store, whole=True)
            rows = [(each.written_s * 1000, each.written_s * 1000, each.name) for each in survey.backups]
            archives = restorable_archives(survey)
    except OSError as error:
        raise restore_error(str(store.url), error) from error
    for archive in archives:
        if catalog := archive.catalog:
            rows += [(run[0].time_ms, run[-1].time_ms, archive.name) for run in catalog.ranges]
            if catalog.last is not None and not any(run[-1].last == catalog.last.last for run in catalog.ranges):
                print_warning(f"{archive.name} lacks an object, so its last writes cannot be restored")
    return [{"name": name, "from": format_time(start), "to": format_time(end)} for start, end, name in sorted(rows)]


def _print_listing(as_json: bool, rows: list[dict[str, str]]) -> None:
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        cells = [(row["name"], row["from"], row["to"] if ARCHIVE_NAME.fullmatch(row["name"]) else "") for row in rows]
        click.echo("\n".join(format_table([("NAME", "FROM", "TO"), *cells])))
    else:
        click.echo("no backups")
