"""``libraries.toml``, the programs and the table in the docs agree. ``nox -s redis -- libraries`` runs the programs."""

from __future__ import annotations

import pytest

from tests.compatibility.libraries.expectations import PROGRAMS, Expectation, differences, load_expectations, read_steps
from tests.compatibility.libraries.table import BEGIN, END, PAGE, row_of, versions_in, with_table

EXPECTATION = Expectation("a.py", "A", ["a"], "partly", {"lists": "has no lists"}, "strings")
AS_EXPECTED = "version\ta\t1.2\nnoise\nworks\tstrings\t\nrefused\tlists\tError: huton has no lists\n"


def test_each_program_has_an_expectation_and_a_table_row() -> None:
    """docs/guide/redis.md matches ``libraries.toml``, in the same order."""
    expectations = load_expectations()
    page = PAGE.read_text()

    assert sorted(expectation.program for expectation in expectations) == sorted(
        path.name for path in PROGRAMS.iterdir() if path.is_file()
    )
    assert list(versions_in(page)) == [expectation.library for expectation in expectations]
    assert with_table(page, expectations, {}) == page


def test_expected_output_has_no_differences_and_gets_a_row() -> None:
    """A library that does what is expected of it, and its row."""
    seen = read_steps(AS_EXPECTED)

    assert (seen.version, seen.verdict, list(differences(EXPECTATION, seen))) == ("1.2", "partly", [])
    page = with_table(f"before\n{BEGIN}{END}after\n", [EXPECTATION], {"a.py": seen})
    assert page == with_table(page, [EXPECTATION], {})
    assert row_of(EXPECTATION, "1.2") in page
    assert page.startswith("before\n")
    assert page.endswith("after\n")


@pytest.mark.parametrize(
    ("output", "error", "message"),
    [
        (AS_EXPECTED.replace("works\tstrings", "wrong\tstrings"), "", "wrong result"),
        (AS_EXPECTED.replace("works\tstrings", "refused\tstrings"), "", "expected to work"),
        (AS_EXPECTED.replace("refused\tlists", "works\tlists"), "", "expected to be refused"),
        (AS_EXPECTED.replace("no lists", "no time"), "", "different error"),
        (AS_EXPECTED.replace("\tlists", "\tsets"), "", "lists: no such step"),
        (AS_EXPECTED, "exit code 1", "too early"),
        ("", "", "no steps ran"),
    ],
)
def test_a_difference_is_reported(output: str, error: str, message: str) -> None:
    """A step that unexpectedly works is also reported, because the table would be out of date."""
    assert any(message in problem for problem in differences(EXPECTATION, read_steps(output, error)))
