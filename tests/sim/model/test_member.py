"""A simulated member under crashes, pauses and failed syncs."""

from __future__ import annotations

from collections.abc import Callable

import attrs
import pytest

from huton.core.kv.commands import Set, encode_command
from huton.core.raft.effects import Persist
from huton.core.raft.events import PersistFailed, Timeout
from huton.core.raft.messages import AppendEntries
from huton.core.raft.state import RaftState
from huton.core.raft.types import HardState, Index, Role, Term
from huton.core.replica import Answer, Event, LocalReadReady, Receive
from huton.sim.model.member import SimMember
from huton.sim.options import SECOND, ClockOptions, DiskOptions, WorkloadOptions
from huton.sim.schedule import Schedule
from huton.sim.trace import Trace
from huton.sim.world import World
from tests.core.storage.harness import snapshot_at
from tests.sim.worlds import calm_schedule, with_faults

MS = 1_000_000

FAULT_AT_NS = 2 * SECOND
"""A time well after the first election and well before the faults end."""


SPARSE = WorkloadOptions(clients=2, keys=3, think_ns=50 * MS)
BUSY = WorkloadOptions(clients=4, keys=3, think_ns=20 * MS)


class Halt(Exception):
    """Stops the run at the point where the test takes over."""


class RecordingTrace(Trace):
    """Records every step as (time, member, event), and every named event."""

    def __init__(self) -> None:
        super().__init__(None)
        self.steps: list[tuple[int, str, Event]] = []
        self.events: list[tuple[int, str, str]] = []

    def on_step(self, now: int, name: str, event: Event, effects: object, state: object) -> None:
        self.steps.append((now, name, event))

    def on_event(self, now: int, event: str, name: str) -> None:
        self.events.append((now, event, name))

    def of(self, name: str, since: int, until: int) -> list[Event]:
        """Return the events that member *name* handled in the interval [*since*, *until*)."""
        return [event for now, member, event in self.steps if member == name and since <= now < until]


def small_schedule(*faults: str, workload: WorkloadOptions = SPARSE) -> Schedule:
    """Return a 6 s run with two clients, in which *faults* end at 3 s."""
    return with_faults(calm_schedule(duration_ns=6 * SECOND, workload=workload), *faults)


def world_at(time: int, plan: Schedule | None = None) -> World:
    """Return a world that has run up to *time*, so that a test can inspect it and inject faults."""
    world = World(plan or small_schedule(), Trace(None))

    def halt() -> None:
        raise Halt

    world.call_later(time, halt)
    with pytest.raises(Halt):
        world.run()
    return world


def follower_of(world: World) -> SimMember:
    return next(member for member in world.members.values() if member is not world.leader())


def leader_of(world: World) -> SimMember:
    leader = world.leader()
    assert leader is not None
    return leader


def raft_state(member: SimMember) -> RaftState:
    assert member.replica is not None
    return member.replica.raft.state


def write_unsynced(member: SimMember, count: int) -> HardState:
    """Make *count* unsynced writes with increasing terms, and return the durable hard state."""
    storage = member.storage
    storage.sync()
    before = storage.durable_hard_state
    for number in range(1, count + 1):
        hard_state = HardState(Term(before.term + number), None)
        storage.write(
            [Persist(seq=number, hard_state=hard_state, truncate_from=None, first_index=Index(0), entries=())]
        )
    return before


# ------------------------------------------------------------------ crashes


@pytest.mark.parametrize(("survive", "kept"), [(0.0, 0), (0.5, 2), (0.75, 3), (1.0, 4)])
def test_crash_keeps_the_oldest_unsynced_writes(survive: float, kept: int) -> None:
    """Each write is a transaction on top of the previous one, so only a prefix of the four can survive."""
    world = world_at(FAULT_AT_NS)
    member = follower_of(world)
    before = write_unsynced(member, 4)

    member.crash(surviving_fraction=survive)

    assert member.storage.unsynced == 0
    assert member.storage.durable_hard_state.term == before.term + kept
    assert world.event_counts["lost_unsynced"] == (kept < 4)
    assert world.event_counts["crashed"] == 1


@pytest.mark.parametrize(("survive", "kept"), [(0.0, False), (0.5, True), (1.0, True)])
def test_crash_may_lose_an_unsynced_checkpoint(survive: float, kept: bool) -> None:
    """A checkpoint is one transaction, so it survives completely or not at all."""
    world = world_at(FAULT_AT_NS)
    member = follower_of(world)
    member.storage.write_checkpoint([(b"key", b"value")], snapshot_at(1))

    member.crash(surviving_fraction=survive)

    boot = member.storage.recover()
    assert boot.applied == (1 if kept else 0)
    assert member.storage.state().get(b"key") == (b"value" if kept else None)


def test_crash_keeps_all_synced_writes() -> None:
    """The next process has the previous log and vote, and applies the log from the start."""
    world = world_at(FAULT_AT_NS)
    member = follower_of(world)
    write_unsynced(member, 0)
    log, hard_state = member.storage.entries, member.storage.durable_hard_state
    assert len(log) > 10

    member.crash()
    world.restart(member)

    assert member.replica is not None
    state = member.replica.raft.state
    assert member.storage.entries == log
    assert (state.log.last_index, state.current_term, state.voted_for) == (
        len(log),
        hard_state.term,
        hard_state.voted_for,
    )
    assert (member.incarnation, state.applied, state.role) == (2, 0, Role.FOLLOWER)
    assert world.event_counts["restarted"] == 1


def test_crash_and_restart_are_idempotent() -> None:
    """Crashing a crashed member, or restarting a running one, does nothing."""
    world = world_at(FAULT_AT_NS)
    member = follower_of(world)
    world.restart(member)
    assert (member.incarnation, world.event_counts["restarted"]) == (1, 0)

    member.crash()
    member.crash()

    assert world.event_counts["crashed"] == 1


# ------------------------------------------------------------------ clients


@pytest.mark.slow
def test_crash_fails_each_pending_request_once() -> None:
    """Each pending request gets None exactly once, and later processes do not answer it."""
    world = world_at(FAULT_AT_NS)
    member = leader_of(world)
    outcomes: list[tuple[str, Answer | LocalReadReady | None]] = []

    def ended(name: str) -> Callable[[Answer | LocalReadReady | None], None]:
        return lambda end: outcomes.append((name, end))

    member.submit(encode_command(Set(b"sim", b"own", b"1")), ended("write"))
    member.read(ended("read"))
    assert outcomes == []

    member.crash()
    assert outcomes == [("write", None), ("read", None)]
    world.restart(member)
    member.crash()
    world.restart(member)
    world.run()

    assert outcomes == [("write", None), ("read", None)]


@pytest.mark.slow
def test_running_member_answers_each_request_once() -> None:
    """Without a crash, a write gets its result and a read gets ``LocalReadReady``."""
    world = world_at(FAULT_AT_NS)
    outcomes: list[Answer | LocalReadReady | None] = []
    for member in world.members.values():
        member.submit(encode_command(Set(b"sim", b"own", member.name.encode())), outcomes.append)
        member.read(outcomes.append)

    world.run()

    assert sorted(type(end).__name__ for end in outcomes) == ["Answer"] * 3 + ["LocalReadReady"] * 3
    assert all(isinstance(end.result, bytes) for end in outcomes if isinstance(end, Answer))


# ------------------------------------------------------------------ pauses


PAUSE = '{"id": "p", "do": "pause", "at": "2s", "node": "%s", "for": "200ms"}'


def run_recorded(plan: Schedule) -> tuple[World, RecordingTrace]:
    recorder = RecordingTrace()
    world = World(plan, recorder)
    world.run()
    return world, recorder


@pytest.mark.slow
@pytest.mark.parametrize("who", ["follower", "leader"])
def test_a_paused_member_does_nothing_and_catches_up(who: str) -> None:
    """A paused member takes no steps and starts no writes. Afterwards it handles its queued input."""
    calm = world_at(FAULT_AT_NS)
    name = (follower_of(calm) if who == "follower" else leader_of(calm)).name
    world = World(small_schedule(PAUSE % name), recorder := RecordingTrace())
    member = world.members[name]
    seen: list[tuple[int, int]] = []

    def look() -> None:
        seen.append((raft_state(member).applied, max(raft_state(other).applied for other in world.members.values())))

    for ms in (1990, 2001, 2100, 2199, 2500):
        world.call_later(ms * MS, look)
    world.run()

    assert recorder.of(name, 2 * SECOND, 2200 * MS) == []
    started = [event for at, event, where in recorder.events if where == name and 2 * SECOND < at < 2200 * MS]
    assert [event for event in started if event != "after_sync"] == []
    assert len(recorder.of(name, 2200 * MS, 2200 * MS + 1)) > 2
    assert seen[1][0] == seen[2][0] == seen[3][0] < seen[4][0]
    assert seen[4][1] - seen[4][0] <= 2
    assert world.event_counts["crashed"] == 0


@pytest.mark.slow
def test_a_paused_member_begins_no_write() -> None:
    """The disk finishes the write in progress, but queued writes wait until the process resumes."""
    world = world_at(FAULT_AT_NS)
    member = leader_of(world)
    member.storage.sync()
    before = len(member.storage.entries)
    for number in range(2):
        member.submit(encode_command(Set(b"sim", b"own", b"%d" % number)), lambda end: None)
    seen: list[tuple[int, int]] = []
    member.paused_until = world.now + 100 * MS
    for ms in (99, 200):
        world.call_later(ms * MS, lambda: seen.append((len(member.storage.entries) - before, member.storage.unsynced)))
    assert (len(member.storage.entries) - before, member.storage.unsynced) == (1, 1)

    world.run()

    assert seen[0] == (1, 0)
    assert seen[1][0] >= 2


@pytest.mark.slow
def test_paused_member_handles_queued_messages_in_order() -> None:
    """This run's network is ordered, and the inbox preserves that order like a socket buffer."""
    calm = world_at(FAULT_AT_NS)
    leader = leader_of(calm)
    _, recorder = run_recorded(small_schedule(PAUSE % follower_of(calm).name, workload=BUSY))
    taken = recorder.of(follower_of(calm).name, 2200 * MS, 2200 * MS + 1)
    rounds = [
        (event.message.term, event.message.round, event.message.prev_log_index)
        for event in taken
        if isinstance(event, Receive) and isinstance(event.message, AppendEntries)
    ]

    assert leader.storage.identity.node_id in {event.sender for event in taken if isinstance(event, Receive)}
    assert len(rounds) > 10
    assert rounds == sorted(rounds)


@pytest.mark.slow
def test_two_pauses_end_with_the_later_one() -> None:
    """A short pause within a long one does not shorten the long one."""
    name = follower_of(world_at(FAULT_AT_NS)).name
    short = '{"id": "q", "do": "pause", "at": "2050ms", "node": "%s", "for": "10ms"}'
    _, recorder = run_recorded(small_schedule(PAUSE % name, short % name))

    assert recorder.of(name, 2 * SECOND, 2200 * MS) == []
    assert recorder.of(name, 2200 * MS, 2200 * MS + 1) != []


@pytest.mark.slow
def test_a_pause_ends_with_its_process() -> None:
    """A crash ends the pause and discards the queued input. The next process is not paused."""
    name = follower_of(world_at(FAULT_AT_NS)).name
    crash = '{"id": "c", "do": "crash", "at": "2100ms", "node": "%s", "for": "10ms"}'
    down = '{"id": "d", "do": "pause", "at": "2105ms", "node": "%s", "for": "200ms"}'
    world, recorder = run_recorded(small_schedule(PAUSE % name, crash % name, down % name))

    assert recorder.of(name, 2 * SECOND, 2110 * MS) == []
    assert len(recorder.of(name, 2110 * MS, 2200 * MS)) > 5
    assert world.members[name].incarnation == 2


# ------------------------------------------------------------------ disk failures


@pytest.mark.slow
def test_failed_sync_ends_the_process_until_restart() -> None:
    """The replica gets ``PersistFailed``, stops, loses its unsynced writes, and restarts after ``for``."""
    name = follower_of(world_at(FAULT_AT_NS)).name
    fault = '{"id": "s", "do": "sync_error", "at": "2s", "node": "%s", "for": "300ms"}'
    world, recorder = run_recorded(small_schedule(fault % name))
    died, back = (next(at for at, event, who in recorder.events if event == what) for what in ("crashed", "restarted"))

    assert [type(event) for event in recorder.of(name, died, died + 1)][-1:] == [PersistFailed]
    assert recorder.of(name, died + 1, back) == []
    assert 2 * SECOND < died < 2200 * MS
    assert back == died + 300 * MS
    assert world.event_counts["lost_unsynced"] == world.event_counts["crashed"] == world.event_counts["restarted"] == 1
    assert raft_state(world.members[name]).applied == raft_state(leader_of(world)).applied


# ------------------------------------------------------------------ successive processes


@pytest.mark.slow
def test_crash_cancels_the_sync_in_progress() -> None:
    """Each sync takes 2 s here. The old process's sync must not make the new process's write count as durable."""
    name = follower_of(world_at(FAULT_AT_NS)).name
    slow = '{"id": "s", "do": "slow_disk", "at": "2s", "node": "%s", "amount": 1000000, "for": "4s"}'
    crash = '{"id": "c", "do": "crash", "at": "2500ms", "node": "%s", "for": "1ms"}'
    plan = calm_schedule(duration_ns=8 * SECOND, heal_at_ns=6 * SECOND, grace_ns=SECOND, workload=SPARSE)
    world, recorder = run_recorded(with_faults(plan, slow % name, crash % name))
    begun, done = ([at for at, what, who in recorder.events if (what, who) == (event, name)] for event in SYNC)

    assert any(2 * SECOND < at < 2500 * MS for at in begun)
    assert [at for at in done if 2500 * MS < at < 6 * SECOND][:1] > [4500 * MS]
    assert all(at - 2 * SECOND in begun for at in done if 2500 * MS < at < 6 * SECOND)
    assert world.members[name].incarnation == 2


SYNC = ("before_sync", "after_sync")


@pytest.mark.slow
def test_crash_cancels_the_checkpoint_in_progress() -> None:
    """The five checkpoints that are interrupted by a crash never finish, and all others do."""
    name = follower_of(world_at(FAULT_AT_NS)).name
    crash = '{"id": "c%d", "do": "crash", "when": {"event": "checkpoint_begun", "node": "%s", "nth": %d}, "node": "%s"}'
    plan = calm_schedule(duration_ns=6 * SECOND, workload=SPARSE, disk=DiskOptions(overlay_bytes_max=500))
    world, recorder = run_recorded(with_faults(plan, *(crash % (nth, name, nth, name) for nth in range(3, 8))))
    begun, done = (
        sum((event, who) == (what, name) for _, what, who in recorder.events)
        for event in ("checkpoint_begun", "checkpoint_done")
    )

    assert begun > 10
    assert done == begun - 5
    assert world.members[name].incarnation == 6


@pytest.mark.slow
def test_crash_cancels_timers() -> None:
    """A process that restarts immediately wakes at its own deadline, not at that of the previous process."""
    name = leader_of(world_at(FAULT_AT_NS)).name
    crash = '{"id": "c", "do": "crash", "at": "2s", "node": "%s"}'
    cut = '{"id": "i", "do": "isolate", "at": "2s", "node": "%s", "for": "900ms"}'
    plan = small_schedule(crash % name, cut % name, workload=WorkloadOptions(clients=1, keys=1, think_ns=4 * SECOND))
    _, recorder = run_recorded(plan)
    # A leader's next heartbeat is due within 30 ms. A follower waits at least 300 ms.
    woken = [event for event in recorder.of(name, 2 * SECOND + 1, 2300 * MS) if isinstance(event, Timeout)]

    assert woken == []
    assert recorder.of(name, 2300 * MS, 2900 * MS) != []


def test_watchers_lose_contact_on_the_clock_of_their_member() -> None:
    plan = calm_schedule(duration_ns=14 * SECOND, workload=SPARSE, clocks=ClockOptions(skew_ns=3600 * SECOND))
    cut = '{"id": "i", "do": "isolate", "at": "2s", "node": "n1", "for": "5s"}'
    world = world_at(6500 * MS, with_faults(plan, cut))

    in_contact = [member.replica.watchers.in_contact for member in world.members.values()]

    assert in_contact == [False, True, True]


@pytest.mark.slow
def test_candidate_elected_late_after_a_pause_is_not_a_violation() -> None:
    """The candidate counts its votes only after the leader of a later term has committed entries.

    A committed entry is present in the logs of the leaders of all *higher* terms. (Figure 3)
    """
    pause = '{"id": "p", "do": "pause", "when": {"event": "campaigned", "nth": 1}, "node": "$node", "for": "1200ms"}'
    world, recorder = run_recorded(attrs.evolve(small_schedule(pause), seed=4))
    (first, leader), (late, candidate), *_ = [
        (at, who) for at, event, who in recorder.events if event == "became_leader"
    ]

    assert leader != candidate == next(who for _, event, who in recorder.events if event == "campaigned")
    assert any(first < at < late for at, event, _ in recorder.events if event == "committed")
    assert raft_state(world.members[candidate]).leader == world.members[leader].storage.identity.node_id
