"""``huton agent --config``: read the agent's settings from a TOML file.

The file has no schema of its own. Every option that has an environment variable is a setting, under the option's name.
The file's values become click's defaults, so the command line and the environment take precedence.
"""

from __future__ import annotations

import tomllib
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import click

from huton._util.cli_output import exit_with_error
from huton._util.text import decode_text, escape_controls
from huton.cli.options import EXIT_USAGE, EnvOption, PathType, env_option
from huton.cli.output import format_table, print_json
from huton.cli.setting_options import SOURCE_NAMES, source_of
from huton.errors import ConfigError

FILE_BYTES_MAX: Final = 1 << 20
"""A larger file is not a settings file, and is rejected before it is read completely."""


def _load(ctx: click.Context, _param: click.Parameter, path: Path | None) -> None:
    if path is None or ctx.resilient_parsing:
        return
    try:
        ctx.default_map = _read_settings(ctx, path)
    except ConfigError as error:
        exit_with_error(EXIT_USAGE, escape_controls(f"{path}: {error}"))


config_option: Final = env_option(
    "--config",
    type=PathType(),
    is_eager=True,
    expose_value=False,
    callback=_load,
    help='TOML file with any of these options, such as data-dir = "data". Options and variables take precedence.',
)


def _settings(ctx: click.Context) -> dict[str, click.Option]:
    """Return the options that the file can set, by their names in the file."""
    options = [param for param in ctx.command.params if isinstance(param, EnvOption) and param.expose_value]
    return {option.opts[0].removeprefix("--"): option for option in options}


def _read_settings(ctx: click.Context, path: Path) -> dict[str, Any]:
    """Return the values in the file *path*, by parameter name and in the form that they have on a command line.

    Raises:
        ConfigError: the file is unreadable, or a setting is unknown or invalid, even one that an option overrides.
    """
    settings = _settings(ctx)
    # A pipe has no directory of its own.
    directory = path.parent if path.is_file() and path.parts[:2] != ("/", "dev") else Path()
    values: dict[str, Any] = {}
    for key, value in _parse(path).items():
        option = settings.get(key.replace("_", "-"))
        if option is None:
            raise ConfigError(_explain_unknown(key, value, list(settings)))
        if option.name in values:
            raise ConfigError(f"{key}: this setting appears twice, spelled with - and with _")
        try:
            values[str(option.name)] = argument = _to_argument(option, value, directory)
            converted = option.type_cast_value(ctx, argument)
            if option.callback is not None:
                option.callback(ctx, option, converted)
        except click.BadParameter as error:
            raise ConfigError(f"{key}: {error.message}") from None
    return values


def _parse(path: Path) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ConfigError(f"expected a settings file of at most {FILE_BYTES_MAX:,} bytes")
        return tomllib.loads(decode_text(data))
    except OSError as error:
        raise ConfigError(error.strerror or str(error)) from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f'invalid TOML: {error}; expected lines such as name = "a", with text in quotes') from None
    except (ValueError, RecursionError) as error:
        raise ConfigError(str(error)) from None


def _explain_unknown(key: str, value: object, known: list[str]) -> str:
    if isinstance(value, dict):
        return f"[{key}]: the file has no sections; put each setting at the top level"
    name = key.lower().replace("_", "-").removeprefix("huton-").lstrip("-")
    matches = get_close_matches(name, known, 1)
    hint = f"did you mean {matches[0]}?" if matches else "see 'huton agent --help' for the valid names"
    return f"unknown setting {key!r}: {hint}"


def _to_argument(option: click.Option, value: object, directory: Path) -> object:
    """Convert a TOML *value* to what click expects for *option*. A relative path is relative to *directory*.

    Raises:
        BadParameter: the value has the wrong type.
    """
    if option.is_flag:
        if not isinstance(value, bool):
            raise click.BadParameter(f"expected true or false without quotes, got {_describe(value)}")
        return value
    if option.multiple:
        return [_to_text(option, item, directory) for item in (value if isinstance(value, list) else [value])]
    return _to_text(option, value, directory)


def _to_text(option: click.Option, value: object, directory: Path) -> str:
    # TOML would turn name = 1.10 into 1.1, so only options that parse their text accept numbers.
    is_text = option.type is click.STRING or isinstance(option.type, click.Path)
    if not isinstance(value, str) and (is_text or isinstance(value, bool) or not isinstance(value, int | float)):
        expected = "an integer" if isinstance(option.type, click.types.IntParamType) else "text in quotes"
        raise click.BadParameter(f"expected {expected}, got {_describe(value)}")
    text = str(value)
    if "\0" in text:
        raise click.BadParameter("expected text without a null character")
    if isinstance(option.type, click.Path) and text.strip() not in ("", "-") and not text.startswith("~"):
        return str(directory / text)
    return text


def _describe(value: object) -> str:
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "a table"
    return repr(value) if isinstance(value, str) else str(value).lower()


def print_settings(values: dict[str, Any], as_json: bool) -> None:
    """Print each setting of the current command that has a value in *values*, with the source of that value."""
    ctx = click.get_current_context()
    rows = [("setting", "source", "value")]
    for name, option in _settings(ctx).items():
        if option.name not in values:
            continue
        value, source = values[option.name], SOURCE_NAMES[source_of(option.name)]
        if source == "default" and not value:
            continue
        if isinstance(value, tuple):
            value = [str(item) for item in value]
        elif not isinstance(value, int | float):
            value = "off" if value is None else str(value)
        if as_json:
            print_json({"setting": name, "value": value, "source": source})
        rows.append((name, source, ", ".join(value) if isinstance(value, list) else _format_scalar(value)))
    if not as_json:
        for line in format_table(rows):
            click.echo(escape_controls(line))


def _format_scalar(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
