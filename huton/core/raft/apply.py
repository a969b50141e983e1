"""Pass committed entries to the state machine, in order and once (Figure 2, "Rules for Servers, All Servers")."""

from __future__ import annotations

from huton.core.raft.effects import Apply, ReadLog
from huton.core.raft.events import Applied
from huton.core.raft.state import RaftState
from huton.core.raft.types import Entry, Index


def commit(state: RaftState, index: Index) -> None:
    """Advance the commit index to *index* and apply the newly committed entries."""
    if index > state.commit_index:
        state.commit_index = index
        apply_committed(state)


def apply_committed(state: RaftState) -> None:
    """Emit ``Apply`` for the next batch of entries that are both committed and on the local disk.

    The state machine gets one batch of entries at a time, and none until the current term is durable. Otherwise a
    checkpoint could survive a crash that loses the term, and conflict with the log of an earlier term's leader.

    Source: rule R7 in docs/internals/disk.md.
    """
    if state.applying_index > state.applied or state.apply_reading_from is not None or state.restoring is not None:
        return
    first = Index(state.applied + 1)
    last = min(state.commit_index, state.durability.index)
    if first > last or not state.durability.hard_state_durable:
        return
    entries = state.log.cached_entries(first, last, state.config.append_bytes_max)
    if entries is None:
        state.apply_reading_from = first
        last = min(last, Index(state.log.window_first - 1))
        state.effects.append(ReadLog(first, last, state.config.append_bytes_max))
        return
    _emit_apply(state, first, entries)


def _emit_apply(state: RaftState, first: Index, entries: tuple[Entry, ...]) -> None:
    state.applying_index = Index(first + len(entries) - 1)
    if state.applying_index > state.commit_mark[0]:
        state.commit_mark = (state.applying_index, entries[-1].term, entries[-1].stamp)
    state.effects.append(Apply(first, entries))


def apply_loaded_entries(state: RaftState, first: Index, entries: tuple[Entry, ...]) -> None:
    """Emit ``Apply`` for *entries* read from storage, if the state machine is waiting for them."""
    if state.apply_reading_from != first:
        return
    state.apply_reading_from = None
    if entries and state.durability.hard_state_durable:
        # These entries may have been read for a follower, so they may extend past the commit index.
        last = min(state.commit_index, state.durability.index)
        _emit_apply(state, first, entries[: last + 1 - first])


def handle_applied(state: RaftState, now: int, event: Applied) -> None:
    """Record that the state machine has applied a batch of entries, and send it the next batch."""
    state.applied = event.index
    if state.log.can_evict:
        matched = [progress.match_index for progress in state.progress.values()]
        state.log.evict(state.applied, min(matched, default=state.applied))
    if state.commit_index > state.applied:
        apply_committed(state)
