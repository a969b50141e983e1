"""Checks that the exhaustive search runs on each step of a single member.

If the randomized simulator checks the same rule, both checks have the same name.
"""

from __future__ import annotations

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import Apply, ChangeFinished, MessageRefused, Persist, Send
from huton.core.raft.events import Receive, TransferLeadership
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.types import CONFIGURATION, HardState, NodeId, Role
from huton.sim.exhaust.observations import CoreStep, View
from huton.sim.reference_quorum import voter_sets
from huton.sim.violation import Violation


def check_step(step: CoreStep) -> None:
    """Check one step of a core.

    Raises:
        Violation: the step breaks a rule.
    """
    before, after = step.before, step.after
    if after != before:
        _check_state(after)
        _check_transition(before, after)
    if isinstance(step.event, Receive):
        _check_reaction(step, step.event.sender, step.event.message)
    for effect in step.effects:
        match effect:
            case Send(to, message):
                _check_send(after, to, message)
            case Persist():
                _check_write(step, effect)
            case Apply():
                _check_apply(after, effect)
            case ChangeFinished(reason=None) if not (before.transferring or type(step.event) is TransferLeadership):
                if _last_change(after) > after.commit:
                    raise _violation("change-told", after, "reports a membership change as done before it is committed")
            case MessageRefused(sender, reason):
                raise _violation("sound-heard", after, f"refuses a message from {sender}: {reason}")


def check_restart(before: View, after: View) -> None:
    """Check the state in which a member restarts.

    Raises:
        Violation: the state does not match the disk.
    """
    _check_state(after)
    if HardState(after.term, after.vote) != before.disk.hard_state:
        raise _violation("vote-once", after, "restarts without the term and the vote that are on its disk")
    if after.applied != before.disk.checkpoint:
        raise _violation("indexes", after, f"restarts at entry {after.applied}, which is not its checkpoint")


def _violation(check: str, view: View, text: str) -> Violation:
    return Violation(check, f"{view.name} {text}")


def _last_change(view: View, before: int | None = None) -> int:
    """Return the index of the last configuration entry in the member's log, or 0 if there is none.

    If *before* is given, consider only the entries with a lower index.
    """
    entries = view.written.entries if before is None else view.written.entries[: before - 1]
    return max((index for index, entry in enumerate(entries, start=1) if entry.kind is CONFIGURATION), default=0)


def _check_state(view: View) -> None:
    written = view.written
    log = written.entries
    if view.terms != (written.base.term, *[entry.term for entry in log[written.base.index :]]):
        raise _violation("disk-known", view, "has a log in memory that differs from the log that it writes to disk")
    if not view.applied <= view.commit <= len(log):
        raise _violation("indexes", view, f"has applied {view.applied}, commit {view.commit}, last entry {len(log)}")
    if view.disk.entries[: view.synced] != log[: view.synced]:
        raise _violation("disk-known", view, f"considers entry {view.synced} synced, but the entry is not on its disk")
    if view.configuration != written.snapshot_at(len(log)).configuration:
        raise _violation("members-known", view, "does not use the latest configuration in its log")


def _check_transition(before: View, after: View) -> None:
    if after.term < before.term:
        raise _violation("monotonic-term", after, f"goes from term {before.term} to term {after.term}")
    if after.commit < before.commit or after.applied < before.applied:
        raise _violation("monotonic-commit", after, "lowers its commit index or its applied index")
    if after.term == before.term and before.vote not in (None, after.vote):
        raise _violation("vote-once", after, f"withdraws its vote for {before.vote} in term {after.term}")
    if after.role is Role.CANDIDATE and after.term > before.term:
        recent = (after.written.snapshot_at(index) for index in range(after.commit, len(after.written.entries) + 1))
        if not any(after.name in voters for state in recent for voters in voter_sets(state.configuration)):
            raise _violation("candidate-asks", after, "campaigns, but is not a voter")
    if before.role is Role.LEADER and after.term == before.term and after.commit > before.commit:
        term = after.written.entries[after.commit - 1].term
        if term != after.term:
            text = f"is leader of term {after.term}, and commits entry {after.commit} of term {term} by counting copies"
            raise _violation("commits-own-term", after, text)
    if after.role is Role.LEADER:
        voters = [voter for voters in voter_sets(after.configuration) for voter in voters]
        if after.name not in voters and _last_change(after) <= after.commit:
            raise _violation("leader-works", after, "stays leader after its removal from the voters is committed")


def _check_reaction(step: CoreStep, sender: NodeId, message: Message) -> None:
    """Check that the member does what *message* requires of it."""
    before, after = step.before, step.after
    is_proposed_term = isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted)
    if isinstance(message, PreVote) and (after.term, after.vote) != (before.term, before.vote):
        raise _violation("pre-voted", after, "changes its term or its vote because of a PreVote")
    if message.term > after.term and not (is_proposed_term or isinstance(message, RequestVote)):
        raise _violation("term-learnt", after, f"receives term {message.term}, but stays in term {after.term}")
    if isinstance(message, AppendEntries | RequestVote) and message.term < after.term:
        # A reply waits while the term and the vote are not synced.
        if after.written == after.disk and not any(isinstance(effect, Send) for effect in step.effects):
            raise _violation("term-told", after, f"does not reject {sender}'s request from term {message.term}")
    elif isinstance(message, RequestVote) and before.term < message.term == after.term and after.vote != sender:
        log = after.written.entries
        if (message.last_log_term, message.last_log_index) >= (log[-1].term if log else 0, len(log)):
            raise _violation("vote-due", after, f"denies its first vote of a term to {sender}, whose log is up to date")
    elif isinstance(message, TimeoutNow) and (before.role, before.term) == (Role.FOLLOWER, message.term):
        if after.name in after.configuration.voters and after.term == before.term:
            raise _violation("handed-over", after, "receives TimeoutNow, but does not campaign")
    elif isinstance(message, AppendEntriesReply):
        known = dict(before.match)
        if any(index < known.get(peer, 0) for peer, index in after.match):
            raise _violation("match-monotonic", after, f"lowers the match index of {sender}")


def _check_send(view: View, to: NodeId, message: Message) -> None:
    """Check that the disk holds everything that *message* promises (rules R1 to R4 in docs/internals/disk.md)."""
    if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
        return
    synced, log = view.disk.hard_state, view.written.entries
    if message.term > synced.term:
        text = f"sends {to} {type(message).__name__} in term {message.term}, but its disk has term {synced.term}"
        raise _violation("term-durable", view, text)
    match message:
        case RequestVoteReply(granted=True) if message.term == synced.term and synced.voted_for != to:
            raise _violation("vote-durable", view, f"votes for {to} before that vote is on its disk")
        case RequestVote() if (view.role, view.term) != (Role.CANDIDATE, message.term):
            raise _violation("candidate-asks", view, f"requests votes for term {message.term}, but is no candidate")
        case AppendEntriesReply(success=True, index=index) | Stored(index=index) if message.term == view.term:
            if index > len(view.disk.entries) or view.disk.entries[:index] != log[:index]:
                raise _violation("ack-durable", view, f"tells {to} that entry {index} is on its disk, but it is not")
        case AppendEntries() if view.role is Role.LEADER:
            if all(member.id != to for member in view.configuration.members):
                raise _violation("members-served", view, f"replicates its log to {to}, which is not a member")
        case TimeoutNow() if view.role is Role.LEADER and dict(view.match).get(to, 0) < len(log):
            raise _violation("handed-over", view, f"transfers leadership to {to}, which may lack part of the log")


def _check_write(step: CoreStep, write: Persist) -> None:
    before, after = step.before, step.after
    if write.truncate_from is not None:
        if before.role is Role.LEADER and after.term == before.term:
            raise _violation("leader-append-only", after, f"truncates its log while leader of term {after.term}")
        index = write.truncate_from
        old, new = before.written.entries[index - 1 : index], after.written.entries[index - 1 : index]
        if old and new in ((), old):
            raise _violation("tail-replaced", after, f"drops entry {index}, which conflicts with no received entry")
        if write.entries and write.entries[-1].term < write.entries[0].term:
            raise _violation("tail-replaced", after, f"replaces entry {index}, but keeps the entries after it")
    if after.role is Role.LEADER:
        for number, entry in enumerate(write.entries, start=write.first_index):
            if entry.kind is CONFIGURATION:
                _check_change(after, number)


def _check_change(view: View, index: int) -> None:
    """Check the configuration entry that a leader has appended at *index* (thesis §4.1)."""
    log = view.written.entries
    if not view.commit or log[view.commit - 1].term != view.term:
        raise _violation("one-change", view, f"changes the members before committing an entry in term {view.term}")
    if _last_change(view, before=index) > view.commit:
        raise _violation("one-change", view, "changes the members before the previous change is committed")
    if view.transferring:
        raise _violation("handed-over", view, "changes the members during a leadership transfer")
    last_new, last_old = voter_sets(view.written.snapshot_at(index - 1).configuration)
    new, old = voter_sets(decode_configuration(log[index - 1].data))
    if last_new != last_old:
        is_safe = new == old == last_new
    else:
        is_safe = old == last_new if new != old else len(set(new) ^ set(last_new)) <= 1
    if not is_safe:
        raise _violation("one-change", view, f"changes the voters from {last_new} to {new} in one step")


def _check_apply(view: View, effect: Apply) -> None:
    first, last = effect.first_index, effect.first_index + len(effect.entries) - 1
    if first != view.applied + 1 or last > view.commit or effect.entries != view.disk.entries[first - 1 : last]:
        text = f"applies entries {first} to {last}, which are not the next committed entries on its disk"
        raise _violation("state-machine-safety", view, text)
