"""URLs of object storage. tests/runtime/backups/s3_check.py uses a real server."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import huton
from huton._runtime import object_store
from huton._util.object_url import ObjectUrl, parse_object_url
from tests.support.agents import free_addresses


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("s3://b\r\n", ObjectUrl("s3://b", "")),
        ("gs://b/x/y/", ObjectUrl("gs://b", "x/y/")),
        ("s3://b/x/1.backup", ObjectUrl("s3://b", "x/", "1.backup")),
        ("s3://b/1.backup/", ObjectUrl("s3://b", "1.backup/")),
        ("s3://b?endpoint=http://[::1]:9&region=r", ObjectUrl("s3://b", "", endpoint="http://[::1]:9", region="r")),
        ("s3://b?before=1970-01-01T02:00+01:00", ObjectUrl("s3://b", "", before=3600)),
    ],
)
def test_valid_urls(text: str, expected: ObjectUrl) -> None:
    assert parse_object_url(text) == expected


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"backup_url": "s3://id:SECRET/x@b/p"}, "must not contain credentials"),
        ({"backup_url": "s3://b?secret_access_key=SECRET"}, "unknown or repeated option"),
        ({"backup_url": "s3://b?endpoint=http://id:SECRET@host"}, "credentials"),
        ({"backup_url": "backups"}, "expected a URL"),
        ({"backup_url": "s3://b/x//y"}, "must not contain '//'"),
        ({"backup_url": "s3://b/x.backup"}, "expected a prefix"),
        ({"backup_url": "s3://b", "backup_dir": "b"}, "set only one"),
        ({"backup_dir": "s3://b"}, "set backup_url instead"),
        ({"restore": "https://host/x?signature=SECRET"}, "restore: expected a URL"),
        ({"restore": "s3://b?before=yesterday"}, "expected a time"),
        ({"restore": "s3://b", "expect": 3}, "single-member cluster"),
    ],
)
def test_invalid_settings_are_named_without_their_secrets(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(huton.ConfigError, match=message) as caught:
        huton.Config(name="a", data_dir="data", **settings)
    assert "SECRET" not in str(caught.value)


@pytest.mark.real_time
@pytest.mark.parametrize("setting", ["backup_url", "restore"])
def test_missing_extra_is_named_at_the_start(setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "dummy")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "dummy")
    monkeypatch.setattr(object_store, "find_spec", lambda _: None)

    with pytest.raises(huton.ConfigError, match=r"huton\[s3\]"):
        huton.sync.open(tmp_path / "data", shared=False, **{setting: f"s3://b?endpoint=http://{free_addresses(1)[0]}"})
    assert not (tmp_path / "data").exists()
