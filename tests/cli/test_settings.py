"""Settings mean the same whether they come from arguments, the environment, or a file saved on Windows."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import huton._server.agent
from huton.cli import main
from huton.cli.env_vars import unknown_variable_warnings
from huton.config import Address, Config
from huton.errors import ConfigError

AS_SAVED = {
    "as it is": "{}",
    "with a line end of Windows": "{}\r",
    "with blanks": " {}\t",
    "in quotes": '"{}"',
    "in single quotes, on Windows": "'{}'\r",
}
"""The forms that a value from a ``.env`` file can take, depending on the editor and the loader."""

GIVEN = {
    "--name": "a",
    "--data-dir": "volume",
    "--bind": "127.0.0.1:1",
    "--advertise": "127.0.0.1:2",
    "--peers": "127.0.0.1:1, 127.0.0.1:3",
    "--expect": "3",
    "--quota-mib": "5",
    "--max-value-bytes": "2MiB",
    "--resp": "off",
    "--http": "127.0.0.1:4",
    "--http-host": "a.example,b.example",
    "--allow-member": "a, b",
    "--plain": "http,resp",
    "--log-level": "warn",
}


@pytest.fixture
def captured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Record the arguments that the agent would be started with."""
    monkeypatch.chdir(tmp_path)
    found: list[Any] = []
    monkeypatch.setattr(huton._server.agent, "run_agent", lambda *settings: found.append(settings))
    return found


def run(arguments: list[str], environment: dict[str, str] | None = None) -> Result:
    return CliRunner().invoke(main, ["agent", *arguments], env=environment)


@pytest.mark.parametrize("form", AS_SAVED.values(), ids=AS_SAVED.keys())
def test_whitespace_and_quotes_in_settings_are_ignored(form: str, captured: list[Any]) -> None:
    """Otherwise a container would write to ``volume\\r`` instead of its mounted volume."""
    plain = [word for option, value in GIVEN.items() for word in (option, value)]
    typed = [word for option, value in GIVEN.items() for word in (option, form.format(value))]
    variables = {"HUTON_" + option[2:].replace("-", "_").upper(): form.format(value) for option, value in GIVEN.items()}

    results = [run(plain), run(typed), run([], variables)]

    assert [result.output for result in results] == [""] * 3
    assert captured[0] == captured[1] == captured[2]
    assert (captured[0][0].data_dir, captured[0][1].http_hosts) == (Path("volume"), ("a.example", "b.example"))
    assert (captured[0][0].allow_members, captured[0][1].plain) == (("a", "b"), ("http", "resp"))
    config = Config(
        name=form.format("a"), data_dir=form.format("volume"), bind=form.format("b:1"), peers=form.format("b:1,c:2"),
        expect=3, insecure=True,
    )  # fmt: skip
    assert (config.name, config.data_dir, config.bind) == ("a", Path("volume"), Address("b", 1))
    assert config.peers == (Address("b", 1), Address("c", 2))


def test_flag_variable_can_be_false(captured: list[Any]) -> None:
    """``false`` with a trailing CR disables a flag, and a lone CR counts as unset."""
    variables = {"HUTON_INSECURE": "false\r", "HUTON_BOOTSTRAP": '"1"', "HUTON_JOIN": "\r", "HUTON_TOKEN_FILE": '""'}

    result = run(["--name", "a", "--data-dir", "d"], variables)

    assert result.output == ""
    assert (captured[0][0].insecure, captured[0][0].expect, captured[0][0].join, captured[0][1].token) == (
        False,
        1,
        (),
        None,
    )


def test_existing_directory_with_trailing_cr_is_used(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Earlier versions created such directories. Ignoring one would lose the member's data."""
    (tmp_path / "volume\r").mkdir()

    with caplog.at_level(logging.WARNING):
        config = Config(name="a", data_dir=f"{tmp_path}/volume\r")

    assert config.data_dir == tmp_path / "volume\r"
    assert "volume\\r" in caplog.text


def test_cr_inside_path_is_rejected() -> None:
    """This comes from ``${DIR}/data`` with DIR from a Windows file. Removing the CR would be a guess."""
    with pytest.raises(ConfigError, match=r"^data_dir: 'volume\\r/data' .*control character"):
        Config(name="a", data_dir="volume\r/data")


def test_unknown_variable_warning_omits_value() -> None:
    """A user who sets HUTON_PASSWORD wrongly believes that the agent has a password."""
    result = run(["--help"], {"HUTON_PASSWORD": "secret", "HUTON_PORT": "tcp://10.0.0.1:7422"})

    assert result.stderr == "Warning: ignoring unknown variable HUTON_PASSWORD: did you mean HUTON_PASSWORD_FILE?\n"


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("HUTON_DATADIR", "d", "HUTON_DATADIR: did you mean HUTON_DATA_DIR?"),
        ("huton_data_dir", "d", "huton_data_dir: did you mean HUTON_DATA_DIR?"),
        ("\ufeffHUTON_DATA_DIR", "d", "'\\ufeffHUTON_DATA_DIR': did you mean HUTON_DATA_DIR?"),
        ("HUTON_COLOUR", "red", "HUTON_COLOUR: see 'huton agent --help' for the valid names"),
        ("HUTON_COLOUR", "", None),
        ("HUTON_DATA_DIR", "d", None),
        ("MY_HUTON_DATADIR", "d", None),
        ("HUTON_SERVICE_HOST", "10.0.0.1", None),
        ("HUTON_HTTP_SERVICE_PORT_WEB", "7422", None),
        ("HUTON_PORT_7422_TCP_ADDR", "10.0.0.1", None),
        ("HUTON_PORT", "tcp://10.0.0.1:7422", None),
    ],
)
def test_only_misspelled_variables_get_warnings(name: str, value: str, message: str | None) -> None:
    """The variables that Kubernetes sets for a service named huton get no warning."""
    found = list(unknown_variable_warnings({name: value}, {"HUTON_DATA_DIR", "HUTON_NAME"}))

    assert found == ([] if message is None else [f"ignoring unknown variable {message}"])


@pytest.mark.parametrize("variable", ["HUTON_PASSWORD", "HUTON_TOKEN", "HUTON_CLIENT_TOKEN", "\ufeffHUTON_TOKEN_FILE"])
def test_agent_refuses_to_run_without_the_secret_in_a_misnamed_variable(tmp_path: Path, variable: str) -> None:
    arguments = ["--name", "a", "--data-dir", str(tmp_path / "data"), "--bootstrap", "--check"]
    (tmp_path / "secret").write_text("hunter2")
    files = ["--password-file", str(tmp_path / "secret"), "--token-file", str(tmp_path / "secret")]

    refused = run(arguments, {variable: "hunter2"})

    assert refused.exit_code == 2
    assert "would run without that secret" in refused.stderr
    assert "hunter2" not in refused.stderr
    assert run([*arguments, *files], {variable: "hunter2"}).exit_code == 0
