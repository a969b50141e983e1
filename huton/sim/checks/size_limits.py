"""Check a bucket with a size limit against the reference model in ``huton.sim.checks.reference_cache``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.core.kv.commands import decode_command
from huton.core.kv.keyspace import (
    HAS_CLEARED_KEY,
    bucket_key,
    bucket_prefix,
)
from huton.core.kv.size_limit import has_backlog, limited_buckets, read_account, scan_backlog
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.memory import MemoryState
from huton.sim.base_check import Check
from huton.sim.checks.exemptions import is_result_too_long
from huton.sim.checks.reference_cache import BrokenRule, ReferenceCache
from huton.sim.run_state import RunState
from huton.sim.workloads.app.model import NEVER, read_bucket
from huton.sim.workloads.cache import CACHE_BUCKET

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class CacheObserver:
    """Follows the cache as a watcher does, and compares it with the model. *state* is the initial state.

    Raises (any method):
        BrokenRule: the state machine and the model disagree.
    """

    def __init__(self, state: StateReader) -> None:
        account = read_account(state, CACHE_BUCKET)
        stored = read_bucket(state, CACHE_BUCKET)
        self._watched = dict.fromkeys(stored)
        self.model = ReferenceCache(CACHE_BUCKET, stored, None if account is None else account[1])

    def follow(self, context: ApplyContext, data: bytes, *, was_refused: bool, before: StateReader) -> None:
        """Check the changes of the command *data*. *before* is the state before the command, or before its batch."""
        command, model = decode_command(data), self.model
        if model.apply(command, context.revision, context.cluster_time, context.version) == was_refused:
            raise BrokenRule(f"{'refused' if was_refused else 'accepted'} {command} with the limit {model.limit}")
        if was_refused:
            return
        first = len(context.changes)
        while first and context.changes.get(first - 1).revision >= context.revision:
            first -= 1
        for index in range(first, len(context.changes)):
            change = context.changes.get(index)
            if change.revision != context.revision or change.namespace != CACHE_BUCKET:
                continue
            if not change.key:
                self._watched.clear()
            elif change.new is None:
                self._watched.pop(change.key, None)
            else:
                self._watched[change.key] = None
        account = read_account(before, CACHE_BUCKET)
        is_measured = account is not None and account[2] is not None
        needs_work = account is not None and (account[2] is None or account[2] > account[1])
        if needs_work and not (has_backlog(before) and CACHE_BUCKET in list(scan_backlog(before))):
            raise BrokenRule("has no background work scheduled for a bucket that is unmeasured or above its limit")
        model.evict(command, context.revision, self._watched, is_measured=is_measured)
        if len(self._watched) != len(model.keys):
            raise BrokenRule(f"told watchers of the keys {sorted(self._watched)}, expected {sorted(model.keys)}")

    def compare(self, state: StateReader) -> None:
        """Check *state*, which has applied exactly the commands that this observer has followed."""
        model, stored = self.model, read_bucket(state, CACHE_BUCKET)
        for key in sorted({*stored, *model.keys}):
            if stored.get(key) != model.keys.get(key):
                raise BrokenRule(f"stores {stored.get(key)} for {key!r}, expected {model.keys.get(key)}")
        _, limit, size, evicted = read_account(state, CACHE_BUCKET) or (b"", None, None, 0)
        if (limit, evicted) != (model.limit, model.evicted) or size not in (None, model.size):
            expected = model.limit, model.size, model.evicted
            raise BrokenRule(f"reports the limit, size and evictions {(limit, size, evicted)}, expected {expected}")
        if state.get(HAS_CLEARED_KEY) is None and (limit is None or size is not None):
            # Other workloads have buckets with size limits too.
            others = [bucket for bucket, _, _, _ in limited_buckets(state) if bucket != CACHE_BUCKET]
            foreign = tuple([b"p" + bucket_prefix(state.get(bucket_key(bucket)), bucket) for bucket in others])
            found = len([key for key, _ in state.scan(b"p", b"q") if not key.startswith(foreign)])
            needed = 0 if limit is None else sum([1 if cached.expiry == NEVER else 2 for cached in stored.values()])
            if found != needed:
                raise BrokenRule(f"stores {found} index entries, expected {needed}")


class SizeLimits(Check):
    """A bucket stays within its size limit. It evicts expired keys first, then the least recently written ones."""

    name = "size-limits"
    source = "huton/core/kv/size_limit.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._observer = CacheObserver(MemoryState(run_state.initial_state))
        # A member that has just joined a restored cluster has revision 0, and no data yet.
        self._revision = 1 if run_state.initial_state else 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._revision or member.replica is None:
            return
        self._revision, was_refused = context.revision, result.startswith(b"ValueTooLarge")
        if is_result_too_long(result):
            return  # The transaction has changed nothing. The model does not know the sizes of results.
        if was_refused and CACHE_BUCKET not in command:
            return  # The limit of another workload's bucket has refused the command.
        try:
            self._observer.follow(context, command, was_refused=was_refused, before=member.replica.state)
        except BrokenRule as broken:
            raise self.violation(f"at revision {context.revision}, {member.name} {broken}") from None

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            if member.replica is not None and member.replica.revision == self._revision:
                try:
                    self._observer.compare(member.replica.state)
                except BrokenRule as broken:
                    raise self.violation(f"at revision {self._revision}, {member.name} {broken}") from None

    def pending_work(self) -> str:
        model = self._observer.model
        if model.limit is not None and model.size > model.limit:
            return f"the cache holds {model.size} bytes, above its limit of {model.limit}"
        for name in self.world.serving_members():
            replica = self.world.members[name].replica
            if replica is not None and replica.revision == self._revision and has_backlog(replica.state):
                return f"{name} has not finished measuring the cache"
        return ""
