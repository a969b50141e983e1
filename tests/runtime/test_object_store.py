"""Retries of requests to object storage, on virtual time. tests/runtime/backups/s3_check.py uses a real server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import SimpleNamespace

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


def open_store(monkeypatch: pytest.MonkeyPatch, connect: Callable[[float], object]) -> ObjectStore:
    async def run_inline(function: Callable[..., object], *args: object, **_: object) -> object:
        return function(*args)

    monkeypatch.setattr(object_store, "require_obstore", lambda: None)
    monkeypatch.setattr(object_store, "run_sync", run_inline)
    monkeypatch.setattr(ObjectStore, "_connect", lambda _, timeout_s: connect(timeout_s))
    return ObjectStore(parse_object_url("s3://b"))


def upload(monkeypatch: pytest.MonkeyPatch, fault: Callable[[float], Exception | None]) -> None:
    store = open_store(monkeypatch, lambda timeout_s: Client(timeout_s, fault))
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


class Listing:
    """Lists 25 objects in reverse order, and refuses an offset. Its third request for a page fails."""

    def __init__(self) -> None:
        self._requests = 0

    def list(self, prefix: str, offset: str | None, chunk_size: int) -> Iterator[list[dict[str, object]]]:
        if offset is not None:
            raise reply("501 Not Implemented")
        found = [{"path": f"{prefix}{number:02}", "size": 1} for number in reversed(range(25))]
        for start in range(0, len(found), chunk_size):
            self._requests += 1
            if self._requests == 3:
                raise reply("503 Service Unavailable")
            yield found[start : start + chunk_size]


def test_listing_needs_neither_order_nor_offset_and_outlasts_a_failed_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "PAGE_OBJECTS", 5)
    store = open_store(monkeypatch, lambda _: Listing())

    sizes = trio.run(store.sizes, "folder/", "02", "20", clock=MockClock(autojump_threshold=0))
    assert sorted(sizes) == [f"{number:02}" for number in range(3, 20)]


def test_small_object_is_read_whole_if_it_was_replaced_since_the_listing(monkeypatch: pytest.MonkeyPatch) -> None:
    client = SimpleNamespace(
        get=lambda _: SimpleNamespace(bytes=lambda: b"content"), get_range=lambda _, start, end: b"content"[start:end]
    )

    assert trio.run(open_store(monkeypatch, lambda _: client).read, "name", 3) == b"content"
