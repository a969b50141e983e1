"""When a port evicts connections that have not authenticated."""

from __future__ import annotations

from huton.core.peers.eviction import FLOOD_WINDOW_NS, GRACE_NS, PendingConnections


def full_port(capacity: int) -> PendingConnections[int]:
    pending: PendingConnections[int] = PendingConnections(lambda: capacity)
    for connection in range(capacity):
        assert not pending.must_wait(0)
        assert pending.add(0, connection) == []
    return pending


def test_a_full_port_waits_before_it_evicts() -> None:
    pending = full_port(4)

    assert pending.must_wait(GRACE_NS - 1)
    assert not pending.must_wait(GRACE_NS)
    assert pending.add(GRACE_NS, 4) == [0]


def test_a_burst_of_any_size_passes_without_evictions() -> None:
    pending = full_port(4)

    for connection in range(4, 1_000):
        assert pending.must_wait(1)
        pending.discard(connection - 4)
        assert pending.add(1, connection) == []


def test_one_silent_connection_is_not_a_flood() -> None:
    pending = full_port(4)
    for connection in (1, 2, 3):
        pending.discard(connection)
        pending.add(GRACE_NS, connection + 10)

    assert pending.add(GRACE_NS, 14) == [0]
    assert pending.must_wait(GRACE_NS)


def test_a_flood_is_evicted_without_delay() -> None:
    """Otherwise a probe would wait behind the whole backlog. The grace period returns after the flood."""
    pending = full_port(4)
    for connection in range(4, 1_000):
        assert not pending.must_wait(GRACE_NS)
        assert pending.add(GRACE_NS, connection) == [connection - 4]

    later = GRACE_NS + FLOOD_WINDOW_NS
    for connection in list(pending):
        pending.discard(connection)
        pending.add(later, connection + 1_000)
    assert pending.must_wait(later)
