"""Option types and exit codes shared by several commands."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from decimal import Decimal
from math import isnan
from pathlib import Path
from typing import Any, Final

import click

from huton._util.object_url import is_url, parse_object_url
from huton._util.text import clean_setting
from huton._util.user_files import clean_path
from huton.config import Address, parse_address
from huton.errors import ConfigError

HTTP_DEFAULT: Final = "127.0.0.1:7422"
"""The agent's default HTTP address, which the other commands connect to by default."""

EXIT_FAILED: Final = 1
"""Exit code for a fatal agent error, or for a missing key in ``get`` and ``delete``."""
EXIT_USAGE: Final = 2
"""Exit code for invalid usage or input."""
EXIT_UNAVAILABLE: Final = 3
"""Exit code when the cluster could not serve the request. Nothing was written."""
EXIT_OUTCOME_UNKNOWN: Final = 4
"""Exit code when a write may have been applied, or may still be."""
EXIT_OUTPUT_FAILED: Final = 5
"""Exit code when the command succeeded but could not write to standard output."""
EXIT_REMOVED: Final = 6
"""Exit code of an agent whose node was removed from the cluster."""


class EnvOption(click.Option):
    """An option whose value, from the command line or the environment, is cleaned by ``clean_setting``."""

    # Two kinds of values are not cleaned here. PathType first tries a path as given, and string arguments are data.

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        # Bypass click here: version 8.2.0 enables a flag even if its variable is set to false.
        value = os.environ.get(str(self.envvar), "")
        cleaned = clean_setting(value)
        return (value if cleaned and isinstance(self.type, PathType) else cleaned) or None

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        if self.type is click.STRING or isinstance(self.type, PathType):
            return super().type_cast_value(ctx, value)
        if isinstance(value, list | tuple):
            value = tuple(clean_setting(item) if isinstance(item, str) else item for item in value)
        return super().type_cast_value(ctx, clean_setting(value) if isinstance(value, str) else value)


def env_option(flag: str, *, envvar: str = "", **kwargs: Any) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return an option that also reads an environment variable: ``--data-dir`` reads HUTON_DATA_DIR."""
    name = envvar or "HUTON_" + flag.removeprefix("--").replace("-", "_").upper()
    return click.option(flag, cls=EnvOption, envvar=name, show_envvar=True, **kwargs)


class AddressType(click.ParamType):  # type: ignore[type-arg]  # Generic only in click 8.4 and later.
    """A ``host:port`` address. With *allow_off*, also ``off``, which disables the listener."""

    name = "host:port"

    def __init__(self, *, allow_off: bool = False) -> None:
        self._allow_off = allow_off

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Address | None:
        if isinstance(value, Address):
            return value
        if self._allow_off and value.strip().lower() == "off":
            return None
        try:
            return parse_address(value)
        except ConfigError as error:
            message = str(error).removeprefix("address: ")
            self.fail(
                message.replace("not host:port", "neither off nor host:port") if self._allow_off else message,
                param,
                ctx,
            )


class AddressListType(click.ParamType):  # type: ignore[type-arg]  # As above.
    """One or more ``host:port`` addresses, separated by commas."""

    name = "host:port,..."

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[Address, ...]:
        if isinstance(value, tuple):
            return value
        parts = [part for part in map(clean_setting, value.split(",")) if part] or [value]
        return tuple(dict.fromkeys(address for part in parts if (address := AddressType().convert(part, param, ctx))))


class PathType(click.Path):
    """A path to a file, or to a directory if *directory* is set.

    A leading ``~`` is expanded to the home directory, even if the value did not pass through a shell.
    """

    def __init__(self, *, directory: bool = False) -> None:
        super().__init__(file_okay=not directory, dir_okay=directory, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if self.dir_okay and is_url(os.fspath(value)):
            self.fail("expected a directory, got a URL", param, ctx)
        try:
            return super().convert(clean_path(os.fspath(value)), param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)


class BackupType(PathType):
    """A path to a backup, or a valid URL in object storage, which stays a string.

    Args:
        directory: whether to accept a directory of backups too.
    """

    def __init__(self, *, directory: bool = False) -> None:
        super().__init__()
        self.dir_okay = directory

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not is_url(os.fspath(value)):
            return super().convert(value, param, ctx)
        try:
            parse_object_url(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return value


class DurationType(click.ParamType):  # type: ignore[type-arg]  # As above.
    """A positive duration: seconds, or numbers with units such as ``5m`` or ``1h30m``.

    Args:
        maximum: the longest accepted duration, in seconds.
    """

    name = "time"

    def __init__(self, maximum: float) -> None:
        self._maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        seconds = parse_duration(value.strip())
        if seconds is None:
            self.fail(f"expected seconds or a duration such as 500ms, 5m, 1h30m or 7d, got {value!r}", param, ctx)
        if not 0 < seconds <= self._maximum:
            self.fail(f"expected more than 0 and at most {self._maximum:.0f} seconds, got {value!r}", param, ctx)
        return seconds


_UNIT_SECONDS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "min": 60.0, "h": 3600.0, "d": 86400.0}
_DURATION_PART: Final = r"([0-9]+(?:\.[0-9]+)?) ?(ms|s|min|m|h|d)"


def parse_duration(text: str) -> float | None:
    """Return the duration *text* in seconds, or None if it is not a valid duration."""
    if re.fullmatch(rf"(?:{_DURATION_PART} ?)+", text):
        return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in re.findall(_DURATION_PART, text))
    try:
        seconds = float(text)
    except ValueError:
        return None
    return None if isnan(seconds) else seconds


_UNIT_BYTES: Final = {
    "b": 1,
    **{f"{letter}b": 1000**power for power, letter in enumerate("kmgt", start=1)},
    **{f"{letter}ib": 1024**power for power, letter in enumerate("kmgt", start=1)},
}


def parse_size(text: str) -> int | None:
    """Return the size *text*, such as ``500MB`` or ``2GiB``, in bytes, or None if it is not a valid size."""
    match = re.fullmatch(r"([0-9]{1,19}(?:\.[0-9]{1,9})?) ?([kmgt]i?b|b)?", text.lower())
    return None if match is None else int(Decimal(match[1]) * _UNIT_BYTES[match[2] or "b"])
