"""Tests for the "wire" tier, which runs the same clusters and checks over the production peer layer."""

from __future__ import annotations

from typing import cast

import pytest

from huton._server.redis.session import RedisSession
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import MS, SECOND, WorkloadOptions
from huton.sim.runner import RunReport, simulate
from huton.sim.tcp import redis_server
from huton.sim.tcp.addresses import redis_address
from huton.sim.tcp.member import TcpNetwork
from huton.sim.tcp.streams import SimSocket
from huton.sim.workloads.kv import KeyValueClient
from huton.sim.workloads.remote import redis_client
from huton.sim.world import World
from tests.sim.worlds import calm_schedule, with_faults

MOVE = '{{"id": "m{number}", "do": "move", "at": "{at}s", "node": "n{number}", "for": "500ms"}}'
COPY = '{"id": "c", "do": "copy", "at": "2s", "node": "n2", "for": "1s"}'


def run(*faults: str, **overrides: object) -> RunReport:
    return simulate(with_faults(calm_schedule(tier="wire", **overrides), *faults))


@pytest.mark.slow
def test_fault_free_cluster_serves_clients() -> None:
    """Without faults, connections and handshakes only add latency: there is one election and no unknown outcome."""
    report = run()

    assert report.failure is None, report.evidence
    assert report.happened["became_leader"] == 1
    assert report.operations > 500
    assert report.unknown == 0


@pytest.mark.slow
@pytest.mark.parametrize("at", [(1, 2, 3), (1, 1, 1)])
def test_members_that_moved_find_each_other(at: tuple[int, ...]) -> None:
    """Members change address one by one or all at once, and each is given the address of only one healthy peer."""
    moves = (MOVE.format(number=number, at=second) for number, second in enumerate(at, start=1))
    report = run(*moves)

    assert report.failure is None, report.evidence
    assert report.happened["move"] == 3


@pytest.mark.slow
def test_clone_of_a_running_member_is_rejected() -> None:
    """Neither the clone nor the original corrupts the log. One of them stops, and the member serves again."""
    report = run(COPY)

    assert report.failure is None, report.evidence
    assert report.happened["copy"] == 1


@pytest.mark.slow
def test_operator_can_readmit_a_member_with_an_old_disk() -> None:
    """The old disk lacks entries that the member acknowledged, and the member fetches them from its peers."""
    report = run('{"id": "r", "do": "revert", "at": "1s", "node": "n2", "for": "2s"}')

    assert report.failure is None, report.evidence
    assert report.happened["revert"] == 1


@pytest.mark.slow
def test_same_seed_gives_the_same_run() -> None:
    """The seed also determines the arrival time of every byte."""
    schedule = draw_schedule(3, profile="everything", tier="wire", duration_ns=5 * SECOND)

    assert simulate(schedule) == simulate(schedule)


@pytest.mark.slow
def test_separated_members_communicate_through_a_third() -> None:
    """One of the separated members is the leader, and clients also send requests to the other one."""
    report = run(apart=("n1", "n2"))

    assert report.failure is None, report.evidence
    assert report.unknown == 0


@pytest.mark.slow
def test_redis_clients_are_served() -> None:
    """Redis clients send pipelines and lose connections in a crash, and their shared keys stay linearizable."""
    crash = '{"id": "c", "do": "crash", "at": "2s", "node": "$leader", "for": "500ms"}'
    alone, beside = (run(crash, duration_ns=5 * SECOND, redis=clients) for clients in (0, 2))

    assert beside.failure is None, beside.evidence
    assert beside.operations > alone.operations + 50


@pytest.mark.slow
def test_client_that_stops_reading_does_not_delay_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Redis clients stop reading but keep sending until the node disconnects them. Other clients stay fast."""
    monkeypatch.setattr(redis_client, "STALL_ONE_IN", 1)
    monkeypatch.setattr(redis_client, "STALL_DURATIONS_NS", (8 * SECOND,))
    workload = WorkloadOptions(clients=2, think_ns=100 * MS)
    world = World(calm_schedule(tier="wire", duration_ns=9 * SECOND, redis=2, workload=workload))
    world.run()

    operations = [
        entry.operation for client in world.clients if isinstance(client, KeyValueClient) for entry in client.history
    ]
    took = [operation.returned - operation.call for operation in operations if operation.call > 2 * SECOND]
    assert len(took) > 200
    assert max(took) < 100 * MS


@pytest.mark.slow
def test_idle_redis_client_receives_a_pushed_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """A simulated connection handler wakes up for pushed messages as well as for incoming data."""
    sessions: list[RedisSession] = []
    received: list[bytes] = []
    monkeypatch.setattr(
        redis_server,
        "RedisSession",
        lambda server, number: sessions.append(RedisSession(server, number)) or sessions[-1],
    )
    world = World(calm_schedule(tier="wire", duration_ns=3 * SECOND, redis=1))
    streams = cast("TcpNetwork", world.network).streams

    def made(end: SimSocket) -> None:
        end.on_data = received.append
        streams.write(end, b"CLIENT SETNAME me\r\n")

    def tell() -> None:
        (session,) = (session for session in sessions if session.name == b"me")
        session.push_message(b"news")

    world.call_later(SECOND, lambda: streams.connect("me", redis_address("n1"), made, pytest.fail))
    world.call_later(2 * SECOND, tell)
    world.run()

    assert b"".join(received) == b"+OK\r\n$4\r\nnews\r\n"
