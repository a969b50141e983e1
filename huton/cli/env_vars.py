"""Warnings and errors about unknown ``HUTON_*`` environment variables."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from huton._util.settings_table import SETTINGS, Kind, settings_of_kind
from huton.config import Config
from huton.errors import ConfigError

PREFIX: Final = "HUTON_"

_SERVICE_VARIABLE: Final = re.compile(r"(.+_)?(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_.+)?)")
"""Variables that Kubernetes and Docker set for a service named huton, such as HUTON_SERVICE_HOST."""


def unknown_variable_warnings(environment: Mapping[str, str], known: Collection[str]) -> Iterator[str]:
    """Yield a warning for each unknown variable, with the closest known name as a suggestion.

    The warning never includes the value, which may be a password.
    """
    for name in sorted(environment):
        # If an environment file has a byte-order mark, it ends up in the name of the first variable.
        start = re.match(rf"\W*{PREFIX}", name, re.IGNORECASE)
        if start is None or name in known or not environment[name] or _is_service_variable(name, environment[name]):
            continue
        suffix = name[start.end() :].strip().upper()
        matches = get_close_matches(suffix, [variable.removeprefix(PREFIX) for variable in sorted(known)], 1)
        hint = f"did you mean {PREFIX}{matches[0]}?" if matches else "see 'huton agent --help' for the valid names"
        yield f"ignoring unknown variable {name if name.isprintable() else ascii(name)}: {hint}"


def refuse_misnamed_secrets(environment: Mapping[str, str], config: Config) -> None:
    """Check that no variable such as ``HUTON_PASSWORD`` holds a secret that the agent with *config* would lack.

    Raises:
        ConfigError: the agent would run without that secret.
    """
    for setting in (*settings_of_kind(Kind.SECRET), "credentials_file"):
        expected = PREFIX + (SETTINGS[setting].option or setting).upper()
        mistaken = {expected.removesuffix("_FILE"), PREFIX + setting.upper(), f"{PREFIX}{setting.upper()}_FILE"}
        for name, value in sorted(environment.items()):
            is_mistaken = name != expected and re.sub(r"\W", "", name).upper() in {expected, *mistaken}
            if is_mistaken and value.strip() and getattr(config, setting) is None:
                raise ConfigError(
                    f"{name!a} is not a variable of huton, so the agent would run without that secret: put the secret "
                    f"in a file, and name the file in {expected}"
                )


def _is_service_variable(name: str, value: str) -> bool:
    rest = name.removeprefix(PREFIX)
    return _SERVICE_VARIABLE.fullmatch(rest) is not None or (rest.endswith("PORT") and "://" in value)
