"""The replica driver's timers, and its handling of process stalls."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from huton._runtime.node.disk import DiskDriver
from huton._runtime.node.system import system_clock
from huton._runtime.node.timers import COALESCE_NS, STALL_GRACE_NS, STALL_THRESHOLD_NS, ReplicaTimers
from huton.core.raft.types import Role
from huton.core.storage.interface import FreeSpace
from tests.core.storage.harness import entry, persist

NOTHING = SimpleNamespace(deadline=lambda: None)


def make_timers(reactor, action, *, heartbeat: int = 0, quorum: int = 0) -> ReplicaTimers:
    raft = SimpleNamespace(heartbeat_deadline=heartbeat, quorum_deadline=quorum)
    replica = SimpleNamespace(deadline=lambda: 1 << 61, raft=raft, watchers=NOTHING)
    env = SimpleNamespace(clock=system_clock())
    return ReplicaTimers(env, reactor, replica, NOTHING, NOTHING, on_deadline=action, on_missed=print)


@pytest.mark.parametrize(("heartbeat", "woken"), [(COALESCE_NS // 2, COALESCE_NS // 2), (2 * COALESCE_NS, 0)])
def test_quorum_check_is_coalesced_with_a_nearby_heartbeat(heartbeat: int, woken: int) -> None:
    assert make_timers(None, print, heartbeat=100 + heartbeat, quorum=100)._earliest_deadline(100) == 100 + woken


@pytest.mark.parametrize(("role", "waits"), [(Role.FOLLOWER, True), (Role.LEADER, False)])
def test_stalled_follower_gets_one_grace_period(role: Role, waits: bool) -> None:
    clock = SimpleNamespace(at=1_000, now=lambda: clock.at)
    replica = SimpleNamespace(deadline=lambda: 100, raft=SimpleNamespace(role=role), watchers=NOTHING)
    timers = ReplicaTimers(
        SimpleNamespace(clock=clock), None, replica, NOTHING, NOTHING, on_deadline=print, on_missed=print
    )
    assert timers.replica_deadline() == 100

    for _ in range(2):
        timers.on_stall()
        assert timers.replica_deadline() == (1_000 + STALL_GRACE_NS if waits else 100)
        clock.at += 10 * STALL_GRACE_NS


@pytest.mark.parametrize(("sync_ns", "stall_count"), [(STALL_THRESHOLD_NS, 0), (STALL_THRESHOLD_NS + 1, 1)])
def test_slow_inline_sync_counts_as_a_stall(sync_ns: int, stall_count: int) -> None:
    clock, events, stalls = SimpleNamespace(at=1_000, now=lambda: clock.at), [], []
    free_space = FreeSpace(*[1 << 30] * 4, reserve=1 << 20, page=4096)
    disk = DiskDriver(
        SimpleNamespace(clock=clock, offload=SimpleNamespace(may_run_inline=True, run_timed=lambda write: write())),
        SimpleNamespace(call_before_end=lambda action: action()),
        SimpleNamespace(free_space=lambda: free_space, persist=lambda _: setattr(clock, "at", clock.at + sync_ns)),
        post_event=events.append,
        process_events=print,
        on_failure=print,
        on_stall=lambda: stalls.append(None),
    )

    disk.persist(persist(entry(1), first=1))

    assert (len(events), len(stalls)) == (1, stall_count)


@pytest.mark.real_time
@pytest.mark.anyio
@pytest.mark.parametrize(
    ("late_ns", "expected"), [(STALL_THRESHOLD_NS, ["deadline"]), (STALL_THRESHOLD_NS + 1, ["task", "deadline"])]
)
async def test_tasks_run_before_timeouts_after_a_stall(late_ns: int, expected: list[str], monkeypatch) -> None:
    """The leader's messages may be waiting in a task, for example with TLS."""
    order = []
    wakeups = [late_ns]

    async def wait(latest: int, deadline: int) -> int:
        return wakeups.pop() if wakeups else await trio.sleep_forever()

    async def checkpoint() -> None:
        order.append("task")

    monkeypatch.setattr(
        "huton._runtime.node.timers.trio", SimpleNamespace(lowlevel=SimpleNamespace(checkpoint=checkpoint))
    )
    reactor = SimpleNamespace(run_iteration=lambda action: action())
    timers = make_timers(reactor, lambda: order.append("deadline"))
    timers._timer = SimpleNamespace(wait=wait)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(timers.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert order == expected
