"""``Raft.state`` is private: code outside the core uses the read-only properties."""

import re
from pathlib import Path

import huton
from tests.support.files import find_files

PACKAGE = Path(huton.__file__).parent

ALLOWED = ("core/raft/", "sim/", "testing/real_nodes/", "testing/event_log.py")
"""The core, the simulations, and the log that passes each step on to the simulator's recorder."""

PRIVATE = re.compile(r"raft\.state\b|\bRaftState\b")


def test_only_the_core_and_the_simulator_use_the_raft_state() -> None:
    names = [path.relative_to(PACKAGE).as_posix() for path in find_files(PACKAGE, "**/*.py")]
    assert "core/replica/replica.py" in names
    uses = [
        f"{name}:{number}"
        for name in names
        if not name.startswith(ALLOWED)
        for number, line in enumerate((PACKAGE / name).read_text(encoding="utf-8").splitlines(), 1)
        if PRIVATE.search(line)
    ]
    assert uses == []
