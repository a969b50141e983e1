"""The agent and its clients read password and token files the same way, in any common encoding."""

from __future__ import annotations

import logging
import subprocess
import sys
from pathlib import Path

import pytest

from huton._util.security.secret_files import read_secret, warn_if_readable_by_others
from huton.errors import ConfigError
from tests.support.agents import make_agents
from tests.support.command import huton
from tests.support.waiting import wait_until

SECRET_FILE_VARIANTS = {
    "as it is": "tökén €".encode(),
    "with a newline": "tökén €\n".encode(),
    "on Windows": "tökén €\r\n".encode(),
    "with a byte-order mark": "\ufefftökén €\r\n".encode(),
    "after a blank line": "\n \ntökén €\n".encode(),
    "with a second line": "tökén €\nof the test cluster\n".encode(),
}


@pytest.mark.parametrize("data", SECRET_FILE_VARIANTS.values(), ids=SECRET_FILE_VARIANTS.keys())
def test_secret_is_independent_of_file_format(data: bytes, tmp_path: Path) -> None:
    """Byte-order marks, line endings, blank lines and further lines are ignored."""
    path = tmp_path / "secret"
    path.write_bytes(data)

    assert read_secret("--token-file", path) == "tökén €"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "is empty"),
        (b"\xef\xbb\xbf \r\n", "is empty"),
        (b"t\xf6k\xe9n\n", "UTF-8"),
        ("token".encode("utf-16"), "not UTF-8"),
        ("token".encode("utf-16-le"), "not UTF-8"),
        (b"```\ntoken\n```\n", "Markdown fence"),
        (b"to\x1bken", "unprintable"),
    ],
)
def test_invalid_secret_file_is_rejected(data: bytes, message: str, tmp_path: Path) -> None:
    """The error names the option and the file."""
    path = tmp_path / "secret"
    path.write_bytes(data)

    with pytest.raises(ConfigError, match=f"^--token-file: .*{path}.*{message}"):
        read_secret("--token-file", path)


@pytest.mark.parametrize(
    ("mode", "readers"), [(0o600, None), (0o400, None), (0o640, "its group"), (0o644, "all users")]
)
def test_secret_readable_by_others_logs_warning(
    mode: int, readers: str | None, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The secret is still used, also through a symlink as in Kubernetes, and is not logged."""
    path = tmp_path / "token"
    path.write_text("t0ken\n")
    path.chmod(mode)
    (tmp_path / "link").symlink_to(path)

    with caplog.at_level(logging.WARNING):
        assert read_secret("--token-file", tmp_path / "link") == "t0ken"

    lines = [record.getMessage() for record in caplog.records]
    if readers is None:
        assert lines == []
    else:
        assert len(lines) == 1
        assert lines[0].startswith(f"--token-file: {tmp_path / 'link'} is readable by {readers}")
        assert "t0ken" not in lines[0]


def test_non_regular_file_logs_no_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A secret may come from a pipe, as in ``--token-file <(vault ...)``."""
    warn_if_readable_by_others("--token-file", Path("/dev/null"))

    assert not caplog.records


@pytest.mark.real_time
@pytest.mark.slow
def test_agent_and_client_read_the_same_token(tmp_path: Path) -> None:
    """A non-ASCII token works, even if only the agent's file has a byte-order mark."""
    (child,) = make_agents(["solo"], tmp_path)
    for name, way in (("agent", "with a byte-order mark"), ("client", "as it is")):
        (tmp_path / name).write_bytes(SECRET_FILE_VARIANTS[way])
    environment = {"HUTON_HTTP": str(child.http), "HUTON_TOKEN_FILE": str(tmp_path / "client")}
    command = [sys.executable, "-m", "huton", *child.arguments(), "--token-file", str(tmp_path / "agent")]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as agent:
        try:
            wait_until(lambda: huton("set", "k", "v", environment=environment).returncode == 0)
            refused = huton("get", "k", environment={"HUTON_HTTP": str(child.http)})
        finally:
            agent.terminate()

    assert refused.returncode == 2
    assert b"Authorization" in refused.stderr
