"""Retries of requests to object storage, on virtual time. tests/node/s3_check.py uses a real server."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock

from huton._runtime import object_store
from huton._runtime.object_store import ObjectStore, is_temporary
from huton._util.object_url import parse_object_url


class GenericError(Exception):
    """Has the name of obstore's usual error."""


def reply(status: str, code: str = "") -> Exception:
    return GenericError(f"Server returned non-2xx status code: {status}: <Code>{code}</Code>")


class Client:
    """Stands in for obstore's client. *fault* takes the client's timeout, and returns an error or None."""

    def __init__(self, timeout_s: float, fault: Callable[[float], Exception | None]) -> None:
        self._timeout_s, self._fault = timeout_s, fault

    def put(self, *_: object, **__: object) -> None:
        if error := self._fault(self._timeout_s):
            raise error


def upload(monkeypatch: pytest.MonkeyPatch, fault: Callable[[float], Exception | None]) -> None:
    async def run_inline(function: Callable[..., object], *args: object, **_: object) -> object:
        return function(*args)

    monkeypatch.setattr(object_store, "require_obstore", lambda: None)
    monkeypatch.setattr(object_store, "run_sync", run_inline)
    monkeypatch.setattr(ObjectStore, "_connect", lambda _, timeout_s: Client(timeout_s, fault))
    store = ObjectStore(parse_object_url("s3://b"))
    trio.run(store.upload, "name", 1, lambda *_: b"x", clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(
    "error",
    [
        reply("503 Service Unavailable", "SlowDown"),
        reply("429 Too Many Requests"),
        reply("400 Bad Request", "RequestTimeout"),
        GenericError('message: "Connection refused"'),
        GenericError("kind: Timeout"),
    ],
)
def test_outage_is_outlasted_or_reported_as_temporary(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    upload(monkeypatch, lambda _: error if trio.current_time() < 50 else None)

    with pytest.raises(OSError) as caught:
        upload(monkeypatch, lambda _: error)
    assert is_temporary(caught.value)


@pytest.mark.parametrize(
    "error", [reply("403 Forbidden", "AccessDenied"), reply("501 Not Implemented"), ValueError("a bad setting")]
)
def test_refusal_is_not_repeated(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [None, error]
    with pytest.raises(OSError) as caught:
        upload(monkeypatch, lambda _: errors.pop())
    assert not is_temporary(caught.value)


def test_slow_link_gets_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts: list[float] = []
    upload(
        monkeypatch, lambda seconds: timeouts.append(seconds) or (GenericError("TimedOut") if seconds < 400 else None)
    )

    assert timeouts == [30, 60, 120, 240, 480]
