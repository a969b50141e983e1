"""A node that is not ready reports what it is waiting for."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import attrs
import pytest
import trio
import trio.testing

import huton
from huton import Config, open_node
from huton._api.open import _wait_ready
from huton._runtime.node.readiness import LOG_INTERVAL_NS, ReadinessLogger
from huton.core.bootstrap import discovery
from tests.runtime.node.cluster import free_address, single_node_config
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.real_time


class FakeClock:
    """A clock that the test sets manually."""

    def __init__(self) -> None:
        self.time = 1

    def now(self) -> int:
        return self.time

    def utc(self) -> int:
        raise AssertionError("unexpected call of utc()")

    async def sleep_until(self, deadline_ns: int) -> None:
        raise AssertionError("unexpected call of sleep_until()")


def test_not_ready_warning_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    """Load balancers may check readiness every second."""
    clock, missing = FakeClock(), ["a leader"]
    reminder = ReadinessLogger(clock, lambda: missing[0] if missing else None)
    for _ in range(5):
        reminder.log_if_due()
        clock.time += LOG_INTERVAL_NS // 2
    missing.clear()
    clock.time += LOG_INTERVAL_NS
    reminder.log_if_due()

    assert caplog.messages == ["still waiting for a leader"] * 3


def test_wait_for_autopilot_is_a_warning_only_after_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "huton.node")
    clock = FakeClock()
    reminder = ReadinessLogger(clock, lambda: "autopilot: a change of voters")
    for _ in range(7):
        reminder.log_if_due()
        clock.time += LOG_INTERVAL_NS

    assert [record.levelname for record in caplog.records] == ["INFO"] * 6 + ["WARNING"]


MISSING = "still waiting for the other initial members, to bootstrap the cluster"


def config_without_peers(path: Path) -> Config:
    """Return the configuration of a node whose cluster never bootstraps."""
    return attrs.evolve(single_node_config(path), expect=2, peers=str(free_address()))


@pytest.mark.anyio
async def test_peer_lost_before_bootstrap_is_reported_by_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer dialled this node, so its address is not among the configured seeds."""
    monkeypatch.setattr(discovery, "EXPIRY_NS", 100_000_000)
    first, second = free_address(), free_address()
    config = attrs.evolve(single_node_config(tmp_path / "a"), expect=3, bind=first, peers=str(first))
    other = attrs.evolve(config, name="n2", data_dir=tmp_path / "b", bind=second)
    async with open_node(config) as node:
        async with open_node(other):
            await until(lambda: "n2" in node._backend.core._bootstrap.seen_nodes, "a visitor")

        await until(lambda: f"n2 at {second}" in node._backend.core.report_not_ready(), "its name")


async def time_out_on_trio(config: Config) -> None:
    async with huton.open_node(config) as node:
        with trio.fail_after(0.1):
            await node.wait_ready()


async def time_out_on_asyncio(config: Config) -> None:
    async with huton.aio.open_node(config) as node, asyncio.timeout(0.1):
        await node.wait_ready()


@pytest.mark.parametrize(
    "give_up",
    [partial(trio.run, time_out_on_trio), lambda config: asyncio.run(time_out_on_asyncio(config))],
    ids=["trio", "asyncio"],
)
def test_cancelled_wait_ready_logs_the_reason(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, give_up: Callable[[Config], None]
) -> None:
    """The reason goes to the log, because the caller's timeout error cannot carry it."""
    with pytest.raises((trio.TooSlowError, TimeoutError)):
        give_up(config_without_peers(tmp_path))
    assert MISSING in caplog.text


def test_wait_ready_timeout_names_unreachable_peers(tmp_path: Path) -> None:
    """The peer appears in the error as soon as a dial has failed."""
    config = config_without_peers(tmp_path)
    expected = f"timed out after 0.1 s; {MISSING} (unreachable: {config.peers[0]}: connection refused)"

    with huton.sync.open_node(config) as node:

        def said() -> bool:
            with pytest.raises(TimeoutError) as caught:
                node.wait_ready(timeout=0.1)
            return str(caught.value) == expected

        wait_until(said)


def test_open_waits_for_space_and_says_so(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The operator may free some space at any time."""

    class FullNode:
        name = "a"

        async def report(self) -> dict[str, SimpleNamespace]:
            return {"a": SimpleNamespace(full=True)}

        async def wait_ready(self) -> None:
            await trio.sleep_until(3600)

    node = FullNode()
    node._backend = node
    config = huton.Config(name="a", data_dir=tmp_path, shared=False)
    trio.run(_wait_ready, node, config, clock=trio.testing.MockClock(autojump_threshold=0))
    assert caplog.text.count("its disk or its quota is full") == 1
