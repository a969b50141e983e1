"""The table of libraries in ``docs/guide/redis.md``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from tests.compatibility.libraries.expectations import Expectation, ProgramResult

PAGE: Final = Path(__file__).parents[3] / "docs/guide/redis.md"
BEGIN: Final = "<!-- written by `nox -s redis -- libraries` -->\n\n"
END: Final = "\n<!-- until here -->\n"
HEAD: Final = "| library | version | result | unsupported calls and their errors | alternative |\n"


def row_of(expectation: Expectation, version: str) -> str:
    """Return the table row for one library."""
    refused = "; ".join(f"`{name}`: {words}" for name, words in expectation.refused.items())
    return f"| {expectation.library} | {version} | {expectation.verdict} | {refused} | {expectation.instead} |\n"


def versions_in(page: str) -> dict[str, str]:
    """Return the version of each library in the table of *page*."""
    _, _, rest = page.partition(BEGIN)
    rows = [line.split(" | ") for line in rest.partition(END)[0].splitlines()[2:]]
    return {cells[0].removeprefix("| "): cells[1] for cells in rows}


def with_table(page: str, expectations: Sequence[Expectation], found: Mapping[str, ProgramResult]) -> str:
    """Return *page* with its table regenerated. A library that was not run keeps its previous version, if any."""
    versions = versions_in(page) | {
        expectation.library: found[expectation.program].version
        for expectation in expectations
        if expectation.program in found
    }
    rows = [
        row_of(expectation, versions[expectation.library])
        for expectation in expectations
        if expectation.library in versions
    ]
    before, _, rest = page.partition(BEGIN)
    return f"{before}{BEGIN}{HEAD}|---|---|---|---|---|\n{''.join(rows)}{END}{rest.partition(END)[2]}"
