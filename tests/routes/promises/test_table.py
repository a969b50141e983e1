"""The table names real tests, and leaves out no section of the guarantees."""

import re
from importlib import import_module
from pathlib import Path

from tests.routes.promises.crossings import CROSSINGS, TABLE

ROOT = Path(__file__).parents[3]
ROWS = {name: row for name, row in TABLE.items() if name != "elsewhere"}


def test_each_row_has_a_test_and_each_test_a_row():
    paths = [path for path in Path(__file__).parent.glob("test_*.py") if path.name != Path(__file__).name]
    modules = [import_module(f"tests.routes.promises.{path.stem}") for path in paths]

    assert set(ROWS) == {name for module in modules for name in vars(module) if name.startswith("test_")}


def test_each_missing_crossing_has_a_reason():
    reasons = [each for row in ROWS.values() for key in ("cannot", "omitted") for each in row.get(key, {}).items()]

    assert all(crossing in CROSSINGS and reason for crossing, reason in reasons)


def test_each_section_of_the_guarantees_is_checked():
    titles = re.findall(r"^## (.+)", (ROOT / "docs/guide/guarantees.md").read_text(encoding="utf-8"), re.MULTILINE)
    sections = {title.lower().replace(" ", "-") for title in titles} - {"what-is-not-guaranteed"}

    assert sections == {key.partition("#")[2] for row in TABLE.values() for key in row if "#" in key}


def test_the_other_tests_exist():
    assert [path for path in TABLE["elsewhere"].values() if not (ROOT / path).exists()] == []
