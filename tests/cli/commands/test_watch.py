"""``huton watch`` resumes from its last revision after an agent fails."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from click.testing import CliRunner, Result

from huton.cli import main
from huton.cli.client.http_client import HttpClient, Unreachable
from huton.cli.commands import watch as watching
from huton.errors import NoLeader


def batch(revision: int, *keys: str, reset: bool = False) -> dict[str, Any]:
    changes = [{"kind": "set", "key": key, "value": "1"} for key in keys]
    return {"revision": revision, "reset": reset, "complete": revision > 0, "changes": changes, "cluster_id": None}


@pytest.fixture
def watch_requests(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    """Record the address and revision of each watch request, and reply with the next item of ``answers``."""
    watch_requests: list[tuple[str, int]] = []

    def watch(client: HttpClient, _bucket: str, _prefix: bytes, *, since: int, **_: Any) -> Iterator[dict[str, Any]]:
        watch_requests.append((str(client.address), since))
        for answer in answers.pop(0) if answers else [KeyboardInterrupt()]:
            if isinstance(answer, BaseException):
                raise answer
            yield answer

    monkeypatch.setattr(HttpClient, "watch", watch)
    monkeypatch.setattr(watching, "RECONNECT_DELAY_S", 0)
    monkeypatch.setattr(watching, "_is_stdout_closed", lambda: False)
    return watch_requests


answers: list[list[dict[str, Any] | BaseException]] = []


def run(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["watch", "users", "--address", "127.0.0.1:1", *arguments])


def test_watch_resumes_when_agent_returns(watch_requests: list[tuple[str, int]]) -> None:
    """It keeps retrying, also without a leader, and reports each outage once."""
    answers[:] = [
        [batch(3, "ada", reset=True), batch(5, "alan"), Unreachable("gone")],
        [Unreachable("still gone")],
        [NoLeader("no leader")],
        [batch(7, "bob"), Unreachable("gone again")],
        [batch(9, "ada", reset=True)],
    ]
    result = run()

    assert watch_requests == [("127.0.0.1:1", since) for since in (0, 5, 5, 5, 7, 9)]
    assert result.stdout.splitlines() == ["set\tada\t1", "set\talan\t1", "set\tbob\t1", "reset", "set\tada\t1"]
    assert result.stderr.splitlines() == [
        "waiting: gone",
        "resumed at 127.0.0.1:1",
        "waiting: gone again",
        "resumed at 127.0.0.1:1",
    ]
    assert result.exit_code == 130


def test_watch_fails_over_to_another_agent(watch_requests: list[tuple[str, int]]) -> None:
    """A watch that breaks during the initial contents starts over and prints ``reset``."""
    answers[:] = [
        [Unreachable("not yet there")],
        [batch(0, "ada", reset=True), Unreachable("gone")],
        [batch(2, "ada", "alan", reset=True)],
    ]
    result = run("--also", "127.0.0.1:2")

    assert watch_requests == [("127.0.0.1:1", 0), ("127.0.0.1:2", 0), ("127.0.0.1:1", 0), ("127.0.0.1:2", 2)]
    assert result.stdout.splitlines() == ["set\tada\t1", "reset", "set\tada\t1", "set\talan\t1"]


def test_watch_fails_if_agent_is_unreachable_at_start(watch_requests: list[tuple[str, int]]) -> None:
    answers[:] = [[Unreachable("cannot connect")]]
    result = run()

    assert (result.exit_code, result.stderr, len(watch_requests)) == (3, "Error: cannot connect\n", 1)
