"""One server: a real Raft core, its disk and its driver, and how they correspond to the abstract state."""

from __future__ import annotations

import itertools
from random import Random
from typing import Final

import attrs

from huton.core.raft import Raft, effects, events, messages
from huton.core.raft.membership import new_progress
from huton.core.raft.types import DATA_VERSION, HardState, RaftConfig, RecoveredState, Role, Snapshot, TermRun
from specs.single_steps.world import Log, World, common_prefix, configurations, positions, quorums, require

NOW: Final = 10**10
"""Time stands still. An input that needs a timer to expire moves its deadline instead."""


def up_to(random: Random, low: int, high: int) -> int:
    """Return a number from *low* to *high*, and prefer *high*, so that runs make progress."""
    return high if random.random() < 0.7 else random.randint(low, high)


@attrs.frozen
class Disk:
    """A server's durable state. The core sees only the part of *log* after *base*."""

    base: Snapshot
    hard_state: HardState = attrs.field(factory=HardState)
    log: Log = ()


@attrs.frozen
class Read:
    """What was known when a read started: the index that it must see, the latest round, and who confirmed the term."""

    lowest_index: int
    round: int
    requester: str | None


class Server:
    """Runs a core, and records in *world* what its disk holds and what it has sent.

    Attributes:
        writes: each pending write, with the disk that it leaves.
        replies: the driver's pending replies to ``Apply`` and ``ReadLog``.
        applied: the last index that the state machine has received.
        snapshot_log: the entries that the latest received snapshot stands for.
        reads: the reads so far, by id.
    """

    def __init__(self, id: str, world: World, random: Random) -> None:
        self.id, self.world, self.random = id, world, random
        self.disk = Disk(Snapshot(0, 0, 0, world.first))
        self.checkpoint = 0
        self.snapshot_log: Log = ()
        self.reads: list[Read] = []
        self.restart()

    @property
    def memory(self) -> Disk:
        """The disk after all pending writes."""
        return self.writes[-1][1] if self.writes else self.disk

    def restart(self) -> None:
        """Start a new core from the disk."""
        disk, random = self.disk, self.random
        entries = positions(disk.log)[disk.base.index + 1 :]
        recovered = RecoveredState(
            hard_state=disk.hard_state,
            snapshot=disk.base,
            term_runs=tuple(TermRun(*next(run)) for _, run in itertools.groupby(entries, lambda entry: entry[1])),
            sizes=(),
            last_index=len(disk.log),
            last_cluster_time=0,
            applied=self.checkpoint,
            configurations=tuple(change for change in configurations(disk.log) if change[0] > disk.base.index),
        )
        config = RaftConfig(
            id=self.id,
            data_version=DATA_VERSION,
            append_bytes_max=random.choice([1, 1000]),
            log_entries_kept=random.choice([0, 1, 100]),
            compact_entries=random.choice([1, 3]),
        )
        self.raft = Raft(config, recovered, lambda: config.election_timeout_ns, lambda command: command == b"free")
        self.raft.state.stepped_at = NOW
        self.writes: list[tuple[effects.Persist | effects.PersistSnapshot, Disk]] = []
        self.replies: list[events.Event] = []
        self.applied = self.checkpoint

    def invent_state(self) -> None:
        """Give a new core any volatile state that ``_check_state`` accepts, whether or not a run could produce it."""
        id, world, random, state, log = self.id, self.world, self.random, self.raft.state, self.disk.log
        term = self.disk.hard_state.term
        leader = world.leaders.get(term)
        if leader == id:
            state.role, state.leader, state.quorum_deadline = Role.LEADER, id, 2 * NOW
            state.announced_durable_index, state.round = world.announced[term], world.round[term]
            if unsynced := world.logs[term][len(log) :]:
                state.append(list(unsynced))
            log = world.logs[term]
            for peer in state.peers:
                progress = state.progress[peer] = new_progress(state, len(log) + 1)
                progress.data_version, progress.catch_up_index = DATA_VERSION, 1
                progress.acknowledge(up_to(random, 0, world.acked[peer, term]))
                progress.round_acknowledged = up_to(random, 0, world.echoed[peer, term])
        elif (id, term) in world.rows.candidate:
            state.role = Role.CANDIDATE
            state.votes = {voter: True for voter in world.servers if (voter, term, id) in world.rows.voted}
        elif leader is not None and random.random() < 0.7:
            state.leader, state.round_seen = leader, up_to(random, 0, world.round[term])
            state.matched = up_to(random, 0, common_prefix(log, world.logs[term]))
            state.leader_durable_index = random.randint(0, min(state.matched, world.announced[term]))
        lowest = max(self.checkpoint, world.commit_index[term] if leader == id else 0)
        state.commit_index = up_to(random, lowest, world.committed_prefix(log, term))
        self.applied = up_to(random, self.checkpoint, min(state.commit_index, len(self.disk.log)))
        state.applied = state.applying_index = self.applied

    # ------------------------------------------------------------------ steps

    def step(self, event: events.Event) -> None:
        """Give *event* to the core, record the effects, and check the result."""
        raft = self.raft
        led, commit_index = raft.current_term if raft.role is Role.LEADER else None, raft.commit_index
        self.world.counts["steps"] += 1
        old_log, produced = self.memory.log, raft.step(NOW, event)
        for effect in produced:
            if isinstance(effect, effects.Persist | effects.PersistSnapshot):
                self.writes.append((effect, self._after_write(effect)))
        # A leader may append or commit, and then step down in the same step.
        leads = raft.role is Role.LEADER or (led == raft.current_term and type(event) is not events.PersistDeferred)
        self._record_state(commit_index, leads=leads)
        for effect in produced:
            self._record_effect(effect)
            if isinstance(effect, effects.ReadReady):
                self._check_read(self.reads[effect.id], effect.index, old_log)
        self.world.check()
        self._check_state()

    def commit_alone(self, command: bytes) -> None:
        """Commit *command* in one step, as ``huton.core.replica.sole_member`` does, if the core allows it."""
        raft = self.raft
        if not raft.may_commit_alone(NOW):
            return
        self.world.counts.update(["steps", "commits in one step"])
        require(not self.writes, "a commit in one step overtakes no write")
        entry, commit_index = raft.next_entry(command), raft.commit_index
        disk = attrs.evolve(self.disk, log=(*self.disk.log, entry))
        self.world.lead(self.id, raft.current_term, disk.log)
        self._store(disk)
        index = raft.commit_alone(entry)
        self._record_state(commit_index, leads=True)
        self._record_effect(effects.Apply(index, (entry,)))
        if self.random.random() < 0.7:
            self.replies.pop()
            raft.finish_alone()
        self.world.check()
        self._check_state()

    def complete_write(self) -> int:
        """Complete the oldest pending write without telling the core, and return its sequence number."""
        if isinstance(self.writes[0][0], effects.PersistSnapshot):
            while self.replies:  # The driver replaces the state only between batches of entries.
                self.step(self.replies.pop(0))
            self.checkpoint = self.applied = self.writes[0][0].snapshot.index
        write, disk = self.writes.pop(0)
        self._store(disk)
        self.world.check()
        return write.seq

    def _after_write(self, write: effects.Persist | effects.PersistSnapshot) -> Disk:
        disk, counts = self.memory, self.world.counts
        counts["writes behind others"] += bool(self.writes)
        if isinstance(write, effects.PersistSnapshot):
            counts["snapshots"] += 1
            return Disk(write.snapshot, disk.hard_state, self.snapshot_log)
        log, base = disk.log, write.compact_to or disk.base
        if write.truncate_from is not None:
            require(write.truncate_from > self.applied, "applied entries stay in the log")
            counts["conflicts"] += write.truncate_from <= len(log) and bool(write.entries)
            log = log[: write.truncate_from - 1]
        require(not write.entries or write.first_index == len(log) + 1, "a write continues the log")
        log += write.entries
        if write.compact_to is not None:
            counts["compactions"] += 1
            require(base.index <= self.checkpoint, "a checkpoint holds the compacted entries")
            prefix = positions(log)[base.index][1], self.world.configuration(log[: base.index])
            require((base.term, base.configuration) == prefix, "the base of a log describes the compacted entries")
        return Disk(base, write.hard_state or disk.hard_state, log)

    # ------------------------------------------------------------------ the abstract state

    def _store(self, disk: Disk) -> None:
        """Record a completed write. In the proof, a vote, a request or an acknowledgement exists from then on."""
        id, world, old, self.disk = self.id, self.world, self.disk, disk
        term, vote = disk.hard_state.term, disk.hard_state.voted_for
        world.replace("left", id, [(earlier,) for earlier in range(term)])
        world.replace("stored", id, positions(disk.log))
        if vote is not None:
            world.add("voted", (id, term, vote))
        if vote == id and old.hard_state != disk.hard_state:
            world.add("asked", (id, term, *positions(disk.log)[-1]))
        if disk.log and disk.log[-1].term == term:
            world.acknowledge(id, term, len(disk.log))
        self._record_candidacy()

    def _record_candidacy(self) -> None:
        term = self.raft.current_term
        is_candidate = self.raft.role is Role.CANDIDATE and self.disk.hard_state.term == term
        self.world.replace("candidate", self.id, [(term,)] if is_candidate else [])

    def _record_state(self, old_commit_index: int, *, leads: bool) -> None:
        world, log, term, index = self.world, self.memory.log, self.raft.current_term, self.raft.commit_index
        self._record_candidacy()
        if leads:
            world.lead(self.id, term, log)
            world.commit_index[term] = max(world.commit_index[term], index)
        if (leads and index > old_commit_index) or index > world.committed_prefix(log, term):
            require(index <= common_prefix(log, world.logs.get(term, ())), "a committed entry is in the leader's log")
            require(leads or index <= world.announced[term], "a follower commits only announced entries")
            world.counts["commits" if leads else "follower commits"] += 1
            world.add("committed", (term, index))

    def _record_effect(self, effect: effects.Effect) -> None:
        match effect:
            case effects.Send():
                self._record_message(effect.to, effect.message)
            case effects.Apply(first_index=first, entries=entries):
                require(first == self.applied + 1, "entries are applied in order")
                require(self.disk.hard_state.term == self.raft.current_term, "entries are applied in a durable term")
                self.applied += len(entries)
                self.world.add("applied", *((self.id, at, entry.term) for at, entry in enumerate(entries, first)))
                self.replies.append(events.Applied(self.applied))
            case effects.ReadLog(first_index=first, last_index=last):
                self.replies.append(events.LogRead(first, self.memory.log[first - 1 : up_to(self.random, first, last)]))

    def _record_message(self, to: str, message: messages.Message) -> None:
        id, world, term = self.id, self.world, message.term
        match message:
            case messages.RequestVote():
                world.add("asked", (id, term, message.last_log_index, message.last_log_term))
            case messages.RequestVoteReply(granted=True):
                world.add("voted", (id, term, to))
            case messages.AppendEntries(prev_log_index=previous):
                entries = [(term, index, entry.term) for index, entry in enumerate(message.entries, previous + 1)]
                world.add("elected", (id, term))
                world.add("sent", (term, previous, message.prev_log_term), *entries)
                world.round[term] = max(world.round[term], message.round)
            case messages.AppendEntriesReply():
                world.echoed[id, term] = max(world.echoed[id, term], message.round)
                if message.success:
                    world.acknowledge(id, term, message.index)
            case messages.Stored():
                world.acknowledge(id, term, message.index)
                world.announced[term] = max(world.announced[term], message.index)

    def _check_read(self, read: Read, index: int, old_log: Log) -> None:
        """Check the conditions of ``specs.proof.reads``. The step may have changed the voters after it answered."""
        world, term, log = self.world, self.raft.current_term, self.memory.log
        world.counts["reads"] += 1
        require(index >= read.lowest_index, "a read sees earlier commits and announcements")
        require(positions(log)[index][1] == term, "a read sees a commit of the leader's term")
        confirming = {self.id, read.requester, *(id for id in world.servers if world.echoed[id, term] > read.round)}
        allowed = quorums(world.configuration(old_log)) + quorums(world.configuration(log))
        require(any(map(confirming.issuperset, allowed)), "a quorum confirms a read")

    def _check_state(self) -> None:
        """Check that the core believes only what the abstract state justifies. ``invent_state`` assumes no more."""
        id, world, state, memory = self.id, self.world, self.raft.state, self.memory
        log, term, configuration = memory.log, state.current_term, world.configuration(memory.log)
        require(HardState(term, state.voted_for) == memory.hard_state, "the term and the vote are written")
        base = state.log.base_index  # The disk keeps more entries if it has refused a write with a compaction.
        believed = [(at, state.log.term_at(at)) for at in range(base, state.log.last_index + 1)]
        require(base >= memory.base.index and believed == positions(log)[base:], "the log is written")
        require(state.configuration == configuration, "the configuration is the latest in the log")
        require(state.durability.index <= common_prefix(log, self.disk.log), "durable entries are on the disk")
        require(state.matched <= common_prefix(log, world.logs.get(term, ())), "matched entries are the leader's")
        require(state.leader_durable_index <= world.announced[term], "the leader announced its durable index")
        require(state.round_seen <= world.round[term], "the leader started the echoed round")
        if state.leader not in (None, id):
            is_quorum = any(quorum <= {id, state.leader} for quorum in quorums(configuration))
            require(state.log.configurations.are_majority(id, state.leader) == is_quorum, "a pair is a quorum")
        if state.role is Role.CANDIDATE:
            voters = [voter for voter, granted in state.votes.items() if granted]
            require(all((voter, term, id) in world.rows.voted for voter in voters), "counted votes were given")
        if state.role is Role.LEADER:
            require(state.round >= world.round[term], "a leader's rounds ascend")
            require(state.commit_index >= world.commit_index[term], "a leader's commit index ascends")
            require(state.announced_durable_index >= world.announced[term], "a leader remembers its announcements")
        for peer, progress in state.progress.items():
            require(progress.match_index <= world.acked[peer, term], "counted entries were acknowledged")
            require(progress.round_acknowledged <= world.echoed[peer, term], "counted rounds were echoed")
        if self.raft.may_read_alone:
            world.counts["reads alone"] += 1
            require(state.applied >= world.highest_commit(), "a read sees earlier commits")
