"""The example of the Raft core as a library does what its guide says, with public names only."""

from __future__ import annotations

import ast
import re
import subprocess
from importlib import import_module
from pathlib import Path

import pytest

from examples import raft_cluster
from tests.support.releases import released_python

ROOT = Path(__file__).parents[2]
SOURCE = Path(raft_cluster.__file__).read_text()
GUIDE = (ROOT / "docs/guide/raft.md").read_text()
DRIVER = GUIDE.partition("# A single member")[2].partition("```python")[2].partition("```")[0]
OUTPUT = GUIDE.partition("$ python examples/raft_cluster.py\n")[2].partition("```")[0]


def test_the_example_prints_what_the_guide_shows(capsys):
    raft_cluster.main()

    assert capsys.readouterr().out == OUTPUT


@pytest.mark.slow
def test_the_examples_own_test_passes():
    raft_cluster.test_a_confirmed_booking_is_on_every_member()


def test_the_examples_own_test_catches_a_lost_booking(monkeypatch):
    def overbook(self, context, command, state):
        seat, guest = command.split()
        state.put(seat, guest)
        return guest

    monkeypatch.setattr(raft_cluster.Seats, "apply", overbook)

    with pytest.raises(AssertionError):
        raft_cluster.test_a_confirmed_booking_is_on_every_member.hypothesis.inner_test(0, [("a", 1, 3000, 0, None)] * 3)


def imported_names(source):
    imports = [node for node in ast.parse(source).body if isinstance(node, ast.ImportFrom)]
    return {(node.module, alias.name) for node in imports if node.module.startswith("huton") for alias in node.names}


def test_the_reference_lists_the_names_that_the_example_and_the_guide_import():
    rows = re.findall(r"(?m)^\| `(huton[\w.]+)` \|(.*?)\|", (ROOT / "docs/reference/core.md").read_text())
    listed = {(module, name) for module, names in rows for name in re.findall(r"`(\w+)`", names)}

    assert imported_names(SOURCE) | imported_names(DRIVER) <= listed
    assert [(module, name) for module, name in listed if not hasattr(import_module(module), name)] == []


@pytest.mark.slow
@pytest.mark.real_time
def test_the_example_needs_only_released_names(tmp_path):
    (tmp_path / "example.py").write_text(SOURCE)

    command = [*released_python(tmp_path), tmp_path / "example.py"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == OUTPUT
