"""Unit tests of the soak test's checks and its proxy."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import closing
from types import SimpleNamespace

import pytest

from huton._util.version import DATA_VERSION
from huton.config import Address
from huton.core.raft.types import NodeId
from huton.core.wire.frames import FrameKind, encode_frame
from huton.core.wire.handshake import Hello, encode_handshake
from huton.sim.consistency.history import Operation
from tests.support.waiting import DEADLINE_S
from tests.system.soak.cluster import serving
from tests.system.soak.growth import Sample, check_growth
from tests.system.soak.histories import Increment, Window, check_window, unsettled
from tests.system.soak.peer_proxy import Links
from tests.system.soak.report import Report
from tests.system.soak.watchdog import StallDetector

# ------------------------------------------------------------------ availability

THREE = (frozenset("abc"),)


@pytest.mark.parametrize(
    ("healthy", "voter_sets", "cut", "expected"),
    [
        ("abc", THREE, (), "abc"),
        ("ab", THREE, (), "ab"),
        ("a", THREE, (), ""),
        ("abc", THREE, ("ab",), "abc"),
        ("abc", THREE, ("ab", "ac"), "bc"),
        ("ab", THREE, ("ab",), ""),
        ("abd", THREE, (), "abd"),
        ("ad", THREE, (), ""),
        ("abc", (frozenset("abc"), frozenset("abcd")), (), "abc"),
        ("ab", (frozenset("abc"), frozenset("abcd")), (), ""),
    ],
)
def test_members_of_a_healthy_quorum_must_serve(
    healthy: str, voter_sets: Sequence[frozenset[str]], cut: Sequence[str], expected: str
) -> None:
    """A healthy quorum is a majority of voters that are healthy and reach each other."""
    assert serving(list(healthy), voter_sets, [frozenset(pair) for pair in cut]) == set(expected)


# ------------------------------------------------------------------ pauses


def test_a_client_that_waits_too_long_is_found_once() -> None:
    """The wait restarts after each reply, and does not count while the member is not required to serve."""
    report = Report()
    pauses = StallDetector(report, 1.0)
    client = SimpleNamespace(name="c", at="a", answered=0)

    for answered, is_serving in [(0, True)] * 9 + [(0, False)] + [(0, True)] * 9 + [(1, True)] * 10:
        client.answered = answered
        pauses.check([client], {"a"} if is_serving else {"b"}, 0.1)
    assert report.findings == {}

    for _ in range(20):
        pauses.check([client], {"a"}, 0.1)
    assert len(report.findings["pause"]) == 1
    assert pauses.longest[0] == pytest.approx(2.9)


def test_a_stalled_machine_is_not_reported_as_a_pause() -> None:
    """If the watchdog itself could not run for 10 seconds, the agents could not either."""
    report = Report()
    pauses = StallDetector(report, 1.0)

    for _ in range(3):
        pauses.check([SimpleNamespace(name="c", at="a", answered=0)], {"a"}, 10.0)

    assert report.findings == {}


# ------------------------------------------------------------------ growth


def samples(disks: Sequence[float], entries: Sequence[int]) -> list[Sample]:
    """Return evenly spaced samples of one member."""
    return [
        Sample("a", (number + 1) / len(disks), count, 100.0, disk, 30)
        for number, (disk, count) in enumerate(zip(disks, entries, strict=True))
    ]


def test_steady_usage_may_grow_by_20_percent() -> None:
    """As in a one-hour run, the log is full well within the first third."""
    entries = [20_000 * n for n in range(1, 31)]

    [memory, disk, _] = check_growth(samples([50.0] * 5 + [100.0] * 20 + [119.0] * 5, entries))
    assert disk.end <= disk.allowed == pytest.approx(120)
    assert memory.end <= memory.allowed

    [_, disk, _] = check_growth(samples([50.0] * 5 + [100.0] * 20 + [121.0] * 5, entries))
    assert disk.end > disk.allowed


def test_usage_may_grow_until_the_log_is_full() -> None:
    """In a short run, usage may keep growing at its earlier rate, but no faster."""
    entries = [100 * n for n in range(1, 31)]

    [_, disk, _] = check_growth(samples([float(n) for n in range(1, 31)], entries))
    assert disk.end < disk.allowed

    [_, disk, _] = check_growth(samples([float(n) if n < 12 else 3.0 * n for n in range(1, 31)], entries))
    assert disk.end > disk.allowed


@pytest.mark.parametrize(("leaked", "grows"), [(0, False), (2, True)])
def test_open_files_must_not_grow_even_while_the_log_does(leaked: int, grows: bool) -> None:
    """Clients that move to one member after a fault are no leak."""
    counts = [30 + leaked * n + (9 if n > 20 else 0) for n in range(1, 31)]

    [_, _, files] = check_growth([Sample("a", n / 30, 100 * n, 1.0, 1.0, count) for n, count in enumerate(counts, 1)])

    assert (files.end > files.allowed) == grows


def test_a_short_spike_is_not_growth() -> None:
    """Receiving a snapshot briefly doubles the disk usage."""
    entries = [20_000 * n for n in range(1, 31)]

    [_, disk, _] = check_growth(samples([100.0] * 29 + [200.0], entries))

    assert disk.end == 100


# ------------------------------------------------------------------ histories


def done(kind: str, call: int, returned: int | None, output: object = None, value: bytes | None = None) -> Operation:
    return Operation(
        client="c", kind=kind, key=b"k", value=value, expected=None, call=call, returned=returned, output=output
    )


def test_a_lost_write_is_found_in_the_window_after_it() -> None:
    """A window starts from the value that the previous window's last read returned."""
    window = Window(b"k", b"1", (done("get", 10, 11, None),))

    assert "illegal" in str(check_window(window))
    assert check_window(Window(b"k", b"1", (done("get", 10, 11, b"1"),))) is None


def test_a_write_of_unknown_outcome_may_come_later() -> None:
    """A write that a read has already observed cannot be applied again."""
    late, seen = done("set", 1, None, value=b"2"), done("set", 2, None, value=b"3")
    window = Window(b"k", b"1", (late, seen, done("get", 3, 4, b"3"), done("get", 5, 6, b"3")))

    assert check_window(window) is None
    left, _ = unsettled(window)
    assert left == [late]
    assert check_window(Window(b"k", b"3", (*left, done("get", 7, 8, b"2")))) is None
    assert "illegal" in str(check_window(Window(b"k", b"3", (*left, done("get", 7, 8, b"1")))))


def test_unknown_increments_fill_the_gaps_of_a_counter() -> None:
    """One increment with an unknown outcome explains one missing value, but not two."""
    acknowledged = tuple(Increment("c", total, total, total) for total in (1, 3, 4))
    unknown = Increment("c", 2, None, None)

    assert check_window(Window(b"k", None, (done("get", 10, 11, b"4"),), (*acknowledged, unknown))) is None
    assert "illegal" in str(check_window(Window(b"k", None, (done("get", 10, 11, b"4"),), acknowledged)))
    assert "illegal" in str(check_window(Window(b"k", None, (done("get", 10, 11, b"5"),), (*acknowledged, unknown))))
    assert "illegal" in str(check_window(Window(b"k", None, (done("get", 10, 11, b"3"),), (*acknowledged, unknown))))


# ------------------------------------------------------------------ connections


@pytest.fixture
def links(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Links, Address, socket.socket]]:
    """Yield a proxy for member b, the proxy's address, and b's listening socket."""
    monkeypatch.setattr("tests.system.soak.peer_proxy.HELLO_TIMEOUT_S", DEADLINE_S)
    with closing(Links()) as links, socket.create_server(("127.0.0.1", 0)) as member:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            proxy_address = Address("127.0.0.1", probe.getsockname()[1])
        member.settimeout(DEADLINE_S)
        links.open("b", proxy_address, Address("127.0.0.1", member.getsockname()[1]))
        yield links, proxy_address, member


def dial(proxy_address: Address) -> tuple[socket.socket, bytes]:
    """Connect to *proxy_address* as member a. Return the connection and the hello frame that was sent."""
    hello = Hello(
        cluster_id=None, node=NodeId(f"a#{'0' * 32}"), expected=None, address="127.0.0.1:1", data_version=DATA_VERSION
    )
    hello_frame = encode_frame(FrameKind.HANDSHAKE, encode_handshake(hello))
    connection = socket.create_connection((proxy_address.host, proxy_address.port), DEADLINE_S)
    connection.sendall(hello_frame)
    return connection, hello_frame


@pytest.mark.real_time
def test_a_connection_breaks_and_can_be_made_again(links: tuple[Links, Address, socket.socket]) -> None:
    """While the link is broken, the proxy closes every new connection."""
    between, proxy_address, member = links
    connection, hello_frame = dial(proxy_address)
    other, _ = member.accept()
    with connection, other:
        assert other.recv(len(hello_frame), socket.MSG_WAITALL) == hello_frame
        other.sendall(b"answer")
        assert connection.recv(6, socket.MSG_WAITALL) == b"answer"

        with between.broken(frozenset("ab")):
            assert between.cut == {frozenset("ab")}
            assert connection.recv(1) == b""
            assert other.recv(1) == b""
            refused, _ = dial(proxy_address)
            with refused:
                assert refused.recv(1) == b""

    assert between.cut == set()
    again, _ = dial(proxy_address)
    with again, member.accept()[0] as other:
        assert other.recv(len(hello_frame), socket.MSG_WAITALL) == hello_frame


@pytest.mark.real_time
def test_a_silent_connection_delivers_later(links: tuple[Links, Address, socket.socket]) -> None:
    """The connection stays open while its traffic is blocked."""
    between, proxy_address, member = links
    connection, hello_frame = dial(proxy_address)
    with connection, member.accept()[0] as other:
        assert other.recv(len(hello_frame), socket.MSG_WAITALL) == hello_frame
        with between.silent(frozenset("ab")):
            connection.sendall(b"more")
            other.settimeout(0.1)
            with pytest.raises(TimeoutError):
                other.recv(1)
        other.settimeout(DEADLINE_S)
        assert other.recv(4, socket.MSG_WAITALL) == b"more"
