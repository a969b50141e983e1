"""Text files are decoded correctly regardless of the editor that saved them."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton._util.text import decode_text
from huton._util.user_files import read_text

TEXT = "größer\nals 7 €\n"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        ("\ufeff" + TEXT).encode(),
        ("\ufeff" + TEXT).encode("utf-16-le"),
        ("\ufeff" + TEXT).encode("utf-16-be"),
    ],
    ids=["UTF-8", "Windows", "old Mac", "byte-order mark", "UTF-16", "UTF-16, big-endian"],
)
def test_encodings_and_line_endings_decode_to_the_same_text(data: bytes) -> None:
    """Decoding does not depend on the locale."""
    assert decode_text(data) == TEXT


def test_invalid_utf_8_is_rejected_with_its_line_number() -> None:
    """huton does not guess legacy code pages."""
    with pytest.raises(ValueError, match=r"line 2.*UTF-8"):
        decode_text(b"one\ntw\xf6")


def test_markdown_fences_are_blanked(tmp_path: Path) -> None:
    """Line numbers are preserved for error messages."""
    file = tmp_path / "copied"
    file.write_text("```toml\nseeds = 7\n```\n", encoding="utf-8")

    assert read_text(file) == "\nseeds = 7\n\n"
