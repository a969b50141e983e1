"""Read passwords and tokens from files, tolerating the whitespace and encodings that editors add."""

from __future__ import annotations

import logging
import stat
from pathlib import Path
from typing import Final

from huton.base.text import decode_text
from huton.errors import ConfigError

__all__ = ["read_secret", "warn_if_readable_by_others"]

log: Final = logging.getLogger("huton.secrets")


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
    if not secret.isprintable():
        raise ConfigError(f"{option}: {path} contains an unprintable character; use printable text only")
    return secret


def warn_if_readable_by_others(option: str, path: Path) -> None:
    """Log a warning if other users can read the secret file *path*, which was given as *option*.

    Such a file is still accepted, because Kubernetes mounts secrets group- or world-readable even in containers that
    have only one user.
    """
    mode = path.stat().st_mode
    if stat.S_ISREG(mode) and mode & (stat.S_IRGRP | stat.S_IROTH):
        readers = "all users" if mode & stat.S_IROTH else "its group"
        log.warning(
            "%s: %s is readable by %s: run chmod 600 on it. In Kubernetes, set defaultMode: 0400, or "
            "ignore this if the container has no other users",
            option,
            path,
            readers,
        )
