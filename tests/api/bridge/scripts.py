"""Run scripts that open a data directory, each in a new interpreter."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S


def run_script(code: str, path: Path, *, has_long_timeouts: bool = True) -> str:
    environment = {**os.environ, **long_timeout_variables()} if has_long_timeouts else None
    result = subprocess.run(
        [sys.executable, "-c", code, path], capture_output=True, text=True, timeout=DEADLINE_S, env=environment
    )
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


DURING_IMPORT = """
import logging, os, signal, sys, threading, warnings, huton.sync
warnings.simplefilter("ignore")
huton._util.system.imports.QUIET_S = 600
class Finder:
    def find_spec(self, name, *_):
        if name == "trio._subprocess":
            during_import()
bucket = huton.sync.open(sys.argv[1]).bucket("b")
sys.meta_path.insert(0, Finder())
"""
