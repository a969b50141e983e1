"""The key-value workload: clients send reads and writes to members, and record the results.

The recorded history is checked for linearizability. An operation that certainly did not happen (``NoLeader``,
``Overloaded``) is omitted. An operation with an unknown outcome is recorded without a return time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

import attrs

from huton.core.kv.commands import (
    COMMAND_SINCE,
    CompareAndSet,
    Delete,
    DeleteResult,
    RevisionResult,
    Set,
    TransactionCommand,
    decode_result,
    encode_command,
)
from huton.core.kv.keyspace import get_entry
from huton.core.replica import Answer, LocalReadReady
from huton.errors import CommandFailed, CompareFailed, OutcomeUnknown
from huton.sim.consistency.history import Operation
from huton.sim.observation.scans import ScanRange, observe_scan
from huton.sim.rng import UINT32_RANGE
from huton.sim.workloads.ttl import CLEAR_COMMAND, TTL_BUCKET, draw_ttl_command

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import RequestOutcome, SimMember


BUCKET: Final = b"sim"
RETRY_NS: Final = 50_000_000
"""How long a client waits before it retries when the chosen member is down."""

TTL_ONE_IN: Final = 3
"""One in this many operations uses expiring keys, if the run has any."""

SCAN_ONE_IN: Final = 6
"""One in this many reads also counts and scans keys."""

FULL_RANGE: Final = ScanRange(None, None, None, reverse=False)

WorkloadOperationKind = Literal["set", "get", "delete", "cas"]
OPERATION_MIX: Final[tuple[WorkloadOperationKind, ...]] = ("get",) * 8 + ("set",) * 7 + ("cas",) * 4 + ("delete",)


@attrs.frozen
class HistoryEntry:
    """A client operation and, for a write, the command that represents it in the log."""

    operation: Operation
    command: bytes | None


class KeyValueClient:
    """A client that runs random get, set, compare-and-set and delete operations.

    Attributes:
        name: c1, c2, ...
        history: the client's operations in order. Writes include their command, for lookup in the log.
        open: the number of operations in flight.
    """

    def __init__(self, world: BaseWorld, number: int) -> None:
        self._world = world
        self.name = f"c{number}"
        self._number = number
        self._count = 0
        self._numbers: list[int] = []
        # ``_numbers`` was drawn from the random key that consists of this string and ``_count``.
        self._draw_key = ""
        # The value and revision that this client last read for each key.
        self._last_read: dict[bytes, tuple[bytes | None, int]] = {}
        # With the option ``stay``, the member that this client uses until a request fails.
        self._sticky_member: str | None = None
        self._next_is_scheduled = False
        self.history: list[HistoryEntry] = []
        self.open = 0
        self._maybe_schedule_next()

    def _maybe_schedule_next(self) -> None:
        """Schedule the next operation, unless the client has reached its limit of operations in flight."""
        options = self._world.options.workload
        if (
            not self._next_is_scheduled
            and not self._world.script.is_scripted
            and self.open <= (options.ahead - 1) * options.burst
        ):
            self._next_is_scheduled = True
            self._schedule_next()

    def _schedule_next(self) -> None:
        # Draw all random numbers for the next operation at once.
        pause, *self._numbers = self._world.rng.numbers("operation", self.name, self._count)
        self._draw_key = "operation"
        self._world.call_later(self._world.options.workload.think_ns * pause // UINT32_RANGE + 1, self._start_next)

    def _start_next(self) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        member = self._choose_member(self._numbers[0])
        if member.replica is None:
            # A crashed process refuses the connection; a paused one does not.
            self._sticky_member = None
            self._count += 1
            self._numbers = list(world.rng.numbers("again", self.name, self._count))
            self._draw_key = "again"
            world.call_later(RETRY_NS, self._start_next)
            return
        self._next_is_scheduled = False
        self._start_operation(member)

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Start an operation on *member*, as scripted in the run's schedule; see ``ScriptedClient.perform``."""
        drawn = self._world.rng.numbers(draw_key, self.name, number)
        self._count, self._draw_key = number, draw_key
        self._numbers = list(drawn[1:] if draw_key == "operation" else drawn)
        self._start_operation(member)

    def _start_operation(self, member: SimMember) -> None:
        """Start a random operation on *member*, chosen with the random numbers that this client has already drawn."""
        world = self._world
        _, kind_draw, key_draw, *more = self._numbers
        kind = OPERATION_MIX[kind_draw * len(OPERATION_MIX) // UINT32_RANGE]
        options = world.options.workload
        uses_ttl = options.ttl_ns and more[10] % TTL_ONE_IN == 0
        key = b"k%d" % (1 + key_draw * options.keys // UINT32_RANGE)
        world.script.record_call(
            self.name, self._draw_key, self._count, member, (TTL_BUCKET if uses_ttl else key).decode()
        )
        self._count += 1
        if uses_ttl:
            self._start_ttl_operation(member, kind, more)
            return
        # A client's concurrent operations use distinct keys, which keeps the linearizability search per key small.
        first = self._count % options.ahead * options.burst
        keys = [b"%s.%d" % (key, number) if number else key for number in range(first, first + options.burst)]
        if kind == "get":
            self.open += 1
            self._get(member, keys[0], self._choose_range(more) if more[0] % SCAN_ONE_IN == 0 else None)
        else:
            self._write_all(member, kind, keys)
        self._maybe_schedule_next()

    def _choose_member(self, which: int) -> SimMember:
        """Return a random member to contact. If the workload option ``stay`` is set, prefer the member used last."""
        world = self._world
        names = world.serving_members()
        target = self._sticky_member
        if target not in names or target is None or not world.options.workload.stay:
            target = self._sticky_member = names[which * len(names) // UINT32_RANGE]
        return world.members[target]

    def _write_all(self, member: SimMember, kind: WorkloadOperationKind, keys: Sequence[bytes]) -> None:
        self.open += len(keys)
        for number, key in enumerate(keys):
            self._write(member, kind, key, b"%s-%d.%d" % (self.name.encode(), self._count, number))

    def _choose_range(self, numbers: Sequence[int]) -> ScanRange:
        """Return a random scan range. Half of the ranges cover all keys; the rest have optional bounds and a limit."""
        _, extent, start, stop, limit, direction = numbers[:6]
        keys = self._world.options.workload.keys
        reverse = direction % 2 == 0
        if extent % 2:
            return ScanRange(None, None, None, reverse)
        return ScanRange(
            start=b"k%d" % (start % keys + 1) if start % 3 else None,
            stop=b"k%d" % (stop % keys + 1) if stop % 3 else None,
            limit=limit % 4 + 1 if limit % 3 else None,
            reverse=reverse,
        )

    def _get(self, member: SimMember, key: bytes, scan_range: ScanRange | None) -> None:
        """Read *key* linearizably.

        If *scan_range* is given, also scan that range twice. One scan uses the same state as the read. The other uses a
        point-in-time view of the member's state that was opened before the read.
        """
        run_state = self._world.checks.run_state
        called_at, answered = self._world.now, max(run_state.acknowledged_index, len(run_state.committed_terms))
        replica = member.replica
        assert replica is not None
        if scan_range is None:
            member.read(lambda outcome: self._finish_get(member, key, called_at, answered, outcome))
            return
        before, index = replica.state.pin(), replica.raft.state.applied
        was_applying = replica.is_applying  # The checks know the state only between entries.

        def finish_get(outcome: RequestOutcome) -> None:
            if isinstance(outcome, LocalReadReady) and member.replica is not None and not member.replica.is_applying:
                self._world.checks.on_scan(
                    member, outcome.index, observe_scan(member.replica.state, BUCKET, scan_range)
                )
            if not was_applying:
                self._world.checks.on_scan(member, index, observe_scan(before, BUCKET, scan_range))
            before.close()
            self._finish_get(member, key, called_at, answered, outcome)

        member.read(finish_get)

    def _finish_get(
        self, member: SimMember, key: bytes, called_at: int, answered: int, outcome: RequestOutcome
    ) -> None:
        if isinstance(outcome, LocalReadReady) and member.replica is not None:
            self._world.checks.on_read_served(member, outcome.index, answered)
            entry = get_entry(member.replica.state, BUCKET, key)
            value = None if entry is None else entry.value
            self._last_read[key] = (value, 0 if entry is None else entry.mod_revision)
            operation = Operation(
                client=self.name,
                kind="get",
                key=key,
                value=None,
                expected=None,
                call=called_at,
                returned=self._world.now,
                output=value,
                index=member.replica.revision,
            )
            self.history.append(HistoryEntry(operation, None))
        elif isinstance(outcome, Answer):
            self._report_unserved(called_at, outcome, is_write=False)
        self._on_done()

    def _write(self, member: SimMember, kind: WorkloadOperationKind, key: bytes, unique: bytes) -> None:
        expected, revision = self._last_read.get(key, (None, 0))
        if kind == "set":
            command = encode_command(Set(BUCKET, key, unique))
        elif kind == "cas":
            command = encode_command(CompareAndSet(BUCKET, key, unique, revision))
        else:
            # Add a second key that never exists, to make each delete command unique.
            command = encode_command(Delete(BUCKET, (key, unique)))
        pending = Operation(
            client=self.name,
            kind=kind,
            key=key,
            value=None if kind == "delete" else unique,
            expected=expected if kind == "cas" else None,
            call=self._world.now,
            returned=None,
            output=None,
            index=None,
        )
        member.submit(command, lambda outcome: self._finish_write(member, pending, command, outcome))

    def _finish_write(self, member: SimMember, pending: Operation, command: bytes, outcome: RequestOutcome) -> None:
        result = outcome.result if isinstance(outcome, Answer) else None
        if result is None or isinstance(result, OutcomeUnknown):
            self.history.append(HistoryEntry(pending, command))
            if result is not None:
                self._report_unserved(pending.call, outcome, is_write=True)
        elif isinstance(result, bytes | CompareFailed):
            output: bool | None = False
            if isinstance(result, bytes):
                decoded = decode_result(result)
                output = (
                    decoded.count == 1 if isinstance(decoded, DeleteResult) else None if pending.kind == "set" else True
                )
                assert isinstance(decoded, RevisionResult | DeleteResult)
            self._world.checks.on_write_acknowledged(member, command)
            completed = attrs.evolve(pending, returned=self._world.now, output=output)
            self.history.append(HistoryEntry(completed, command))
        else:
            self._world.checks.on_write_rejected(member, command)
            self._report_unserved(pending.call, outcome, is_write=True)
        self._on_done()

    def _start_ttl_operation(self, member: SimMember, kind: WorkloadOperationKind, numbers: Sequence[int]) -> None:
        """Start an operation on the keys that have a TTL.

        A "get" scans all of these keys, both locally and linearizably. Any other kind of operation writes one of the
        keys.
        """
        called_at, replica, options = self._world.now, member.replica, self._world.options.workload
        assert replica is not None
        self.open += 1
        if kind == "get":
            if not replica.is_applying:
                self._world.checks.on_scan(
                    member, replica.raft.state.applied, observe_scan(replica.state, TTL_BUCKET, FULL_RANGE)
                )
            member.read(lambda outcome: self._finish_ttl_read(member, called_at, outcome))
        elif replica.revisions.is_counted:
            unique = self._count * options.clients + self._number + 1
            command = draw_ttl_command(
                numbers[7:],
                unique,
                keys=options.keys,
                ttl_ns=options.ttl_ns,
                plain=options.plain,
                failing=options.failing and replica.revisions.version >= COMMAND_SINCE[TransactionCommand],
            )
            member.submit(command, lambda outcome: self._finish_ttl_write(member, called_at, command, outcome))
        else:
            # Skip the write, because members with an older version could not decode the command.
            self._on_done()
            return
        self._maybe_schedule_next()

    def _finish_ttl_read(self, member: SimMember, called_at: int, outcome: RequestOutcome) -> None:
        if isinstance(outcome, LocalReadReady) and member.replica is not None:
            self._world.checks.on_scan(
                member, outcome.index, observe_scan(member.replica.state, TTL_BUCKET, FULL_RANGE)
            )
        elif isinstance(outcome, Answer):
            self._report_unserved(called_at, outcome, is_write=False)
        self._on_done()

    def _finish_ttl_write(self, member: SimMember, called_at: int, command: bytes, outcome: RequestOutcome) -> None:
        result = outcome.result if isinstance(outcome, Answer) else None
        # All clear commands are identical, so the checks cannot identify which one was applied.
        if isinstance(result, CommandFailed):
            pass  # The command was designed to fail.
        elif isinstance(result, bytes):
            if command != CLEAR_COMMAND:
                self._world.checks.on_write_acknowledged(member, command)
        elif result is not None:
            if not isinstance(result, OutcomeUnknown) and command != CLEAR_COMMAND:
                self._world.checks.on_write_rejected(member, command)
            self._report_unserved(called_at, outcome, is_write=True)
        self._on_done()

    def _report_unserved(self, called_at: int, outcome: RequestOutcome, *, is_write: bool) -> None:
        """Report an operation that the cluster did not serve.

        The simulation run fails if the operation started after the cluster should have recovered from all injected
        faults.
        """
        assert isinstance(outcome, Answer)
        self._sticky_member = None
        self._world.report_unserved(self.name, called_at, type(outcome.result).__name__, is_write=is_write)

    def _on_done(self) -> None:
        self.open -= 1
        self._maybe_schedule_next()
