"""The manual gives the value of each limit, and the values are those of the code.

A comment after a value names its source: ``8 MiB<!-- huton/core/raft/types.py::RaftConfig.inflight_bytes_max -->``.
"""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from typing import Final

import attrs

PAGES: Final = (
    *(f"reference/{name}.md" for name in ("limits", "clusters", "tasks", "reads")),
    "internals/buffers.md",
    "internals/formats.md",
)
TEXT: Final = "\n".join((Path(__file__).parents[2] / "docs" / page).read_text() for page in PAGES)

VALUE: Final = re.compile(r"(\d[\d,]*)(?: (KiB|MiB|GiB|ms|s|minutes))?<!-- (\S+)\.py::(\S+) -->")

UNITS: Final = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "ms": 10**6, "s": 10**9, "minutes": 60 * 10**9}


def value_in_code(path: str, name: str) -> float:
    """Return a module's constant, or the default of a field that is named as ``Class.field``."""
    owner, _, field = name.partition(".")
    value = getattr(import_module(path.replace("/", ".")), owner)
    return attrs.fields_dict(value)[field].default if field else value


def test_each_value_matches_the_code() -> None:
    """A duration in the code is in nanoseconds if its name says so, and otherwise in seconds."""
    values = VALUE.findall(TEXT)

    assert len(values) == TEXT.count("<!-- huton/")
    for number, unit, path, name in values:
        scale = 10**9 if unit in ("ms", "s", "minutes") and "_NS" not in name else 1
        assert int(number.replace(",", "")) * UNITS[unit] == value_in_code(path, name) * scale, f"{path}.py::{name}"


def test_each_queue_and_buffer_has_a_checked_value() -> None:
    """The name of a constant is not enough."""
    tables = [paragraph for paragraph in TEXT.split("\n\n") if paragraph.startswith("| queue or buffer |")]
    rows = [row for table in tables for row in table.splitlines()[2:]]

    assert rows
    assert [row for row in rows if not VALUE.search(row.split("|")[2])] == []
