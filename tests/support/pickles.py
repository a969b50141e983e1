"""Inspect pickles."""

from __future__ import annotations

import io
import pickle
import re

PUBLIC_MODULE = re.compile(r"huton(\.(aio|sync|config|errors|testing|tasks(\.[a-z]\w*)?))?")


def private_modules(data: bytes) -> set[str]:
    """Return the private modules of huton from which the pickle *data* loads a name."""
    modules = set()

    class Recorder(pickle.Unpickler):
        def find_class(self, module, name):
            found = super().find_class(module, name)
            modules.update((module, getattr(found, "__module__", None) or module))
            return found

    Recorder(io.BytesIO(data)).load()
    return {name for name in modules if name.startswith("huton") and not PUBLIC_MODULE.fullmatch(name)}
