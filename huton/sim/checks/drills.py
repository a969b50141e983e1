"""Drills: back up, damage and repair copies of a member's data.

A fault that damages a disk costs the run a member, so a run has at most a few. A drill leaves the cluster alone, and
can therefore try many kinds of damage on every state that a run reaches.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import starmap, zip_longest
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from huton.core.bootstrap.force_new_cluster import initial_state_records
from huton.core.bootstrap.salvage import repair_state
from huton.core.kv.backup import BackupReader, backup_blocks, iter_backup_records
from huton.core.kv.queues.backup import JobsRecord
from huton.core.kv.record_families import audit_state
from huton.core.kv.scratch import ScratchState
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import AppendEntriesReply, Message, PreVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, Snapshot, Term
from huton.core.raft.validation import validate_message, validate_snapshot
from huton.core.replica import Replica
from huton.core.statemachine import FIRST_KEY
from huton.core.storage import layout
from huton.core.storage.memory import MemoryState
from huton.errors import CorruptRecord
from huton.sim.base_check import Check
from huton.sim.checks.disaster_recovery import DisasterRecovery
from huton.sim.options import Options

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


DERIVED_PREFIXES: Final = b"denopfJKL"
"""The first bytes of the state records that only index other records. Their loss must lose no data."""


class Drills(Check):
    """Every state survives a backup, a repair makes it consistent after a loss, and damaged records are refused."""

    name = "drills"
    source = "huton/core/kv/record_families.py; huton/core/storage/layout.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        running = [member for member in members if member.replica is not None and not member.replica.is_applying]
        if not running:
            return
        member = self.world.rng.choice(running, "drill", self.world.now)
        replica = member.replica
        assert replica is not None
        self._damage_records(member)
        leader = self.world.leader()
        if leader is not None and leader.replica is not None:
            self._damage_messages(leader.replica.raft.state)
        records = dict(replica.state.scan(FIRST_KEY, None))
        if records:
            self._restore(member, replica)
            self._repair(member, records, replica.state.cluster_time)

    def _restore(self, member: SimMember, replica: Replica) -> None:
        time = replica.cluster_time
        blocks = backup_blocks(
            replica.state, revision=replica.revision, cluster_time=time, cluster_id=bytes(16), written_ns=0
        )
        backup = BackupReader(io.BytesIO(b"".join(blocks)))
        records = dict(initial_state_records(backup.records(), backup.revision))
        for problem in audit_state(MemoryState(records)):
            raise self.violation(f"after a restore of {member.name}'s data, {problem}")
        check = self.world.checks.find(DisasterRecovery)
        if check is not None:
            check.check_restored_backup(member, replica.raft.state.applied, time, records)

    def _repair(self, member: SimMember, records: dict[bytes, bytes], time: int) -> None:
        """Lose one record each of up to two kinds, and repair the rest as ``huton recover`` does."""
        rng, now = self.world.rng, self.world.now
        kinds = rng.shuffled(sorted({key[0] for key in records}), "lost kinds", now)[: rng.between(1, 2, "losses", now)]
        lost = [rng.choice([key for key in records if key[0] == kind], "lost record", now) for kind in kinds]
        intact = MemoryState(records, time)
        state = ScratchState(intact)
        _write(state, [(key, None) for key in lost])
        repair_state(state, partial(_write, state))
        self.world.record_event("state_repaired", member)
        where = f"after the loss of {lost} and a repair of {member.name}'s data"
        for problem in audit_state(state):
            raise self.violation(f"{where}, {problem}")
        is_derived = all(kind in DERIVED_PREFIXES for kind in kinds)
        if is_derived and not all(
            starmap(_is_kept, zip_longest(iter_backup_records(intact), iter_backup_records(state)))
        ):
            raise self.violation(f"{where}, the data has changed although only an index was damaged")

    def _damage_messages(self, state: RaftState) -> None:
        """Show the leader *state* messages with a number that no correct peer sends."""
        term, last, huge = state.current_term, state.log.last_index, (1 << 63) - 1
        ack = partial(AppendEntriesReply, success=True, hint_index=Index(0), hint_term=Term(0))
        messages: list[Message] = [
            ack(term=term, round=state.round, index=Index(last + 1)),
            ack(term=term, round=state.round + 1, index=last),
            ack(term=Term(huge), round=state.round, index=last),
            ack(term=term, round=state.round, index=Index(huge), success=False),
            PreVoteReply(term=term, granted=False, removed_at=Index(huge)),
        ]
        for message in messages:
            if validate_message(state, message) is None:
                raise self.violation(f"a leader with {last} entries accepts {message} in round {state.round}")
        # This may answer a message from an earlier term, in which the leader's log was longer.
        if validate_message(state, late := ack(term=term, round=state.round, index=Index(last + 1), success=False)):
            raise self.violation(f"a leader with {last} entries takes {late} for corrupt")
        for sent_in, snapshot_term, time in ((huge, 1, 0), (1, 2, 0), (1, 1, huge)):
            snapshot = Snapshot(last, Term(snapshot_term), time, state.configuration)
            if validate_snapshot(state, SnapshotReceived(state.id, Term(sent_in), snapshot, 0)) is None:
                raise self.violation(f"{snapshot} is accepted from the leader of term {sent_in}")

    def _damage_records(self, member: SimMember) -> None:
        storage = member.storage
        self._damage("vote", storage.durable_hard_state, layout.encode_hard_state, layout.decode_hard_state)
        self._damage("checkpoint", storage.base, layout.encode_checkpoint, layout.decode_checkpoint)
        # The second argument of these functions is the key. Another key stands for a misdirected write.
        keyed: list[tuple[str, object, Callable[..., bytes], Callable[..., object]]] = [
            ("value", member.name.encode(), layout.encode_value, layout.decode_value),
        ]
        for entry in storage.entries[-1:]:
            keyed.append(("log entry", entry, layout.encode_entry, layout.decode_entry))
        for kind, value, encode, decode in keyed:
            self._damage(kind, value, partial(_with_key, encode, 1), partial(_with_key, decode, 1))
            self._expect_refusal(kind, "has another key", partial(_with_key, decode, 2), _with_key(encode, 1, 1, value))
        self.world.record_event("record_damaged", member)

    def _damage(self, kind: str, value: object, encode: Callable[..., bytes], decode: Callable[..., object]) -> None:
        record = encode(1, value)
        if decode(1, record) != value:
            raise self.violation(f"the {kind} {value} is read back as {decode(1, record)}")
        flipped = self.world.network.flip_bit(record, "drill", kind, self.world.now)
        length = self.world.rng.between(0, len(record) - 1, "torn record", kind, self.world.now)
        self._expect_refusal(kind, "has a flipped bit", decode, flipped)
        self._expect_refusal(kind, "is torn", decode, record[:length])
        self._expect_refusal(kind, "is zeroed", decode, bytes(len(record)))
        self._expect_refusal(kind, "belongs to another owner", decode, encode(2, value))

    def _expect_refusal(self, kind: str, damage: str, decode: Callable[..., object], record: bytes) -> None:
        try:
            decode(1, record)
        except CorruptRecord:
            return
        raise self.violation(f"the record of a {kind} is accepted although it {damage}")


def _is_kept(before: object, after: object) -> bool:
    """Return whether a repair has kept a backup record.

    A job may gain its deduplication key. If it was retried while another job held that key, its state looks the same as
    after the loss of the key's record.
    """
    if isinstance(before, JobsRecord) and isinstance(after, JobsRecord):
        without_key = {job.id for job in before.jobs if not job.holds_key}
        jobs = [replace(job, holds_key=False) if job.id in without_key else job for job in after.jobs]
        return before == replace(after, jobs=jobs)
    return before == after


def _with_key(function: Callable[..., Any], index: int, salt: int, value: object) -> Any:
    return function(salt, layout.entry_key(Index(index)), value)


def _write(state: ScratchState, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
    for key, value in changes:
        if value is None:
            state.delete(key)
        else:
            state.put(key, value)
