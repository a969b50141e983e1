"""A node follows its credentials file."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from huton._runtime.node.credentials_file import CredentialsFile
from huton.errors import ConfigError
from tests.runtime.node.polling import advance, make_env, run_beside


def write(path: Path, secret: str) -> None:
    path.write_text(f'[a]\nrole = "read"\nsecret = "{secret}"\n')


@pytest.fixture
def path(tmp_path: Path) -> Path:
    write(path := tmp_path / "credentials.toml", "first")
    path.chmod(0o600)
    return path


def accepted(file: CredentialsFile) -> list[bytes]:
    return [secret for secret in (b"first", b"half", b"second") if file.credentials.find(secret)]


def test_a_change_applies_once_two_reads_agree(path: Path) -> None:
    file = CredentialsFile(path)

    async def test() -> None:
        for secret, expected in (("half", b"first"), ("second", b"first"), ("second", b"second")):
            write(path, secret)
            await advance(1)
            assert accepted(file) == [expected]
        write(path, "first")
        await advance(1, times=2)
        assert accepted(file) == [b"first"]

    run_beside(partial(file.reload_on_change, make_env()), test)


@pytest.mark.parametrize("damage", [Path.unlink, partial(Path.write_text, data="[a")], ids=["missing", "invalid"])
def test_an_unusable_file_is_named_once_and_changes_nothing(path: Path, caplog, damage) -> None:
    file = CredentialsFile(path)

    async def test() -> None:
        damage(path)
        await advance(1, times=5)
        assert accepted(file) == [b"first"]
        assert [str(path) in message for message in caplog.messages] == [True]
        with pytest.raises(ConfigError, match=f"^credentials_file: {path}: "):
            CredentialsFile(path)
        write(path, "second")
        await advance(1, times=2)
        assert accepted(file) == [b"second"]

    run_beside(partial(file.reload_on_change, make_env()), test)


def test_a_file_that_others_can_read_gets_a_warning(path: Path, caplog) -> None:
    path.chmod(0o644)

    assert accepted(CredentialsFile(path)) == [b"first"]
    assert f"{path} is readable by all users" in caplog.text
