"""Each TLC model states a valid expected result, and is listed in specs/README.md."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from specs.models import find_models
from specs.tlc import SPECS_DIR
from tests.support.files import find_files

ROOT = Path(__file__).parents[2]
RAFT = (SPECS_DIR / "Raft.tla").read_text()


def test_every_action_is_a_handler() -> None:
    """Each lowercase action in Raft.tla has a function of the same name in huton/core/raft/."""
    code = "\n".join(path.read_text() for path in find_files(ROOT / "huton/core/raft", "*.py"))
    actions = re.findall(r"^([a-z][a-z_]+)\(n\b.*\) ==$", RAFT, re.MULTILINE)

    assert len(actions) >= 12
    assert [action for action in actions if f"def {action}(" not in code] == []


def test_checked_properties_are_defined_in_the_module() -> None:
    """TLC would never refute a property that the model does not define and check."""
    for model in find_models(full=True):
        checked = re.findall(r"^(?:INVARIANTS?|PROPERTY) (.+)$", model.path.read_text(), re.MULTILINE)
        names = " ".join(checked).split()
        module = (SPECS_DIR / f"{model.name.partition('-')[0]}.tla").read_text()

        assert names, model.name
        assert [name for name in names if f"\n{name} ==" not in module] == []
        assert model.expected_violation is None or model.expected_violation in names


def test_every_module_has_a_witness_and_mutants() -> None:
    """Each module has a correct model, a reachability witness, and at least two injected bugs."""
    models = find_models(full=False)
    for module in ("Raft", "Storage", "Membership", "Versions", "Reads"):
        names = [model.name for model in models if model.name.partition("-")[0] == module]
        assert module in names
        assert any("witness" in name for name in names)
        assert len([name for name in names if re.search(r"-[FMR]\d+", name)]) >= 2


def test_every_module_has_bugs_to_refute() -> None:
    """TLC refutes at least two injected bugs of each module in the quick models."""
    bugs = [model for model in find_models(full=False) if model.expected_violation and "witness" not in model.name]
    counts = Counter(model.module for model in bugs)

    assert [path.name for path in find_files(SPECS_DIR, "*Mutants.tla") if counts[path] < 2] == []


def test_the_readme_lists_every_model() -> None:
    readme = (SPECS_DIR / "README.md").read_text()

    assert [model.name for model in find_models(full=True) if f"`{model.name}`" not in readme] == []
