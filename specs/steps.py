"""Translate the recorded steps of simulated Raft cores into actions of ``Raft.tla``.

Each record becomes one action, or several in a fixed order if the core does several things at once: three writes that
are synced together become three ``persisted`` actions. The event and the state change determine the action; the
specification decides whether it was allowed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import DropSnapshot, Effect, MessageRefused, Persist, PersistSnapshot, Send
from huton.core.raft.events import CommitLearned, Event, PersistDeferred, Persisted, Propose, Receive, SnapshotReceived
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    Stored,
    TimeoutNow,
)
from huton.core.raft.types import Configuration, EntryKind, NodeId, Role
from huton.sim.reference_quorum import voter_sets
from specs.recorder import CoreState, SoleCommit, StepRecord

Value = int | str | frozenset["Value"] | dict[str, "Value"] | tuple["Value", ...]
"""A value that can be written in TLA+."""

Action = tuple[str, tuple[Value, ...]]

ROLES: Final = {
    Role.FOLLOWER: "follower",
    # A pre-candidate has not promised anything yet.
    Role.PRE_CANDIDATE: "follower",
    Role.CANDIDATE: "candidate",
    Role.LEADER: "leader",
}


@attrs.frozen(kw_only=True)
class SpecStep:
    """One action of the specification.

    Attributes:
        record: the index of the record that produced the action.
        node: the acting node, numbered from 1.
        action, arguments: as in ``Raft.tla``.
        core: the core's state after the record's last action; empty for its earlier actions.
        sent: the messages that the core sent.
        votes_and_matches: a candidate's votes and a leader's match indexes; empty for other roles.
    """

    record: int
    node: int
    action: str
    arguments: tuple[Value, ...]
    core: dict[str, Value] = attrs.Factory(dict)
    sent: tuple[tuple[Value, ...], ...] = ()
    votes_and_matches: tuple[Value, ...] = ()


@attrs.frozen(kw_only=True)
class SpecTrace:
    """A simulated run, or a prefix of it, translated for the specification.

    Attributes:
        name: the seed or schedule, shown if the trace is rejected.
        records: the recorded steps of the cores.
        steps: the same steps as actions.
        nodes: the node ids, in the order of their numbers.
        configurations: every configuration that was in a log, ordered by index, as (index, term, voter sets). The
            first is the initial configuration.
        failure: the simulator check that ended the run, or None.
    """

    name: str
    records: Sequence[StepRecord]
    steps: Sequence[SpecStep]
    nodes: Sequence[NodeId]
    configurations: tuple[Value, ...]
    failure: str | None = None

    @property
    def terms(self) -> int:
        """The highest term of any core, at least 1."""
        return max([1, *(record.after.term for record in self.records)])


def make_trace(
    name: str,
    records: Sequence[StepRecord],
    nodes: Sequence[NodeId],
    initial_configuration: Configuration,
    failure: str | None = None,
) -> SpecTrace:
    """Return *records* as actions of the specification, with *nodes* numbered in this order."""
    translation = _Translator(nodes)
    return SpecTrace(
        name=name,
        records=records,
        steps=tuple(translation.steps(records)),
        nodes=nodes,
        configurations=translation.configurations(initial_configuration, records),
        failure=failure,
    )


class _Translator:
    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self._number = {node: number for number, node in enumerate(nodes, start=1)}
        self._previous_state: dict[NodeId, CoreState] = {}
        # Each node's pending disk writes, as the specification counts them.
        self._writes: dict[NodeId, list[int]] = {node: [] for node in nodes}
        # The nodes whose drivers are writing an entry that the core does not know yet.
        self._ahead: set[NodeId] = set()

    def steps(self, records: Sequence[StepRecord]) -> Iterator[SpecStep]:
        for position, record in enumerate(records):
            node = self._number[record.node]
            *first, (action, arguments) = list(self._actions(record)) or [("nothing", ())]
            for early, early_arguments in first:
                yield SpecStep(record=position, node=node, action=early, arguments=early_arguments)
            sent = dict.fromkeys(message for effect in record.effects for message in self._sent_messages(effect))
            yield SpecStep(
                record=position,
                node=node,
                action=action,
                arguments=arguments,
                core={} if record.node in self._ahead else self._core_values(record),
                sent=tuple(sent),
                votes_and_matches=self._votes_and_matches(record.after),
            )
            self._previous_state[record.node] = record.after

    def configurations(self, initial_configuration: Configuration, records: Sequence[StepRecord]) -> tuple[Value, ...]:
        """Return *initial_configuration* and every configuration written to any log since."""
        written = {
            (index, entry.term): decode_configuration(entry.data)
            for record in records
            for effect in record.effects
            if isinstance(effect, Persist)
            for index, entry in enumerate(effect.entries, start=effect.first_index)
            if entry.kind is EntryKind.CONFIGURATION
        }
        found = [((0, 0), initial_configuration), *sorted(written.items())]
        return tuple((index, term, self._quorums(configuration)) for (index, term), configuration in found)

    def _quorums(self, configuration: Configuration) -> Value:
        return frozenset(frozenset(self._number[id] for id in voters) for voters in voter_sets(configuration))

    def _actions(self, record: StepRecord) -> Iterator[Action]:
        """Yield the specification's actions for this step."""
        before, after, event = self._previous_state.get(record.node), record.after, record.event
        if event is None or before is None:
            self._writes[record.node].clear()
            self._ahead.discard(record.node)
            if before is not None:
                yield "new_state", (after.commit_index,)
            return
        if isinstance(event, SoleCommit):
            yield from self._sole_commit_actions(record.node, event, after)
            return
        yield from self._track_writes(record)
        if any(isinstance(effect, MessageRefused) for effect in record.effects):
            return  # The specification never sends such a message.
        match event:
            case PersistDeferred():
                yield "defer", ()
            case Receive(message=RequestVote() as request) if after.voted_for == event.sender and (
                (before.term, before.voted_for) != (after.term, after.voted_for)
            ):
                yield "handle_request_vote", (request.term, self._number[event.sender])
            case Receive(message=AppendEntries() as append) if append.term >= before.term:
                # With a full disk the follower drops most entries, but still accepts the sender as its leader.
                entries = append.entries
                if after.disk_full:
                    entries = entries[: max(0, after.last_index - append.prev_log_index)]
                ignored = append.entries and not entries
                last = append.prev_log_index + len(entries)
                rest = (0, 0, 0) if ignored else (append.prev_log_index, last, append.leader_commit)
                yield "handle_append_entries", (append.term, *rest)
            case CommitLearned() if after.commit_index > before.commit_index:
                yield "handle_commit_learned", (event.term, event.index)
            case SnapshotReceived() if event.term >= before.term:
                yield from self._snapshot_actions(event, before, record.effects)
            case Propose() if after.last_index > before.last_index:
                yield "handle_propose", (after.last_index - before.last_index,)
            case _:
                yield from self._state_change_actions(before, after, event)

    def _sole_commit_actions(self, node: NodeId, event: SoleCommit, after: CoreState) -> Iterator[Action]:
        """Yield the ordinary actions for a commit in one step. No follower's acknowledgement counts."""
        if event.is_finished:
            self._ahead.discard(node)
            yield "persisted", ()
            yield "maybe_commit", (self._match_index({}), after.commit_index)
        else:
            self._ahead.add(node)
            yield "handle_propose", (1,)

    def _track_writes(self, record: StepRecord) -> Iterator[Action]:
        """Track the node's pending writes, and yield ``persisted`` for each that is now synced."""
        writes = self._writes[record.node]
        if isinstance(record.event, Persisted):
            while writes and writes[0] <= record.event.seq:
                del writes[0]
                yield "persisted", ()
        elif isinstance(record.event, PersistDeferred):
            writes.clear()
        writes.extend(_log_write_seqs(record.effects))

    def _snapshot_actions(
        self, event: SnapshotReceived, before: CoreState, effects: Sequence[Effect]
    ) -> Iterator[Action]:
        if any(isinstance(effect, DropSnapshot) and not effect.redundant for effect in effects):
            # Another snapshot is being written, so the follower only accepts the sender as its leader.
            yield "handle_append_entries", (event.term, 0, 0, 0)
            return
        if event.term > before.term and any(isinstance(effect, PersistSnapshot) for effect in effects):
            # The new term is written separately, before the snapshot.
            yield "observe_term", (event.term,)
        yield "handle_snapshot", (event.term, event.snapshot.index)

    def _state_change_actions(self, before: CoreState, after: CoreState, event: Event) -> Iterator[Action]:
        """Yield the actions that a timeout, a reply or a sync caused."""
        if before.role is Role.LEADER and after.commit_index > before.commit_index:
            # Commit first: a voter that was counted may be removed by the end of the step.
            match_index = dict(before.match_index)
            if isinstance(event, Receive) and isinstance(event.message, AppendEntriesReply):
                match_index[event.sender] = event.message.index
            yield "maybe_commit", (self._match_index(match_index), after.commit_index)
        elif before.role is Role.FOLLOWER and after.role is Role.FOLLOWER and after.commit_index > before.commit_index:
            yield "commit_with_leader", (after.commit_index,)
        if after.term > before.term:
            yield ("campaign", ()) if after.role is Role.CANDIDATE else ("observe_term", (after.term,))
        elif after.role is Role.LEADER and before.role is not Role.LEADER:
            yield "handle_vote_reply", (self._votes(after),)
        elif ROLES[before.role] != "follower" and ROLES[after.role] == "follower":
            yield "become_follower", ()
        elif after.role is Role.LEADER and after.last_index > before.last_index:
            yield "handle_propose", (after.last_index - before.last_index,)

    def _core_values(self, record: StepRecord) -> dict[str, Value]:
        after = record.after
        firsts = [after.base_index, *(run.first_index for run in after.term_runs)]
        terms = [after.base_term, *(run.term for run in after.term_runs)]
        lasts = [*(first - 1 for first in firsts[1:]), after.last_index]
        return {
            "term": after.term,
            "vote": 0 if after.voted_for is None else self._number[after.voted_for],
            "role": ROLES[after.role],
            "log": tuple(zip(firsts, lasts, terms, strict=True)),
            "commit": after.commit_index,
            "writes": len(self._writes[record.node]),
            "durable": after.durable_index,
            "applied": after.applying_index,
        }

    def _votes_and_matches(self, core: CoreState) -> tuple[Value, ...]:
        if core.role not in (Role.CANDIDATE, Role.LEADER):
            return ()
        return self._votes(core), self._match_index(dict(core.match_index))

    def _votes(self, core: CoreState) -> frozenset[int]:
        return frozenset(self._number[voter] for voter in core.votes)

    def _match_index(self, match_index: Mapping[NodeId, int]) -> tuple[int, ...]:
        return tuple(match_index.get(node, 0) for node in self._number)

    def _sent_messages(self, effect: Effect) -> Iterator[tuple[Value, ...]]:
        """Yield the message that *effect* sends, if it matters for safety."""
        if not isinstance(effect, Send):
            return
        name, message = type(effect.message).__name__, effect.message
        match message:
            case RequestVote():
                yield name, message.term, message.last_log_term, message.last_log_index
            case RequestVoteReply() if message.granted:
                yield name, message.term, self._number[effect.to]
            case AppendEntries():
                terms = tuple(entry.term for entry in message.entries)
                yield name, message.term, message.prev_log_index, message.prev_log_term, terms, message.leader_commit
            case AppendEntriesReply() if message.success:
                yield name, message.term, message.index
            case Stored():
                yield name, message.term, message.index
            case RequestVoteReply() | AppendEntriesReply() | PreVoteReply(granted=False) | TimeoutNow():
                yield "term", message.term
            case PreVote() | PreVoteReply():
                pass


def _log_write_seqs(effects: Sequence[Effect]) -> Iterator[int]:
    """Yield the sequence number of each write, except writes that only compact the log."""
    for effect in effects:
        match effect:
            case PersistSnapshot():
                yield effect.seq
            case Persist() if effect.hard_state is not None or effect.truncate_from is not None or effect.entries:
                yield effect.seq
            case _:
                pass
