"""Raises huton's default ``request_timeout`` in a Python process. See ``tests/support/long_timeouts.py``."""

import os
import sys
from importlib.machinery import PathFinder

FUNCTIONS = {
    "huton.config": lambda module: [module.Config.__init__, module.DirectoryConfig.__init__],
    "huton._api.open": lambda module: [module.connect],
    "huton.aio": lambda module: [module.connect],
    "huton.sync": lambda module: [module.connect],
}
"""For each module, its functions with the parameter ``request_timeout``."""


class Finder:
    """Changes each function once its module has been imported, so that this file itself imports nothing of huton."""

    @staticmethod
    def find_spec(name, path=None, _target=None):
        if name not in FUNCTIONS or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_change(module):
            from inspect import unwrap

            execute(module)
            for function in FUNCTIONS[name](module):
                unwrap(function).__kwdefaults__["request_timeout"] = float(os.environ["DEFAULT_REQUEST_TIMEOUT_S"])

        spec.loader.exec_module = execute_and_change
        return spec


if "DEFAULT_REQUEST_TIMEOUT_S" in os.environ:
    sys.meta_path.insert(0, Finder)
