"""A second program that shares a data directory."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

from tests.guarantees.mode_parity.cases import PATIENT
from tests.support.waiting import DEADLINE_S


@contextmanager
def other_program(path, environment=None, **settings):
    """Keep *path* open in another process during the block."""
    code = f"import huton, sys\nwith huton.sync.open({str(path)!r}, **{PATIENT | settings}) as node:"
    code += " print(node.status().cluster_id, flush=True); sys.stdin.read()"
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", code], text=True, env=environment, **pipes) as program:
        assert program.stdout.readline(), program.stderr.read()
        try:
            yield program
        finally:
            if not program.stdin.closed:
                program.communicate(timeout=DEADLINE_S)
