"""Find the data version that a script needs, before it is submitted.

A script that fails keeps its earlier writes, so it cannot be retried after the version has risen.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.scripts.redis_api import EXTENDED_API_SINCE, STRUCT_SINCE

GLOBALS_SINCE: Final = {b"cmsgpack": EXTENDED_API_SINCE, b"struct": STRUCT_SINCE}
"""The libraries that scripts have only from a data version on."""

_NAME: Final = re.compile(rb"\w+")
_QUOTED_NAME: Final = re.compile(rb"(?<=['\"\[])\w+(?=['\"\]])")
_COMPUTED_COMMAND: Final = re.compile(rb"redis\.p?call\b(?!\s*\(\s*['\"])")
_STRING_OR_COMMENT: Final = re.compile(
    rb"""(?:--)?\[(=*)\[.*?(?:\]\1\]|\Z)|--[^\r\n]*|"(?:[^"\\]+|\\.)*"?|'(?:[^'\\]+|\\.)*'?""", re.DOTALL
)


def script_version(text: bytes, arguments: Sequence[bytes]) -> int:
    """Return the newest data version of the libraries and commands that the script *text* names outside comments.

    Its *arguments* count too if it computes the name of a command. A name that it builds from parts is not found.
    """
    version, computes_command = _scan(text)
    return max(version, _commands_version(arguments)) if computes_command else version


@lru_cache(maxsize=64)
def _scan(text: bytes) -> tuple[int, bool]:
    text = _STRING_OR_COMMENT.sub(lambda match: b" " if match[0].startswith(b"--") else match[0], text)
    libraries = max([GLOBALS_SINCE.get(name, 0) for name in _NAME.findall(text)], default=0)
    return max(libraries, _commands_version(_QUOTED_NAME.findall(text))), _COMPUTED_COMMAND.search(text) is not None


def _commands_version(words: Sequence[bytes]) -> int:
    rows = [TABLE.get(word[:32].upper()) for word in words]
    return max([row.revised for row in rows if row is not None], default=0)
