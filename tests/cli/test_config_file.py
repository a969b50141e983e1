"""``huton agent --config`` and ``--check``."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, Final

import click
import pytest
from click.testing import CliRunner, Result

from huton.cli import main

BASE: Final = 'name = "a"\ndata_dir = "données"\n'


def check(directory: Path, content: str | bytes, *arguments: str, **environment: str) -> Result:
    path = directory / "huton.toml"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return CliRunner().invoke(main, ["agent", "--config", str(path), "--check", "--json", *arguments], env=environment)


def settings(result: Result) -> dict[str, tuple[Any, str]]:
    assert result.exit_code == 0, result.output
    return {row["setting"]: (row["value"], row["source"]) for row in map(json.loads, result.stdout.splitlines())}


def test_options_override_variables_which_override_the_file(tmp_path: Path) -> None:
    content = (
        BASE + 'quota-mib = 1\nmax-value-bytes = 2\nexpect = 3\nshared = true\nresp = "off"\npeers = ["a:1", "b:2"]'
    )

    found = settings(
        check(
            tmp_path,
            content,
            "--quota-mib",
            "4",
            HUTON_QUOTA_MIB="5",
            HUTON_MAX_VALUE_BYTES="6000",
            HUTON_SHARED="false",
        )
    )

    assert found["quota-mib"] == (4, "command line")
    assert (found["max-value-bytes"], found["shared"]) == ((6000, "environment"), (False, "environment"))
    assert [found[name] for name in ("expect", "resp", "peers")] == [
        (3, "file"),
        ("off", "file"),
        (["a:1", "b:2"], "file"),
    ]
    assert found["log-level"] == ("info", "default")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_file_saved_on_windows_with_a_relative_path(encoding: str, tmp_path: Path) -> None:
    found = settings(check(tmp_path, (BASE + "bootstrap = true\n").replace("\n", "\r\n").encode(encoding)))

    assert [found[name][0] for name in ("name", "data-dir", "bootstrap")] == ["a", str(tmp_path / "données"), True]
    assert not (tmp_path / "données").exists()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "windows-1252"])
def test_file_in_another_encoding_is_refused(encoding: str, tmp_path: Path) -> None:
    result = check(tmp_path, BASE.encode(encoding))

    assert result.exit_code == 2
    assert re.search(r"huton.toml: line \d is not UTF-8", result.stderr)


def test_every_option_of_the_agent_is_a_setting(tmp_path: Path) -> None:
    for param in main.commands["agent"].params:
        name = param.opts[0].removeprefix("--")
        if isinstance(param, click.Option) and name not in ("config", "check", "json"):
            assert f"huton.toml: {name}: expected " in check(tmp_path, f"{name} = {{}}").stderr


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("quota-mb = 1", "unknown setting 'quota-mb': did you mean quota-mib?"),
        ("quota-mib = 0", "quota-mib: 0 is not in the range"),
        ("quota-mib = true", "quota-mib: expected an integer, got true"),
        ('shared = "no"', "shared: expected true or false without quotes, got 'no'"),
        ('peers = ["a:1", "b:x"]', "huton.toml: peers: "),
        ("http = false", "http: expected text in quotes, got false"),
        ("http = 7422", "huton.toml: http: "),
        ('data-dir = "other"', "data-dir: this setting appears twice"),
        ('[tls]\ncert = "a"', "[tls]: the file has no sections"),
        ("expect =\xa03", "(at line 3, column 9)"),
        ("bind = 127.0.0.1:7420", "(at line 3, "),
        ('token-file = "missing"', "--token-file"),
        ('tls-ca = "ca.crt"', "--tls-cert, --tls-key and --tls-ca must be given together"),
    ],
)
def test_errors_name_the_setting(line: str, message: str, tmp_path: Path) -> None:
    result = check(tmp_path, BASE + line)

    assert (result.exit_code, result.stdout) == (2, "")
    assert message in result.stderr
