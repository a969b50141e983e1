"""The size limits that are constants in production, as options of a run.

A run of a few seconds never reaches a limit such as 10,000 keys, so the code that handles the limit would stay
untested. A run can therefore lower the constants while it executes, as FoundationDB's simulator does with its knobs.
All members of a run see the same values, which the limits of the state machine require.

Declare such a constant as ``int``, not ``Final``: mypyc copies the value of a ``Final`` constant into the code.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from threading import RLock  # noqa: TID251  # only separates whole runs
from types import ModuleType
from typing import Final

import attrs

from huton._util.system.forks import register_at_fork


def _limit(constant: str, *modules: str) -> int:
    """Return the option for *constant*. *modules* are the modules of huton that read it, by their own global name."""
    return attrs.field(default=0, metadata={"constant": constant, "modules": modules})


@attrs.frozen(kw_only=True)
class LimitOptions:
    """The values that replace production constants during a run. 0 keeps the production value."""

    # The state machine
    sweep_keys: int = _limit("SWEEP_KEYS_MAX", "core.kv.expiry")
    size_limit_step_keys: int = _limit("STEP_KEYS_MAX", "core.kv.size_limit")
    size_limit_step_bytes: int = _limit("STEP_BYTES_MAX", "core.kv.size_limit")
    index_step_keys: int = _limit("STEP_KEYS_MAX", "core.kv.indexes.writer")
    index_step_bytes: int = _limit("STEP_BYTES_MAX", "core.kv.indexes.writer")
    eviction_batch_keys: int = _limit("BATCH_KEYS", "core.kv.size_limit")
    batch_evictions: int = _limit("EVICTIONS_MAX", "core.kv.machine")
    batch_commands: int = _limit("BATCH_COMMANDS_MAX", "core.replica.sessions.table")
    tree_page_entries: int = _limit("PAGE_ENTRIES_MAX", "core.kv.trees.tree")
    tree_removed_at_once: int = _limit("REMOVED_AT_ONCE_MAX", "core.kv.trees.tree")
    scan_whole_elements: int = _limit("SCAN_WHOLE_MAX", "core.kv.values.elements")
    receipt_ttl: int = _limit("RECEIPT_TTL_NS", "core.kv.receipts")
    lock_waiters: int = _limit("WAITERS_MAX", "core.kv.coordination.locks")
    limiter_sweep_interval: int = _limit("SWEEP_INTERVAL_NS", "core.kv.coordination.rate_limits")
    result_bytes: int = _limit("RESULT_BYTES_MAX", "core.kv.results")
    range_expired_keys: int = _limit("EXPIRED_KEYS_MAX", "core.kv.transactions")
    cached_results_bytes: int = _limit("CACHED_RESULTS_BYTES_MAX", "core.replica.sessions.table")
    command_changes_bytes: int = _limit("COMMAND_CHANGES_BYTES_MAX", "core.statemachine.context")
    # Reads
    page_keys: int = _limit("PAGE_KEYS", "core.kv.queries")
    page_bytes: int = _limit("PAGE_BYTES", "core.kv.queries")
    keys_only_page_bytes: int = _limit("KEYS_ONLY_PAGE_BYTES", "core.kv.queries")
    query_bytes: int = _limit("QUERY_BYTES_MAX", "core.kv.queries")
    values_bytes: int = _limit("VALUES_BYTES_MAX", "_runtime.backend.replica_backend")
    contended_turns: int = _limit("CONTENDED_MAX", "core.kv.coordination.turns")
    transaction_changes: int = _limit("CHANGES_MIN", "_runtime.backend.transactions.transaction_buffer")
    # Watches
    history_segments: int = _limit("SEGMENT_COUNT", "core.replica.change_history")
    queued_batches: int = _limit("QUEUED_BATCHES_MAX", "core.replica.watchers")
    scan_changes: int = _limit("SCAN_CHANGES_MAX", "core.replica.watchers")
    progress_batch: int = _limit("PROGRESS_BATCH_MIN", "core.replica.watchers")
    watch_page_bytes: int = _limit("PAGE_BYTES", "_runtime.backend.waiting.watch_cursor")
    dirty_keys: int = _limit("DIRTY_KEYS_MAX", "_runtime.backend.waiting.watch_cursor")
    cached_batches: int = _limit("BATCH_CACHE_MAX", "_runtime.backend.waiting.watch_cursor")
    cached_record_bytes: int = _limit("CACHED_RECORD_BYTES_MAX", "_runtime.backend.waiting.watch_cursor")
    # Publish and subscribe
    subscriber_bytes: int = _limit("QUEUED_BYTES_MAX", "core.replica.subscribers")
    batch_messages: int = _limit("BATCH_MESSAGES", "_runtime.backend.waiting.message_cursor")
    census_page_bytes: int = _limit("PAGE_BYTES", "core.replica.subscriber_count")
    # Work queues
    take_bytes: int = _limit("TAKE_BYTES_MAX", "core.kv.queues.commands")
    take_due_jobs: int = _limit("TAKE_DUE_JOBS_MAX", "core.kv.queues.commands")
    advance_steps: int = _limit("ADVANCE_STEPS_MAX", "core.kv.queues.limiter")
    put_due_jobs: int = _limit("PUT_DUE_JOBS_MAX", "core.kv.queues.state")
    inline_job_bytes: int = _limit("INLINE_VALUE_BYTES_MAX", "core.kv.queues.state")
    dead_page_bytes: int = _limit("PAGE_VALUE_BYTES", "core.kv.queues.reads")
    queues_page_work: int = _limit("PAGE_WORK", "core.kv.queues.reads")
    queue_idle: int = _limit("IDLE_NS", "core.kv.queues.state")
    queues_kept: int = _limit("QUEUES_KEPT", "core.kv.queues.retention")
    # Scripts
    entry_work: int = _limit("ENTRY_WORK_MAX", "core.kv.scripts.operation")
    stored_scripts: int = _limit("QUEUE_SCRIPTS_MAX", "core.kv.scripts.store")
    # The replica
    maintenance_commands: int = _limit("COMMANDS_MAX", "core.replica.maintenance")
    replay_steps: int = _limit("STEPS_MAX", "core.replica.applier")
    first_replay_steps: int = _limit("FIRST_STEPS_MAX", "core.replica.applier")
    first_changes: int = _limit("FIRST_CHANGES_MAX", "core.replica.applier")
    sequence_gap: int = _limit("SEQUENCE_GAP_MAX", "core.replica.sessions.table")
    follower_commit_writes: int = _limit("FOLLOWER_COMMIT_WRITES_MAX", "core.replica.requests.router")
    scan_slice_bytes: int = _limit("SLICE_BYTES", "core.replica.comparison.scan")
    held_bytes: int = _limit("HELD_BYTES_MAX", "core.replica.outbox.thrifty")
    # The Raft core
    waiting_reads: int = _limit("READS_MAX", "core.raft.reads", "sim.checks.queue_bounds")
    log_mark_bytes: int = _limit("MARK_BYTES", "core.raft.log")
    delivered_bytes: int = _limit("DELIVERED_BYTES_MAX", "core.raft.log")
    deferred_sends: int = _limit("DEFERRED_SENDS_MAX", "core.raft.durability")
    non_members: int = _limit("NON_MEMBERS_MAX", "core.raft.membership")
    # Storage
    sorted_chunk_keys: int = _limit("CHUNK_KEYS_MAX", "core.storage.sorted_keys")
    checkpoint_chunk_keys: int = _limit("CHUNK_KEYS", "core.storage.checkpoint_batch")
    cached_keys: int = _limit("CACHED_KEYS_MAX", "core.storage.overlay")
    snapshot_block_bytes: int = _limit("BLOCK_BYTES", "_lmdb.snapshots")
    backup_block_bytes: int = _limit("BLOCK_BYTES", "core.kv.backup")
    replay_overlay_bytes: int = _limit("OVERLAY_BYTES_MAX", "core.archive.replay")
    # Connections, in tier "wire"
    peer_queue_bytes: int = _limit("QUEUE_BYTES_MAX", "core.peers.connection")
    connection_sessions: int = _limit("SESSIONS_MAX", "_runtime.rpc.server_protocol")
    redis_run_commands: int = _limit("RUN_COMMANDS_MAX", "_server.redis.connection")
    redis_flush_bytes: int = _limit("FLUSH_BYTES", "_server.redis.connection")
    redis_batch_keys: int = _limit(
        "BATCH_KEYS_MAX", "_server.redis.write_batching", "_server.redis.pipeline", "_server.redis.bulk"
    )
    redis_batch_bytes: int = _limit("BATCH_BYTES_MAX", "_server.redis.write_batching", "_server.redis.bulk")
    redis_fast_path_bytes: int = _limit("SINGLE_COMMAND_BYTES_MAX", "_server.redis.resp", "_server.redis.fast_path")


CONSTANTS: Final[tuple[tuple[str, str, str], ...]] = tuple(
    (field.name, f"huton.{module}", field.metadata["constant"])
    for field in attrs.fields(LimitOptions)
    for module in field.metadata["modules"]
)
"""Every (option, module, constant) that a run can set."""

_active: Final[list[tuple[LimitOptions, list[tuple[ModuleType, str, int]]]]] = []
"""The limits in effect, innermost last, with the values that they have replaced.

A run can start another run, such as a cluster restored from a backup.
"""

_running = RLock()


def one_run_at_a_time() -> RLock:
    """Return the lock that separates the runs of different threads, because the limits belong to the whole process."""
    return _running


@contextmanager
def lowered_limits(limits: LimitOptions) -> Iterator[None]:
    """Replace the constants that *limits* sets, in the whole process, until the block ends."""
    with _running:
        if _active and limits is _active[-1][0]:
            yield
            return
        # Import all modules first, because a module that imports a constant would keep the lowered value.
        lowered = [
            (import_module(module), name, value)
            for option, module, name in CONSTANTS
            if (value := getattr(limits, option))
        ]
        _active.append((limits, [(module, name, getattr(module, name)) for module, name, _ in lowered]))
        try:
            for module, name, value in lowered:
                setattr(module, name, value)
            yield
        finally:
            _restore_limits()


def _restore_limits() -> None:
    for module, name, value in _active[-1][1]:
        setattr(module, name, value)
    _active.pop()


def _end_run_of_other_thread() -> None:
    """Undo the run of a thread that this forked child lacks."""
    global _running  # noqa: PLW0603  # a lock cannot be reset
    if _running.acquire(blocking=False):
        _running.release()
        return
    _running = RLock()
    while _active:
        _restore_limits()


register_at_fork(after_in_child=_end_run_of_other_thread)
