"""Tables and shortened texts keep to their columns."""

from __future__ import annotations

import pytest

from huton.cli.output import format_table, shorten


@pytest.mark.parametrize("length", range(7, 16))
def test_only_a_text_that_is_too_long_is_shortened(length: int) -> None:
    text = "abcdefghijklmnop"[:length]

    assert shorten(text, 10) == (text if length <= 10 else "abcdefg...")


def test_the_columns_of_a_table_are_aligned() -> None:
    rows = [("NAME", "KEYS", "NOTE"), ("a", "1", ""), ("longer", "12345", "x")]

    assert list(format_table(rows, right=[1])) == ["NAME     KEYS  NOTE", "a           1", "longer  12345  x"]
