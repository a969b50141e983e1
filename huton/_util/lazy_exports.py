"""Let a package export names without importing their modules in advance.

A remote client needs only a few modules of ``huton.core.replica`` and ``huton.core.raft``. Loading the others would
lengthen the client's startup.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module


def lazy_exports(package: str, *modules: str) -> Callable[[str], object]:
    """Return a ``__getattr__`` function that resolves the names in the ``__all__`` of *package*.

    The function imports the package's *modules* in order until one has the name, so list the cheapest modules first.
    """

    def resolve(name: str) -> object:
        if name in sys.modules[package].__all__:
            for module_name in modules:
                module = import_module(f"{package}.{module_name}")
                if name in getattr(module, "__all__", vars(module)):
                    return getattr(module, name)
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return resolve
