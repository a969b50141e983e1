"""Build command line options from the table of settings, and turn their values into the arguments of ``Config``."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from math import ceil
from typing import Any, Final

import attrs
import click
from click.core import ParameterSource

from huton._util.security.secret_files import read_secret
from huton._util.settings_table import SETTINGS, Kind, Setting
from huton._util.text import clean_setting
from huton.cli.options import HTTP_DEFAULT, AddressType, BackupType, PathType, env_option, parse_duration, parse_size
from huton.config import REDIS_REQUEST_TIMEOUT_S, Address, Config, make_directory_config
from huton.errors import ConfigError

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

MIB: Final = 1 << 20

AGENT_DEFAULTS: Final = {"resp": "127.0.0.1:7421", "http": HTTP_DEFAULT, "request_timeout": REDIS_REQUEST_TIMEOUT_S}
"""The defaults that differ from those of ``Config``, because an agent serves Redis and HTTP clients."""

SOURCE_NAMES: Final = {
    ParameterSource.COMMANDLINE: "command line",
    ParameterSource.ENVIRONMENT: "environment",
    ParameterSource.DEFAULT_MAP: "file",
    ParameterSource.DEFAULT: "default",
}
"""The sources of a value, from the highest precedence to the lowest."""

TLS_OPTIONS: Final = {
    "--tls-cert": (
        "This node's certificate (PEM); it must list the node's name as a DNS name. Enables TLS on all ports."
    ),
    "--tls-key": "Private key for --tls-cert.",
    "--tls-ca": "CA certificate used to verify other nodes.",
    "--revoked-certificates": "Certificate revocation list (CRL, in PEM) signed by the CA.",
}


def setting_options(names: Iterable[str]) -> Decorator:
    """Return a decorator that gives a command the options for the settings *names*."""
    options = [option for name in names for option in _make_options(name, SETTINGS[name])]

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate


def read_settings(names: Iterable[str]) -> dict[str, Any]:  # Any: ``Config`` checks the types
    """Return the current command's values for the settings *names*, except ``tls`` and ``cluster_key``.

    Raises:
        ConfigError: the file of a secret is unusable, or one source sets both an option and its alias.
    """
    values = {}
    for name in names:
        setting = SETTINGS[name]
        if setting.kind in (Kind.TLS, Kind.KEY):
            continue
        option = _choose_option(name)
        value = click.get_current_context().params[option]
        if setting.kind is Kind.SECRET:
            value = read_secret(_flag(option), value)
        elif setting.kind is Kind.BYTES and option == setting.alias:
            value *= MIB
        values[name] = value
    return values


def make_config(**settings: Any) -> Config:  # Any: ``Config`` checks the types
    """Return the agent's ``Config``. With autopilot, the name and the address have the same defaults as in ``open``."""
    if settings["autopilot"]:
        if settings["peers"] and source_of("bind") is ParameterSource.DEFAULT:
            del settings["bind"]
        return make_directory_config(settings.pop("data_dir"), settings)
    return Config(**settings)


def effective_options(config: Config) -> dict[str, Any]:
    """Return the agent's options with the numbers that *config* uses, omitting those that are overridden."""
    values = dict(click.get_current_context().params)
    values["bind"] = config.bind
    for name, setting in SETTINGS.items():
        if setting.kind in (Kind.SECONDS, Kind.BYTES):
            values[name] = getattr(config, name)
        if setting.alias is not None:
            if setting.kind is Kind.BYTES:
                values[setting.alias] = values[name] // MIB
            chosen = _choose_option(name)
            if source_of(chosen) is not ParameterSource.DEFAULT:
                del values[setting.alias if chosen == name else name]
    return values


def source_of(option: str) -> ParameterSource:
    """Return where the value of the current command's *option* came from."""
    return click.get_current_context().get_parameter_source(option) or ParameterSource.DEFAULT


def _choose_option(name: str) -> str:
    """Return the option of the setting *name* or its alias, whichever has the source of higher precedence."""
    option, alias = SETTINGS[name].option or name, SETTINGS[name].alias
    if alias is None or source_of(alias) is ParameterSource.DEFAULT:
        return option
    if source_of(alias) is source_of(option):
        raise ConfigError(
            f"the {SOURCE_NAMES[source_of(option)]} sets both {_flag(option)} and its alias {_flag(alias)}: remove one"
        )
    return min(option, alias, key=lambda each: list(SOURCE_NAMES).index(source_of(each)))


def _flag(option: str) -> str:
    return "--" + option.replace("_", "-")


_OPTIONS: Final = {
    name: _flag(setting.option or name)
    for name, setting in SETTINGS.items()
    if setting.kind not in (Kind.TLS, Kind.KEY)
}
_WORD_START, _WORD_END = r"(?<![^\s(])", r"(?=[.,:;)]*(?:\s|$))"
_ARGUMENT: Final = re.compile(rf'{_WORD_START}({"|".join(_OPTIONS)})=(True|\d+|"[^"]*")?{_WORD_END}')
_KEYWORD: Final = re.compile(
    rf"{_WORD_START}({'|'.join(name for name in _OPTIONS if '_' in name)})(?: \(--[a-z-]+\))?{_WORD_END}"
)


def with_options(message: str) -> str:
    """Return the error *message* with the agent's options in place of the keywords of ``open``.

    A message names a setting in its prefix ("join, expect: …"), as an argument ("expect=1"), or by a name with an
    underscore. Other names, such as "peers", are also ordinary words.
    """
    prefix, colon, rest = message.partition(": ")
    if colon and all(name in _OPTIONS for name in prefix.split(", ")):
        message = ", ".join(_OPTIONS[name] for name in prefix.split(", ")) + colon + rest
    return _KEYWORD.sub(lambda found: _OPTIONS[found[1]], with_argument_options(message))


def with_argument_options(message: str) -> str:
    """Like ``with_options``, but only for arguments. A log's other words may come from clients."""

    def replace(found: re.Match[str]) -> str:
        value = (found[2] or "").strip('"')
        return _OPTIONS[found[1]] + ("" if value in ("", "True") else f" {value}")

    return _ARGUMENT.sub(replace, message)


def _make_options(name: str, setting: Setting) -> Iterator[Decorator]:
    if setting.kind is Kind.KEY:
        return
    if setting.kind is Kind.TLS:
        yield from (env_option(flag, type=PathType(), help=text) for flag, text in TLS_OPTIONS.items())
        return
    flag, arguments = _flag(setting.option or name), _click_arguments(setting)
    default: Any = AGENT_DEFAULTS.get(name, attrs.fields_dict(Config)[name].default)
    if name == "name":
        arguments["callback"] = _require_name
    elif default is attrs.NOTHING:
        arguments["required"] = True
    elif default or type(default) is int:
        arguments |= {"default": _format_default(setting.kind, default), "show_default": True}
    if setting.metavar is not None:
        arguments["metavar"] = setting.metavar
    yield env_option(flag, help=setting.help, **arguments)
    if setting.alias is not None and setting.kind is Kind.BYTES:
        in_mib = {"type": _integer_range(setting, MIB), "default": default // MIB, "metavar": "MIB"}
        yield env_option(_flag(setting.alias), help=f"Same as {flag}, in MiB.", **in_mib)
    elif setting.alias is not None:
        yield env_option(_flag(setting.alias), help=f"Same as {flag}.", **arguments)


def _click_arguments(setting: Setting) -> dict[str, Any]:
    by_kind: dict[Kind, dict[str, Any]] = {
        Kind.FLAG: {"is_flag": True},
        Kind.TEXT: {},
        Kind.NAMES: {"multiple": True, "metavar": "NAME,..."},
        Kind.ADDRESS: {"type": AddressType(allow_off=setting.client_port)},
        Kind.ADDRESSES: {"multiple": True, "metavar": "HOST:PORT,...", "callback": _split_addresses},
        Kind.FILE: {"type": PathType()},
        Kind.BACKUP: {"type": BackupType(directory=True)},
        Kind.DIRECTORY: {"type": PathType(directory=True)},
        Kind.COUNT: {"type": _integer_range(setting, 1), "metavar": "N"},
        Kind.BYTES: {"type": QuantityType(setting)},
        Kind.SECONDS: {"type": QuantityType(setting)},
        Kind.SECRET: {"type": PathType()},
    }
    return by_kind[setting.kind]


def _integer_range(setting: Setting, unit: int) -> click.IntRange:
    return click.IntRange(ceil(setting.minimum / unit), None if setting.maximum is None else setting.maximum // unit)


def _format_default(kind: Kind, default: Any) -> object:
    if kind is Kind.SECONDS:
        return f"{default:g}s" if default % 3600 else f"{default // 3600:g}h"
    if kind is Kind.BYTES and not default % MIB:
        return f"{default >> 20}MiB" if default % (1 << 30) else f"{default >> 30}GiB"
    return default if kind is Kind.COUNT else str(default)


def _require_name(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    """Demand a name unless autopilot chooses one. click processes missing options in the order of the table."""
    if name is None and not ctx.params.get("autopilot") and not ctx.resilient_parsing:
        raise click.MissingParameter(ctx=ctx, param=param)
    return name


def _split_addresses(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> tuple[Address, ...]:
    """Accept addresses as repeated options, separated by commas, or both."""
    parts = [part for value in values for part in re.split(r"[,\s]+", clean_setting(value)) if part]
    return tuple(address for part in parts if (address := AddressType().convert(part, param, ctx)) is not None)


class QuantityType(click.ParamType):  # type: ignore[type-arg]  # Generic only in click 8.4 and later.
    """A duration or a size, with an optional unit, within the bounds of *setting*."""

    def __init__(self, setting: Setting) -> None:
        self.name = "time" if setting.kind is Kind.SECONDS else "size"
        self._setting = setting

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value).strip()
        if self._setting.kind is Kind.SECONDS:
            number, expected = parse_duration(text), "seconds or a duration such as 500ms, 5m, 1h30m or 7d"
        else:
            number, expected = _parse_bytes(text), "a whole number of bytes or a size such as 500MB or 2GiB"
        if number is None:
            self.fail(f"expected {expected}, got {value!r}", param, ctx)
        try:
            self._setting.check_bounds(number)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return number


def _parse_bytes(text: str) -> int | None:
    try:
        return parse_size(text) if text.endswith(("B", "b")) else int(text)
    except ValueError:
        return None
