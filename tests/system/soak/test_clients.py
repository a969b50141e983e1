"""The soak test's clients accept a correct in-memory store, and detect each kind of faulty store."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from math import inf
from types import SimpleNamespace

import pytest

from tests.support.waiting import wait_until
from tests.system.soak import clients, keys
from tests.system.soak.clients import RedisClient
from tests.system.soak.keys import KeyPool
from tests.system.soak.report import Report

pytestmark = pytest.mark.real_time


class Store:
    """A correct in-memory replacement for ``RedisConnection``."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.ends: dict[bytes, float] = {}

    def get(self, key: bytes) -> bytes | None:
        if self.ends.get(key, inf) < time.monotonic():
            del self.ends[key], self.values[key]
        return self.values.get(key)

    def set(self, key: bytes, value: bytes, ttl_s: float | None = None) -> None:
        self.values[key] = value
        if ttl_s is not None:
            self.ends[key] = time.monotonic() + ttl_s

    def create(self, key: bytes, value: bytes) -> bool:
        return self.values.setdefault(key, value) == value

    def delete(self, key: bytes) -> bool:
        self.ends.pop(key, None)
        return self.values.pop(key, None) is not None

    def increment(self, key: bytes) -> int:
        total = int(self.values.get(key, 0)) + 1
        self.values[key] = b"%d" % total
        return total

    def names(self, prefix: bytes) -> list[bytes]:
        return [key for key in self.values if key.startswith(prefix)]

    def close(self) -> None:
        """Do nothing, because the store has no connection."""


class LosesWrites(Store):
    """A store that loses one write in 50."""

    count = 0

    def set(self, key: bytes, value: bytes, ttl_s: float | None = None) -> None:
        self.count += 1
        if self.count % 50:
            super().set(key, value, ttl_s)


class CountsTwice(Store):
    """A store that applies some increments twice, as an unsafe retry would."""

    def increment(self, key: bytes) -> int:
        total = super().increment(key)
        return super().increment(key) if total % 10 == 9 else total


class CutsValues(Store):
    """A store that truncates large values."""

    def get(self, key: bytes) -> bytes | None:
        value = super().get(key)
        return None if value is None else value[:100_000]


class EndsEarly(Store):
    """A store whose keys expire after half of their TTL."""

    def set(self, key: bytes, value: bytes, ttl_s: float | None = None) -> None:
        super().set(key, value, None if ttl_s is None else ttl_s / 2)


class NeverEnds(Store):
    """A store whose keys never expire."""

    def set(self, key: bytes, value: bytes, ttl_s: float | None = None) -> None:
        super().set(key, value)


class ScansBadly(Store):
    """A store whose scans omit a key."""

    def names(self, prefix: bytes) -> list[bytes]:
        return super().names(prefix)[1:]


class ScansTwice(Store):
    """A store whose scans return each key twice."""

    def names(self, prefix: bytes) -> list[bytes]:
        return super().names(prefix) * 2


class Breaks(Store):
    """A store that raises an unexpected error."""

    def delete(self, key: bytes) -> bool:
        raise ValueError("-ERR what?")


def use(store: Store, answers: float) -> Report:
    """Run a client against *store* until it has more than *answers* replies or a check fails."""
    report = Report()
    cluster = SimpleNamespace(member_for_client=lambda _: SimpleNamespace(name="n1"))
    with closing(KeyPool(report, kept_max=20)) as key_pool:
        client = RedisClient(0, cluster, key_pool, report, seed=1, interval_s=0.001)
        client.connect = lambda _: store
        client.start()
        wait_until(lambda: bool(report.findings) or client.answered > answers)
        client.stop.set()
        client.join()
        for key in key_pool.remaining_keys():
            client.get(key)
            key_pool.check_history(key)
    return report


@pytest.fixture(autouse=True)
def check_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check short histories in this process."""
    monkeypatch.setattr(keys, "ProcessPoolExecutor", lambda count, mp_context: ThreadPoolExecutor(count))
    monkeypatch.setattr(keys, "WINDOW_OPERATIONS", 20)


def test_a_correct_store_has_no_findings() -> None:
    """Otherwise the tests with faulty stores would prove nothing."""
    assert use(Store(), 2_000).findings == {}


@pytest.mark.parametrize(
    ("store", "kind"),
    [
        (LosesWrites, "history"),
        (CountsTwice, "history"),
        (CutsValues, "history"),
        (EndsEarly, "history"),
        (ScansBadly, "history"),
        (ScansTwice, "answer"),
        (Breaks, "answer"),
    ],
)
def test_a_faulty_store_is_detected(store: type[Store], kind: str) -> None:
    """The checks use only the replies that the client received."""
    assert kind in use(store(), inf).findings


def test_a_key_that_never_expires_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "EXPIRY_GRACE_NS", 100_000_000)

    assert "expiry" in use(NeverEnds(), inf).findings
