"""Files with secrets are read whole or not at all. ``tests/cli/test_secrets.py`` covers their encodings."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from huton._util.security.secret_files import read_regular_file, read_secret
from huton.errors import ConfigError


def test_a_missing_secret_is_an_error_unless_no_file_was_given(tmp_path: Path) -> None:
    assert read_secret("--token-file", None) is None
    with pytest.raises(ConfigError, match=r"^--token-file: cannot read .*missing: No such file"):
        read_secret("--token-file", tmp_path / "missing")


def test_a_file_above_the_limit_is_refused_and_not_truncated(tmp_path: Path) -> None:
    (path := tmp_path / "secret").write_bytes(b"12345")

    assert read_regular_file(path, 6) == read_regular_file(path, 5) == b"12345"
    assert "larger than 4 bytes" in read_regular_file(path, 4)


def test_only_a_regular_file_is_read_repeatedly(tmp_path: Path) -> None:
    assert "regular file" in read_regular_file(Path(os.devnull), 1)
    assert "regular file" in read_regular_file(tmp_path, 1)
    assert read_regular_file(tmp_path / "missing", 1).startswith("No such file")
