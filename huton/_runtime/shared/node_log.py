"""The log of a shared node. Its processes write it, and each program repeats its warnings and errors in ``logging``.

The file is the channel because it outlives a crash or a handover, and the processes of every release write it. A record
starts with its time, and its other lines are indented. Any other line is output of the interpreter, as in a crash.

A link in place of the file is an operator's redirection, for example to ``/dev/stderr``. Its target may block a reader
or hold the programs' own output, so huton neither reads nor empties it.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import stat
import threading  # noqa: TID251  # never simulated
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from huton._lmdb.permissions import inherit_access
from huton._util.system.files import open_file
from huton._util.system.forks import register_at_fork
from huton._util.system.loggers import deferring_log, get_logger
from huton._util.system.processes import open_log
from huton._util.text import escape_controls

LOG_BYTES_MAX: Final = 1 << 20
"""At this size, the records move to a second file, and replace its older ones."""

RECORD_CHARACTERS_MAX: Final = 1 << 16
"""The rest of a longer record is dropped."""

START_LOGGER: Final = "huton.owner.start"
"""The logger for failed starts. Programs skip its records, because only some of them have the settings that failed."""

INDENT: Final = "    "

HEAD_BYTES: Final = 64
"""The start of the file has a time and a process id, so it changes when the file is emptied."""

ENTRY: Final = re.compile(
    rf"^(?:\d{{4}}-\S+ \S+ \d+ ([A-Z]+) (\S+): (.*(?:\n{INDENT}.*)*)|(.+(?:\n(?!\d{{4}}-).+)*))", re.MULTILINE
)
"""Matches the level, logger and message of a record, or else the lines up to the next one."""


class LogWriter(logging.Handler):
    """The handler of a node process, whose descriptor *fd* is the file *path*."""

    def __init__(self, path: Path, fd: int = 2) -> None:
        from huton._util.log_format import EscapingFormatter  # Programs only read the log.

        super().__init__()
        self._path, self._fd = path, fd
        self._directory: os.stat_result | None = None
        with suppress(OSError):
            self._directory = path.parent.stat()
        self.setFormatter(EscapingFormatter("%(asctime)s %(process)d %(levelname)s %(name)s: %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record)[:RECORD_CHARACTERS_MAX].replace("\n", f"\n{INDENT}")
            data = f"{text}\n".encode(errors="backslashreplace")
            # A new file would make the deletion of the directory fail.
            if record.levelno >= logging.WARNING and not getattr(record, "is_directory_gone", False):
                self._reopen_if_replaced()
            rotate_if_full(self._path)
            if not _append(self._fd, data) and _is_plain_file(self._path):
                os.truncate(self._path, 0)  # On a full disk, the old records make room for the new ones.
                _append(self._fd, data)
        except Exception:
            self.handleError(record)

    def _reopen_if_replaced(self) -> None:
        """Continue in a new file if the log was deleted, or renamed as by logrotate."""
        path = self._path
        with suppress(OSError):
            if path.is_symlink() or (path.exists() and os.path.samestat(path.stat(), os.fstat(self._fd))):
                return
            if self._directory is not None and os.path.samestat(path.parent.stat(), self._directory):
                fd = open_log(path)
                os.dup2(fd, self._fd)
                os.close(fd)
                inherit_access(path, shared=True)


def _is_plain_file(path: Path) -> bool:
    try:
        return stat.S_ISREG(path.lstat().st_mode)
    except OSError:
        return False


def _append(fd: int, data: bytes) -> bool:
    """Write *data* to *fd*. Return False if the disk is full."""
    try:
        return os.write(fd, data) == len(data)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        return False


def rotate_if_full(path: Path) -> None:
    """Empty a full log. It cannot be renamed, because it is the standard error of several processes."""
    with suppress(OSError):
        if (size := path.lstat().st_size) > LOG_BYTES_MAX and _is_plain_file(path):
            with suppress(OSError):
                _older(path).unlink(missing_ok=True)  # It could be a link to any file.
                with path.open("rb") as file, open(_older(path), "xb", opener=open_file) as copy:
                    inherit_access(_older(path), shared=True)
                    file.seek(max(0, size - 2 * LOG_BYTES_MAX))  # Earlier releases had no limit.
                    copy.write(file.read())
            os.truncate(path, 0)


def _older(path: Path) -> Path:
    return path.with_name(f"{path.name}.1")


class LogReader:
    """Follows the log *path* from its current end. All nodes of one process and directory share a reader.

    Attributes:
        launched: the ``fingerprint`` with which this process has started a node process, whose first records it sees.
        users: the number of open nodes.
    """

    def __init__(self, path: Path) -> None:
        self.launched, self.users = "", 0
        self._path = path
        self._lock = threading.Lock()
        self._head, self._offset = b"", 0
        self._seen: tuple[int, int] | None = None
        if _is_plain_file(path):
            with suppress(OSError), path.open("rb") as file:
                self._head, self._offset = file.read(HEAD_BYTES), file.seek(0, os.SEEK_END)

    def repeat(self) -> None:
        """Log the warnings and errors that were added since the last call. Without any, this is one system call."""
        data = b""
        with self._lock, suppress(OSError):
            status = self._path.lstat()
            if stat.S_ISREG(status.st_mode) and (status.st_size, status.st_mtime_ns) != self._seen:
                self._seen, data = (status.st_size, status.st_mtime_ns), self._read_new_lines()
        for level, name, message, output in ENTRY.findall(data.decode(errors="replace").replace("\r\n", "\n")):
            if output:
                text = escape_controls(output[:RECORD_CHARACTERS_MAX], keep="\n\t")
                get_logger("huton.owner").warning("the node process printed: %s", text)
            elif level in ("WARNING", "ERROR", "CRITICAL") and name != START_LOGGER:
                get_logger(name).log(getattr(logging, level), "%s", message.replace(f"\n{INDENT}", "\n"))

    def _read_new_lines(self) -> bytes:
        older = b""
        with self._path.open("rb") as file:
            if not (head := file.read(HEAD_BYTES)).startswith(self._head):
                with suppress(OSError):
                    copy = _older(self._path).read_bytes() if _is_plain_file(_older(self._path)) else b""
                    if copy.startswith(self._head):
                        older = copy[self._offset :]
                self._offset = 0
            file.seek(self._offset)
            lines, newline, _ = file.read().rpartition(b"\n")
        self._head, self._offset = head, self._offset + len(lines + newline)
        return older + lines + newline


_readers: Final[dict[Path, LogReader]] = {}


def find_reader(path: Path) -> LogReader:
    """Return this process's reader of *path*. ``open`` may launch the node before it begins to follow the log."""
    return _readers.get(path) or _readers.setdefault(path, LogReader(path))


@contextmanager
def following(path: Path) -> Iterator[LogReader]:
    """Provide the reader of *path*, and repeat the last records after the block."""
    reader = find_reader(path)
    reader.users += 1
    try:
        yield reader
    finally:
        reader.users -= 1
        if not reader.users and _readers.get(path) is reader:
            _readers.pop(path, None)
        reader.repeat()


def repeat_node_logs() -> None:
    """Repeat the new records of all open directories now, without waiting for the log handlers."""
    with deferring_log():
        for reader in _readers.copy().values():
            if reader.users:
                reader.repeat()


register_at_fork(after_in_child=_readers.clear)
