"""A program that only uses a shared node does not pay for importing the node's implementation."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.clusters import stop_shared_node
from tests.support.waiting import DEADLINE_S

UNNEEDED = ("huton.core.raft", "huton.core.replica.replica", "huton.core.peers", "huton.core.lua", "lmdb")

PROGRAM = f"""
import copy, sys
import huton.sync

with huton.sync.open(sys.argv[1], request_timeout={DEADLINE_S}) as node:
    node.bucket("b").set("k", b"v")
    assert node.bucket("b").get("k") == b"v"
    loaded = set(sys.modules)  # An upgrade may replace the files from here on.
    assert copy.deepcopy(node.bucket("b")).get("k") == b"v"
    assert not [name for name in sys.modules.keys() - loaded if name.startswith("huton")]
print([name for name in {UNNEEDED!r} if name in sys.modules])
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_a_client_of_a_shared_node_imports_only_what_it_needs(tmp_path: Path) -> None:
    try:
        result = subprocess.run(
            [sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, timeout=DEADLINE_S
        )
    finally:
        stop_shared_node(tmp_path)

    assert result.stdout.strip() == "[]", result.stderr
