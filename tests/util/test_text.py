"""Text files are decoded correctly regardless of the editor that saved them."""

from __future__ import annotations

import pytest

from huton._util.text import decode_text

TEXT = "größer\nals 7 €\n"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        ("\ufeff" + TEXT).encode(),
    ],
    ids=["UTF-8", "Windows", "old Mac", "byte-order mark"],
)
def test_byte_order_mark_and_line_endings_decode_to_the_same_text(data: bytes) -> None:
    """Decoding does not depend on the locale."""
    assert decode_text(data) == TEXT


def test_invalid_utf_8_is_rejected_with_its_line_number() -> None:
    """huton does not guess legacy code pages."""
    with pytest.raises(ValueError, match=r"line 2.*UTF-8"):
        decode_text(b"one\ntw\xf6")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("text", ["secret", "пароль\n"])
def test_utf_16_is_rejected(text: str, encoding: str) -> None:
    """Without a byte-order mark, both texts are valid UTF-8."""
    with pytest.raises(ValueError, match="not UTF-8"):
        decode_text(text.encode(encoding))
