"""Format the bounds of an exhaustive search, and describe a counterexample step by step.

The descriptions use the same wording as the simulator's explanations of failed runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, cast

from huton.core import replica
from huton.core.raft.events import Persisted, Receive, Timeout
from huton.core.raft.types import Configuration, Index, Term
from huton.sim.exhaust.actions import (
    Action,
    Change,
    Checkpoint,
    Crash,
    Disconnect,
    EndSnapshot,
    ForwardedRead,
    Packet,
    Read,
    SnapshotData,
    Sync,
    Timer,
    Transfer,
    Write,
    WriteResult,
)
from huton.sim.exhaust.cluster import Step
from huton.sim.exhaust.observations import CoreStep, View
from huton.sim.exhaust.scope import Allow, Scope
from huton.sim.exhaust.search import Counterexample
from huton.sim.explain.format_messages import format_members, format_message
from huton.sim.explain.format_steps import format_changes, format_member_state
from huton.sim.explain.recording import MemberState, RecordedStep

COMMON_BOUNDS: Final = """\
In every scope, no time passes and each allowed timer can expire at any moment. Members apply committed entries at once,
run the same version, and have free disk space. Messages that were delivered before the start do not arrive again.
"""

TIMER_EVENTS: Final = {
    Timer.ELECTION: "{}'s election timer expires",
    Timer.HEARTBEAT: "{}'s heartbeat is due",
    Timer.QUORUM: "{} has not heard from a quorum for an election timeout",
    Timer.TRANSFER: "{}'s leadership transfer times out",
}


# ----------------------------------------------------------------------- bounds


def format_bounds(scope: Scope) -> list[str]:
    """Describe everything that limits a search of *scope*, one aspect per line."""
    slow = scope.slow_disks.split()
    disks = "every write is synced at once"
    if slow:
        others = "" if len(slow) == len(scope.members) else "; the others sync at once"
        disks = f"up to {scope.writes_max} unsynced writes on {' '.join(slow)}{others}"
    network = "any loss, duplication and reordering"
    if not scope.late_messages:
        network += "; a message is lost once its recipient has synced a later term"
    if scope.partition:
        network += f"; messages arrive only among {', and among '.join(scope.partition)}"
    pre_votes = "pre-votes are real messages" if scope.pre_votes else "every pre-vote succeeds at once"
    batches = "; one write per message" if scope.single_entries else ""
    return [
        f"members  {format_members(Configuration(scope.members))}",
        f"start    {scope.start}",
        f"terms    up to {scope.terms}; {pre_votes}",
        *(
            f"{'' if position else 'actions':<9}{_format_allowance(allow)}"
            for position, allow in enumerate(scope.allowed)
        ),
        f"disks    {disks}",
        f"network  {network}{batches}",
    ]


def _format_allowance(allow: Allow) -> str:
    names = " or ".join(dict.fromkeys(map(_name_action, allow.actions)))
    times = "any number" if allow.times is None else f"up to {allow.times}"
    return f"{names}{f' at {allow.at}' if allow.at else ''}: {times}"


def _name_action(action: Action) -> str:
    match action:
        case Timer():
            return action.value
        case Write(follower):
            return f"write forwarded by {follower}" if follower else "write"
        case Change():
            return f"request to {_format_change(action)}"
        case Transfer(to):
            return f"leadership transfer to {to}"
        case Disconnect(peer, restarted):
            return f"notice that {peer} has restarted" if restarted else f"broken connection to {peer}"
        case _:
            return "end of a snapshot transfer" if isinstance(action, EndSnapshot) else type(action).__name__.lower()


def _format_change(change: Change) -> str:
    parts = [
        f"make {member.id} a {member.part.name.lower().replace('joining', 'joining learner')}" for member in change.put
    ]
    return " and ".join(parts + [f"remove {name}" for name in change.remove])


# --------------------------------------------------------------- counterexamples


def format_counterexample(found: Counterexample) -> Iterator[str]:
    """Yield the lines of a report: the initial state, each step, the violation, and the final state."""
    steps, cluster = found.cluster.steps, found.cluster
    if found.is_in_setup:
        yield "The failure occurred during the scope's setup, which starts from empty disks."
    elif cluster.scope.setup:
        yield "At the start:"
        yield from _format_views(found.initial_views)
    yield "Steps:"
    for number, step in enumerate(steps[found.setup_steps :], start=1):
        yield f"{number:4}. {_format_step(step)}."
    yield f"Violation of {found.violation.check}: {found.violation.evidence}."
    yield "At the end:"
    yield from _format_views([process.view() for process in cluster.processes.values()])


def _format_views(views: Sequence[View]) -> Iterator[str]:
    disagree = any(view.configuration != views[0].configuration for view in views)
    for view in views:
        yield f"  {view.name}: {format_member_state(_member_state(view), members=disagree)}"


def _format_step(step: Step) -> str:
    changes = [change for core_step in step.outcome.steps for change in _format_changes(core_step)]
    if step.outcome.steps and (last := step.outcome.steps[-1].after).written == last.disk:
        # The step has also synced its writes, and says so.
        changes = [change for change in changes if not change.startswith("starts writing")]
    changes += [f"confirms read {id} at entry {index}" for id, index in step.outcome.reads_answered]
    cause = _format_action(step)
    return f"{cause}; {step.name} {', '.join(dict.fromkeys(changes))}" if changes else cause


def _format_changes(step: CoreStep) -> list[str]:
    # ``_format_action`` already describes snapshot transfers and restarts, so their events are left out here.
    event = step.event if isinstance(step.event, Receive | Persisted) else Timeout()
    before, after = _member_state(step.before), _member_state(step.after)
    effects = cast("list[replica.Effect]", step.effects)
    return format_changes(RecordedStep(0, 0, step.after.name, event, effects, before, after, None, [], []))


def _format_action(step: Step) -> str:  # noqa: PLR0911  # One case per action.
    name = step.name
    match step.action:
        case Timer() as timer:
            return TIMER_EVENTS[timer].format(name)
        case Packet() as packet:
            return _format_packet(packet)
        case Write(follower):
            return f"{follower} forwards a write to {name}" if follower else f"A client sends {name} a write"
        case Read(id):
            return f"A client starts read {id} at {name}"
        case Change() as change:
            return f"An operator asks {name} to {_format_change(change)}"
        case Transfer(to):
            return f"An operator asks {name} to transfer leadership to {to}"
        case Disconnect(peer, restarted):
            return f"{name} learns that {peer} has restarted" if restarted else f"{name} loses its connection to {peer}"
        case Crash():
            return f"{name} is killed, loses its unsynced writes, and restarts"
        case Sync(count):
            return f"{name}'s disk completes {'a write' if count == 1 else f'{count} writes'}"
        case Checkpoint():
            return f"{name} syncs a checkpoint"
        case EndSnapshot(accepted):
            return f"{name} learns that its snapshot {'was accepted' if accepted else 'was interrupted or rejected'}"


def _format_packet(packet: Packet) -> str:
    sender, to = packet.sender, packet.to
    match packet.payload:
        case SnapshotData(term, snapshot):
            position = f"entry {snapshot.index} (term {snapshot.term})"
            return f"{sender}, leader of term {term}, sends {to} a snapshot at {position}"
        case ForwardedRead(term, id):
            return f"{sender}, in term {term}, asks {to} for the read index of read {id}"
        case WriteResult(term, index):
            return f"{sender} tells {to} that its forwarded write is committed as entry {index} of term {term}"
        case message:
            return format_message(sender, to, message)


def _member_state(view: View) -> MemberState:
    log, disk = view.written.entries, view.disk
    return MemberState(
        role=view.role,
        term=view.term,
        voted_for=view.vote,
        leader=view.leader,
        last_index=Index(len(log)),
        last_term=log[-1].term if log else Term(0),
        commit=view.commit,
        applied=view.applied,
        synced=view.synced,
        disk_index=Index(len(disk.entries)),
        disk_term=disk.hard_state.term,
        disk_vote=disk.hard_state.voted_for,
        base=view.base,
        terms=tuple([entry.term for entry in log[view.base :]]),
        checkpoint=Index(disk.checkpoint),
        configuration=view.configuration,
    )
