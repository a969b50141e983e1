"""Format a member's steps, its state, and injected faults for explanations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from huton.core.raft.effects import (
    ChangeFinished,
    ConfigurationChanged,
    DropSnapshot,
    MessageRefused,
    Persist,
    PersistSnapshot,
    ReadLog,
    Removed,
    RoleChanged,
    SendSnapshot,
)
from huton.core.raft.events import (
    DiskSpaceChanged,
    LogRead,
    PeerRestarted,
    PeerUnreachable,
    PersistDeferred,
    Persisted,
    PersistFailed,
    SnapshotReceived,
    SnapshotSent,
    Timeout,
)
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Role
from huton.core.replica import (
    Answer,
    ApplySlice,
    Checkpoint,
    CheckpointDeferred,
    CheckpointPersisted,
    Effect,
    LocalReadReady,
    LongRequest,
    PeerReachable,
    PrepareStop,
    Receive,
    Send,
    SnapshotPersisted,
)
from huton.sim.explain.format_commands import format_name, format_outcome
from huton.sim.explain.format_messages import format_entries, format_members, format_message
from huton.sim.explain.recording import MemberState, RecordedStep
from huton.sim.fault_kinds import ALL_NODES, Fault
from huton.sim.options import format_duration

ROLE_NAMES: Final[Mapping[Role, str]] = {
    Role.FOLLOWER: "follower",
    Role.PRE_CANDIDATE: "pre-candidate",
    Role.CANDIDATE: "candidate",
    Role.LEADER: "leader",
}


def format_member_state(state: MemberState, *, members: bool = False) -> str:
    """Describe a member's state in memory and on disk. If *members* is true, also list the cluster's members."""
    is_following = state.role is Role.FOLLOWER and state.leader is not None
    role = f"follower of {format_name(state.leader)}" if is_following else ROLE_NAMES[state.role]
    vote = f", voted for {format_name(state.voted_for)}" if state.voted_for else ""
    log = f"log up to {state.last_index} (term {state.last_term})" if state.last_index else "empty log"
    log += f", compacted up to {state.base}" if state.base else ""
    disk_vote = f", vote for {format_name(state.disk_vote)}" if state.disk_vote else ", no vote"
    checkpoint = f", checkpoint at entry {state.checkpoint}" if state.checkpoint else ""
    others = f"; configuration: {format_members(state.configuration)}" if members else ""
    return (
        f"{role} in term {state.term}{vote}; {log}, committed {state.commit}, applied {state.applied}; "
        f"on disk: entries up to {state.disk_index}, term {state.disk_term}{disk_vote}{checkpoint}{others}"
    )


def format_changes(step: RecordedStep) -> list[str]:
    """Describe how *step* changed a member's state, as verb phrases such as "steps down".

    The contents of received log entries are omitted, because the description of the received message includes them.
    """
    entries_shown = isinstance(step.event, Receive) and isinstance(step.event.message, AppendEntries)
    before, after = step.before, step.after
    found = []
    if before is not None and after.role is not before.role and after.role in (Role.CANDIDATE, Role.LEADER):
        found.append(f"becomes {ROLE_NAMES[after.role]} in term {after.term}")
    elif before is not None and before.role is Role.LEADER and after.role is Role.FOLLOWER:
        found.append("steps down")
    elif before is not None and after.term != before.term:
        found.append(f"advances to term {after.term}")
    if before is not None:
        found += _format_progress(before, after)
    for effect in step.effects:
        found.extend(_format_writes(effect, entries_shown=entries_shown))
    return [*format_event(step), *_format_synced(step), *dict.fromkeys(found)]


def _format_progress(before: MemberState, after: MemberState) -> list[str]:
    commits, applies = after.commit > before.commit, after.applied > before.applied
    if commits and applies and after.commit == after.applied:
        return [f"commits and applies entries up to {after.commit}"]
    committed = [f"commits entries up to {after.commit}"] if commits else []
    return [*committed, f"applies entries up to {after.applied}"] if applies else committed


def format_event(step: RecordedStep) -> list[str]:
    """Describe the event that triggered *step*. Messages, requests and routine events are not described here."""
    if isinstance(step.event, PersistFailed):
        return ["stops because a disk sync failed"]
    return _format_peer_event(step) or _format_disk_event(step)


def _format_disk_event(step: RecordedStep) -> list[str]:
    match step.event:
        case CheckpointPersisted(snapshot=snapshot):
            return [f"has synced the checkpoint at entry {snapshot.index}"]
        case CheckpointDeferred(snapshot=snapshot):
            return [f"has no space for the checkpoint at entry {snapshot.index}"]
        case DiskSpaceChanged(has_space=enough):
            return ["detects that its disk has free space again" if enough else "detects that its disk is full"]
        case _:
            return []


def _format_peer_event(step: RecordedStep) -> list[str]:
    match step.event:
        case SnapshotReceived(sender=sender, term=term, snapshot=snapshot):
            position = f"entry {snapshot.index} (term {snapshot.term})"
            return [f"receives a snapshot at {position} from {format_name(sender)}, leader of term {term}"]
        case SnapshotSent(peer=peer, term=term, accepted=taken):
            how = "was accepted" if taken else "was interrupted or rejected"
            return [f"learns that the snapshot it sent to {format_name(peer)} in term {term} {how}"]
        case PeerRestarted(peer=peer):
            return [f"learns that {format_name(peer)} has restarted"]
        case _:
            return []


def _format_synced(step: RecordedStep) -> list[str]:
    """Describe the data that became durable since the member's previous step."""
    before, after = step.before, step.after
    if before is None or not isinstance(step.event, Persisted):
        return []
    found = []
    if after.disk_term != before.disk_term:
        found.append(f"term {after.disk_term}")
    if after.disk_vote != before.disk_vote and after.disk_vote is not None:
        found.append(f"its vote for {format_name(after.disk_vote)}")
    if after.disk_index != before.disk_index:
        found.append(f"entries up to {after.disk_index}")
    return [f"has synced {' and '.join(found)} to disk"] if found else []


def _format_writes(effect: Effect, *, entries_shown: bool) -> list[str]:
    if isinstance(effect, PersistSnapshot):
        return [f"starts replacing its log and state with a snapshot at entry {effect.snapshot.index}"]
    if isinstance(effect, SendSnapshot):
        return [f"starts sending a snapshot to {format_name(effect.to)}"]
    if isinstance(effect, Checkpoint):
        return [f"starts writing a checkpoint at entry {effect.snapshot.index}"]
    if isinstance(effect, DropSnapshot):
        return ["discards the snapshot"]
    if not isinstance(effect, Persist):
        return []
    found = []
    if effect.truncate_from is not None:
        found.append(f"truncates its log from entry {effect.truncate_from}")
    if effect.hard_state is not None:
        vote = f" and its vote for {format_name(effect.hard_state.voted_for)}" if effect.hard_state.voted_for else ""
        found.append(f"starts writing term {effect.hard_state.term}{vote} to disk")
    if effect.entries:
        entries = "the new entries" if entries_shown else format_entries(effect.first_index, effect.entries)
        found.append(f"starts writing {entries} to disk")
    if effect.compact_to is not None:
        found.append(f"compacts its log up to entry {effect.compact_to.index}")
    return found


EVENT_TEXTS: Final[Mapping[type, str]] = {
    LogRead: "has read entries from its log",
    ApplySlice: "continues a long entry",
    LongRequest: "works on a large request",
    PrepareStop: "prepares to stop",
    PeerReachable: "connects to a peer",
    PeerUnreachable: "loses the connection to a peer",
    PersistDeferred: "learns that a write was deferred because its disk is full",
    SnapshotPersisted: "has synced the snapshot to disk",
}
"""Descriptions of the events that ``format_event`` does not cover."""

EFFECT_TEXTS: Final[Mapping[type, str]] = {
    ConfigurationChanged: "switches to a new configuration",
    MessageRefused: "rejects the message",
    ReadLog: "starts reading entries from its log",
    Removed: "is removed from the cluster",
}
"""Descriptions of the effects that ``format_changes`` does not cover."""


def format_step(step: RecordedStep) -> str:
    """Describe the event and all effects of *step*, as the rest of a sentence that starts with the member's name."""
    event = step.event
    if isinstance(event, Receive):
        trigger = f"receives a message: {format_message(format_name(event.sender), step.name, event.message)}"
    elif isinstance(event, Persisted):
        trigger = "completes a disk write"
    elif isinstance(event, Timeout):
        trigger = "handles a timeout"
    elif event_texts := format_event(step):
        trigger = event_texts[0]
    elif step.started_requests:
        trigger = f"receives a request from {step.started_requests[0].client or 'a client'}"
    else:
        trigger = EVENT_TEXTS.get(type(event), f"handles {type(event).__name__}")
    actions, outputs = [action for action in format_changes(step) if action != trigger], []
    for effect in step.effects:
        if isinstance(effect, Send):
            outputs.append(format_message(step.name, format_name(effect.to), effect.message))
        elif isinstance(effect, Answer | LocalReadReady | ChangeFinished):
            outputs.append(f"{step.name} replies to a client: {format_outcome(effect)}")
        elif not isinstance(effect, Persist | PersistSnapshot | SendSnapshot | Checkpoint | DropSnapshot | RoleChanged):
            actions.append(EFFECT_TEXTS.get(type(effect), f"emits {type(effect).__name__}"))
    then = f"; {step.name} {' and '.join(actions)}" if actions else ""
    if not step.succeeded:
        return f"{trigger}{then}; the step then raises the error above"
    return (
        "\n".join((trigger + then, *(f"  in the same step, {output}" for output in outputs)))
        if outputs or actions
        else f"{trigger}; {step.name} sends and writes nothing"
    )


# ------------------------------------------------------------------ faults

FAULT_TEMPLATES: Final[Mapping[str, str]] = {
    "crash": "{who} is killed{time:, and restarts after }",
    "upgrade": "{who} is upgraded to a newer version{time:, and restarts after }",
    "wipe": "{who}'s disk is lost",
    "rot": "one bit flips on {who}'s disk, and its process is killed",
    "misdirect": "a misdirected write overwrites a record on {who}'s disk, and its process is killed",
    "pause": "{who}'s process is paused{time: for }",
    "clock_jump": "{who}'s clock jumps forward{time: by }",
    "clock_drift": "{who}'s clock runs at {amount:g} times normal speed{time: for }",
    "slow_disk": "{who}'s disk is {amount:g} times slower{time: for }",
    "diverge": "{who}'s state gets a wrong record",
    "verify": "{who} is asked to compare the states of all members",
    "stall_disk": "{who}'s disk stalls{time: for }",
    "fill_disk": "{who}'s disk is full{time: for }",
    "sync_error": "{who}'s next sync will fail",
    "isolate": "{who} is isolated from all other members{time: for }",
    "break_links": "all connections of {who} are reset",
    "move": "{who} is killed, and restarts at another address",
    "copy": "a second process starts from a copy of {who}'s disk",
    "old_copy": "{who}'s disk is copied; later the member restarts from that copy while its leader is down",
    "revert": "{who}'s disk is copied; later it is rolled back to that copy, and an operator readmits the member",
    "cut_transfers": "snapshot transfers to and from {who} are interrupted",
    "echo": "old messages to {who} are delivered again",
    "partition": "the network is partitioned into {who}{time: for }",
    "one_way": "messages from {who} are dropped{time: for }",
    "delay": "messages from {who} are held back{time: for }",
    "ring": "each member can reach only its neighbours in the ring {who}{time: for }",
    "flaky": "messages are dropped, duplicated and delayed{time: for }",
    "corrupt": "bits flip in messages{time: for }",
    "heal": "all faults end",
    "bootstrap": "empty nodes form a second cluster",
    "discover": "empty nodes with autopilot form a second cluster",
    "raise_version": "{who} is asked for a newer data version",
    "hand_over": "the leader is asked to transfer leadership to {who}",
    "reconfigure": "the leader is asked to change the role of {who}",
    "recover": "a second cluster is recovered from what a crash would leave on {who}'s disk",
    "restore": "{who} writes a backup, and a second cluster is restored from it",
}
"""A sentence template for each kind of fault."""


class _OptionalDuration(str):
    """A duration as text, for an optional part of a sentence template.

    The format spec is used as a prefix: ``{time: for }`` gives " for 2s", or "" if the duration is empty.
    """

    __slots__ = ()

    def __format__(self, spec: str) -> str:
        return spec + self if self else ""


def format_fault(fault: Fault) -> str:
    """Describe *fault*, whose targets must already be resolved to member names."""
    between = " to " if fault.do in ("one_way", "delay") else " | "
    target = between.join(" ".join(group) for group in fault.groups) or fault.node or ""
    target = "every member" if target == ALL_NODES else target
    time = _OptionalDuration(format_duration(fault.for_ns) if fault.for_ns else "")
    template = FAULT_TEMPLATES.get(fault.do, f"{fault.do} {{who}}")
    return f"fault {fault.id}: {template.format(who=target, time=time, amount=fault.amount)}"
