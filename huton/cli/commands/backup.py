"""``huton backup``: save all of a cluster's data to one file or object."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from http.client import IncompleteRead
from io import BufferedRandom
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Any, BinaryIO

import click

from huton._util.cli_output import exit_with_error, set_status_line
from huton._util.object_url import ARCHIVE_NAME, ObjectUrl, parse_object_url
from huton._util.system import IS_WINDOWS, files
from huton._util.system.fsync import sync_directory, sync_file
from huton._util.system.signals import TERMINATION_SIGNALS
from huton._util.text import escape_controls
from huton._util.user_files import is_backup_folder, open_chunks, open_decompressed
from huton.cli.client.http_client import NodeClient
from huton.cli.options import EXIT_UNAVAILABLE, EXIT_USAGE, BackupType
from huton.cli.output import json_option, print_result
from huton.cli.progress import Progress
from huton.cli.requests import client_options
from huton.cli.streams import open_binary, write_stdout
from huton.errors import ConfigError, FormatTooNew, HutonError, StorageError


@click.command(
    short_help="Back up the cluster's data to a file or object storage.",
    epilog="""\b
Examples:
  huton backup cluster.backup
  huton backup - | gzip > cluster.backup.gz
  huton backup s3://bucket/prefix
  huton backup --verify cluster.backup

\b
A backup is a point-in-time snapshot of all buckets, taken while the cluster keeps
serving. It is not encrypted, so the file is made readable only by you. An existing
file is replaced only once the new backup is complete. FILE may also be a pipe.
--verify also reads gzip-compressed backups.

\b
An interrupted backup leaves no partial file, except that SIGKILL or a crash can leave
a hidden .FILE.* behind. The node aborts a backup if nothing is read for its
--view-age-max. A backup to a URL passes through the temporary directory (TMPDIR).

\b
A URL that ends in .backup or .gz names one object. Any other URL is a prefix: a new
backup gets a generated name there, and counts towards the agents' --backup-keep.
For a prefix or a directory, --verify checks what 'huton restore' would read. It
replays a continuous backup in TMPDIR, which needs space for twice the data.

\b
Exit code 2: the backup is corrupt, or the file cannot be written.
Exit code 3: the agent or the object storage did not respond, or the transfer was
interrupted.""",
)
@click.argument("file", type=BackupType(directory=True))
@click.option("--verify", is_flag=True, help="Check that FILE is a complete backup; needs no agent.")
@click.option("--local", is_flag=True, help="Back up the agent's local copy, which may be stale; needs no quorum.")
@json_option
@client_options
def backup(client: NodeClient, *, file: Path | str, verify: bool, local: bool, as_json: bool) -> None:
    """Back up the cluster's data to FILE, which may be a URL in object storage; '-' is standard output."""
    is_directory = isinstance(file, Path) and str(file) != "-" and is_backup_folder(file)
    if is_directory and not verify:
        raise click.UsageError(f"expected a file, but {escape_controls(str(file))} is a directory")
    if isinstance(file, str) or is_directory:
        from huton._runtime.object_store import is_temporary  # slow to import

        url = parse_object_url(file) if isinstance(file, str) else file
        if ARCHIVE_NAME.fullmatch(url.name) and not verify:
            raise click.UsageError(
                "the URL names a continuous backup: expected a prefix, or a name that ends in .backup"
            )
        try:
            with TemporaryFile() as copy:
                if verify or isinstance(url, Path):
                    summary = _verify_selected(file, copy)
                else:
                    summary = _upload(client, local, url, copy)
        except (OSError, ConfigError, StorageError) as error:
            reason = getattr(error, "strerror", None) or error
            code = EXIT_UNAVAILABLE if isinstance(error, OSError) and is_temporary(error) else EXIT_USAGE
            exit_with_error(code, escape_controls(f"cannot {'verify' if verify else 'write'} {url}: {reason}"))
        _print_summary(as_json, summary)
    elif verify:
        _print_summary(as_json, _verify_and_summarize(file))
    elif str(file) == "-" or _is_stdout(file):
        if as_json:
            raise click.UsageError("--json cannot be used when the backup goes to standard output")
        _write_stream(_download(client, local, "the output is incomplete"), write_stdout)
    else:
        try:
            if _is_replaceable(file):
                write = partial(_write_file, Path(os.path.realpath(file)))
                _print_summary(as_json, _download_to(write, client, local, f"{file} was not changed"))
            else:
                with file.open("wb") as output:
                    _write_stream(_download(client, local, "the output is incomplete"), output.write)
                print_result(as_json, f"written to {file}", file=str(file))
        except OSError as error:
            exit_with_error(EXIT_USAGE, escape_controls(f"cannot write {file}: {error.strerror or error}"))


def _print_summary(as_json: bool, summary: dict[str, Any]) -> None:
    keys, written_at = summary["keys"], time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(summary["written_at"]))
    text = f"{keys:,} {'key' if keys == 1 else 'keys'} at revision {summary['revision']}, written {written_at} UTC"
    print_result(as_json, f"{text}: {summary['url']}" if "url" in summary else text, **summary)


def _upload(client: NodeClient, local: bool, url: ObjectUrl, copy: BinaryIO) -> dict[str, Any]:
    """Write a backup to the empty file *copy*, verify it, and upload it. Return its summary."""
    import trio  # slow to import

    from huton._runtime.backups.directory import backup_name
    from huton._runtime.object_store import ObjectStore

    def write(chunks: Iterable[bytes]) -> dict[str, Any]:
        copy.seek(0)
        copy.truncate()
        copy.writelines(chunks)
        copy.seek(0)
        return _summarize(copy)

    if url.before is not None or url.name.endswith(".gz"):
        raise ConfigError("expected a prefix without 'before', or a name that ends in .backup")
    store = ObjectStore(url)
    summary = _download_to(write, client, local, "nothing was uploaded")
    name = url.name or backup_name(summary["cluster_id"], summary["written_at"], summary["revision"])
    trio.run(store.upload, name, copy.tell(), partial(files.pread, copy.fileno()))
    return summary | {"url": str(url / name)}


def _verify_selected(source: Path | str, copy: BufferedRandom) -> dict[str, Any]:
    """Verify what a restore of the URL or directory *source* would read, and return its summary.

    Args:
        copy: an empty file for the download.
    """
    import trio  # slow to import

    from huton._runtime.backups.archive_store import open_store
    from huton._runtime.backups.directory import staging_directory
    from huton._runtime.backups.restore_source import choose, fetch_backup
    from huton._runtime.node.system import system_env
    from huton.config import Config

    async def download() -> None:
        async with aclosing(store.download(plan.name)) as parts:
            async for part in parts:
                copy.write(part)

    async def replay(config: Config) -> Path:
        return (await fetch_backup(config, system_env(config), store, plan))[0]

    store = open_store(source)[0]
    plan = trio.run(choose, store, source)[0]
    location = str(store.url / plan.name)
    if plan.catalog is not None:
        with TemporaryDirectory() as scratch:
            config = Config(name="verify", data_dir=Path(scratch))
            staging_directory(config).path.mkdir()
            return _verify_and_summarize(trio.run(replay, config), location) | {"url": location}
    trio.run(download)
    copy.seek(0)
    try:
        return _summarize(open_decompressed(copy)) | {"url": location}
    except StorageError as error:
        exit_with_error(EXIT_USAGE, escape_controls(f"{location}: {error}"))


def _is_stdout(file: Path) -> bool:
    """Return whether *file* is another name for standard output, such as /dev/stdout."""
    try:
        return sys.stdout is not None and files.is_same_file(file, sys.stdout.fileno())
    except OSError:
        return False


def _is_replaceable(file: Path) -> bool:
    """Return whether a rename can create or replace *file*. False for a pipe, a device or an unlinked file."""
    return not file.exists() or Path(os.path.realpath(file)).is_file()


class _Interrupted(HutonError):
    """The transfer of a backup began, but did not finish."""


def _download_to(
    write: Callable[[Iterable[bytes]], dict[str, Any]], client: NodeClient, local: bool, consequence: str
) -> dict[str, Any]:
    try:
        return write(_download(client, local, consequence))
    except _Interrupted:
        if not client.found_closed:
            raise
    # A program has probably opened the directory. Start again with its node.
    return write(_download(client, local, consequence))


def _download(client: NodeClient, local: bool, consequence: str) -> Iterator[bytes]:
    """Yield the bytes of a backup.

    Raises:
        _Interrupted: the message includes *consequence*, a phrase such as "the output is incomplete".
    """
    started = False
    try:
        with Progress("backup", "keys") as progress:
            chunks = client.backup(local=local)
            if progress.enabled:
                chunks = _counted(chunks, progress)
                progress.total_items = 0 if local else sum(bucket["keys"] for bucket in client.buckets())
            for chunk in chunks:
                started = True
                yield chunk
    except HutonError as error:
        if not started and not isinstance(error.__cause__, IncompleteRead):
            raise
        raise _Interrupted(escape_controls(f"the backup was interrupted, and {consequence} ({error})")) from error


def _counted(chunks: Iterator[bytes], progress: Progress) -> Iterator[bytes]:
    """Yield *chunks* unchanged, and count the keys that they contain."""
    from huton.core.kv.backup import BackupReader, count_keys_in  # slow to import

    pending: deque[bytes] = deque()

    def remember() -> Iterator[bytes]:
        while chunk := next(chunks, b""):
            pending.append(chunk)
            yield chunk

    with suppress(StorageError):  # The caller verifies the backup, and reports any damage.
        for record in BackupReader(open_chunks(remember())).records():
            progress.advance(count_keys_in(record))
            while pending:
                yield pending.popleft()
    yield from pending
    yield from chunks


def _write_stream(chunks: Iterable[bytes], write: Callable[[bytes], object]) -> None:
    """Pass *chunks* to *write*, and verify that they form a complete backup.

    The check is needed because a truncated response can look complete if it passes through a proxy.
    """
    from huton.core.kv.backup import BackupReader  # slow to import

    def write_through() -> Iterator[bytes]:
        for chunk in chunks:
            write(chunk)
            yield chunk

    written = write_through()
    try:
        BackupReader(open_chunks(written)).check()
    except FormatTooNew:
        for _ in written:  # The backup format is newer than this version can read: write the rest unverified.
            pass
    except StorageError as error:
        exit_with_error(EXIT_USAGE, f"the output is not a valid backup: {error}")


def _write_file(path: Path, chunks: Iterable[bytes]) -> dict[str, Any]:
    """Write *chunks* to *path* atomically and durably, and return a summary of the backup.

    Raises:
        OSError: the file cannot be written.
    """
    temporary = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
    with _removed_on_exit(temporary):
        with open(temporary, "xb", opener=files.open_file) as file:
            file.writelines(chunks)
            file.flush()
            sync_file(file.fileno())
        contents = _verify_and_summarize(temporary, name=f"{path} was not changed")
        files.replace(temporary, path)
        sync_directory(path.parent)
    return contents


@contextmanager
def _removed_on_exit(path: Path) -> Iterator[None]:
    """Remove *path* when the block ends, or when a signal terminates the process."""

    def terminate(signum: int, _frame: object) -> None:
        if IS_WINDOWS:
            raise KeyboardInterrupt  # The file must be closed before it can be deleted.
        with suppress(OSError):
            path.unlink()
            set_status_line("")
            click.echo(f"Error: the backup was interrupted by {signal.Signals(signum).name} and discarded", err=True)
        signal.signal(signum, signal.SIG_DFL)
        signal.raise_signal(signum)

    # An ignored signal stays ignored, as SIGHUP is under nohup.
    handled = [signum for signum in TERMINATION_SIGNALS if signal.getsignal(signum) == signal.SIG_DFL]
    for signum in handled:
        signal.signal(signum, terminate)
    try:
        yield
    finally:
        files.remove_file(path)
        for signum in handled:
            signal.signal(signum, signal.SIG_DFL)


def _verify_and_summarize(file: Path, name: str = "") -> dict[str, Any]:
    """Verify the backup in *file* and return a summary. If it is corrupt, print the damaged location and exit."""
    name = escape_controls(name or ("standard input" if str(file) == "-" else str(file)))
    try:
        with Progress("verify") as progress, open_binary(file, progress) as stream:
            return _summarize(stream)
    except OSError as error:
        exit_with_error(EXIT_USAGE, f"cannot read {name}: {error.strerror or error}")
    except StorageError as error:
        exit_with_error(EXIT_USAGE, f"{name}: {error}")


def _summarize(stream: BinaryIO) -> dict[str, Any]:
    from huton.core.kv.backup import BackupReader  # slow to import: loads all log commands

    reader = BackupReader(stream)
    keys = reader.check()
    written_at = reader.written_ns // 1_000_000_000
    return {"keys": keys, "revision": reader.revision, "cluster_id": reader.cluster_id.hex(), "written_at": written_at}
