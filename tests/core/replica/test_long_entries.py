"""Replicas that apply a long command in slices, on simulated time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from huton._runtime.eventloop import slices
from huton._util.pacing import pace
from huton.core.kv.commands import Acquire, Increment, Renew, Set, encode_command
from huton.core.kv.keyspace import get_value
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.renewals import RenewalForecast
from huton.core.kv.results import decode_result
from huton.core.raft.events import PeerUnreachable
from huton.core.raft.types import COMMAND, Entry, NodeId
from huton.core.replica import ApplySlice, LocalReadReady, LongRequest, Submit
from huton.core.replica.long_entries import Lookahead
from huton.core.replica.sessions.encoding import REGISTER_SESSION, encode_batch
from huton.core.replica.timeout_extension import LARGE_ENTRY_BYTES
from huton.core.statemachine import ApplyContext, StateWriter
from huton.core.wire.forwarding import LongWork
from huton.errors import OutcomeUnknown
from tests.core.replica.cluster import MS, Cluster

LONG = encode_command(Set(b"b", b"long", b"v"))
INCREMENT = encode_command(Increment(b"b", b"n", 1))


class SlowMachine:
    """Makes the writes of ``LONG``, and then keeps working on that command while ``is_busy``."""

    is_busy = True

    def apply(self, context: ApplyContext, command: bytes, state: StateWriter) -> bytes:
        result = KeyValueMachine().apply(context, command, state)
        while command == LONG and self.is_busy:
            pace()
        return result


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr("tests.core.replica.cluster.RecordingMachine", SlowMachine)
    monkeypatch.setattr(slices, "DIRECT_S", 0)
    monkeypatch.setattr(slices, "SLICE_S", 0)
    cluster = Cluster(3, versions=(10, 10), requests_bytes_max=len(LONG) + 100)
    cluster.elect()
    for name in cluster.names:
        cluster.submit(name, 0, encode_command(Set(b"b", b"first", b"")))
        run(cluster, 0.2)
    for replica in cluster.nodes.values():
        replica.apply_in_slices(slices.ThreadPacer(), RenewalForecast)
    yield cluster
    for replica in cluster.nodes.values():
        replica.close()


def run(cluster: Cluster, seconds: float, keep: frozenset[NodeId] | None = None) -> None:
    for _ in range(round(seconds * 10)):
        cluster.tick(100)
        cluster.deliver(keep)
        for name in cluster.names:
            cluster.step(name, ApplySlice())


def finish(cluster: Cluster, *names: NodeId) -> None:
    for name in names or cluster.names:
        cluster.machines[name].is_busy = False
    run(cluster, 1)


def roles(cluster: Cluster) -> list[NodeId]:
    """Return the members, starting with the leader."""
    return sorted(cluster.names, key=lambda name: name != cluster.leader())


def terms(cluster: Cluster) -> int:
    return max(replica.raft.current_term for replica in cluster.nodes.values())


def test_requests_outlast_their_timeout_without_an_election(cluster: Cluster) -> None:
    (leader, follower, _), term = roles(cluster), terms(cluster)
    cluster.submit(leader, 1, LONG)
    run(cluster, 1)
    cluster.submit(follower, 1, INCREMENT)
    cluster.read(follower, 2)
    run(cluster, 8)
    assert cluster.answer(follower, 2) is None
    finish(cluster)

    assert isinstance(cluster.result(leader, 1), bytes)
    assert isinstance(cluster.result(follower, 1), bytes)
    assert isinstance(cluster.answer(follower, 2), LocalReadReady)
    assert terms(cluster) == term


def test_readers_see_only_whole_commands_and_each_runs_once(cluster: Cluster) -> None:
    leader = roles(cluster)[0]
    replica = cluster.nodes[leader]
    revision, end = replica.revision, replica.history.end

    def seen() -> tuple[object, ...]:
        values = [get_value(replica.state, b"b", key) for key in (b"n", b"long")]
        return *values, replica.revision - revision, replica.history.end - end

    cluster.step(leader, Submit(((1, INCREMENT), (2, LONG), (3, INCREMENT))))
    run(cluster, 1)
    assert seen() == (b"1", None, 1, 1)
    finish(cluster)
    assert seen() == (b"2", b"v", 3, 3)


@pytest.mark.parametrize(("holder", "fast"), [(0, 2), (1, 2), (1, 1), (1, 0)])
def test_lock_is_renewed_whichever_member_finishes_first(cluster: Cluster, holder: int, fast: int) -> None:
    names = roles(cluster)
    cluster.submit(names[holder], 1, encode_command(Acquire(b"l", b"token", 2000 * MS, "n", "")))
    run(cluster, 0.3)
    fence = decode_result(cluster.result(names[holder], 1)).fence
    cluster.submit(names[holder], 2, LONG)
    # This write exceeds the limit on the bytes in flight.
    cluster.submit(names[holder], 3, encode_command(Set(b"b", b"large", bytes(200))))
    run(cluster, 0.3)
    finish(cluster, names[fast])

    for id in range(4, 10):
        cluster.submit(names[holder], id, encode_command(Renew(b"l", b"token", fence)))
        run(cluster, 0.5)
        assert decode_result(cluster.result(names[holder], id)).fence == fence


def test_requests_time_out_on_a_member_that_is_cut_off(cluster: Cluster) -> None:
    leader, *others = roles(cluster)
    cluster.submit(leader, 1, LONG)
    run(cluster, 1)
    run(cluster, 10, frozenset(others))

    assert isinstance(cluster.result(leader, 1), OutcomeUnknown)
    assert not cluster.nodes[leader].long_entries.is_only_delay(cluster.now)


@pytest.mark.parametrize(
    "event",
    [Submit(((1, LONG),)), Submit(((1, encode_command(Set(b"b", b"k", bytes(LARGE_ENTRY_BYTES)))),)), LongRequest()],
    ids=["long", "large", "read"],
)
def test_busy_leader_may_be_silent_briefly_but_is_replaced_if_stuck(cluster: Cluster, event: Any) -> None:
    (leader, *others), term = roles(cluster), terms(cluster)
    cluster.step(leader, event)
    run(cluster, 0.5)

    run(cluster, 2.7, frozenset(others))
    assert (cluster.leader(), terms(cluster)) == (leader, term)
    run(cluster, 3, frozenset(others))
    assert cluster.leader() in others


def test_busy_leader_that_crashes_is_replaced_at_once(cluster: Cluster) -> None:
    leader, *others = roles(cluster)
    cluster.submit(leader, 1, LONG)
    run(cluster, 1)
    for name in others:
        cluster.step(name, PeerUnreachable(leader))

    run(cluster, 0.6, frozenset(others))
    assert cluster.leader() in others


def test_large_write_gets_more_time_to_reach_the_leader(cluster: Cluster) -> None:
    follower = roles(cluster)[1]
    cluster.submit(follower, 1, encode_command(Set(b"b", b"k", bytes(LARGE_ENTRY_BYTES))))
    forwarded = cluster.queue.pop()
    run(cluster, 8)
    cluster.queue.append(forwarded)
    run(cluster, 1)

    assert isinstance(cluster.result(follower, 1), bytes)


def test_older_members_get_no_announcement() -> None:
    cluster = Cluster(3, versions=(9, 9))
    cluster.step(cluster.elect(), LongRequest())

    assert not any(isinstance(effect.message, LongWork) for _, effect in cluster.sent)


class Echo:
    """A forecast whose result is the command."""

    def predict(self, command: bytes, cluster_time: int, *, will_run: bool) -> bytes | None:
        return command if will_run else None


@pytest.mark.parametrize("obstacle", [None, "overtaken", "expired", "evicted"])
def test_no_result_is_predicted_for_a_command_that_may_not_run(cluster: Cluster, obstacle: str | None) -> None:
    replica = cluster.nodes[cluster.names[0]]
    session = min(replica.sessions.member_sessions)
    lookahead = Lookahead(replica.config, replica.sessions, Echo(), replica.raft.applied)
    for _ in range(replica.config.sessions_max if obstacle == "evicted" else 1):
        lookahead.add(Entry(1, COMMAND, 0, REGISTER_SESSION))
    commands = [(9 if obstacle == "overtaken" else 7, LONG), (8, INCREMENT)]
    stamp = 2 * replica.config.session_idle_ns if obstacle == "expired" else replica.cluster_time

    lookahead.add(Entry(1, COMMAND, stamp, encode_batch([(session, 0, commands)])))

    assert ((session, 8) in lookahead.results) == (obstacle is None)
