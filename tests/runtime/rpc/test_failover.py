"""``Failover``: which member a client uses. Members are scripted and time is virtual."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import attrs
import pytest

from huton._runtime.rpc.client_protocol import PendingCalls
from huton._runtime.rpc.failover import (
    DIAL_TIMEOUT_NS,
    IDLE_PROBE_AFTER_NS,
    IDLE_TICK_NS,
    LAST_RESORT_NS,
    PROBE_AFTER_NS,
    PROBE_ID,
    PROBE_TIMEOUT_NS,
    REDIAL_NS,
    STAGGER_NS,
    TICK_NS,
    Failover,
    MemberLink,
)
from huton._runtime.rpc.known_members import KnownMembers
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    RPC_VERSION,
    BeginSession,
    ClientHello,
    ClientKeepAlive,
    ClientMessage,
    ClientRefusal,
    ClientReply,
    ClientWelcome,
    NodeRequest,
    QueryRequest,
    WriteRequest,
    decode_client_frame,
    encode_client_frame,
)
from huton.errors import NoLeader, NotCertified, NotUpgraded, OutcomeUnknown, WrongCluster

SECOND = 1_000_000_000


@attrs.define
class FakeMember:
    """A scripted member. *state* is "serving", "cut off", "frozen", "silent" (no TCP answer), "down" or "refusing"."""

    state: str = "serving"
    cluster: str = "ours"
    members: tuple[str, ...] = ("a", "b", "c")
    version: int = RPC_VERSION
    writes: list[tuple[int, int]] = attrs.field(factory=list)
    probes: int = 0

    def welcome(self, *, in_contact: bool = True) -> ClientWelcome:
        return ClientWelcome(self.version, 0, "", "", 100, self.members, self.cluster, in_contact, True)

    def reply(self, message: ClientMessage) -> ClientMessage | None:
        if self.state == "frozen":
            return None
        if isinstance(message, ClientHello):
            assert message.updates
            return ClientRefusal("NotCertified", "wrong token") if self.state == "refusing" else self.welcome()
        if isinstance(message, WriteRequest):
            self.writes.append((message.session, message.sequence))
        self.probes += isinstance(message, QueryRequest)
        if self.state == "serving" and isinstance(message, BeginSession | WriteRequest | QueryRequest):
            return ClientReply(message.id, (7).to_bytes(8, "big"))
        return None


class FakeNetwork:
    """A client that was given *addresses*, and its transport to *members*."""

    def __init__(self, addresses: str, *, required_id: str = "", **members: FakeMember) -> None:
        self.now = 100 * SECOND
        self.members = {"a": FakeMember(), "b": FakeMember(), "c": FakeMember(), **members}
        self.calls = PendingCalls(30 * SECOND)
        self.known = KnownMembers(addresses.split(), required_id)
        self.failover = Failover(self.calls, self.known, self)
        self.links: list[MemberLink] = []
        self.dialed: list[str] = []
        self.results: list[object] = []
        self._events: list[Callable[[], object]] = []
        self.started_at = self.now
        self.run(0.1)

    @property
    def current(self) -> str | None:
        return None if self.failover.current is None else self.failover.current.address

    def dial(self, link: MemberLink) -> None:
        self.links.append(link)
        self.dialed.append(link.address)
        assert len(self.dialed) < 1000, "the client pauses between its dials"
        state = self.members[link.address].state
        if state == "down":
            self._events.append(lambda: self.failover.on_failed(self.now, link, "connection refused"))
        elif state != "silent":
            self._events.append(partial(self.failover.on_opened, link))

    def send(self, link: MemberLink, data: bytes) -> None:
        assert link in self.links
        reader = FrameReader(FRAME_BYTES_MAX)
        reader.feed(data)
        while (frame := reader.next_frame()) is not None:
            reply = self.members[link.address].reply(decode_client_frame(frame.kind, frame.payload))
            if reply is not None:
                self.deliver(link, reply)

    def close(self, link: MemberLink) -> None:
        self.links.remove(link)

    def deliver(self, link: MemberLink | None, message: ClientMessage) -> None:
        assert link is not None
        self._events.append(lambda: self.failover.on_received(self.now, link, encode_client_frame(message)))

    def stop(self, *addresses: str) -> None:
        for address in addresses:
            self.members[address].state = "down"
        for link in [link for link in self.links if link.address in addresses]:
            self.failover.on_failed(self.now, link, "connection reset")

    def write(self, command: bytes = b"w") -> None:
        self.calls.write(self.now, command, self.results.append)
        self.failover.flush()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * SECOND / TICK_NS)):
            self.tick_at(self.now)
            self.now += TICK_NS

    def tick_at(self, now: int) -> int:
        self.now = now
        delay = self.failover.tick(now)
        while self._events:
            self._events.pop(0)()
        return delay

    def changes_at(self, now: int, observe: Callable[[], object]) -> bool:
        """Return whether the result of *observe* changes with a tick at *now*, and not with one just before."""
        before = observe()
        self.tick_at(now - 1)
        is_early = observe() != before
        self.tick_at(now)
        return not is_early and observe() != before

    def served(self) -> int:
        """Complete a write, and return the time of its reply."""
        self.write()
        self.tick_at(self.now)
        assert isinstance(self.results.pop(), bytes)
        return self.now


@pytest.mark.parametrize("state", ["cut off", "frozen"])
def test_a_write_moves_to_a_serving_member_under_the_same_number(state: str) -> None:
    """The client passes over a member that cannot serve either, and is left with one connection."""
    net = FakeNetwork("a", **{name: FakeMember() for name in "abc"})
    net.write()
    net.run(0.1)
    net.members["a"].state = net.members["b"].state = state
    net.write()
    net.run(3)
    assert [type(result) for result in net.results] == [bytes, bytes]
    assert net.members["c"].writes == [(7, 2)]
    assert net.members["b"].writes == []
    assert [link.address for link in net.links] == ["c"]


def test_a_connection_with_only_a_watch_moves() -> None:
    """A cut-off member answers long polls on time, so those answers do not count as serving."""
    net = FakeNetwork("a")
    net.members["a"].state = "cut off"
    for _ in range(6):
        id = net.calls.request(net.now, lambda number: NodeRequest(number, "changes"), net.results.append)
        net.run(0.5)
        net.deliver(net.failover.current, ClientReply(id))
    assert net.current == "b"


def test_an_idle_client_leaves_a_member_that_reports_no_contact() -> None:
    """The client switches members without waiting for its next call."""
    net = FakeNetwork("a")
    net.run(1)
    net.members["a"].state = "cut off"
    net.deliver(net.failover.current, net.members["a"].welcome(in_contact=False))
    net.run(0.5)
    assert net.current == "b"


def test_a_client_stays_while_no_member_has_a_quorum() -> None:
    """Its views and local backups stay open, and its write is sent only once."""
    net = FakeNetwork("a")
    net.write()
    net.run(0.1)
    link = net.failover.current
    for member in net.members.values():
        member.state = "cut off"
    net.write()
    net.run(20)
    assert net.failover.current is link
    assert sum(len(member.writes) for member in net.members.values()) == 2


def test_a_busy_client_sends_no_probes_and_dials_no_other_member() -> None:
    """Its own writes show that the member serves."""
    net = FakeNetwork("a b c")
    net.run(0.1)
    before = net.members["a"].probes
    for _ in range(100):
        net.write()
        net.run(0.2)
    assert (net.members["a"].probes, net.dialed) == (before, ["a"])


def test_a_large_write_gets_time_to_arrive() -> None:
    """The probe queues behind it, and moving would restart the upload."""
    net = FakeNetwork("a")
    net.write()
    net.run(0.1)
    net.members["a"].state = "frozen"
    net.write(bytes(5_000_000))
    net.run(5)
    assert net.current == "a"
    net.run(3)
    assert net.current == "b"


@pytest.mark.parametrize("state", ["silent", "frozen"])
def test_addresses_are_dialed_concurrently(state: str) -> None:
    """Addresses that never answer cost one stagger each."""
    net = FakeNetwork("a b c", a=FakeMember(state), b=FakeMember(state))
    assert net.dialed == ["a"]
    net.run(0.5)
    assert [link.address for link in net.links] == ["c"]


def test_a_dial_has_a_deadline() -> None:
    """The address is dialed again afterwards, and errors name the cause."""
    net = FakeNetwork("a", a=FakeMember("frozen"))
    net.members["a"].state = "serving"
    net.run(DIAL_TIMEOUT_NS / SECOND)
    assert "a: timed out" in net.known.describe()
    net.run(0.5)
    assert net.current == "a"


def test_the_member_list_follows_replacements() -> None:
    """Removed members are forgotten, and given addresses are kept."""
    net = FakeNetwork("a", a=FakeMember(), d=FakeMember(members=("d",)))
    net.members["a"].members = ("d",)
    net.deliver(net.failover.current, net.members["a"].welcome())
    net.run(3)
    net.stop("a", "b", "c")
    net.run(0.2)
    assert (net.current, net.known.addresses()) == ("d", ["d", "a"])


@pytest.mark.parametrize("other", [FakeMember(cluster="other"), FakeMember(cluster="")])
def test_another_cluster_at_a_learned_address_is_never_used(other: FakeMember) -> None:
    """The same holds for a node that belongs to no cluster yet."""
    net = FakeNetwork("a", b=other)
    net.stop("a", "c")
    net.write()
    net.run(10)
    assert (net.current, other.writes) == (None, [])
    assert "expected a member of cluster ours" in net.known.describe()


def test_another_cluster_at_a_given_address_is_the_last_resort() -> None:
    """A cluster restored from a backup is used, but receives no writes from the previous session."""
    net = FakeNetwork("a b")
    net.write()
    net.run(0.1)
    net.members["b"] = FakeMember(cluster="restored", members=("b",))
    net.stop("a")
    net.run(0.5)
    assert net.current == "c"
    net.members["c"].state = "frozen"
    net.write()
    net.stop("c")
    net.run(3)
    assert (net.current, net.known.cluster_id, net.members["b"].writes) == ("b", "restored", [])
    assert isinstance(net.results[-1], OutcomeUnknown)
    net.write()
    net.run(0.1)
    assert net.members["b"].writes == [(7, 1)]


def test_a_refusal_is_reported_and_other_members_are_tried() -> None:
    """Members may have different tokens while one is rotated."""
    net = FakeNetwork("a b", a=FakeMember("refusing"))
    assert isinstance(net.failover.refusal, NotCertified)
    assert net.current == "b"


def test_malformed_data_ends_only_the_connection() -> None:
    """The client continues with another member."""
    net = FakeNetwork("a")
    assert net.failover.current is not None
    net.failover.on_received(net.now, net.failover.current, b"\xff" * 64)
    net.run(0.1)
    assert net.current == "b"


@pytest.mark.parametrize("has_calls", [True, False])
def test_a_silent_member_is_probed_and_then_left(has_calls: bool) -> None:
    """The client ticks slowly only while it waits for nothing."""
    net = FakeNetwork("a")
    probe_at = net.served() + (PROBE_AFTER_NS if has_calls else IDLE_PROBE_AFTER_NS)
    net.members["a"].state = "cut off"
    if has_calls:
        net.write(b"")
    assert net.tick_at(net.now) == (TICK_NS if has_calls else IDLE_TICK_NS)

    assert net.changes_at(probe_at, lambda: net.members["a"].probes)
    assert net.tick_at(net.now) == TICK_NS
    assert net.changes_at(probe_at + PROBE_TIMEOUT_NS, lambda: net.current)
    assert (net.known.current, net.known.addresses()) == ("b", ["b", "c", "a"])
    assert (net.tick_at(net.now), net.failover.is_searching, net.members["b"].probes) == (IDLE_TICK_NS, False, 1)


@pytest.mark.parametrize("progress", ["reply", "download"])
def test_progress_of_the_member_extends_the_timeout_of_a_probe(progress: str) -> None:
    net = FakeNetwork("a")
    probe_at = net.served() + PROBE_AFTER_NS
    net.members["a"].state = "cut off"
    id = net.calls.request(net.now, lambda number: QueryRequest(number, b"q"), net.results.append)
    net.tick_at(probe_at)

    net.deliver(net.failover.current, ClientReply(id) if progress == "reply" else ClientReply(99, bytes(500_000)))
    net.tick_at(probe_at + SECOND // 2)

    net.tick_at(probe_at + PROBE_TIMEOUT_NS + 4 * SECOND // 10)
    assert net.dialed == ["a"]
    net.tick_at(probe_at + PROBE_TIMEOUT_NS + 6 * SECOND // 10)
    assert net.current == "b"


@pytest.mark.parametrize("cause", ["failed probe", "timed-out call", "lost contact"])
def test_a_search_ends_when_the_current_member_serves_again(cause: str) -> None:
    net = FakeNetwork("a", b=FakeMember("silent"), c=FakeMember("silent"))
    net.served()
    link, net.members["a"].state, net.members["a"].probes = net.failover.current, "cut off", 0
    if cause == "timed-out call":
        net.calls.request(net.now - 30 * SECOND, lambda number: NodeRequest(number, "slow"), net.results.append)
    elif cause == "failed probe":
        net.deliver(link, ClientReply(PROBE_ID, error="NoLeader"))
    else:
        net.deliver(link, net.members["a"].welcome(in_contact=False))
    net.run(0.4)
    assert (net.failover.is_searching, net.dialed, net.members["a"].probes) == (True, ["a", "b", "c"], 1)
    assert net.failover.welcome.in_contact == (cause != "lost contact")

    net.deliver(link, ClientReply(PROBE_ID))
    net.run(1)

    assert (net.failover.is_searching, net.links) == (False, [link])


def test_a_candidate_without_a_quorum_is_dropped_and_changes_nothing() -> None:
    net = FakeNetwork("a", b=FakeMember("cut off"), c=FakeMember("cut off"))
    net.served()
    net.members["a"].state = "cut off"
    id = net.calls.request(net.now, lambda number: NodeRequest(number, "slow"), net.results.append)
    net.deliver(net.failover.current, ClientReply(PROBE_ID, error="NoLeader"))
    net.run(0.4)
    a, b, c = net.links

    for message in (FakeMember(members=("x",)).welcome(), ClientKeepAlive(0), ClientReply(id), ClientHello()):
        net.deliver(b, message)
    net.deliver(c, ClientReply(PROBE_ID, error="NoLeader", message="no majority"))
    net.run(0.1)

    assert (net.links, net.results, net.calls.kept_alive_at) == ([a, b], [], None)
    assert net.known.describe() == "any member at a, b, c (c: no majority)"
    net.run(DIAL_TIMEOUT_NS / SECOND - 0.7)
    assert b in net.links
    net.run(0.4)
    assert (b in net.links, "b: no quorum" in net.known.describe()) == (False, True)


def test_a_candidate_gets_a_new_deadline_after_a_slow_handshake() -> None:
    net = FakeNetwork("a", a=FakeMember(members=("a", "b")), b=FakeMember("silent"))
    net.members["a"].state = "cut off"
    net.deliver(net.failover.current, ClientReply(PROBE_ID, error="NoLeader"))
    net.run(3)
    slow, net.members["b"].state = net.links[1], "cut off"

    net.failover.on_opened(slow)
    net.tick_at(net.now)

    assert net.changes_at(net.now + DIAL_TIMEOUT_NS, lambda: slow in net.links)


def test_the_current_member_is_dialed_again_as_the_last_resort() -> None:
    """A firewall may have dropped only the connection."""
    net = FakeNetwork("a", a=FakeMember(members=("a",)))
    net.members["a"].state = "frozen"
    net.deliver(net.failover.current, ClientReply(PROBE_ID, error="NoLeader"))
    net.tick_at(started_at := net.now)
    assert net.tick_at(net.now) == TICK_NS
    net.members["a"].state = "serving"

    assert net.changes_at(started_at + LAST_RESORT_NS, lambda: net.failover.current)
    assert net.links == [net.failover.current]


def test_a_client_that_loses_its_connection_takes_a_member_without_a_quorum() -> None:
    net = FakeNetwork("a", b=FakeMember("cut off"), c=FakeMember("down"))
    net.members["a"].state = "cut off"
    net.deliver(net.failover.current, ClientReply(PROBE_ID, error="NoLeader"))
    net.run(0.2)
    assert [link.address for link in net.links] == ["a", "b"]

    net.stop("a")

    assert net.dialed[-2:] == ["b", "b"], "the client dials at once"
    net.run(0.1)
    assert net.current == "b"


def test_dials_are_staggered_and_a_failed_address_gets_a_pause() -> None:
    net = FakeNetwork("a b c", a=FakeMember("down"), b=FakeMember("silent"), c=FakeMember("silent"))
    assert net.dialed == ["a", "b"]
    assert net.changes_at(net.started_at + STAGGER_NS, lambda: len(net.dialed))

    net = FakeNetwork("a", a=FakeMember("down"))
    assert net.changes_at(net.started_at + REDIAL_NS, lambda: len(net.dialed))


def test_a_write_without_a_connection_is_not_in_doubt() -> None:
    net = FakeNetwork("a", a=FakeMember(members=("a",)))
    net.served()
    net.stop("a")

    net.write()
    net.tick_at(net.now + 30 * SECOND)

    assert [type(result) for result in net.results] == [NoLeader]


def test_a_keep_alive_of_the_current_member_restarts_the_timeouts() -> None:
    net = FakeNetwork("a")
    net.deliver(net.failover.current, ClientKeepAlive(0))
    net.tick_at(net.now)
    assert net.calls.kept_alive_at == net.now


def test_a_write_that_the_timer_resends_leaves_at_once() -> None:
    net = FakeNetwork("a")
    net.served()
    id = net.calls.write(net.now, b"w", net.results.append, keeps_retrying=True)
    net.calls.take_outgoing()
    net.calls.handle_reply(net.now, ClientReply(id, error="OutcomeUnknown"))

    net.failover.tick(net.now + SECOND // 2)

    assert net.members["a"].writes == [(7, 1), (7, 2)]


def test_events_of_a_closed_link_are_ignored() -> None:
    net = FakeNetwork("a b", a=FakeMember("silent"))
    (closed,) = net.links
    net.run(0.3)
    assert [link.address for link in net.links] == ["b"]

    net.failover.on_opened(closed)
    net.failover.on_received(net.now, closed, encode_client_frame(FakeMember().welcome()))
    net.failover.on_failed(net.now, closed, "reset")

    assert (net.current, net.known.describe()) == ("b", "any member at a, b, c")


def test_a_connected_client_never_moves_to_another_cluster() -> None:
    net = FakeNetwork("a b", b=FakeMember(cluster="other"), c=FakeMember("down"))
    net.members["a"].state = "cut off"
    net.write()
    net.run(5)
    assert (net.current, net.failover.refusal, net.dialed.count("b") > 5) == ("a", None, True)


@pytest.mark.parametrize(("second", "refusal"), [("other", WrongCluster), ("", type(None)), ("ours", type(None))])
def test_a_client_gives_up_once_each_address_has_another_cluster_than_the_required_one(
    second: str, refusal: type
) -> None:
    net = FakeNetwork("a b", required_id="ours", a=FakeMember(cluster="other"), b=FakeMember(cluster=second))
    net.run(3)
    assert (type(net.failover.refusal), net.current) == (refusal, "b" if second == "ours" else None)


@pytest.mark.parametrize("old", ["a", "ab"])
def test_the_client_gives_up_only_if_every_member_is_too_old(old: str) -> None:
    members = {name: FakeMember(version=RPC_VERSION - (name in old), members=("a", "b")) for name in "ab"}
    net = FakeNetwork("a b", **members)
    net.run(1)

    assert isinstance(net.failover.refusal, NotUpgraded) == (net.failover.current is None) == (old == "ab")
