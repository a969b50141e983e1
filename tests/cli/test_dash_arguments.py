"""Parsing of keys, values and durations on the command line."""

from __future__ import annotations

import pytest
from click.testing import CliRunner, Result

from huton.cli import main
from huton.cli.client.http_client import HttpClient

Written = list[tuple[str, bytes, bytes, float | None]]


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> Written:
    """Record the writes that the command would send to an agent."""
    found: Written = []

    def write(_: HttpClient, bucket: str, key: bytes, value: bytes, *, ttl: float | None = None) -> int:
        found.append((bucket, key, value, ttl))
        return 1

    monkeypatch.setattr(HttpClient, "set", write)
    return found


def run(*arguments: str, stdin: bytes = b"") -> Result:
    return CliRunner().invoke(main, ["set", *arguments], input=stdin)


@pytest.mark.parametrize(
    "value", ["-7", "-0.5", "-.5", "- item", "-----BEGIN CERTIFICATE-----\nMII", "-€5", "", "--- a"]
)
def test_value_may_begin_with_dash(value: str, written: Written) -> None:
    """An argument that cannot be an option name is positional."""
    assert run("k", value, "--bucket", "b").output == "revision 1\n"
    assert run(value or "k", "v").output == "revision 1\n"
    assert written == [("b", b"k", value.encode(), None), ("0", value.encode() or b"k", b"v", None)]


@pytest.mark.parametrize("value", ["-", "--", "-h", "--help", "--text", "--ttl", "-hello", "--bucket=b", "-7", "plain"])
def test_text_flag_takes_arguments_literally(value: str, written: Written) -> None:
    """With ``--text``, no value can trigger the help or consume standard input."""
    for arguments in (
        ["--text", "k", value, "--ttl", "5"],
        ["--ttl", "5", "k", "--text", value],
        ["--ttl", "5", "--text", "--", "k", value],
    ):
        result = run(*arguments, stdin=b"the rest")
        assert (result.output, result.exit_code) == ("revision 1\n", 0), arguments
    assert written == [("0", b"k", value.encode(), 5.0)] * 3

    written.clear()
    assert run("--text", value, "v").exit_code == 0
    assert written == [("0", value.encode(), b"v", None)]


def test_dash_value_reports_bytes_read_from_stdin(written: Written) -> None:
    """The note goes to standard error, so standard output is unchanged."""
    result = run("k", "-", stdin=b"x" * 1234)

    assert (result.stdout, result.stderr) == ("revision 1\n", "read 1,234 bytes from standard input\n")
    assert written == [("0", b"k", b"x" * 1234, None)]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["k", "-hello"], "unknown option '-hello'"),
        (["k", "v", "--bukcet", "b"], "Did you mean "),
        (["k", "v", "-ttl", "5"], "unknown option '-ttl'"),
        (["k", "v", "--bucket"], "Option '--bucket' requires an argument."),
        (["--text", "k"], "Missing argument 'VALUE'."),
        (["--text", "k", "v", "w"], "Got unexpected extra argument (w)"),
    ],
)
def test_mistyped_option_is_rejected(arguments: list[str], message: str, written: Written) -> None:
    """The command exits with code 2 and writes nothing."""
    result = run(*arguments)

    assert result.exit_code == 2
    assert message in result.stderr.splitlines()[-1]
    assert written == []


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 30),
        ("0.5", 0.5),
        ("1e3", 1000),
        ("500ms", 0.5),
        ("5m", 300),
        ("5 min", 300),
        ("1h30m", 5400),
        ("7d", 604800),
    ],
)
def test_ttl_accepts_seconds_or_units(text: str, seconds: float, written: Written) -> None:
    """A duration is a number of seconds, or one or more numbers with units."""
    assert run("--ttl", text, "k", "v").exit_code == 0
    assert [ttl for *_, ttl in written] == [seconds]


@pytest.mark.parametrize("text", ["0", "-1", "nan", "inf", "soon", "", "5 parsecs", "5mm", "m", "1e10", "200000d"])
def test_invalid_ttl_is_rejected(text: str, written: Written) -> None:
    """The error names the option, and nothing is written."""
    result = run("--ttl", text, "k", "v")

    assert result.exit_code == 2
    assert "'--ttl'" in result.stderr
    assert written == []
