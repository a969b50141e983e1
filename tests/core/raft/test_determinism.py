"""The core is deterministic: its effects do not depend on clocks, randomness or hash order."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

import huton.core.raft
from huton.core.raft.events import Timeout
from tests.core.raft.harness import BOOTED_AT, ELECTION_NS, NOW, make_raft
from tests.core.raft.random_runs import digest
from tests.support.files import find_files

RAFT_DIR = Path(huton.core.raft.__file__).parent
REPO_ROOT = Path(__file__).parents[3]
ALLOWED_IMPORTS = {"__future__", "attr", "attrs", "bisect", "collections", "enum", "huton", "typing"}
"""The modules that the core may import. None of them provides time, randomness or I/O."""

ALLOWED_HUTON_IMPORTS = {"huton.errors", "huton._util.lazy_exports", "huton._util.version"}


@pytest.mark.parametrize("module", find_files(RAFT_DIR, "*.py"), ids=lambda path: path.stem)
def test_core_imports_no_time_randomness_or_io(module: Path) -> None:
    """The core must stay pure and deterministic."""
    for node in ast.walk(ast.parse(module.read_text())):
        names = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module or ""]
        for name in names:
            assert name.split(".")[0] in ALLOWED_IMPORTS
            assert not name.startswith("huton") or name in ALLOWED_HUTON_IMPORTS or name.startswith("huton.core.raft")


def test_the_same_events_give_the_same_effects() -> None:
    """A seed reproduces a run."""
    assert digest(11) == digest(11)
    assert digest(11) != digest(12)


@pytest.mark.slow
def test_effects_do_not_depend_on_hash_order() -> None:
    """PYTHONHASHSEED changes the iteration order of string sets, which must not affect any effect."""
    digests = {
        subprocess.run(
            [sys.executable, "-m", "tests.core.raft.random_runs", "11"],
            cwd=REPO_ROOT,
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join([str(REPO_ROOT), *sys.path])},
            capture_output=True,
            text=True,
            check=True,
        ).stdout.strip()
        for seed in ("1", "2")
    }
    assert digests == {digest(11)}


def test_election_timeouts_come_from_the_injected_function() -> None:
    """The core calls ``timeouts`` once per wait and uses its exact value."""
    asked: list[int] = []

    def timeouts() -> int:
        asked.append(ELECTION_NS + 1000 * len(asked))
        return asked[-1]

    raft = make_raft(timeouts=timeouts)
    raft.step(BOOTED_AT, Timeout())
    assert (len(asked), raft.deadline()) == (1, BOOTED_AT + ELECTION_NS)
    raft.step(NOW, Timeout())

    assert (len(asked), raft.deadline()) == (2, NOW + ELECTION_NS + 1000)
