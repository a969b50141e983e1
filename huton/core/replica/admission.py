"""The leader's check that it can save the effects of commands, before they enter the log.

A short command can write far more than its own size, and all members must apply whatever is in the log. So the leader
compares each proposal with its *room*: its free disk space, quota and address space, less the unsaved changes and the
claims of the proposals that it has not applied yet.

1. If an upper bound on the proposal's effects fits, the leader appends it, and the bound is its claim.
2. Otherwise the proposal waits until the earlier ones are applied. A *trial* then runs it on a view of the state.
3. If a command does not fit, the leader writes a checkpoint, which may free space, and repeats the trial.
4. The leader appends the proposal without the commands that still do not fit. Their callers get ``StorageFull``.

The room is also limited to what a quorum has reported. Each entry must fit the address space of every active member,
because a member that runs out of that in a command must stop. Only the leader decides, and the log contains ordinary
entries, so members of any version agree. A member with less room than that relies on ``AppliedState.is_stalled``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Final

import attr
import attrs

from huton._util.pacing import CURRENT, Computation, Interrupted
from huton.core.raft import Raft
from huton.core.raft.types import NodeId, RequestId
from huton.core.replica.applier import AppliedState
from huton.core.replica.disk_queue import UNLIMITED, WRITE_OVERHEAD_PAGES, floor_bytes
from huton.core.replica.driver_interface import Growth
from huton.core.replica.sessions.encoding import (
    SessionCommands,
    decode_commands,
    encode_batch,
    is_batch,
    last_sequences,
)
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.interface import FreeSpace, PinnedState
from huton.core.wire.comparison import StateReport
from huton.core.wire.forwarding import OutcomeStatus, WriteOutcome
from huton.errors import StorageError

ROOM_BYTES_MIN: int = 64 << 10
"""Commands that need no more than this in total are left to the reserve, until the disk counts as full."""

ENTRY_ROOM_BYTES_MIN: int = 10 << 20
"""An entry of this size is left to the margin in a peer's address space, so that no peer can block ordinary writes."""

SILENT_TIMEOUTS: Final = 5
"""The address space of a peer counts until it has not replied for this many election timeouts."""

MEMORY_FACTOR: Final = 3
"""Until a checkpoint ends, its data is in the address space three times: in the overlay, as new pages, and mapped."""

UNKNOWN_ENTRY_BYTES: Final = 2 << 30
"""The claim of an unapplied entry that was not admitted here, such as one from an earlier leader."""

REPORTED_BYTES: Final = 1 << 20
"""The precision with which members report their room."""

UNLIMITED_MEMORY_BYTES: Final = 1 << 40
"""More address space than this counts as unlimited."""

Proposal = tuple[RequestId, bytes]

_SECOND: Final = itemgetter(1)
_REFUSED: Final = WriteOutcome(
    OutcomeStatus.STORAGE_FULL,
    message="the disk, the storage quota or ulimit -v leaves no room for this write; nothing was written",
)


@attr.s(auto_attribs=True)
class Room:
    """The bytes that further commands may use.

    Attributes:
        data: for new records, as far as the quota and the address space limit them.
        entry: for the new records of one entry, as far as the address space of the peers limits them.
        disk: for new records and log entries. They may use a quarter of the reserve, so that deletes keep working.
        pages: for these and the pages that a checkpoint copies, which the next one frees again.
        stored: the size of the state, which bounds those copies.
        page: the page size.
    """

    data: int
    entry: int
    disk: int
    pages: int
    stored: int
    page: int

    def fits(self, earlier: int, log_bytes: int, size: int, records: int) -> bool:
        """Return whether there is room for *records* changes of *size* bytes, and for *log_bytes* of commands.

        *earlier* is the part of *size* that belongs to earlier entries.
        """
        if size + log_bytes <= ROOM_BYTES_MIN:
            return True
        if size - earlier > self.entry:
            return False
        copied = min(self.stored, records * self.page) + WRITE_OVERHEAD_PAGES * self.page
        return size <= self.data and size + log_bytes <= self.disk and size + log_bytes + copied <= self.pages


@attr.s(auto_attribs=True)
class Verdict:
    """The result of the trial of one proposal.

    Attributes:
        admitted: the commands that fit.
        refused: the positions of the others.
        claim: the space that the admitted commands need.
    """

    admitted: list[SessionCommands]
    refused: list[int]
    claim: int


class Admission:
    """Decides when the leader's proposals enter the log, and with which commands. It admits all until ``enable``.

    Args:
        request_checkpoint: starts a checkpoint of the applied changes, unless one is in progress.

    Attributes:
        held: the proposals that wait for a trial, in order.
        held_bytes: their total size.
        rejected: proposals without any room that could not be shortened. The caller must answer and remove them.
        trial: the trial that runs in slices, if any.
    """

    def __init__(self, raft: Raft, applied: AppliedState, request_checkpoint: Callable[[], None]) -> None:
        self.held: Final[deque[Proposal]] = deque()
        self.held_bytes = 0
        self.rejected: Final[list[RequestId]] = []
        self.trial: Computation[list[Verdict]] | None = None
        self._raft: Final = raft
        self._applied: Final = applied
        self._request_checkpoint: Final = request_checkpoint
        self._growth: Growth | None = None
        self._free_space: Callable[[], FreeSpace]
        self._free_memory: Callable[[], int]
        self._claims: dict[RequestId, int] = {}
        self._claimed = 0
        self._refused: dict[RequestId, list[int]] = {}
        # The entries up to this index have no claim of their own, and each counts as this many bytes.
        self._unknown_index, self._unknown_bytes = 0, UNKNOWN_ENTRY_BYTES
        self._maintenance_bytes = 0
        # The index that a checkpoint must reach before the held proposals get their second trial, or 0.
        self._save_index = 0
        self._view: PinnedState | None = None
        self._verdicts: list[Verdict] | None = None
        # The size that this member's state can reach before each peer, and before a quorum of ``_quorums``, is full.
        self._capacities: dict[NodeId, int] = {}
        self._quorum_capacity = UNLIMITED
        self._quorums: object = None
        # The room that each peer's address space leaves for one entry, if that is limited.
        self._memories: dict[NodeId, int] = {}
        self._reported_index = -1
        # The last entry that has added much data, and the unsaved bytes after the last entry.
        self._large_index = self._unsaved = 0

    def enable(self, growth: Growth, free_space: Callable[[], FreeSpace], free_memory: Callable[[], int]) -> None:
        """Check proposals from now on. *free_memory* returns the address space that commands may still use."""
        self._growth, self._free_space, self._free_memory = growth, free_space, free_memory

    def admits_at_once(self, commands: Sequence[bytes], size: int) -> bool:
        """Return whether a sole member with nothing in progress may commit *commands*, which have a small *size*."""
        growth = self._growth
        return growth is None or growth.is_plain(commands) or self._claim_for(growth, commands, size) >= 0

    def admit(self, proposals: tuple[Proposal, ...]) -> tuple[Proposal, ...]:
        """Return what to propose now, of the held and the new *proposals*. Call this after every event while some wait.

        The caller must report the end of each returned proposal to ``finish``.
        """
        growth, held = self._growth, self.held
        if growth is None:
            return proposals
        admitted: list[Proposal] = []
        for proposal in proposals:
            if self._may_overtake(growth, proposal[1]) if held else self._claim(growth, proposal):
                admitted.append(proposal)
            else:
                held.append(proposal)
                self.held_bytes += len(proposal[1])
        while held and self.trial is None:
            if self._verdicts is not None:
                self._conclude(self._verdicts, admitted)
            elif self._must_wait():
                break
            else:
                while held and self._claim(growth, held[0]):
                    admitted.append(self._pop())
                    self._save_index = 0
                if held and not self._claims:
                    self._start_trial(growth)
        return tuple(admitted)

    def admit_maintenance(self, command: bytes, count: int) -> list[bytes]:
        """Return what to propose for *count* copies of the maintenance *command*. Nothing means: ask again later.

        Maintenance that needs space never uses the reserve. It is given up if even a checkpoint cannot make room.
        """
        growth, overlay = self._growth, self._applied.overlay
        if growth is None or not (bound := growth.bound([command], len(command), 0)):
            return [command] * count
        if self.trial is not None or self._unknown_index > self._applied.index:
            return []
        try:
            space = self._free_space()
        except OSError, StorageError:
            return [command]  # Writing the entry reports the error.
        # What the other members report includes their reserve, is rounded, and may be a little out of date.
        others = self._quorum_room(space.state_used) - space.reserve - 2 * REPORTED_BYTES
        room = min(space.state, self._free_memory() // MEMORY_FACTOR, others)
        pending = 2 * overlay.bytes_total + self._claimed
        fitting = min(room - pending, self._own_room(space, pending).pages) // bound
        if self._raft.accepts_only_deletes or room < bound or (fitting <= 0 and not pending):
            return [growth.cancel(command)]
        if fitting <= 0:
            self._request_checkpoint()
            return []
        self._maintenance_bytes = min(count, fitting) * bound
        return [command] * min(count, fitting)

    def on_maintenance_proposed(self) -> None:
        """Claim the space for the entry from ``admit_maintenance``, which the Raft core has appended or rejected."""
        if self._maintenance_bytes:
            self._unknown_index, self._unknown_bytes = self._raft.log.last_index, self._maintenance_bytes
            self._maintenance_bytes = 0

    def finish(self, id: RequestId, outcomes: list[WriteOutcome]) -> None:
        """Release the claim of the proposal *id*, and insert the outcomes of its refused commands into *outcomes*."""
        self._claimed -= self._claims.pop(id, 0)
        if self._refused:
            for position in self._refused.pop(id, []):
                outcomes.insert(position, _REFUSED)
        if self._capacities:
            before, self._unsaved = self._unsaved, self._applied.overlay.bytes_total
            if self._unsaved > before + REPORTED_BYTES:
                self._large_index = self._applied.index

    def add_room(self, report: StateReport) -> StateReport:
        """Return *report* with what this member knows about its own room."""
        if (space := self._measure()) is None:
            return report
        room, memory = self._own_room(space, self._applied.overlay.bytes_total), self._free_memory()
        is_stuck, self._reported_index = self._raft.disk_full and report.applied == self._reported_index, report.applied
        # A snapshot needs disk space beside the state that it replaces.
        state_bytes_max = min(space.state + space.state_used, space.disk) - space.reserve // 2
        return attrs.evolve(
            report,
            room=_round(min(room.data, room.disk)),
            # A stalled member checks its memory itself.
            memory=None if memory >= UNLIMITED_MEMORY_BYTES or self._applied.is_stalled else _round(memory),
            state_bytes_max=_round(state_bytes_max) if is_stuck else None,
        )

    def on_report(self, peer: NodeId, report: StateReport) -> None:
        """Record the room that *peer* has reported."""
        self._memories = {id: size for id, size in self._memories.items() if id in self._raft.peers and id != peer}
        if report.memory is not None:
            self._memories[peer] = max(report.memory // MEMORY_FACTOR, ENTRY_ROOM_BYTES_MIN)
        if (report.applied < self._large_index and peer in self._capacities) or (space := self._measure()) is None:
            return
        stored = space.state_used + self._applied.overlay.bytes_total
        self._capacities = {id: size for id, size in self._capacities.items() if id in self._raft.peers}
        self._capacities[peer] = UNLIMITED if report.room is None else stored + report.room + REPORTED_BYTES
        self._quorums = None

    def stores_less_than(self, size: int) -> bool:
        """Return whether the last checkpoint is known to be smaller than *size*."""
        return (space := self._measure()) is not None and space.state_used < size

    def _measure(self) -> FreeSpace | None:
        try:
            return None if self._growth is None else self._free_space()
        except OSError, StorageError:
            return None

    def has_memory_for(self, data: bytes) -> bool:
        """Return whether it is certain that the address space suffices to apply the entry payload *data*."""
        growth = self._growth
        return growth is None or growth.bound(_commands_in(data), len(data), 1 << 40) <= self._free_memory()

    def on_unknown_entries(self) -> None:
        """Record that the log's unapplied entries have no claims."""
        self._unknown_index, self._unknown_bytes = self._raft.log.last_index, UNKNOWN_ENTRY_BYTES

    def run_slice(self) -> None:
        """Continue ``trial``, if there is one."""
        if self.trial is not None and self.trial.run_slice():
            self._verdicts = self.trial.result
            self._end_trial()

    def pop_held(self) -> list[RequestId]:
        """Give up on the held proposals, none of which is in the log, and return their ids."""
        self._end_trial()
        ids = [id for id, _ in self.held]
        self.held.clear()
        self._verdicts, self._save_index, self.held_bytes = None, 0, 0
        return ids

    def _pop(self) -> Proposal:
        self.held_bytes -= len(self.held[0][1])
        return self.held.popleft()

    def _may_overtake(self, growth: Growth, data: bytes) -> bool:
        """Return whether *data*, such as the renewal of a lease, needs no room and follows no held write of its own."""
        sessions = dict(last_sequences(data))
        for _, earlier in self.held:
            for id, _sequence in last_sequences(earlier):
                if id in sessions:
                    return False
        return not growth.bound(_commands_in(data), len(data), 0)

    # ------------------------------------------------------------------ bounds

    def _claim(self, growth: Growth, proposal: Proposal) -> bool:
        """Claim the upper bound on the effects of *proposal*, and return whether it fits."""
        id, data = proposal
        claim = self._claim_for(growth, _commands_in(data), len(data))
        if claim >= 0:
            self._claims[id] = claim
            self._claimed += claim
        return claim >= 0

    def _quorum_room(self, stored: int) -> int:
        """Return how much more a quorum can save, if this member has *stored* bytes."""
        quorums = self._raft.quorums
        if quorums is not self._quorums:
            self._quorums, self._quorum_capacity = quorums, UNLIMITED
            for voters in quorums:
                capacities = sorted([self._capacities.get(voter, UNLIMITED) for voter in voters])
                self._quorum_capacity = min(self._quorum_capacity, capacities[(len(voters) - 1) // 2])
        return self._quorum_capacity - stored

    def _entry_room(self) -> int:
        """Return how much one entry may add, for the active member with the least address space."""
        room, raft = UNLIMITED, self._raft
        for peer, size in self._memories.items():
            progress = raft.progress.get(peer)
            silent_ns_max = SILENT_TIMEOUTS * raft.config.election_timeout_ns
            if progress is not None and raft.cluster_time - progress.last_contact_at < silent_ns_max:
                room = min(room, size)
        return room

    def _claim_for(self, growth: Growth, commands: Sequence[bytes], size: int) -> int:
        """Return an upper bound on the effects of *commands* if that fits, and otherwise -1."""
        try:
            space = self._free_space()
        except OSError, StorageError:
            return 0  # Writing the entry reports the error.
        unsaved = self._applied.overlay.bytes_total
        bound = growth.bound(commands, size, space.state_used + unsaved)
        if self._memories and bound > self._entry_room():
            return -1
        room = self._free_memory() // MEMORY_FACTOR
        if not self._raft.disk_full:  # Otherwise the Raft core accepts only deletes.
            room = min(room, space.state + space.reserve // 4, self._quorum_room(space.state_used))
        room -= 2 * unsaved
        if self._unknown_index > self._applied.index:
            room -= self._unknown_bytes * (self._unknown_index - self._applied.index)
        return bound if not bound or self._claimed + bound <= max(room, ROOM_BYTES_MIN) else -1

    # ------------------------------------------------------------------ trials

    def _must_wait(self) -> bool:
        """Return whether the state or the free space may still change before the first held proposal."""
        raft, applied = self._raft, self._applied
        if self._claims or applied.index < self._unknown_index or applied.paused is not None:
            return True
        if raft.checkpoint_index >= self._save_index or raft.disk_full:
            return False
        self._request_checkpoint()
        return applied.checkpointing is not None

    def _own_room(self, space: FreeSpace, unsaved: int) -> Room:
        copied = min(space.state_used, self._applied.overlay.changes_total * space.page)
        return Room(
            data=min(space.state + space.reserve, self._free_memory() // MEMORY_FACTOR) - unsaved,
            entry=self._entry_room(),
            disk=space.disk - space.reserve * 3 // 4 - unsaved,
            pages=space.disk - floor_bytes(space) - unsaved - copied,
            stored=space.state_used,
            page=space.page,
        )

    def _has_memory(self, allocated: int) -> bool:
        return self._free_memory() > 0 and allocated // MEMORY_FACTOR <= self._entry_room()

    def _start_trial(self, growth: Growth) -> None:
        """Try the held proposals at once, or start ``trial`` if that takes long."""
        applied, pacer = self._applied, self._applied.pacer
        entries = [decode_commands(data) or [] for _, data in self.held]
        space, unsaved = self._free_space(), applied.overlay.bytes_total
        room = self._own_room(space, 2 * unsaved)
        room.data = min(room.data, self._quorum_room(space.state_used + unsaved))
        try_all = partial(self._try_all, growth, entries, room)
        try:
            if pacer is not None:
                CURRENT.check = pacer.check
            self._verdicts = try_all(applied.overlay)
        except Interrupted:
            pass
        finally:
            CURRENT.check = None
        if self._verdicts is None and pacer is not None:
            try:
                self._view = applied.overlay.pin()  # Other entries are applied between the slices.
            except StorageError:
                self._verdicts = try_all(applied.overlay)  # Too many views are open.
            else:
                self.trial = pacer.start(partial(try_all, self._view))

    def _end_trial(self) -> None:
        if self.trial is not None:
            self.trial.close()
        if self._view is not None:
            self._view.close()
        self.trial = self._view = None

    def _try_all(
        self, growth: Growth, entries: list[list[SessionCommands]], room: Room, state: StateReader
    ) -> list[Verdict]:
        trial = growth.start_trial(state, room.page, self._has_memory)
        revisions, index = self._applied.revisions, self._raft.log.last_index
        revision, log_bytes = max(revisions.last, index), 0
        size_max = max(min(room.data, room.entry, room.disk), ROOM_BYTES_MIN)
        verdicts: list[Verdict] = []
        for groups in entries:
            verdict, position, work, start = Verdict([], [], 0), 0, 0, trial.size + log_bytes
            fits = partial(room.fits, trial.size)
            for id, acked_below, commands in groups:
                session, admitted = self._applied.sessions.find(id), []
                for sequence, command in commands:
                    context = ApplyContext(index, self._raft.cluster_time, revision + 1, revisions.version)
                    context.earlier_work = work
                    is_repeated = session is not None and sequence <= session.last_sequence
                    if is_repeated or trial.run(context, command, size_max, partial(fits, log_bytes + len(command))):
                        admitted.append((sequence, command))
                        revision, work, log_bytes = revision + 1, work + context.work, log_bytes + len(command)
                    else:
                        verdict.refused.append(position)
                    position += 1
                if admitted:
                    verdict.admitted.append((id, acked_below, admitted))
            verdict.claim = max(0, trial.size + log_bytes - start)
            verdicts.append(verdict)
        return verdicts

    def _conclude(self, verdicts: list[Verdict], admitted: list[Proposal]) -> None:
        """Add the held proposals to *admitted*, unless a checkpoint could make room for more of their commands."""
        self._verdicts = None
        has_refusals = sum([len(verdict.refused) for verdict in verdicts]) > 0
        if has_refusals and not self._save_index and self._applied.overlay.changes_total and not self._raft.disk_full:
            self._save_index = self._applied.index
            return
        self._save_index = 0
        for verdict in verdicts:
            id, data = self._pop()
            if verdict.refused:
                if not is_batch(data):
                    self.rejected.append(id)
                    continue
                # Even an empty entry is written, because a log write is what detects a full disk.
                data, self._refused[id] = encode_batch(verdict.admitted), verdict.refused
            self._claims[id] = verdict.claim
            self._claimed += verdict.claim
            admitted.append((id, data))


def _round(size: int) -> int:
    return max(0, size) // REPORTED_BYTES * REPORTED_BYTES


def _commands_in(data: bytes) -> list[bytes]:
    commands: list[bytes] = []
    for group in decode_commands(data) or []:
        commands.extend(map(_SECOND, group[2]))
    return commands
