"""Run an agent that supports one more data format version, to simulate the next release.

python tests/system/cluster/next_version.py agent ...
"""

from __future__ import annotations

import runpy
import sys

from huton.core.raft.types import DATA_VERSION

# Each module that is already imported has its own copy of the constant.
for name, module in tuple(sys.modules.items()):
    if name.startswith("huton") and hasattr(module, "DATA_VERSION"):
        module.DATA_VERSION = DATA_VERSION + 1

runpy.run_module("huton.cli.demo", run_name="__main__")
