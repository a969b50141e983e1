"""Global facts about a run in progress, shared by all checks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import attr
import attrs

from huton.core.kv.commands import ENCODED_SWEEP, encode_command
from huton.core.kv.entry import KeyValue
from huton.core.kv.index_commands import BuildStep
from huton.core.kv.keyspace import scan
from huton.core.raft.cluster_clock import NEVER
from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, Entry, Index, NodeId, Role, Term
from huton.core.replica import Effect, Event, Send
from huton.core.storage.memory import MemoryState
from huton.core.wire.forwarding import PeerMessage

UNLIMITED_BYTES: Final = 1 << 62
"""A byte limit that is never reached."""

SWEEPS: Final = (ENCODED_SWEEP, encode_command(BuildStep()), encode_command(BuildStep(is_out_of_space=True)))
"""The commands with which a leader removes expired keys."""


@attr.s(auto_attribs=True)
class ObservedRaftState:
    """The most recently observed Raft state of one process."""

    term: Term
    voted_for: NodeId | None
    role: Role
    commit_index: Index
    applied: Index
    suspended_after: int = NEVER


@attr.s(auto_attribs=True)
class RunState:
    """The facts that a simulation run has established. No later step may contradict them.

    Attributes:
        initial_state: the cluster's initial state, if not empty. It counts as log entry 1.
        committed_terms: the terms of the canonical committed entries, from entry 1 on.
        committing_terms: for each committed entry, the term of the leader that committed it.
        cluster_times: the cluster time (the replicated clock) of each entry that any member has applied, from entry 1
            on.
        applied_entries: the entries that any member has applied, without an initial state.
        initial_configuration: the first configuration.
        configurations: every later configuration that a leader has appended, by the entry's index and term.
        votes: the vote of each member in each term.
        outcomes: the command and result of each revision.
        commands: (index, revision, command) for every applied command, in order.
        index_of: the index of the entry in which each command was applied.
        revision_of: the revision of each command.
        acknowledged_index: the highest index of a write that was acknowledged to its client.
        predictions: the cluster time, command and result of each renewal that a member could answer early.
        queue_commands: how often clients have submitted each command that involves a work queue.
        ended_session_used_at: when a command of an ended session was last applied, by the reference model.
        started_faults: the kinds of fault that have been injected so far, and when the last of each ends.
        exemptions: how often a check has used each exemption. docs/internals/simulator.md lists them.
        previous: the previously observed state of the member whose step is being checked.
        event, effects: the input and the output of that step.
        step_count: the number of steps so far, on all members.
    """

    initial_state: dict[bytes, bytes] = attrs.Factory(dict)
    committed_terms: list[Term] = attrs.Factory(list)
    committing_terms: list[Term] = attrs.Factory(list)
    cluster_times: list[int] = attrs.Factory(list)
    applied_entries: list[Entry] = attrs.Factory(list)
    initial_configuration: Configuration = Configuration(())
    configurations: dict[tuple[Index, Term], Configuration] = attrs.Factory(dict)
    votes: dict[tuple[str, Term], NodeId] = attrs.Factory(dict)
    outcomes: dict[int, tuple[bytes, bytes]] = attrs.Factory(dict)
    commands: list[tuple[int, int, bytes]] = attrs.Factory(list)
    index_of: dict[bytes, int] = attrs.Factory(dict)
    revision_of: dict[bytes, int] = attrs.Factory(dict)
    acknowledged_index: int = 0
    queue_commands: dict[bytes, int] = attrs.Factory(dict)
    predictions: dict[tuple[int, bytes, bytes], None] = attrs.Factory(dict)
    ended_session_used_at: int = -1
    started_faults: dict[str, int] = attrs.Factory(dict)
    exemptions: dict[str, int] = attrs.Factory(dict)
    previous: ObservedRaftState | None = None
    event: Event | None = None
    effects: Sequence[Effect] = ()
    step_count: int = 0
    _shared: dict[object, Any] = attrs.Factory(dict)

    def shared[T](self, kind: Callable[[], T]) -> T:
        """Return the run's only instance of the class *kind*, through which clients and checks share their facts."""
        if kind not in self._shared:
            self._shared[kind] = kind()
        instance: T = self._shared[kind]
        return instance

    def note_fault(self, kind: str, ends_at: int) -> None:
        self.started_faults[kind] = max(ends_at, self.started_faults.get(kind, 0))

    def count_exemption(self, name: str, uses: int = 1) -> None:
        """Record that a check accepts what it would otherwise report, because it has observed the cause *name*."""
        self.exemptions[name] = self.exemptions.get(name, 0) + uses

    def set_initial_state(self, state: dict[bytes, bytes]) -> None:
        """Record that the cluster starts with *state*."""
        self.initial_state = state
        self.committed_terms.append(Term(1))
        self.committing_terms.append(Term(1))
        self.cluster_times.append(0)

    def initial_keys(self, bucket: bytes) -> list[KeyValue]:
        """Return the initial keys of *bucket*."""
        return scan(MemoryState(self.initial_state), bucket)

    def configuration_index_at(self, state: RaftState, last: Index) -> Index:
        """Return the index of the newest configuration entry up to index *last*, or 0 if there is no such entry.

        *state* is the Raft state of one member. The search covers that member's log, including compacted entries.
        """
        newest = Index(0)
        for at, term in self.configurations:
            if newest < at <= last and self._log_contains(state, at, term):
                newest = at
        return newest

    def configuration_at(self, state: RaftState, last: Index) -> Configuration:
        """Return the cluster configuration that is in effect at index *last* in the log of the Raft *state*."""
        newest, found = 0, self.initial_configuration
        for (at, term), configuration in self.configurations.items():
            if newest < at <= last and self._log_contains(state, at, term):
                newest, found = at, configuration
        return found

    def active_configurations(self, state: RaftState) -> list[Configuration]:
        """Return the cluster configuration in effect at the commit index of *state*, and all later ones in its log."""
        held = [
            configuration
            for (at, term), configuration in self.configurations.items()
            if at > state.commit_index and self._log_contains(state, at, term)
        ]
        return [self.configuration_at(state, state.commit_index), *held]

    def _log_contains(self, state: RaftState, index: Index, term: Term) -> bool:
        """Return whether the log of *state* has the entry with this *index* and *term*.

        An entry that the log has already compacted counts if it was committed.
        """
        if index > state.log.base_index:
            return state.log.term_at(index) == term
        return index <= len(self.committed_terms) and self.committed_terms[index - 1] == term

    def committed_configuration_at(self, index: int) -> Configuration:
        """Return the configuration in effect at the committed entry *index*."""
        changes = [at for at, term in self.configurations if at <= index and self.committed_terms[at - 1] == term]
        return (
            self.configurations[max(changes), self.committed_terms[max(changes) - 1]]
            if changes
            else self.initial_configuration
        )

    def possible_configurations(self) -> list[Configuration]:
        """Return the newest committed cluster configuration, followed by the later ones that may still be committed."""
        last = len(self.committed_terms)
        return [
            self.committed_configuration_at(last),
            *(configuration for (index, _), configuration in self.configurations.items() if index > last),
        ]

    def messages_to(self, peer: NodeId) -> list[PeerMessage]:
        """Return the messages that the current step sends to *peer*."""
        return [effect.message for effect in self.effects if isinstance(effect, Send) and effect.to == peer]
