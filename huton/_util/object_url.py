"""The URL of a backup, or of a prefix that holds backups, in object storage."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime  # noqa: TID251  # only parses a given time
from typing import Final
from urllib.parse import unquote

import attrs

from huton._util.text import clean_setting

OPTIONS: Final = {"s3": ("endpoint", "region", "before"), "gs": ("before",), "az": ("before",)}
"""The supported schemes, and the query options of each."""

BACKUP_SUFFIXES: Final = (".backup", ".gz")
"""A URL with one of these endings names one object. Any other URL names a prefix."""

ARCHIVE_NAME: Final = re.compile(r"huton-([0-9a-f]{8})\.archive")
"""Selects one cluster's continuous backup in a URL or a path. huton 0.5 stored that in a folder of this name."""


def archive_name(cluster_id: str) -> str:
    return f"huton-{cluster_id[:8]}.archive"


def shorten_archive(parts: Sequence[str]) -> list[str]:
    """Return the *parts* of a path, with an ``archive_name`` in place of a timeline's folder at the end."""
    match = re.fullmatch(r"huton-timelines/[0-9]{20}-([0-9a-f]{32})\.archive", "/".join(parts[-2:]))
    return [*parts[:-2], archive_name(match[1])] if match else list(parts)


@attrs.frozen
class ObjectUrl:
    """A parsed URL. It holds no secret.

    Attributes:
        bucket: the scheme and the bucket, such as ``s3://shop``.
        prefix: empty, or ends with a slash.
        name: the object under the prefix; empty if the URL names only the prefix.
        before: consider only backups from before this time, in seconds since 1970.
    """

    bucket: str
    prefix: str
    name: str = ""
    endpoint: str | None = None
    region: str | None = None
    before: float | None = None

    def __str__(self) -> str:
        return f"{self.bucket}/{self.prefix}{self.name}".removesuffix("/")

    def __truediv__(self, name: str) -> ObjectUrl:
        """Return the URL of the object *name* under the same prefix, or of the prefix if *name* is empty."""
        return attrs.evolve(self, name=name, before=None)


def is_url(text: str) -> bool:
    """Return whether *text* is meant as a URL, and not as a path."""
    return re.match(r"[A-Za-z][A-Za-z0-9+]*://", clean_setting(text)) is not None


def parse_object_url(text: str) -> ObjectUrl:
    """Parse a URL such as ``s3://bucket/prefix?region=eu-west-1``.

    Raises:
        ValueError: the URL is invalid. The message does not quote it, because it may contain a secret.
    """
    text = clean_setting(text)
    if re.match(r"\w+://([^/]*|[^/]*:.*)@", text):
        raise ValueError("a URL must not contain credentials: set them in the environment")
    match = re.fullmatch(r"(\w+)://([\w.-]+)(?:/([^?#]*))?(?:\?(.*))?", text, re.ASCII)
    if match is None or match[1] not in OPTIONS or not text.isprintable():
        raise ValueError("expected a URL such as s3://bucket/prefix, gs://bucket/prefix or az://container/prefix")
    scheme, bucket, path, query = match.groups("")
    parts = shorten_archive(path.removesuffix("/").split("/")) if path else []
    if any(part in ("", ".", "..") for part in parts):
        raise ValueError("the URL's path must not contain '//', '.' or '..'")
    name = parts.pop() if path.endswith(BACKUP_SUFFIXES) or (parts and ARCHIVE_NAME.fullmatch(parts[-1])) else ""
    options = _parse_options(query, OPTIONS[scheme])
    endpoint, region, before = map(options.get, ("endpoint", "region", "before"))
    if endpoint is not None and not re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", endpoint, re.ASCII):
        raise ValueError("expected an endpoint such as https://host:9000, without credentials")
    if region is not None and not re.fullmatch(r"[\w-]+", region, re.ASCII):
        raise ValueError("expected a region such as eu-west-1")
    if name and before is not None:
        raise ValueError("'before' selects among the backups under a prefix, but the URL names one backup")
    prefix = "".join(f"{part}/" for part in parts)
    return ObjectUrl(
        f"{scheme}://{bucket}", prefix, name, endpoint, region, None if before is None else parse_time(before)
    )


def _parse_options(query: str, known: tuple[str, ...]) -> dict[str, str]:
    options = {}
    for item in filter(None, query.split("&")):
        name, _, value = item.partition("=")
        if name not in known or name in options:
            raise ValueError(
                f"the URL has an unknown or repeated option: expected {', '.join(known)}. "
                "Set credentials in the environment"
            )
        options[name] = unquote(value)
    return options


def parse_time(text: str, example: str = "before=2026-01-31T04:00Z") -> float:
    """Return the Unix time that the ISO 8601 *text* names; without an offset, it is in UTC. Raises ``ValueError``."""
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"expected a time such as {example}") from None
    return time.replace(tzinfo=time.tzinfo or UTC).timestamp()
