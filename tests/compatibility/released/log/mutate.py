"""Replay a section with one constant changed, and print the first difference.

usage: python -m tests.compatibility.released.log.mutate LOG SECTION FILE CONSTANT CHANGE
"""

from __future__ import annotations

import re
import sys
from importlib import import_module
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType


def main(log: str, section: str, file: str, constant: str, change: str) -> None:
    # Patch the source, because importing copies constants into other modules, annotations and default values.
    definition = rf"(?m)^({' ' * 4 * constant.islower()}{constant}(?:: \S+)? = )([^#\n]*)"
    source, count = re.subn(definition, rf"\1(\2) + {change}", Path(file).read_text())
    assert count == 1
    original = SourceFileLoader.get_code

    def get_code(loader: SourceFileLoader, name: str) -> CodeType | None:
        return compile(source, file, "exec") if loader.path == file else original(loader, name)

    SourceFileLoader.get_code = get_code
    try:
        replay = import_module("tests.compatibility.released.log.replay")
    except AssertionError:  # No node could start with this change.
        print("an assertion refuses the new value")
    else:
        sys.stdout.write(replay.first_difference(Path(log), section) or "")


if __name__ == "__main__":
    main(*sys.argv[1:])
