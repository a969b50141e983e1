"""The expected contents of a bucket at each log index, computed from the commands without the state machine."""

from __future__ import annotations

from contextlib import suppress
from math import inf

from huton.core.kv.commands import Operation, decode_command
from huton.errors import CommandFailed
from huton.sim.options import SECOND
from huton.sim.reference_replay import KeyHistory
from huton.sim.run_state import RunState
from huton.sim.workloads.app.commands import OPERATIONS
from huton.sim.workloads.app.model import NEVER, BucketModel, Stored, StoreModel


class BucketHistory:
    """Applies the operations on *bucket* to the model of buckets. Transactions must not change that bucket."""

    def __init__(self, run_state: RunState, bucket: bytes) -> None:
        self._run_state = run_state
        self._bucket = bucket
        self._applied_count = 0
        self._newest = StoreModel({bucket: {}})
        self._history: KeyHistory[Stored] = KeyHistory()
        for entry in run_state.initial_keys(bucket):
            expiry = NEVER if entry.ttl == inf else round(entry.ttl * SECOND)
            stored = Stored(entry.value, entry.create_revision, entry.mod_revision, entry.version, expiry)
            self._newest.buckets[bucket][entry.key] = stored
            self._history.record(1, entry.key, stored)

    def at(self, index: int, later_time: int = 0) -> BucketModel:
        """Return the bucket after the applied entry *index*, at the time of that entry or at a *later_time*."""
        commands, times = self._run_state.commands, self._run_state.cluster_times
        while self._applied_count < len(commands) and commands[self._applied_count][0] <= index:
            self._apply(*commands[self._applied_count])
            self._applied_count += 1
        time = max(times[index - 1] if index else 0, later_time)
        return BucketModel(StoreModel({self._bucket: dict(self._history.at(index))}, time=time), self._bucket)

    def _apply(self, index: int, revision: int, data: bytes) -> None:
        command, store = decode_command(data), self._newest
        if not isinstance(command, Operation) or command.bucket != self._bucket:
            return
        store.revision, store.time = revision, self._run_state.cluster_times[index - 1]
        before = dict(store.buckets[self._bucket])
        with suppress(CommandFailed):
            OPERATIONS[type(command)](BucketModel(store, self._bucket), command)
        after = store.buckets[self._bucket]
        for key in before | after:
            if before.get(key) is not after.get(key):
                self._history.record(index, key, after.get(key))
