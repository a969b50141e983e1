"""Read passwords and tokens from files, tolerating the whitespace and byte order mark that editors add."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from huton._util.system.loggers import get_logger
from huton._util.system.permissions import other_readers
from huton._util.text import decode_text
from huton.errors import ConfigError

log: Final = get_logger("huton.secrets")


def read_secret(option: str, path: Path | None) -> str | None:
    """Return the first non-blank line of the file *path*, stripped, or None if *path* is None.

    Raises:
        ConfigError: the file is unreadable or has no valid secret. The message names *option* and never quotes
            the file's contents.
    """
    if path is None:
        return None
    try:
        text = decode_text(path.read_bytes())
    except OSError as error:
        raise ConfigError(f"{option}: cannot read {path}: {error.strerror or error}") from error
    except ValueError as error:
        raise ConfigError(f"{option}: cannot read {path}: {error}") from None
    warn_if_readable_by_others(option, path)
    lines = (line.strip() for line in text.split("\n"))
    secret = next((line for line in lines if line), None)
    if secret is None:
        raise ConfigError(f"{option}: {path} is empty")
    if secret.startswith("```"):  # Anyone could guess this line.
        raise ConfigError(f"{option}: {path} begins with a Markdown fence; keep only the secret in it")
    if not secret.isprintable():
        raise ConfigError(f"{option}: {path} contains an unprintable character; use printable text only")
    return secret


def read_regular_file(path: Path, bytes_max: int) -> bytes | str:
    """Return the content of a file that will be read repeatedly, or the reason why it cannot be read."""
    try:
        # Opening a pipe could block forever, and a pipe cannot be read twice.
        if path.exists() and not path.is_file():
            return "expected a regular file"
        with path.open("rb") as file:
            data = file.read(bytes_max + 1)
    except OSError as error:
        return error.strerror or str(error)
    return data if len(data) <= bytes_max else f"the file is larger than {bytes_max:,} bytes"


def warn_if_readable_by_others(option: str, path: Path) -> None:
    """Log a warning if other users can read the secret file *path*, which was given as *option*.

    Such a file is still accepted, because Kubernetes mounts secrets group- or world-readable even in containers that
    have only one user.
    """
    if readers := other_readers(path):
        log.warning(
            "%s: %s is readable by %s: run chmod 600 on it. In Kubernetes, set defaultMode: 0400, or "
            "ignore this if the container has no other users",
            option,
            path,
            readers,
        )
