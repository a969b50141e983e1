"""What ``huton import`` and ``huton export`` do with a Redis URL."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import click

from huton._util.cli_output import exit_with_error, set_status_line
from huton._util.security.secret_files import read_secret
from huton._util.system.terminal import encode_argument
from huton._util.text import bytes_to_json_field, clean_setting, escape_controls, quote_bytes
from huton.cli.client.http_client import NodeClient
from huton.cli.options import EXIT_FAILED
from huton.cli.output import print_json, print_result, print_warning, shorten
from huton.cli.redis_copy.copier import Copier
from huton.cli.redis_copy.stores import BucketStore, RedisStore
from huton.cli.redis_copy.values import Refused
from huton.errors import ConfigError, HutonError, RequestError

_COUNTS: Final = """{keys} from {source} to {target}
{replaced:,} replaced, {skipped:,} skipped, {vanished:,} expired or deleted meanwhile
"""
SUMMARY: Final = (
    "copied " + _COUNTS + "comparison: {equal:,} equal, {different:,} different, {extra:,} only in the target"
)
DRY_RUN_SUMMARY: Final = "would copy " + _COUNTS + "nothing was written (dry run)"


def run_copy(
    client: NodeClient,
    url: str,
    *,
    to_redis: bool,
    bucket: str | None,
    prefix: str,
    password_file: Path | None,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Copy, compare, and print the result. Without a *bucket*, use the one that has the number of the database."""
    with closing(RedisStore(clean_setting(url), read_secret("--redis-password-file", password_file))) as database:
        bucket = database.database if bucket is None else bucket
        store = BucketStore(client, bucket)
        database.connect(for_writing=to_redis)
        if bucket == database.database and database.info.get("cluster_id", "") == client.status()["cluster_id"]:
            raise ConfigError(f"{database.name} is {store.name} of this cluster: the source and the target must differ")
        source, target = (store, database) if to_redis else (database, store)
        for warning in source.source_warnings():
            print_warning(warning)
        copier = Copier(source, target, partial(_report, as_json), encode_argument(prefix), dry_run)
        totals = copier.totals
        try:
            copier.copy()
            if not dry_run:
                copier.compare()
        except (Refused, HutonError, KeyboardInterrupt) as error:
            set_status_line("")
            click.echo(f"stopped after {_keys(totals.copied)}; it is safe to run the command again", err=True)
            if isinstance(error, Refused):
                raise RequestError(f"cannot list the keys: {error}") from error
            raise
    if as_json:
        print_json({**attrs.asdict(totals), "dry_run": dry_run})
    else:
        summary = DRY_RUN_SUMMARY if dry_run else SUMMARY
        text = summary.format(keys=_keys(totals.copied), source=source.name, target=target.name, **attrs.asdict(totals))
        click.echo(escape_controls(text, keep="\n"))
    if totals.different:
        exit_with_error(
            EXIT_FAILED,
            f"the copy differs in {_keys(totals.different)}: stop the writers, check that the target has room, "
            "and run the command again",
        )
    if totals.skipped:
        exit_with_error(EXIT_FAILED, f"{_keys(totals.skipped)} cannot be copied")


def _report(as_json: bool, status: str, key: bytes, reason: str) -> None:
    set_status_line("")
    text = f"{status} {shorten(quote_bytes(key), 200)}: {reason}"
    print_result(as_json, text, status=status, **bytes_to_json_field("key", key), reason=reason)


def _keys(count: int) -> str:
    return f"{count:,} {'key' if count == 1 else 'keys'}"
