"""Warnings about unknown ``HUTON_*`` environment variables."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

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


def _is_service_variable(name: str, value: str) -> bool:
    rest = name.removeprefix(PREFIX)
    return _SERVICE_VARIABLE.fullmatch(rest) is not None or (rest.endswith("PORT") and "://" in value)
