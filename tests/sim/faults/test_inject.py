"""Fault injection: each kind of fault has its documented effect, targets, start and end."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import attrs
import pytest

from huton.core.raft.effects import ReadLog
from huton.core.raft.events import DiskSpaceChanged, Timeout
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index
from huton.core.replica import Effect, Event, Receive
from huton.core.storage.layout import checksum_salt, encode_entry, entry_key
from huton.sim.checks import Violation
from huton.sim.fault_kinds import FAULTS
from huton.sim.faults.inject import CLUSTER_FAULT_HANDLERS, NODE_FAULT_HANDLERS, resolve_targets
from huton.sim.model import disk
from huton.sim.model.network import SimNetwork
from huton.sim.options import SECOND, DiskOptions, WorkloadOptions
from huton.sim.runner import simulate
from huton.sim.schedule import Fault, Schedule, read_schedule
from huton.sim.trace import Trace
from huton.sim.world import World, collect_history
from tests.sim.worlds import calm_schedule, with_faults

MS = 1_000_000

SCHEDULES = Path(__file__).parents[3] / "sim" / "schedules"

FAULT_AT_NS = 1500 * MS
"""The default start time of a fault, well after the first election."""

HEAL = 3 * SECOND
END = 4 * SECOND


class RecordingTrace(Trace):
    """Records events, steps, faults and log lines in lists."""

    def __init__(self) -> None:
        super().__init__(None)
        self.events: list[tuple[int, str, str]] = []
        self.steps: list[tuple[int, str, Event]] = []
        self.faults: list[tuple[int, Fault]] = []
        self.texts: list[str] = []

    def on_event(self, now: int, event: str, name: str) -> None:
        self.events.append((now, event, name))

    def on_fault(self, now: int, fault: Fault) -> None:
        self.faults.append((now, fault))

    def write_line(self, now: int, text: str) -> None:
        self.texts.append(text)

    def on_step(self, now: int, name: str, event: Event, effects: Sequence[Effect], state: RaftState) -> None:
        self.steps.append((now, name, event))


class FaultRun:
    """A completed run with the given faults.

    Attributes:
        lost: the number of lost messages at each time in *sample_at*.
    """

    def __init__(self, *faults: str, duration_ns: int = END, sample_at: Sequence[int] = ()) -> None:
        self.trace = RecordingTrace()
        self.world = World(with_faults(few_operations(duration_ns), *faults), self.trace)
        self.lost: list[int] = []
        for time in sample_at:
            self.world.call_later(time, lambda: self.lost.append(self.world.network.lost))
        self.world.run()

    def links(self, since: int, until: int) -> set[tuple[str, str]]:
        """Return the links that delivered a message in the interval [*since*, *until*)."""
        return {
            (self.world.names[event.sender], name)
            for at, name, event in self.trace.steps
            if since <= at < until and isinstance(event, Receive)
        }

    def times(self, event: str, name: str | None = None) -> list[int]:
        """Return the times at which *event* occurred on member *name*, or on any member."""
        return [at for at, what, member_name in self.trace.events if what == event and name in (None, member_name)]

    def sync_times(self, name: str, since: int, until: int) -> list[int]:
        """Return the latencies of the completed writes that *name* started in the interval [*since*, *until*)."""
        under_way: deque[int] = deque()  # A write may start just before the previous one is reported done.
        taken: list[int] = []
        for at, event, member_name in self.trace.events:
            if member_name != name:
                continue
            if event == "crashed":
                under_way.clear()
            elif event == "before_sync":
                under_way.append(at)
            elif event == "after_sync":
                started = under_way.popleft()
                if since <= started < until:
                    taken.append(at - started)
        return taken

    def awake(self, since: int, until: int) -> set[str]:
        """Return the members that took a step in the interval [*since*, *until*)."""
        return {name for at, name, _ in self.trace.steps if since <= at < until}


def few_operations(duration_ns: int = END) -> Schedule:
    """Return a lightly loaded run that heals after 3 s."""
    workload = WorkloadOptions(clients=2, keys=3, think_ns=60 * MS)
    return calm_schedule(duration_ns=duration_ns, heal_at_ns=HEAL, grace_ns=SECOND, workload=workload)


@cache
def members() -> tuple[str, str, str]:
    """Return the leader and the two followers of the fault-free run."""
    world = world_with_a_leader()
    leader = world.leader()
    assert leader is not None
    first, second = (name for name in world.members if name != leader.name)
    return leader.name, first, second


class Halt(Exception):
    """Stops the run at the point where the test takes over."""


def world_with_a_leader() -> World:
    world = World(few_operations(), Trace(None))

    def halt() -> None:
        raise Halt

    world.call_later(FAULT_AT_NS, halt)
    with pytest.raises(Halt):
        world.run()
    return world


def links_both_ways(*names: str) -> set[tuple[str, str]]:
    """Return all links among *names*."""
    return {(source, target) for source in names for target in names if source != target}


def fault(do: str, rest: str, *, id: str = "f1", at: str = "1500ms") -> str:
    return f'{{"id": "{id}", "do": "{do}", "at": "{at}", {rest}}}'


def when(event: str, nth: int, do: str, rest: str, *, id: str = "f1", node: str = "*") -> str:
    trigger = f'{{"event": "{event}", "nth": {nth}, "node": "{node}"}}'
    return f'{{"id": "{id}", "do": "{do}", "when": {trigger}, {rest}}}'


# ------------------------------------------------------------------ each kind


def test_every_kind_of_fault_has_a_handler() -> None:
    """Every fault that a schedule accepts can be injected."""
    assert sorted(FAULTS) == sorted((*NODE_FAULT_HANDLERS, *CLUSTER_FAULT_HANDLERS))


@pytest.mark.slow
def test_without_faults_nothing_goes_wrong() -> None:
    """This baseline shows that the effects in the other tests come from their faults."""
    leader, one, two = members()
    run = FaultRun(sample_at=[END - 1])

    assert run.trace.faults == []
    assert [run.times(event) for event in ("crashed", "restarted", "stepped_down", "outcome_unknown")] == [[]] * 4
    assert len(run.times("became_leader")) == 1
    assert run.links(FAULT_AT_NS, HEAL) == links_both_ways(leader, one) | links_both_ways(leader, two)
    assert max(run.sync_times(one, FAULT_AT_NS, HEAL)) <= 1_050_000
    assert run.lost == [0]


@pytest.mark.slow
def test_crash() -> None:
    """The process crashes immediately, takes no steps while it is down, and restarts after ``for``."""
    leader, one, two = members()
    run = FaultRun(fault("crash", f'"node": "{leader}", "for": "700ms"'))

    assert (run.times("crashed"), run.times("crashed", leader)) == ([FAULT_AT_NS], [FAULT_AT_NS])
    assert run.times("restarted", leader) == [FAULT_AT_NS + 700 * MS]
    assert run.awake(FAULT_AT_NS, FAULT_AT_NS + 700 * MS) == {one, two}
    assert leader in run.awake(FAULT_AT_NS + 700 * MS, HEAL)
    assert len(run.times("became_leader")) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("amount", "lost"), [(0, 1), (1, 0)])
def test_crash_amount_sets_the_surviving_fraction(amount: int, lost: int) -> None:
    """The crash comes right after a write starts, so there is an unsynced write to lose."""
    run = FaultRun(when("before_sync", 100, "crash", f'"node": "$node", "for": "10ms", "amount": {amount}'))

    assert len(run.times("crashed")) == 1
    assert len(run.times("lost_unsynced")) == lost


@pytest.mark.slow
def test_crash_of_all_nodes() -> None:
    """All members crash at the same moment, and all restart."""
    run = FaultRun(fault("crash", '"node": "*", "for": "50ms"'))

    assert run.times("crashed") == [FAULT_AT_NS] * 3
    assert run.times("restarted") == [FAULT_AT_NS + 50 * MS] * 3
    assert run.awake(FAULT_AT_NS, FAULT_AT_NS + 50 * MS) == set()


def test_crashed_member_ignores_further_faults() -> None:
    """A second crash does not restart the member early, and a sync error has no effect."""
    _, one, _ = members()
    run = FaultRun(
        fault("crash", f'"node": "{one}", "for": "900ms"'),
        fault("crash", f'"node": "{one}", "for": "10ms"', id="f2", at="1600ms"),
        fault("sync_error", f'"node": "{one}", "for": "10ms"', id="f3", at="1700ms"),
    )

    assert run.times("crashed") == [FAULT_AT_NS]
    assert run.times("restarted") == [FAULT_AT_NS + 900 * MS]
    assert (run.world.event_counts["crash"], run.world.event_counts["sync_error"]) == (1, 0)


@pytest.mark.slow
def test_partition() -> None:
    """No message passes between the groups during the fault, and the majority elects its own leader."""
    leader, one, two = members()
    run = FaultRun(fault("partition", f'"groups": [["{leader}"], ["{one}", "{two}"]], "for": "900ms"'))

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == links_both_ways(one, two)
    assert leader in {name for link in run.links(FAULT_AT_NS + 900 * MS, HEAL) for name in link}
    assert [name for _, event, name in run.trace.events if event == "became_leader"][1] in (one, two)


def test_partition_does_not_affect_unlisted_nodes() -> None:
    """A node that is in no group stays connected to all nodes."""
    leader, one, two = members()
    run = FaultRun(fault("partition", f'"groups": [["{leader}"], ["{one}"]], "for": "900ms"'))

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == links_both_ways(leader, two) | links_both_ways(one, two)


def test_partition_into_three() -> None:
    """A partition blocks messages between every pair of groups."""
    run = FaultRun(fault("partition", '"groups": [["n1"], ["n2"], ["n3"]], "for": "900ms"'))

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == set()
    assert run.links(FAULT_AT_NS + 900 * MS, HEAL) != set()


@pytest.mark.slow
def test_one_way() -> None:
    """Messages from the first group to the second are dropped. The reverse direction still works."""
    leader, one, two = members()
    run = FaultRun(fault("one_way", f'"groups": [["{leader}"], ["{one}"]], "for": "900ms"'))
    links = run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS)

    assert (leader, one) not in links
    assert links >= {(one, leader), (one, two)} | links_both_ways(leader, two)
    assert (leader, one) in run.links(FAULT_AT_NS + 900 * MS, HEAL)


@pytest.mark.slow
def test_delay() -> None:
    """Messages on the held link are not lost: they all arrive once the fault ends."""
    leader, one, _ = members()
    run = FaultRun(fault("delay", f'"groups": [["{one}"], ["{leader}"]], "for": "200ms"'))
    late = [at for at, _, event in run.trace.steps if getattr(event, "sender", None) == run.world.ids[one]]

    assert (one, leader) not in run.links(FAULT_AT_NS + 5 * MS, FAULT_AT_NS + 200 * MS)
    assert sum(200 * MS <= at - FAULT_AT_NS < 205 * MS for at in late) > 5


@pytest.mark.slow
def test_hand_over() -> None:
    """The target becomes leader without an election timeout."""
    schedule = calm_schedule(duration_ns=END, data_version=3, build_version=3)
    trace = RecordingTrace()
    World(with_faults(schedule, fault("hand_over", '"node": "$follower"')), trace).run()

    ((_, injected),) = trace.faults
    at, _, leader = [event for event in trace.events if event[1] == "became_leader"][-1]
    assert leader == injected.node
    assert FAULT_AT_NS < at < FAULT_AT_NS + 50 * MS


@pytest.mark.slow
def test_follower_placeholder_is_drawn_for_each_repetition() -> None:
    """It resolves to each follower in turn, but never to the leader."""
    run = FaultRun(fault("clock_jump", '"node": "$follower", "for": "1ms", "every": "100ms"'))

    assert {injected.node for _, injected in run.trace.faults} == set(members()[1:])


@pytest.mark.slow
@pytest.mark.parametrize(("amount", "deferred"), [(0, False), (1, True)])
def test_writes_are_deferred_if_the_reserve_is_full_too(amount: int, deferred: bool) -> None:
    """With a free reserve, a member learns that its disk is full before a write fails."""
    run = FaultRun(fault("fill_disk", f'"node": "{members()[1]}", "for": "500ms", "amount": {amount}'))

    assert bool(run.times("write_deferred")) == deferred


@pytest.mark.slow
def test_isolate() -> None:
    """No message passes to or from the node, but the node keeps running."""
    leader, one, two = members()
    run = FaultRun(fault("isolate", f'"node": "{one}", "for": "900ms"'))

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == links_both_ways(leader, two)
    assert run.awake(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == {leader, one, two}
    assert one in {name for link in run.links(FAULT_AT_NS + 900 * MS, HEAL) for name in link}


@pytest.mark.slow
def test_isolate_all_nodes() -> None:
    """Every node is isolated from all others, and all reconnect afterwards."""
    run = FaultRun(fault("isolate", '"node": "*", "for": "500ms"'))

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 500 * MS) == set()
    assert {name for link in run.links(FAULT_AT_NS + 500 * MS, HEAL) for name in link} == {"n1", "n2", "n3"}


def test_overlapping_isolations_end_independently() -> None:
    """The end of a short isolation does not end a longer one."""
    leader, one, two = members()
    run = FaultRun(
        fault("isolate", f'"node": "{one}", "for": "900ms"'),
        fault("isolate", f'"node": "{one}", "for": "100ms"', id="f2", at="1600ms"),
    )

    assert run.links(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == links_both_ways(leader, two)


@pytest.mark.slow
def test_flaky() -> None:
    """Messages are lost during the fault, but not before or after it."""
    run = FaultRun(
        fault("flaky", '"amount": 0.3, "for": "1s"'), sample_at=[FAULT_AT_NS - 1, FAULT_AT_NS + SECOND, HEAL, END - 1]
    )
    calm = FaultRun()
    before, after, *later = run.lost

    assert before == 0
    assert after > 30
    assert later == [after, after]
    assert calm.world.network.lost == 0


@pytest.mark.slow
def test_slow_disk() -> None:
    """The node's writes take ``amount`` times as long. Other nodes are not affected."""
    _, one, two = members()
    calm, slow = FaultRun(), FaultRun(fault("slow_disk", f'"node": "{one}", "amount": 100, "for": "1s"'))

    assert min(slow.sync_times(one, FAULT_AT_NS, FAULT_AT_NS + SECOND)) >= 100 * 50_000
    assert max(slow.sync_times(one, FAULT_AT_NS, FAULT_AT_NS + SECOND)) > 50 * max(
        calm.sync_times(one, FAULT_AT_NS, FAULT_AT_NS + SECOND)
    )
    assert max(slow.sync_times(two, FAULT_AT_NS, FAULT_AT_NS + SECOND)) <= 1_050_000
    assert 0 < max(slow.sync_times(one, FAULT_AT_NS + SECOND, END)) <= 1_050_000


@pytest.mark.slow
def test_sync_error() -> None:
    """The next sync fails, unsynced writes are lost, and the process restarts after ``for``."""
    _, one, _ = members()
    run = FaultRun(fault("sync_error", f'"node": "{one}", "for": "400ms"'))
    (died,) = run.times("crashed")
    begun = [at for at in run.times("before_sync", one) if at <= died]

    assert run.times("crashed", one) == run.times("lost_unsynced", one) == [died]
    assert FAULT_AT_NS <= died <= begun[-1] + 1_050_000
    assert run.times("after_sync", one)[len(begun) - 1] > died
    assert run.times("restarted", one) == [died + 400 * MS]


def test_sync_error_of_a_checkpoint() -> None:
    """A failed checkpoint sync also ends the process, and the checkpoint is lost."""
    disk, workload = DiskOptions(overlay_bytes_max=500), WorkloadOptions(clients=1, think_ns=200 * MS)
    schedule = calm_schedule(duration_ns=END, heal_at_ns=HEAL, grace_ns=SECOND, disk=disk, workload=workload)
    watched = RecordingTrace()
    World(with_faults(schedule, when("checkpoint_begun", 3, "sync_error", '"node": "$node"')), watched).run()
    (died,) = (number for number, (_, event, _) in enumerate(watched.events) if event == "crashed")
    name = watched.events[died][2]
    before = [event for _, event, who in watched.events[:died] if who == name]
    after = [event for _, event, who in watched.events[died:] if who == name]

    last = len(before) - before[::-1].index("checkpoint_begun")
    assert not {"before_sync", "checkpoint_done"} & {*before[last:]}
    assert before.count("checkpoint_begun") == before.count("checkpoint_done") + 1
    assert "restarted" in after and "checkpoint_done" in after


@pytest.mark.slow
def test_sync_error_everywhere() -> None:
    """Each disk fails once."""
    run = FaultRun(fault("sync_error", '"node": "*", "for": "100ms"'))

    assert sorted(name for _, event, name in run.trace.events if event == "crashed") == ["n1", "n2", "n3"]
    assert len(run.times("restarted")) == 3


@pytest.mark.slow
def test_pause() -> None:
    """The process is paused for the duration, and the other members continue without it."""
    leader, one, two = members()
    run = FaultRun(fault("pause", f'"node": "{leader}", "for": "900ms"'))

    assert run.awake(FAULT_AT_NS, FAULT_AT_NS + 900 * MS) == {one, two}
    assert leader in run.awake(FAULT_AT_NS + 900 * MS, FAULT_AT_NS + 900 * MS + 1)
    assert run.times("crashed") == []
    assert run.times("stepped_down", leader) != []


# ------------------------------------------------------------------ healing


@pytest.mark.slow
@pytest.mark.parametrize(
    ("do", "rest"),
    [
        ("crash", '"node": "$leader"'),
        ("partition", '"groups": [["n1"], ["n2"], ["n3"]]'),
        ("one_way", '"groups": [["$leader"], ["$rest"]]'),
        ("isolate", '"node": "*"'),
        ("flaky", '"amount": 0.9'),
        ("slow_disk", '"node": "*", "amount": 10000'),
        ("sync_error", '"node": "*"'),
        ("pause", '"node": "*"'),
    ],
)
def test_every_fault_ends_when_the_cluster_heals(do: str, rest: str) -> None:
    """After healing, all members are running and connected and no message is lost, whatever the fault's duration."""
    run = FaultRun(
        fault(do, f'{rest}, "for": "60s"', at="2500ms"), duration_ns=6 * SECOND, sample_at=[HEAL + 1, 6 * SECOND - 1]
    )
    # A write may have started on a slow disk. It takes at most 2 s.
    late = HEAL + 2 * SECOND

    assert run.lost[0] == run.lost[1]
    assert run.awake(HEAL, late) == {"n1", "n2", "n3"}
    assert {name for link in run.links(late, 6 * SECOND) for name in link} == {"n1", "n2", "n3"}
    assert all(max(run.sync_times(name, late, 6 * SECOND), default=0) <= 1_050_000 for name in run.world.members)
    assert all(at <= HEAL for at in run.times("crashed") + run.times("restarted"))
    assert len(run.times("crashed")) == len(run.times("restarted"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        fault("crash", '"node": "n1"', at="3s"),
        when("committed", 120, "crash", '"node": "$node"'),
    ],
)
def test_no_fault_starts_after_healing(line: str) -> None:
    """This holds for both timed and triggered faults."""
    run = FaultRun(line, duration_ns=6 * SECOND)

    assert run.trace.faults == []
    assert run.times("crashed") == []
    assert len(run.times("committed")) > 120 > len([at for at in run.times("committed") if at < HEAL])


@pytest.mark.slow
def test_heal_fault_ends_all_faults_early() -> None:
    """A triggered ``heal`` fault ends the other faults, and the run ends earlier too."""
    leader, *_ = members()
    away = fault("isolate", f'"node": "{leader}", "for": "60s"')
    all_well = when("became_leader", 2, "heal", '"after": "0s"', id="f2")
    late, early = (FaultRun(away, *more, duration_ns=6 * SECOND) for more in ((), (all_well,)))
    healed_at = early.world.healed_at

    assert late.world.healed_at == HEAL
    assert healed_at == early.times("became_leader")[1] < HEAL
    assert late.world.now - early.world.now >= HEAL - healed_at - 100 * MS
    assert {name for link in early.links(healed_at + 500 * MS, 4 * SECOND) for name in link} == {"n1", "n2", "n3"}


@pytest.mark.slow
def test_healing_cancels_a_pending_sync_error() -> None:
    """A sync error that is still waiting for the next sync ends with the other faults."""
    run = FaultRun(fault("sync_error", '"node": "*", "for": "60s"', at="2999999999ns"))

    assert len(run.trace.faults) == 1
    assert run.times("crashed") == []


# ------------------------------------------------------------------ placeholders


def fault_with_targets(node: str | None = None, *groups: tuple[str, ...]) -> Fault:
    return Fault(id="f1", do="partition" if groups else "crash", at=0, node=node, groups=groups)


def test_node_placeholders() -> None:
    """$node is the trigger's member and $leader is the current leader. Names and "*" are unchanged."""
    world = world_with_a_leader()
    leader, one, _ = members()

    def node(word: str) -> str | None:
        resolved = resolve_targets(world, fault_with_targets(word), world.members[one])
        assert resolved is not None
        return resolved.node

    assert [node(word) for word in ("$node", "$leader", "*", "n3")] == [one, leader, "*", "n3"]


def test_group_placeholders() -> None:
    """$rest is every node that no group names. A repeated name is kept only at its first position."""
    world = world_with_a_leader()
    leader, one, two = members()

    def groups(*written: tuple[str, ...]) -> tuple[tuple[str, ...], ...]:
        resolved = resolve_targets(world, fault_with_targets(None, *written), world.members[one])
        assert resolved is not None
        return resolved.groups

    rest = tuple(name for name in world.members if name != leader)
    assert groups(("$leader",), ("$rest",)) == ((leader,), rest)
    assert groups(("$rest",), ("$leader",)) == (rest, (leader,))
    assert groups(("$node", leader), ("$rest",)) == ((one, leader), (two,))
    assert groups(("$node", "$leader", leader), ("$leader", two)) == ((one, leader), (two,))
    assert groups(("n1", "n2", "n3"), ("$rest",)) == (("n1", "n2", "n3"), ())


def test_leader_placeholder_does_not_resolve_without_a_leader() -> None:
    """Without a leader, faults that use $leader resolve to None. Other faults are not affected."""
    world = World(few_operations(), Trace(None))

    assert resolve_targets(world, fault_with_targets("$leader"), None) is None
    assert resolve_targets(world, fault_with_targets(None, ("n1", "$leader"), ("$rest",)), None) is None
    assert resolve_targets(world, fault_with_targets("n1"), None) == fault_with_targets("n1")
    assert resolve_targets(world, fault_with_targets(None, ("n1",), ("$rest",)), None) == fault_with_targets(
        None, ("n1",), ("n2", "n3")
    )


@pytest.mark.slow
def test_leader_fault_is_skipped_without_a_leader() -> None:
    """The trace records that the fault was skipped."""
    run = FaultRun(
        fault("crash", '"node": "$leader", "for": "1s"', at="1ms"),
        fault("one_way", '"groups": [["$leader"], ["$rest"]], "for": "1s"', id="f2", at="1ms"),
    )

    assert run.trace.faults == []
    assert sorted(text for text in run.trace.texts if text.startswith("fault")) == [
        "fault f1: skipped, there is no leader",
        "fault f2: skipped, there is no leader",
    ]
    assert run.times("crashed") == []
    assert run.world.network.lost == 0


def test_leader_placeholder_is_resolved_when_the_fault_starts() -> None:
    """The second fault hits the leader that was elected after the first fault."""
    leader, *others = members()
    run = FaultRun(
        fault("isolate", '"node": "$leader", "for": "1400ms"'),
        fault("crash", '"node": "$leader", "for": "10ms"', id="f2", at="2800ms"),
    )
    (_, first), (_, second) = run.trace.faults

    assert first.node == leader
    assert second.node in others
    assert [name for _, event, name in run.trace.events if event == "crashed"] == [second.node]


# ------------------------------------------------------------------ triggers


@pytest.mark.slow
@pytest.mark.parametrize(("event", "nth"), [("committed", 7), ("append_acked", 40), ("read_served", 1)])
def test_trigger_fires_right_after_the_nth_event_on_any_node(event: str, nth: int) -> None:
    """The fault starts immediately, on the event's node, and only once although the event recurs."""
    run = FaultRun(when(event, nth, "crash", '"node": "$node", "for": "20ms"'))
    at, who = [(at, name) for at, what, name in run.trace.events if what == event][nth - 1]

    assert len(run.times(event)) > nth
    assert [(at, name) for at, what, name in run.trace.events if what == "crashed"] == [(at, who)]
    assert run.trace.faults[0][1].node == who


@pytest.mark.slow
def test_trigger_counts_only_events_on_its_node() -> None:
    """The trigger fires on the fifth event on the named node, and the fault may target another node."""
    _, one, two = members()
    run = FaultRun(when("append_acked", 5, "crash", f'"node": "{two}", "for": "20ms"', node=one))
    acked = run.times("append_acked", one)

    assert run.times("crashed") == run.times("crashed", two) == [acked[4]]
    assert len(run.times("append_acked")) > 10
    assert acked[4] != run.times("append_acked")[4]


@pytest.mark.slow
def test_several_faults_may_wait_for_one_event() -> None:
    """All faults with the same trigger start, and a fault with a higher ``nth`` starts later."""
    run = FaultRun(
        when("committed", 5, "pause", '"node": "$node", "for": "20ms"'),
        when("committed", 5, "flaky", '"amount": 0.1, "for": "20ms"', id="f2"),
        when("committed", 9, "slow_disk", '"node": "$node", "amount": 3, "for": "20ms"', id="f3"),
    )
    committed = run.times("committed")

    assert [(at, fault.id) for at, fault in run.trace.faults] == [
        (committed[4], "f1"),
        (committed[4], "f2"),
        (committed[8], "f3"),
    ]


@pytest.mark.slow
def test_triggered_fault_starts_after_the_step() -> None:
    """A leader that crashes on its election first executes all writes and sends of that step."""
    run = FaultRun(when("became_leader", 1, "crash", '"node": "$node", "for": "20ms"'))
    ((died, name),) = [(at, name) for at, event, name in run.trace.events if event == "crashed"]
    order = [event for at, event, who in run.trace.events if (at, who) == (died, name)]

    assert order[-1] == "crashed"
    assert {"became_leader", "before_sync", "append_sent"} <= {*order}


# ------------------------------------------------------------------ repetition, delay and ``until``


def test_fault_repeats_with_every() -> None:
    """Each repetition is a separate fault with its own id and its own end."""
    leader, one, _ = members()
    run = FaultRun(fault("isolate", f'"node": "{one}", "for": "200ms", "every": "500ms"'))

    assert [(at, fault.id) for at, fault in run.trace.faults] == [
        (FAULT_AT_NS, "f1"),
        (FAULT_AT_NS + 500 * MS, "f1#2"),
        (FAULT_AT_NS + 1000 * MS, "f1#3"),
    ]
    for begin in (FAULT_AT_NS, FAULT_AT_NS + 500 * MS):
        assert (leader, one) not in run.links(begin, begin + 200 * MS)
        assert (leader, one) in run.links(begin + 200 * MS, begin + 500 * MS)


@pytest.mark.slow
def test_after_delays_a_triggered_fault() -> None:
    """The fault starts 40 ms after its event, on the node where the event occurred."""
    line = '{"id": "f1", "do": "crash", "when": {"event": "committed", "nth": 9}, "after": "40ms", "node": "$node"}'
    run = FaultRun(line)
    at, who = [(at, name) for at, what, name in run.trace.events if what == "committed"][8]

    assert run.times("crashed") == run.times("crashed", who) == [at + 40 * MS]


@pytest.mark.slow
@pytest.mark.parametrize("longest", ['"for": "900ms", ', ""])
def test_until_ends_a_fault(longest: str) -> None:
    """The fault ends right at the nth event after its start. Earlier events do not count."""
    leader, one, _ = members()
    run = FaultRun(fault("isolate", f'"node": "{one}", {longest}"until": {{"event": "committed", "nth": 3}}'))
    ended = [at for at in run.times("committed") if at > FAULT_AT_NS][2]

    assert FAULT_AT_NS < ended < FAULT_AT_NS + 900 * MS
    assert (leader, one) not in run.links(FAULT_AT_NS, ended)
    assert (leader, one) in run.links(ended, FAULT_AT_NS + 900 * MS)


@pytest.mark.slow
def test_for_ends_a_fault_if_until_does_not_fire() -> None:
    """The duration limits a fault whose ``until`` event does not occur in time."""
    leader, one, _ = members()
    run = FaultRun(fault("isolate", f'"node": "{one}", "for": "200ms", "until": {{"event": "became_leader"}}'))

    assert (leader, one) not in run.links(FAULT_AT_NS, FAULT_AT_NS + 200 * MS)
    assert (leader, one) in run.links(FAULT_AT_NS + 200 * MS, FAULT_AT_NS + 500 * MS)


# ------------------------------------------------------------------ disk and clock faults


def test_wipe() -> None:
    """The member is permanently lost, and the other members continue without it."""
    _, one, _ = members()
    run = FaultRun(fault("wipe", f'"node": "{one}"'))

    assert run.times("member_lost", one) == run.times("crashed") == [FAULT_AT_NS]
    assert run.times("restarted") == []
    assert one not in run.world.healthy_quorum
    assert len(run.world.healthy_quorum) == 2


@pytest.mark.parametrize("do", ["rot", "misdirect"])
def test_damage_is_noticed_and_ends_the_member(do: str) -> None:
    """The production checksums detect the corruption during recovery, or when the entry is read."""
    _, one, _ = members()
    run = FaultRun(fault(do, f'"node": "{one}", "for": "100ms"'))

    (found,) = run.times("damage_found")
    assert run.times("member_lost", one) == [found] >= [FAULT_AT_NS + 100 * MS]
    assert run.world.members[one].lost_reason != ""


@pytest.mark.slow
def test_no_more_disks_are_destroyed_than_the_cluster_survives() -> None:
    """Only one of three members may lose its disk. A second wipe is skipped, unless ``beyond_model`` is set."""
    lines = [fault("wipe", f'"node": "n{number}"', id=f"f{number}") for number in (1, 2)]
    run = FaultRun(*lines)

    assert len(run.times("member_lost")) == 1
    assert any("would not survive losing another disk" in text for text in run.trace.texts)

    beyond = few_operations()
    beyond = attrs.evolve(beyond, options=attrs.evolve(beyond.options, beyond_model=True))
    report = simulate(with_faults(beyond, *lines))
    assert report.happened["member_lost"] == 2
    assert report.failure is None, report.evidence


def test_corruption_on_an_undamaged_disk_is_a_violation() -> None:
    """If no fault damaged the disk, the code itself must have written bad data."""
    world = world_with_a_leader()

    with pytest.raises(Violation, match=r"^sound-disk: n1 .*: log: entry 7"):
        world.lose_member(world.members["n1"], "log: entry 7")


def test_undetected_corrupt_record_is_a_violation() -> None:
    """The record has a valid position and checksum, but differs from what was written."""
    world = world_with_a_leader()
    member = world.members["n1"]
    storage = member.storage
    index = Index(len(storage.entries))
    other = attrs.evolve(storage.entries[-1], data=b"another")
    assert storage.cluster_info is not None
    record = encode_entry(checksum_salt(storage.cluster_info.cluster_id), entry_key(index), other)
    storage.corrupt_entry(index, lambda written: record)

    member.disk.read(ReadLog(index, index, 1000))
    with pytest.raises(Violation, match=r"^damage-unseen: n1 read entries that differ"):
        world.run()
    member.crash()
    with pytest.raises(Violation, match=r"^damage-unseen: n1 read entries that differ"):
        member.start()


@pytest.mark.slow
def test_stall_disk() -> None:
    """No write completes during the stall, and writes resume afterwards."""
    _, one, _ = members()
    run = FaultRun(fault("stall_disk", f'"node": "{one}", "for": "700ms"'))

    assert [at for at in run.times("after_sync", one) if FAULT_AT_NS <= at < FAULT_AT_NS + 700 * MS] == []
    assert run.times("after_sync", one)[-1] > FAULT_AT_NS + 700 * MS


def test_reads_are_served_when_all_disks_are_full() -> None:
    """A new leader can still commit its first entry, and with it the entries of previous leaders."""
    run = FaultRun(fault("fill_disk", '"node": "*", "for": "1400ms"'))
    served = [at for at in run.times("read_served") if FAULT_AT_NS + 900 * MS <= at < FAULT_AT_NS + 1400 * MS]

    assert run.times("storage_full") and run.times("stepped_down")
    assert len(served) > 5


@pytest.mark.slow
def test_space_freed_during_a_failed_write_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that learns late that its disk was full promptly learns that space is available again."""
    monkeypatch.setattr(disk, "RESERVE_BYTES", 0)
    _, one, _ = members()
    run = FaultRun(
        fault("fill_disk", f'"node": "{one}", "for": "400ms"'),
        fault("stall_disk", f'"node": "{one}", "for": "600ms"', id="f2"),
    )
    (deferred,) = run.times("write_deferred", one)
    (learnt,) = (at for at, name, event in run.trace.steps if name == one and event == DiskSpaceChanged(has_space=True))

    assert FAULT_AT_NS + 600 * MS == deferred < learnt < deferred + MS


@pytest.mark.slow
def test_clock_jump() -> None:
    """After a clock jump, a follower's election timer fires immediately."""
    _, one, _ = members()
    run = FaultRun(fault("clock_jump", f'"node": "{one}", "for": "20s"'))
    clock = run.world.members[one].clock

    assert clock.read(FAULT_AT_NS) - clock.read(FAULT_AT_NS - 1) == 1
    assert clock.read(0) > 20 * SECOND
    woken = [
        at for at, name, event in run.trace.steps if name == one and isinstance(event, Timeout) and at >= FAULT_AT_NS
    ]
    assert woken[0] == FAULT_AT_NS


@pytest.mark.slow
def test_clock_drift() -> None:
    """The clock runs twice as fast during the fault, and at its normal rate afterwards."""
    _, one, _ = members()
    shown: list[int] = []
    run = FaultRun(fault("clock_drift", f'"node": "{one}", "amount": 2, "for": "500ms"'), duration_ns=END)
    clock = run.world.members[one].clock
    shown.extend(clock.read(at) for at in (FAULT_AT_NS + 600 * MS, FAULT_AT_NS + 700 * MS))

    assert shown[1] - shown[0] == 100 * MS
    assert clock.read(END) - run.world.rng.between(0, SECOND, "clock", one) == END + 500 * MS


# ------------------------------------------------------------------ other network faults


@pytest.mark.slow
def test_ring() -> None:
    """Each of five nodes reaches only its two neighbours."""
    order = ("n3", "n1", "n5", "n2", "n4")
    schedule = calm_schedule(nodes=5, duration_ns=END, heal_at_ns=HEAL, grace_ns=SECOND)
    watched = RecordingTrace()
    line = fault("ring", f'"groups": [{json.dumps(order)}], "for": "900ms"')
    World(with_faults(schedule, line), watched).run()
    reached = {
        (name, event.sender.partition("#")[0])
        for at, name, event in watched.steps
        if FAULT_AT_NS + 10 * MS <= at < FAULT_AT_NS + 900 * MS and isinstance(event, Receive)
    }
    beside = {(order[place], order[(place + step) % 5]) for place in range(5) for step in (1, -1)}

    assert reached
    assert reached <= beside


NOTHING_TO_DO = [
    # Repeating a fault at the same moment has no effect, and a ring of three nodes cuts no links.
    ("wipe", '"node": "n1"', 1),
    ("rot", '"node": "n1"', 1),
    ("misdirect", '"node": "n1"', 1),
    ("break_links", '"node": "n1"', 1),
    ("cut_transfers", '"node": "n1"', 0),
    ("echo", '"node": "n1", "amount": 0', 0),
    ("flaky", '"amount": 0, "for": "1s"', 0),
    ("ring", '"groups": [["n1", "n2", "n3"]], "for": "900ms"', 0),
]


@pytest.mark.slow
@pytest.mark.parametrize(("do", "rest", "struck"), NOTHING_TO_DO)
def test_fault_is_counted_only_if_it_had_an_effect(do: str, rest: str, struck: int) -> None:
    """A fault without an effect must not count towards a campaign's coverage."""
    run = FaultRun(fault(do, rest), fault(do, rest, id="f2"))

    assert run.world.event_counts[do] == struck


@pytest.mark.slow
def test_simultaneous_faults_start_in_schedule_order() -> None:
    """Faults with the same start time start in the order in which they are listed."""
    lines = [fault("clock_jump", '"node": "n1", "for": "1ms"', id=f"f{number}") for number in range(8)]
    run = FaultRun(*lines)

    assert [begun.id for _, begun in run.trace.faults] == [f"f{number}" for number in range(8)]


def test_corrupt() -> None:
    """A corrupt frame is detected, breaks its link, and is never delivered."""
    run = FaultRun(fault("corrupt", '"amount": 0.05, "for": "1s"'))

    assert len(run.times("damage_found")) > 3
    assert len(run.times("link_lost")) > 3
    assert [at for at in run.times("damage_found") if not FAULT_AT_NS <= at <= FAULT_AT_NS + SECOND + 20 * MS] == []


def test_accepted_corrupt_message_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bit flip is disabled, which looks as if the checksum had missed it."""
    monkeypatch.setattr(SimNetwork, "flip_bit", lambda network, data, *key: data)

    with pytest.raises(Violation, match=r"^damage-unseen: a corrupt message from n\d"):
        FaultRun(fault("corrupt", '"amount": 0.05, "for": "1s"'))


@pytest.mark.slow
def test_accepted_corrupt_snapshot_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bit flip in snapshot chunks is disabled, which looks as if the checksum had missed it."""
    monkeypatch.setattr(SimNetwork, "flip_bit", lambda network, data, *key: data)
    monkeypatch.setattr(SimNetwork, "should_corrupt", lambda network, *key: key[0] == "chunk")
    report = simulate(read_schedule((SCHEDULES / "14-snapshot-breaks.jsonl").read_text()))

    assert report.check == "damage-unseen"
    assert "a corrupt snapshot from" in report.evidence


@pytest.mark.slow
def test_echo() -> None:
    """Earlier messages to the node are delivered again."""
    leader, one, _ = members()
    run = FaultRun(fault("echo", f'"node": "{one}", "amount": 1'))
    calm = FaultRun()

    def taken(run: FaultRun) -> int:
        return sum(name == one and isinstance(event, Receive) for at, name, event in run.trace.steps if at < HEAL)

    assert taken(run) > taken(calm) + 50
    assert run.times("stepped_down", leader) == []


@pytest.mark.slow
def test_cut_transfers() -> None:
    """An aborted snapshot transfer is retried and succeeds."""
    schedule = read_schedule((SCHEDULES / "14-snapshot-breaks.jsonl").read_text())
    away, *_ = schedule.faults
    cut = when("snapshot_chunk", 2, "cut_transfers", '"node": "n1"', id="f2")
    schedule = with_faults(attrs.evolve(schedule, faults=()), cut)
    report = simulate(attrs.evolve(schedule, faults=(away, *schedule.faults)))

    assert report.failure is None, report.evidence
    assert report.happened["snapshot_broken"] >= 1
    assert report.happened["snapshot_restored"] >= 1


# ------------------------------------------------------------------ only a majority heals


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        fault("crash", '"node": "n3", "for": "60s"'),
        when("left_ill", 1, "one_way", '"groups": [["$rest"], ["n3"]], "for": "60s"'),
        when("left_ill", 1, "one_way", '"groups": [["n3"], ["$rest"]], "for": "60s"'),
        fault("pause", '"node": "n3", "for": "60s"'),
        fault("stall_disk", '"node": "n3", "for": "60s"'),
    ],
)
def test_quorum_serves_despite_a_permanently_faulty_member(line: str) -> None:
    """Two healthy members serve clients while the third is crashed, cut off in one direction, paused or stalled."""
    schedule = few_operations(6 * SECOND)
    schedule = attrs.evolve(schedule, options=attrs.evolve(schedule.options, core=("n1", "n2")))
    watched = RecordingTrace()
    world = World(with_faults(schedule, line), watched)
    world.run()

    assert world.healthy_quorum == ("n1", "n2")
    answered = [operation for operation in collect_history(world) if operation.call > HEAL + SECOND]
    assert len(answered) > 20


@pytest.mark.slow
@pytest.mark.parametrize("event", ["became_leader", "left_ill"])
def test_only_left_ill_cuts_survive_healing(event: str) -> None:
    """Other cuts must heal: a member cut off from only a few peers could stay leader and never serve them."""
    schedule = few_operations()
    schedule = attrs.evolve(schedule, options=attrs.evolve(schedule.options, core=("n1", "n2")))
    line = when(event, 1, "partition", '"groups": [["n1"], ["n3"]], "for": "60s"')
    world = World(with_faults(schedule, line), RecordingTrace())
    world.run()

    assert world.network.is_connected("n1", "n3") == (event == "became_leader")


def test_lost_member_is_replaced_in_the_healthy_quorum() -> None:
    """A majority must heal, or liveness could not be checked."""
    schedule = few_operations()
    schedule = attrs.evolve(schedule, options=attrs.evolve(schedule.options, core=("n1", "n2")))
    world = World(with_faults(schedule, fault("wipe", '"node": "n2"')), RecordingTrace())
    world.run()

    assert world.healthy_quorum == ("n1", "n3")
