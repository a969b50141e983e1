"""The table of settings has no holes: ``Config`` and the agent accept the same settings, within the same bounds."""

from __future__ import annotations

import errno
import inspect
import json
import math
import re
import subprocess
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, get_type_hints

import attrs
import pytest
from click.testing import CliRunner, Result

import huton._server.agent
import huton.sync
from huton._api.pickling import LIMITS
from huton._util.settings_table import SETTINGS, Kind, settings_of_kind
from huton.cli import main
from huton.cli.setting_options import with_argument_options, with_options
from huton.config import Config, Settings
from huton.core.kv.limits import VALUE_BYTES_CAP
from huton.errors import ConfigError
from tests.support.waiting import DEADLINE_S

SOURCES: Final = ("options", "variables", "file")
NUMBERS: Final = settings_of_kind(Kind.COUNT, Kind.BYTES, Kind.SECONDS)
BASE: Final = {"name": "a", "data_dir": "data", "peers": "127.0.0.1:1", "backup_dir": "backups"}

SAMPLES: Final = {
    Kind.FLAG: True,
    Kind.TEXT: "other",
    Kind.NAMES: "http",
    Kind.ADDRESS: "127.0.0.1:2",
    Kind.ADDRESSES: "127.0.0.1:2,127.0.0.1:3",
    Kind.FILE: "other",
    Kind.BACKUP: "other",
    Kind.DIRECTORY: "other",
    Kind.COUNT: 7,
    Kind.BYTES: 3_000_000,
    Kind.SECONDS: 5,
    Kind.SECRET: "secret",
}

Start = Callable[..., dict[str, Any] | None]


def run(*arguments: str, options: Any = (), variables: Any = (), file: Any = ()) -> Result:
    """Run the agent with ``BASE`` and the given settings from each source."""
    lines = [
        f"{name} = {str(value).lower() if not isinstance(value, str) else repr(value)}"
        for name, value in (BASE | dict(file)).items()
    ]
    Path("huton.toml").write_text("\n".join(lines))
    flags = [f"--{name.replace('_', '-')}={value}".removesuffix("=True") for name, value in dict(options).items()]
    environment = {f"HUTON_{name.upper()}": str(value) for name, value in dict(variables).items()}
    return CliRunner().invoke(main, ["agent", "--config=huton.toml", *flags, *arguments], env=environment)


@pytest.fixture(autouse=True)
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Start:
    """Return a function that returns the settings with which the agent would start, or None if it rejects them."""
    monkeypatch.chdir(tmp_path)
    started: list[Any] = []
    monkeypatch.setattr(huton._server.agent, "run_agent", lambda *arguments: started.append(arguments))

    def start(**sources: Any) -> dict[str, Any] | None:
        result = run(**sources)
        if result.exit_code == 2:
            return None
        assert result.exit_code == 0, result.exception
        config, ports = started.pop()
        return {name: getattr(ports if row.client_port else config, name) for name, row in SETTINGS.items()}

    return start


def test_every_field_has_a_row_a_keyword_of_open_and_a_description() -> None:
    described = re.findall(r"(?m)^    (\w[\w, ]*):", inspect.getdoc(Config))

    only_in_open = {"read_only"}
    assert set(SETTINGS) == set(attrs.fields_dict(Config)) == {*Settings.__annotations__, "data_dir"} - only_in_open
    assert set(SETTINGS) == {name for names in described for name in names.split(", ")}
    assert {field.name for field in attrs.fields(Config) if not field.repr} == set(
        settings_of_kind(Kind.SECRET, Kind.KEY)
    )


def test_only_secrets_and_tls_lack_an_option_of_the_same_name() -> None:
    options = {option.name for option in main.commands["agent"].params if option.help}

    assert set(SETTINGS) - options == set(settings_of_kind(Kind.SECRET, Kind.KEY, Kind.TLS))


def test_every_limit_travels_with_a_pickled_node() -> None:
    """The receiver neither manages members nor writes backups, and the request timeout travels separately."""
    assert set(NUMBERS) - set(LIMITS) == {
        "expect",
        "autopilot_remove_after",
        "backup_interval",
        "backup_keep",
        "backup_log_interval",
        "request_timeout",
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name in SETTINGS if name not in ("cluster_key", "tls", "backup_url", "member_san")]
)
def test_every_source_sets_the_same_value_as_config(name: str, start: Start) -> None:
    row = SETTINGS[name]
    needed = {
        "learner": {"join": "127.0.0.1:1"},
        "heartbeat_interval": {"election_timeout": 9},
        "autopilot": {"expect": 3},
        **{secret: {"insecure": True} for secret in ("credentials_file", "password", "client_token", "admin_token")},
    }.get(name, {})
    sample = {"cluster_id": "ab" * 16, "data_version": 12}.get(name, SAMPLES[row.kind])
    Path("secret").write_text("secret")
    expected = getattr(Config(**BASE | needed | {name: sample}), name)

    assert start()[name] != expected
    for source in SOURCES:
        assert start(**{source: needed | {row.option or name: sample}})[name] == expected, source


def test_the_help_shows_sizes_and_durations_with_a_unit() -> None:
    defaults = {option.name: option.default for option in main.commands["agent"].params if option.show_default}
    shown = [defaults[name] for name in settings_of_kind(Kind.BYTES, Kind.SECONDS) if name in defaults]

    assert len(shown) > 5
    assert [text for text in shown if not re.fullmatch(r"[\d.]{1,4}([MG]iB|[sh])", text)] == []


def test_defaults_differ_only_for_the_client_ports(start: Start) -> None:
    config = Config(**BASE)

    assert {name for name, value in start().items() if value != getattr(config, name)} == {
        "resp",
        "http",
        "request_timeout",
    }


@pytest.mark.slow
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("name", NUMBERS)
def test_every_source_has_the_same_bounds_as_config(name: str, source: str, start: Start) -> None:
    row = SETTINGS[name]
    edges = [edge + step for edge in (row.minimum, row.maximum, row.cap) if edge is not None for step in (-1, 0, 1)]
    for value in (*edges, 0.5, 1 << 70, 1 << 2000, 1e300, math.inf, math.nan):
        try:
            expected = getattr(Config(**BASE | {name: value}), name)
        except ConfigError:
            expected = None
        assert (start(**{source: {name: value}}) or {}).get(name) == expected, value


def test_durations_and_sizes_may_have_units(start: Start) -> None:
    found = start(
        options={"election_timeout": "1500ms"}, variables={"map_size_bytes": "1.5GiB"}, file={"log_bytes_kept": "2 MB"}
    )

    assert (found["election_timeout"], found["map_size_bytes"], found["log_bytes_kept"]) == (1.5, 3 << 29, 2_000_000)


@pytest.mark.parametrize(("higher", "lower"), [("options", "variables"), ("options", "file"), ("variables", "file")])
def test_precedence_holds_between_an_option_and_its_alias(higher: str, lower: str, start: Start) -> None:
    option, alias = {"map_size_bytes": "2MiB"}, {"quota_mib": 3}

    assert start(**{higher: option, lower: alias})["map_size_bytes"] == 2 << 20
    assert start(**{higher: alias, lower: option})["map_size_bytes"] == 3 << 20
    assert "sets both --map-size-bytes and its alias --quota-mib" in run(**{higher: option | alias}).stderr


def test_check_prints_the_values_in_effect() -> None:
    options = {"max_value_bytes": "32MiB", "quota_mib": 64, "election_timeout": 0.4}
    result = run("--check", "--json", options=options, file={"map_size_bytes": "1GiB"})
    found = {row["setting"]: row["value"] for row in map(json.loads, result.stdout.splitlines())}

    assert (found["max-value-bytes"], found["heartbeat-interval"], found["quota-mib"]) == (16 << 20, 0.1, 64)
    assert "map-size-bytes" not in found


@pytest.mark.parametrize("name", settings_of_kind(Kind.SECONDS))
def test_every_duration_accepts_a_timedelta(name: str) -> None:
    config = Config(**BASE | {"election_timeout": 9, name: timedelta(milliseconds=1500)})

    assert getattr(config, name) == 1.5
    assert get_type_hints(Settings)[name] == float | timedelta


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("name", "cap"),
    [("max_value_bytes", VALUE_BYTES_CAP), ("checkpoint_bytes", 2 << 20), ("log_bytes_kept", 4 << 20)],
)
def test_a_node_starts_with_one_warning_for_a_capped_size(
    name: str, cap: int, caplog: pytest.LogCaptureFixture
) -> None:
    """The quota also lowers the defaults of the other sizes, which deserves no warning."""
    with huton.sync.open(
        "data", shared=False, map_size_bytes=64 << 20, request_timeout=DEADLINE_S, **{name: 32 << 20}
    ) as node:
        node.bucket("b").set("k", b"v")

    warnings = [message.split(",")[0] for message in caplog.messages if "capped" in message]
    assert warnings == [f"{name}: {32 << 20} is capped at {cap}"]


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("join, expect: set only one: join= joins", "--join, --expect: set only one: --join joins"),
        ('pass autopilot=True, expect=1 or join="[::1]:7420".', "pass --autopilot, --expect 1 or --join [::1]:7420."),
        ("client_token: set backup_dir too (or take_over)", "--token-file: set --backup-dir too (or --take-over)"),
        ("different secrets (peer_secret=): use one", "different secrets (--peer-secret-file): use one"),
        ("set peer_secret (--peer-secret-file)", "set --peer-secret-file"),
        ("data: /srv/backup_dir, backup_dir/a, 'cluster_id', s3://a?name=1 and shared=False have no peers", None),
    ],
)
def test_the_agent_names_its_options_in_errors(message: str, expected: str | None) -> None:
    assert with_options(message) == (expected or message)


def test_an_error_of_the_system_names_options_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOMEM, "reduce map_size_bytes", "data")

    monkeypatch.setattr("huton._server.agent.run_agent", fail)
    result = CliRunner().invoke(main, ["agent", "--name=a", "--data-dir=data", "--bootstrap"])

    assert "reduce --map-size-bytes: data" in result.stderr


def test_a_log_keeps_words_that_may_come_from_clients() -> None:
    assert with_argument_options("bucket backup_dir needs expect=1") == "bucket backup_dir needs --expect 1"


@pytest.mark.slow
@pytest.mark.real_time
def test_an_agent_that_would_write_alone_names_its_options(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, name="a", shared=False):
        pass
    options = "--name a --expect 3 --peers 127.0.0.1:1 --bind 127.0.0.1:0 --resp off --http off"
    command = [sys.executable, "-m", "huton", "agent", "--data-dir", str(tmp_path), *options.split()]

    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    assert result.returncode == 2
    assert re.search("--expect: .* with --autopilot and the same --expect and --peers. .* --expect 1", result.stderr)
