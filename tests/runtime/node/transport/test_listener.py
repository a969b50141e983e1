"""The address that a node with autopilot chooses, on a fake network."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from huton._runtime.node.transport.listener import listen, watch_address
from huton._runtime.node.transport.names import resolve_all
from huton._util.address import parse_address
from huton.config import make_directory_config
from huton.errors import AddressUnavailable


class FakeNetwork:
    """A machine at 192.0.2.1, 192.0.2.2 and 2001:db8::1. The name "app" has the addresses *hosts*."""

    def __init__(self, hosts: str) -> None:
        self._hosts = hosts.split()

    async def resolve(self, host: str) -> list[str]:
        return self._hosts if host == "app" else ["127.0.1.1", "192.0.2.1"]

    def source_host(self, host: str) -> str:
        return "2001:db8::1" if ":" in host else host if host == "192.0.2.2" else "192.0.2.1"

    async def listen(self, host: str, port: int) -> list[tuple[str, int]]:
        return [(host, port)]

    def bound_port(self, listener: tuple[str, int]) -> int:
        return listener[1]


@pytest.mark.parametrize(
    ("hosts", "last", "settings", "bound", "advertised"),
    [
        ("192.0.2.9 192.0.2.2", "", {}, "192.0.2.2", "192.0.2.2:7"),
        ("192.0.2.1 192.0.2.2", "192.0.2.2:7", {}, "192.0.2.2", "192.0.2.2:7"),
        ("127.0.1.1 192.0.2.9", "", {}, "192.0.2.1", "192.0.2.1:7"),
        ("2001:db8::9", "", {}, "2001:db8::1", "[2001:db8::1]:7"),
        ("2001:db8::1 192.0.2.1", "", {}, "192.0.2.1", "192.0.2.1:7"),
        ("", "192.0.2.2:7", {}, "192.0.2.2", "192.0.2.2:7"),
        ("", "192.0.2.9:7", {}, "192.0.2.1", "192.0.2.1:7"),
        ("192.0.2.9", "", {"bind": "0.0.0.0:8"}, "0.0.0.0", "192.0.2.1:8"),
        ("192.0.2.9", "", {"advertise": "outside:9"}, "0.0.0.0", "outside:9"),
    ],
)
@pytest.mark.anyio
async def test_the_default_address(
    hosts: str, last: str, settings: dict[str, Any], bound: str, advertised: str
) -> None:
    config = make_directory_config(
        "data", {"peers": "app:7", "expect": 3, "autopilot": True, "insecure": True} | settings
    )

    listeners, address = await listen(config, SimpleNamespace(network=FakeNetwork(hosts)), last)

    assert (listeners[0][0], str(address)) == (bound, advertised)


@pytest.mark.anyio
async def test_addresses_on_which_no_member_listens_are_not_peers() -> None:
    """They would stay silent, and so prevent the bootstrap."""
    network = FakeNetwork("127.0.1.1 192.0.2.9 2001:db8::9")

    found = await resolve_all(network, [parse_address("app:7")], parse_address("192.0.2.1:7"))

    assert list(map(str, found)) == ["192.0.2.1:7", "192.0.2.9:7"]


class MovingMachine(FakeNetwork):
    """A machine whose address, and the record of "app", are ``timeline[N]`` from second N on. None means offline."""

    def __init__(self, timeline: dict[int, str | None]) -> None:
        self._timeline = timeline
        self.network = self.clock = self

    def now(self) -> int:
        return round(trio.current_time() * 1e9)

    async def sleep_until(self, deadline_ns: int) -> None:
        await trio.sleep_until(deadline_ns / 1e9)

    async def resolve(self, host: str) -> list[str]:
        own = self.source_host(host)
        return [own] if host == "app" and own else []

    def source_host(self, host: str) -> str | None:
        return [own for second, own in self._timeline.items() if second <= trio.current_time()][-1]


def run_for_an_hour(timeline: dict[int, str | None], **settings: Any) -> str:
    """Return the address that a node on a ``MovingMachine`` advertises."""
    settings |= {"peers": "app:7", "expect": 3, "autopilot": True, "insecure": True}
    config, env = make_directory_config("data", settings), MovingMachine(timeline)

    async def run() -> str:
        with trio.move_on_at(3600):
            _, address = await listen(config, env)
            await watch_address(config, env, address)
        return str(address)

    return trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_node_waits_for_the_first_record_of_the_name(caplog: pytest.LogCaptureFixture) -> None:
    assert run_for_an_hour({0: None, 25: "192.0.2.1"}) == "192.0.2.1:7"
    assert caplog.text.count("app:7, from which this node derives its own address: check the name") == 3


@pytest.mark.parametrize("settings", [{}, {"bind": "0.0.0.0:7"}])
def test_a_node_stops_when_its_machine_gets_another_address(settings: dict[str, Any]) -> None:
    with pytest.raises(AddressUnavailable, match=r"from 192\.0\.2\.1 to 192\.0\.2\.5"):
        run_for_an_hour({0: "192.0.2.1", 20: None, 200: "192.0.2.5"}, **settings)


@pytest.mark.parametrize(
    ("timeline", "settings"),
    [
        ({20: None, 200: "192.0.2.1"}, {}),
        ({19: "192.0.2.5", 21: "192.0.2.1"}, {}),
        ({20: "192.0.2.5"}, {"advertise": "192.0.2.1:7"}),
    ],
)
def test_a_node_outlasts_an_outage_and_keeps_a_configured_address(
    timeline: dict[int, str | None], settings: dict[str, Any]
) -> None:
    assert run_for_an_hour({0: "192.0.2.1", **timeline}, **settings) == "192.0.2.1:7"
