"""Record every step of every Raft core in a run, for checking against the TLA+ specifications.

When a replica handles one event, it may step its Raft core (the Raft state machine) several times, and a normal trace
shows only the final state. ``StepRecorder`` intercepts the replica's calls to the core and records each call. This
works only if the core runs as pure Python, and is not compiled with mypyc.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import attrs

from huton.core.raft.core import Raft
from huton.core.raft.effects import Effect
from huton.core.raft.events import Event
from huton.core.raft.log import RaftLog
from huton.core.raft.state import RaftState
from huton.core.raft.types import Configuration, Entry, Index, NodeId, Role, Term, TermRun
from huton.core.storage.memory import MemoryStorage
from huton.sim.runner import RunStopped
from huton.sim.trace import Trace

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


@attrs.frozen(kw_only=True)
class CoreState:
    """The recorded state of a Raft core after a step.

    Attributes:
        term, voted_for, role, commit_index: as in ``RaftState``.
        applying_index: the last entry passed to the state machine.
        durable_index: the last entry that the core considers durable.
        base_index, base_term: the entry just before the first one in the log.
        term_runs: the terms of the log's entries.
        last_index: the last entry in the log.
        votes: the nodes that granted this candidate their vote, including itself.
        match_index: on a leader, the last index known to be replicated on each follower.
        disk_full: whether the disk has no space for commands.
    """

    term: Term
    voted_for: NodeId | None
    role: Role
    commit_index: Index
    applying_index: Index
    durable_index: Index
    base_index: Index
    base_term: Term
    term_runs: tuple[TermRun, ...]
    last_index: Index
    votes: tuple[NodeId, ...]
    match_index: tuple[tuple[NodeId, Index], ...]
    disk_full: bool


@attrs.frozen(kw_only=True)
class SoleCommit:
    """A half of a commit in one step: the driver starts to write the entry, or the core learns that it is durable."""

    is_finished: bool


@attrs.frozen(kw_only=True)
class StepRecord:
    """One step of a Raft core, or the start of a process.

    Attributes:
        at: the virtual time, in nanoseconds.
        node: the node that took the step.
        event: the input event, or None if the process has just started from its disk.
        effects: the effects that the step produced.
        after: the core's state after the step.
    """

    at: int
    node: NodeId
    event: Event | SoleCommit | None
    effects: tuple[Effect, ...]
    after: CoreState


class StepRecorder(Trace):
    """A trace that collects step records instead of text, and stops the run after *records_max* records.

    Attributes:
        records: the steps, in order.
        nodes: all current and potential members, ordered by name.
        initial_configuration: the first configuration.
    """

    def __init__(self, records_max: int | None = None) -> None:
        super().__init__(None)
        self._records_max = records_max
        self.nodes: tuple[NodeId, ...] = ()
        self.initial_configuration = Configuration(())
        self._cores: dict[str, Raft] = {}
        self._storages: dict[str, MemoryStorage] = {}
        self.records: Final[list[StepRecord]] = []

    def on_event(self, now: int, event: str, name: str) -> None:
        """Stop the run before a member's disk is rolled back or repaired: in ``Raft.tla``, only Raft changes a disk."""
        if event in ("revert", "old_copy") or (event == "crashed" and self._storages[name].quarantined_at is not None):
            raise RunStopped
        if event == "sole_write_begun":
            self._record(now, self._cores[name], SoleCommit(is_finished=False), [])

    def on_start(self, member: SimMember) -> None:
        """Record the initial state of the process of *member*, and start recording each step of its Raft core."""
        if member.replica is None:
            return  # The member found its disk corrupt and did not start.
        raft, world = member.replica.raft, member.world
        self._cores[member.name], self._storages[member.name] = raft, member.storage
        original_step, original_commit = raft.step, raft.commit_alone
        self.nodes, self.initial_configuration = tuple(world.ids.values()), world.checks.run_state.initial_configuration

        def step(now: int, event: Event) -> list[Effect]:
            effects = original_step(now, event)
            self._record(world.now, raft, event, effects)
            return effects

        def commit_alone(entry: Entry) -> Index:
            index = original_commit(entry)
            self._record(world.now, raft, SoleCommit(is_finished=True), [])
            return index

        # Patch the instance, so that neither the replica nor the core needs to know about the recorder.
        raft.step = step  # type: ignore[method-assign]
        raft.commit_alone = commit_alone  # type: ignore[method-assign]
        self._record(world.now, raft, None, [])

    def _record(self, at: int, raft: Raft, event: Event | SoleCommit | None, effects: list[Effect]) -> None:
        state = raft.state
        record = StepRecord(at=at, node=state.id, event=event, effects=tuple(effects), after=_capture_core_state(state))
        self.records.append(record)
        if len(self.records) == self._records_max:
            raise RunStopped


def _capture_core_state(state: RaftState) -> CoreState:
    log = state.log
    base_term = log.term_at(log.base_index)
    assert base_term is not None, "the log must know the term of its base entry"
    return CoreState(
        term=state.current_term,
        voted_for=state.voted_for,
        role=state.role,
        commit_index=state.commit_index,
        applying_index=state.applying_index,
        durable_index=state.durability.index,
        base_index=log.base_index,
        base_term=base_term,
        term_runs=tuple(_term_runs(log))[::-1],
        last_index=log.last_index,
        votes=tuple(voter for voter, granted in state.votes.items() if granted),
        match_index=tuple((peer, progress.match_index) for peer, progress in state.progress.items()),
        disk_full=state.disk_full,
    )


def _term_runs(log: RaftLog) -> Iterator[TermRun]:
    """Yield a ``TermRun`` for each sequence of consecutive log entries that share a term, newest first."""
    index = log.last_index
    while index > log.base_index:
        term = log.term_at(index)
        assert term is not None, "the entry is in the log"
        index = log.find_conflict_by_term(index, Term(term - 1))
        yield TermRun(Index(index + 1), term)
