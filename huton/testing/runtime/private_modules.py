"""Give a simulated process its own copies of an application's modules, as a real process has.

Libraries stay shared. The process's copies are in ``sys.modules`` only while one of its threads runs.
"""

from __future__ import annotations

import importlib
import os
import sys
import sysconfig
from collections.abc import Collection, Sequence
from functools import cache
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from huton.errors import HutonError

ALWAYS_SHARED: Final = ("huton", "__main__")

DJANGO_SHARED: Final = ("models", "admin")
"""The modules of a Django app that register themselves with Django, and so cannot be imported twice."""

_TABLES: Final[tuple[dict[str, Any], ...]] = (
    sys.modules,
    # A process can wait or crash during an import, while it holds the import system's lock for that module.
    vars(importlib)["_bootstrap"]._module_locks,
)

_imported_files: Final[set[str]] = set()
"""The files that some process has imported without an error."""

_django_setups: Final[list[PrivateModules]] = []
"""The modules of the process that set Django up. Django refers only weakly to the signal receivers in them."""


def project_packages(module: str) -> frozenset[str]:
    """Return the names of the top-level modules and packages in the project that contains *module*.

    These are the package of *module*, and the others in the same directory unless that directory holds libraries.

    Raises:
        ModuleNotFoundError: the package of *module* is not on ``sys.path``.
    """
    package = module.partition(".")[0]
    root = _directory_of(package)
    if root is None:
        raise ModuleNotFoundError(f"no module named {package!r}")
    if root.name in ("site-packages", "dist-packages") or root == Path(sysconfig.get_path("stdlib")):
        return frozenset([package])
    return _packages_in(root, tuple(os.listdir(root)))  # noqa: PTH208  # the names are the cache key


@cache
def _packages_in(root: Path, entries: tuple[str, ...]) -> frozenset[str]:
    names = [entry.removesuffix(".py") for entry in entries]
    candidates = [name for name in names if name.isidentifier() and name not in ALWAYS_SHARED]
    return frozenset([name for name in candidates if _directory_of(name) == root])


def _directory_of(package: str) -> Path | None:
    """Return the directory that contains the top-level module or package *package*, without importing it."""
    try:
        spec = find_spec(package)
    except ValueError:  # The module is loaded, and has no spec.
        return None
    if spec is None:
        return None
    location = next(iter(spec.submodule_search_locations or ()), spec.origin)
    return None if location is None else Path(location).absolute().parent


class PrivateLoader(SourceFileLoader):
    """Loads a process's own copy of a module."""

    def exec_module(self, module: ModuleType) -> None:
        if hasattr(module, "__path__"):
            # The import system binds a submodule only to the copy of its package that first imported it.
            prefix = f"{module.__name__}."
            for name in [name for name in sys.modules if name.startswith(prefix)]:
                if "." not in (child := name.removeprefix(prefix)):
                    setattr(module, child, sys.modules[name])
        try:
            super().exec_module(module)
        except Exception as error:
            if self.path in _imported_files and not isinstance(error, HutonError) and not hasattr(error, "__notes__"):
                error.add_note(
                    f"Each instance imports its own copy of {module.__name__}, but all share the installed libraries. "
                    "If this line registers something with a library, put it in a module that opens no node, and "
                    "pass that module to cluster.serve in shared=[...]."
                )
            raise
        _imported_files.add(self.path)


class PrivateModules:
    """One process's copies of modules. While they are active, this object is also the first import finder.

    Args:
        packages: the top-level names of the modules to copy.
        shared: the names of modules in *packages* that are not copied, together with their submodules.
    """

    def __init__(self, packages: frozenset[str], shared: Collection[str]) -> None:
        self._packages = packages
        self._shared = shared
        self._names = [
            name
            for name, module in list(sys.modules.items())
            if self._is_private(name) and _is_source(getattr(module, "__file__", None))
        ]
        self._inactive: list[dict[str, Any]] = [{} for _ in _TABLES]
        self._was_django_ready = False

    def _is_private(self, name: str) -> bool:
        if name.partition(".")[0] not in self._packages:
            return False
        apps = () if (registry := _django_registry()) is None else registry.app_configs.values()
        registered = [f"{app.name}.{module}" for app in apps for module in DJANGO_SHARED]
        return not any(f"{name}.".startswith(f"{shared}.") for shared in (*self._shared, *registered))

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not self._is_private(name):
            return None
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec is not None and _is_source(spec.origin):
            if name not in self._names:
                self._names.append(name)
            if spec.origin is not None:
                spec.loader = PrivateLoader(name, spec.origin)
        return spec

    def activate(self) -> None:
        """Put the process's copies into ``sys.modules``, in place of the test's."""
        self._swap()
        self._was_django_ready = _is_django_ready()
        _clear_django_urls()
        sys.meta_path.insert(0, self)

    def deactivate(self) -> None:
        """Undo ``activate``."""
        sys.meta_path.remove(self)
        _clear_django_urls()
        if _is_django_ready() and not self._was_django_ready:
            _django_setups.append(self)
        self._swap()

    def _swap(self) -> None:
        for index, table in enumerate(_TABLES):
            removed = {name: table.pop(name) for name in self._names if name in table}
            table.update(self._inactive[index])
            self._inactive[index] = removed


def _is_source(file: str | None) -> bool:
    """Return whether *file* belongs to a module that can be loaded twice. A namespace package has no file."""
    return file is None or file.endswith(".py")


def _django_registry() -> Any:
    """Return Django's registry of installed apps, or None if Django has not been imported."""
    return getattr(sys.modules.get("django.apps"), "apps", None)


def _is_django_ready() -> bool:
    return bool(getattr(_django_registry(), "ready", False))


def _clear_django_urls() -> None:
    """Clear Django's cached URL configuration, which refers to the views of one process."""
    if (clear := getattr(sys.modules.get("django.urls"), "clear_url_caches", None)) is not None:
        clear()
