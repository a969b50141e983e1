"""``Config`` rejects invalid settings with an error that names the setting."""

from __future__ import annotations

import math
import os
import re
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from huton.config import MAP_SIZE_BYTES_MIN, Address, Config, make_directory_config, restores_on_start
from huton.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a=10.0.0.1:7420", "remove the name and '='"),
        ("http://10.0.0.1:7420", "remove http://"),
        ("10.0.0.1:99999", "65535"),
        ("10.0.0.1", "the port is missing"),
        ("7420", "the host is missing"),
        (":7420", "the host is missing"),
        ("10.0.0.1:7420;", "commas"),
        ("::1:7420", "brackets"),
        (".internal:7420", "empty part"),
    ],
)
def test_invalid_address_error_explains_the_mistake(text: str, reason: str) -> None:
    """For example, etcd's `a=host:port` form would otherwise be taken for an unreachable host."""
    for setting, value in (("bind", text), ("advertise", text), ("peers", ["b:1", text])):
        with pytest.raises(ConfigError, match=re.escape(f"{setting}: {text!r} is not host:port (") + f".*{reason}"):
            Config(name="one", data_dir="unused", **{setting: value})


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"name": 5}, "name: 5 has the wrong type"),
        ({"expect": "1"}, "expect: '1' has the wrong type"),
        ({"expect": 1.0}, "expect: 1.0 has the wrong type"),
        ({"bind": 7777}, "bind: 7777 has the wrong type"),
        ({"election_timeout": "1"}, "election_timeout: '1' has the wrong type"),
        ({"max_value_bytes": True}, "max_value_bytes: True has the wrong type"),
        ({"map_size_bytes": 1e9}, "map_size_bytes: 1000000000.0 has the wrong type"),
        ({"tls": "x"}, "tls: a str has the wrong type"),
        ({"peers": [("127.0.0.1", 1)]}, "peers: "),
        ({"data_dir": ""}, "data_dir: .*empty"),
        ({"data_dir": 5}, "data_dir: expected a path, got 5"),
        ({"data_dir": "a\0b"}, r"data_dir: .*'a\\x00b'"),
        ({"data_dir": "~no-such-user/data"}, "data_dir: ~no-such-user/data: "),
        ({"peers": 5}, "peers: "),
        ({"name": ""}, "name: "),
        ({"name": "a b"}, "name: .*'a b'"),
        ({"name": "n" * 65}, "name: "),
        ({"expect": 0}, "expect: .* got 0"),
        ({"allow_members": "a, b c#d"}, "allow_members: expected 1 to 64 letters.* got 'c#d'"),
        ({"allow_members": 5}, "allow_members: .* got 5"),
        ({"peer_secret": ""}, "peer_secret: .*empty"),
        ({"peer_secret": b"hush"}, "peer_secret: a bytes has the wrong type"),
        ({"expect": 3}, "peers: at least one seed peer"),
        ({"heartbeat_interval": 1.0}, "heartbeat_interval: expected less than election_timeout"),
        ({"heartbeat_interval": 0.0}, "heartbeat_interval: .* got 0.0"),
        ({"election_timeout": 1e-10}, "election_timeout: .* got 1e-10"),
        ({"view_age_max": timedelta(0)}, "view_age_max: .* got 0.0"),
        ({"election_timeout": math.inf}, "election_timeout: .* got inf"),
        ({"request_timeout": math.inf}, "request_timeout: .* got inf"),
        ({"request_timeout": math.nan}, "request_timeout: .* got nan"),
        ({"request_timeout": 0.0}, "request_timeout: .* got 0.0"),
        ({"max_value_bytes": -1}, "max_value_bytes: .* got -1"),
        ({"log_entries_kept": -1}, "log_entries_kept: .* got -1"),
        ({"log_bytes_kept": -1}, "log_bytes_kept: .* got -1"),
        ({"checkpoint_bytes": 0}, "checkpoint_bytes: .* got 0"),
        ({"map_size_bytes": MAP_SIZE_BYTES_MIN - 1}, "map_size_bytes: .* got 1048575"),
        ({"map_size_bytes": 1 << 70}, "map_size_bytes: .* got 1180591620717411303424"),
    ],
)
def test_invalid_setting_is_rejected(settings: dict[str, Any], message: str) -> None:
    """The error is raised when the Config is created, not when the setting is first used."""
    with pytest.raises(ConfigError, match=f"^{message}"):
        Config(**{"name": "one", "data_dir": "unused", **settings})


def test_peers_may_be_one_string_or_an_iterable() -> None:
    """The command line and the environment pass one string; programs usually pass a list."""
    expected = (Address("a", 1), Address("b", 2))

    forms: list[Any] = ["a:1, b:2", "a:1 b:2\n", ["a:1", Address("b", 2)], ("a:1", "b:2"), iter(["a:1", "b:2"])]
    for peers in forms:
        assert Config(name="one", data_dir="unused", peers=peers).peers == expected


def test_peers_may_be_none_or_empty() -> None:
    """A program can pass its own optional setting through unchanged."""
    for peers in (None, "", (), []):
        assert Config(name="one", data_dir="unused", peers=peers).peers == ()


def test_tilde_expands_to_the_home_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No shell expands it in a program, in an environment file, or after a `=`."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)

    assert Config(name="one", data_dir="~/data").data_dir == tmp_path / "home/data"
    assert Config(name="one", data_dir=Path("~/data")).data_dir == tmp_path / "home/data"
    assert Config(name="one", data_dir="a~/data").data_dir == Path("a~/data")


def test_existing_directory_named_tilde_is_still_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Version 0.1 took `~` literally. Expanding it now would start that member with an empty directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "~/data").mkdir(parents=True)

    assert Config(name="one", data_dir="~/data").data_dir == Path("~/data")


@pytest.mark.parametrize("setting", ["restore", "cluster_key_file", "credentials_file"])
def test_open_makes_a_relative_path_absolute(setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node process has another working directory, and the program may change its own."""
    monkeypatch.chdir(tmp_path)
    config = make_directory_config("data", {setting: "file"})
    assert (config.data_dir, getattr(config, setting)) == (tmp_path / "data", tmp_path / "file")


def test_data_dir_may_be_arbitrary_bytes() -> None:
    """File names need not be valid in any encoding."""
    assert os.fsencode(Config(name="one", data_dir=b"d\xff").data_dir) == b"d\xff"


def test_short_election_timeout_shortens_the_default_heartbeat() -> None:
    """The default heartbeat interval would otherwise exceed the election timeout."""
    assert Config(name="one", data_dir="d", election_timeout=0.16).heartbeat_interval == pytest.approx(0.04)
    assert Config(name="one", data_dir="d").heartbeat_interval == 0.25


def test_restore_on_start_does_not_depend_on_the_spelling_of_the_place(tmp_path):
    def applies(**settings):
        return restores_on_start(Config(name="a", data_dir=tmp_path / "data", **settings))

    assert applies(restore=tmp_path / "x" / ".." / "backups", backup_dir=tmp_path / "backups")
    assert applies(restore="s3://b/p", backup_url="s3://b/p?region=eu-west-1")
    assert not applies(restore="s3://b/p?endpoint=http://old", backup_url="s3://b/p")
    assert not applies(restore=tmp_path / "old", backup_dir=tmp_path / "backups")
