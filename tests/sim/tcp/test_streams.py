"""Tests for the guarantees of the simulated TCP connections."""

from __future__ import annotations

from huton.sim.tcp.streams import CONNECT_TIMEOUT_NS, USER_TIMEOUT_NS, WINDOW_BYTES, SimSocket
from tests.core.peers.world import SECOND, PeerWorld


class RecordingSocket:
    """A socket that records the data and the close reason that it receives."""

    def __init__(self, sock: SimSocket) -> None:
        self.sock = sock
        self.received: list[bytes] = []
        self.close_reason: str | None = None
        sock.on_data = self.received.append
        sock.on_closed = lambda reason: setattr(self, "close_reason", reason)


def connect_pair(world: PeerWorld) -> tuple[RecordingSocket, RecordingSocket]:
    """Return both ends of a new connection from host a to host b."""
    sides: list[RecordingSocket] = []
    world.streams.listen("b", "b:1", lambda end: sides.append(RecordingSocket(end)))
    world.streams.connect("a", "b:1", lambda end: sides.append(RecordingSocket(end)), print)
    world.run(0.1)
    there, here = sides
    return here, there


def test_paused_reader_blocks_the_sender() -> None:
    """The sender blocks once the window is full. When reading resumes, all data arrives at once and in order."""
    world = PeerWorld(names="")
    here, there = connect_pair(world)
    world.streams.pause_reading(there.sock)
    sent = [b"%d" % digit * 1000 for digit in range(9)]
    for data in sent:
        world.streams.write(here.sock, data)
    world.run(1)
    assert (there.received, here.sock.is_blocked) == ([], True)

    world.streams.resume_reading(there.sock)

    assert there.received == [b"".join(sent)]
    assert not here.sock.is_blocked


def test_close_is_reported_after_all_data() -> None:
    """The close follows the data even if the receiver pauses after each read."""
    world = PeerWorld(names="")
    here, there = connect_pair(world)
    world.streams.pause_reading(there.sock)
    world.streams.write(here.sock, b"last words")
    world.streams.close(here.sock)
    world.run(1)
    there.sock.on_data = lambda data: (there.received.append(data), world.streams.pause_reading(there.sock))
    world.streams.resume_reading(there.sock)
    assert (there.received, there.close_reason) == ([b"last words"], None)

    world.streams.resume_reading(there.sock)

    assert there.close_reason == ""


def test_connection_times_out_if_the_receiver_stops_reading() -> None:
    """Both sides see the failure. A connection whose unread data fits in the window stays open."""
    world = PeerWorld(names="")
    here, there = connect_pair(world)
    world.streams.pause_reading(there.sock)
    world.streams.write(here.sock, bytes(WINDOW_BYTES))
    world.run(2 * USER_TIMEOUT_NS / SECOND)
    assert (here.close_reason, there.close_reason) == (None, None)

    world.streams.write(here.sock, b"more")
    world.run(2 * USER_TIMEOUT_NS / SECOND)

    assert (here.close_reason, there.close_reason) == ("timed out: peer is not reading", "connection reset")


def test_unanswered_connection_attempts_are_repeated_on_request() -> None:
    """Each attempt has one outcome, and that of a crashed process has none."""
    world = PeerWorld(names="")
    outcomes: list[object] = []
    world.streams.listen("b", "b:1", lambda end: None)
    for host in "acd":
        world.cuts.add(frozenset((host, "b")))
        world.streams.connect(host, "b:1", lambda end: outcomes.append(end.host), outcomes.append)
    world.run(1)
    world.streams.crash_host("c", noticed=True)
    world.cuts = {frozenset("db")}

    world.streams.retry_connects()
    world.run(0.1)
    assert outcomes == ["a"]

    world.run(2 * CONNECT_TIMEOUT_NS / SECOND)
    assert outcomes == ["a", "no answer from b:1"]


def test_data_of_a_crashed_process_can_arrive_after_its_successors() -> None:
    """After an unnoticed crash, the host still retransmits the old process's data on the old connection."""
    orders = set()
    for seed in range(1, 11):
        world = PeerWorld(seed, names="")
        heard: list[bytes] = []
        former, there = connect_pair(world)
        there.sock.on_data = heard.append
        world.streams.write(former.sock, b"former")
        world.streams.crash_host("a", noticed=False)
        world.run(0.5)
        latter, there = connect_pair(world)
        there.sock.on_data = heard.append
        world.streams.write(latter.sock, b"latter")
        world.run(3)
        orders.add(b"".join(heard))
        assert latter.sock.incarnation == former.sock.incarnation + 1

    assert orders == {b"formerlatter", b"latterformer"}


def test_bytes_arrive_in_order() -> None:
    """Order is preserved even if a partition holds back some segments while later ones are in flight."""
    for seed in range(1, 30):
        world = PeerWorld(seed, names="")
        here, there = connect_pair(world)
        sent = b""
        for number in range(60):
            if number % 10 == 5:
                world.cuts.add(frozenset("ab"))
            elif number % 10 == 0:
                world.cuts.clear()
                world.streams.retransmit_all()
            data = b"%d," % number
            world.streams.write(here.sock, data)
            sent += data
            world.run(0.001)
        world.cuts.clear()
        world.streams.retransmit_all()
        world.run(3)

        assert b"".join(there.received) == sent


def test_reset_during_connect_reports_a_failure() -> None:
    """Otherwise the connecting side would wait forever for a reply."""
    world = PeerWorld(names="")
    sides: list[RecordingSocket] = []
    failures: list[str] = []

    def accept(end: SimSocket) -> None:
        sides.append(RecordingSocket(end))
        world.streams.reset_connections("b")

    world.streams.listen("b", "b:1", accept)
    world.streams.connect("a", "b:1", print, failures.append)
    world.run(1)

    assert failures == [sides[0].close_reason] == ["connection reset"]
