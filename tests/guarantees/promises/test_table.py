"""The table names real tests, and leaves out no section of the guarantees. Only real crossings count."""

import re
from pathlib import Path
from unittest import mock

import anyio
import pytest

from tests.guarantees.promises.crossings import CROSSINGS, TABLE, Example, run
from tests.support.files import find_files

ROOT = Path(__file__).parents[3]
ROWS = {name: row for name, row in TABLE.items() if name != "elsewhere"}


def test_each_row_has_a_test_and_each_test_a_row():
    paths = [path for path in find_files(Path(__file__).parent, "test_*.py") if path.name != Path(__file__).name]
    sources = "".join(path.read_text(encoding="utf-8") for path in paths)

    assert set(ROWS) == set(re.findall(r"(?m)^(?:async )?def (test_\w+)", sources))


def test_each_missing_crossing_has_a_reason():
    reasons = [each for row in ROWS.values() for key in ("cannot", "omitted") for each in row.get(key, {}).items()]

    assert all(crossing in CROSSINGS and reason for crossing, reason in reasons)


def test_each_section_of_the_guarantees_is_checked():
    titles = re.findall(r"^## (.+)", (ROOT / "docs/guide/guarantees.md").read_text(encoding="utf-8"), re.MULTILINE)
    sections = {title.lower().replace(" ", "-") for title in titles} - {"what-is-not-guaranteed"}

    assert sections == {key.partition("#")[2] for row in TABLE.values() for key in row if "#" in key}


def test_the_other_tests_exist():
    for path, _, name in (test.partition("::") for test in TABLE["elsewhere"].values()):
        assert (ROOT / path).exists()
        assert not name or f"def {name}(" in (ROOT / path).read_text(encoding="utf-8")


@pytest.mark.slow
def test_no_crossing_counts_without_its_cause():
    async def scenario(trial):
        await anyio.sleep(6)
        trial.note_timeout()
        trial.note_expiry(1)
        trial.note_holders([trial.caller, trial.other])
        trial.note_refusal(412, 412)

    example = Example(frozenset(CROSSINGS), is_replicated=True, is_leader=True, loop="trio", variant=0, seed=0)
    with mock.patch.dict(TABLE, scenario={}):
        assert run(scenario, example) == set()
