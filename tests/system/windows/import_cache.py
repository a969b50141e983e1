"""The ``sitecustomize`` of Python under Wine: it loads most modules from one file, which running it creates.

Under Wine, each file operation is a request to another process, and importing huton takes thousands of them.
"""

import builtins
import marshal
import sys
import types
import typing
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader

import typing_extensions

# This is Python 3.14; see wine.py. It lacks these names, and the programs of the tests use none of their features.
sys.get_lazy_imports = lambda: "normal"
builtins.frozendict, builtins.sentinel = type("frozendict", (), {}), typing_extensions.sentinel
types.LazyImportType, typing.NoExtraItems = type("lazy_import", (), {}), typing_extensions.NoExtraItems

CACHE = f"{sys.prefix}/imports.cache"

ENTRY_POINTS = (
    *("sync", "_server.agent", "_server.shared.process", "cli.temporary_node", "cli.main", "tasks._worker.command"),
    "testing",
)

modules = {}
"""Maps a module's name to its file, its ``__path__`` and its marshalled code."""


class CachedLoader(SourceFileLoader):
    """Finds and loads the ``modules``."""

    @classmethod
    def find_spec(cls, name, _path=None, _target=None):
        if name not in modules:
            return None
        file, locations, _ = modules[name]
        spec = ModuleSpec(name, cls(name, file), origin=file)
        spec.has_location, spec.submodule_search_locations = True, locations
        return spec

    def get_code(self, name):
        return marshal.loads(modules[name][2])


def record(loader, name, get_code=SourceFileLoader.get_code):
    code = get_code(loader, name)
    modules[name] = loader.path, sys.modules[name].__spec__.submodule_search_locations, marshal.dumps(code)
    return code


if __name__ == "__main__":
    SourceFileLoader.get_code = record
    for entry_point in ENTRY_POINTS:
        import_module(f"huton.{entry_point}")
    with open(CACHE, "wb") as cache:  # noqa: PTH123  # pathlib should come from the cache
        cache.write(marshal.dumps(modules))
else:
    sys.modules["_wmi"] = None  # It crashes under Wine, and ``platform`` works without it.
    with suppress(FileNotFoundError), open(CACHE, "rb") as cache:  # noqa: PTH123  # as above
        modules = marshal.loads(cache.read())
        sys.meta_path.insert(0, CachedLoader)
