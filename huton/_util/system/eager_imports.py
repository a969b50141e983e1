"""Exempt huton's own imports from ``python -X lazy_imports=all``, and leave all others as they are.

Importing a module declares its commands, types and handlers, so huton needs each import to happen where it stands.
"""

import sys

_earlier_filter = sys.get_lazy_imports_filter()


def _may_be_lazy(importer: str | None, name: str, fromlist: tuple[str, ...] | None) -> bool:
    if importer and importer.partition(".")[0] == "huton":
        return False
    return _earlier_filter is None or _earlier_filter(importer, name, fromlist)


sys.set_lazy_imports_filter(_may_be_lazy)
