"""Changes to many runs, in transactions that are small enough to commit while workers change those runs too.

``cancel`` and ``retry`` first change the root of a tree and mark it as *pending*. That freezes its list of children.
``propagate`` then visits the descendants, and removes the mark. Every part is idempotent, so if the caller dies, a
worker that finds the mark calls ``propagate`` again.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

import attrs

from huton._runtime.runs.records import (
    RUN_ID,
    UNFINISHED,
    State,
    Step,
    StepKind,
    busy_key,
    index_prefix,
    keys_of,
    step_key,
)
from huton._runtime.runs.store import RunStore
from huton.errors import InvalidRequest, RequestError, StorageFull

BATCH_RUNS: Final = 100
BATCH_CALLS_MAX: Final = 2
"""A batch is split after this many attempts. A server also repeats one that it has to compute in slices."""

PAGE_RUNS: Final = 1_000

PURGED_ERROR: Final = ("huton.tasks.errors.WorkerLost", "WorkerLost: the run's job was deleted by a purge of its queue")


class Access(Protocol):
    """The requests to one bucket of runs."""

    def transact[T](self, change: Callable[[RunStore], T]) -> Awaitable[T]:
        """Call *change* in a transaction, and again after each conflict."""

    def delete_job(self, queue: str, job_id: int) -> Awaitable[object]: ...


class _Contended(Exception):
    """A batch has met conflicts."""


class _Superseded(Exception):
    """A later ``cancel`` or ``retry`` has taken over the tree."""


async def cancel(access: Access, ids: Sequence[str]) -> list[str]:
    """Cancel the runs *ids* and their descendants. Return the ids of those that were unfinished."""
    states = await in_batches(access, RunStore.cancel, ids, may_be_refused=True)
    await _end_leases(access, states)
    for each in ids:
        await propagate(access, each)
    return [each for each, state in zip(ids, states, strict=True) if state is not None]


async def retry(access: Access, ids: Sequence[str], *, skip_handled: bool = False, force: bool = False) -> list[str]:
    """Resume the failed and cancelled runs among *ids*, with the descendants that they need. Return their ids.

    Args:
        skip_handled: leave out the runs to whose failure an ancestor has reacted, and those that need *force*.
        force: also resume a run for which, or for one of whose descendants, ``RunStore.preview_retry`` sees a risk.

    Raises:
        InvalidRequest: a run needs *force*. Nothing has changed.
    """
    risks = {} if force else await _risks_below(access, ids)

    def change(store: RunStore, run_id: str) -> bool:
        if skip_handled and (state := store.state(run_id)) is not None and store.is_handled(run_id, state):
            return False
        if not force and (risk := store.preview_retry(run_id)[0] or risks.get(run_id)):
            if skip_handled:
                return False
            raise InvalidRequest(f"{risk}. If that is safe, retry the run with force=True, or --force in a shell")
        return store.retry(run_id)

    changed = await in_batches(access, change, ids, may_be_refused=True)
    for each in ids:
        await propagate(access, each)
    return [each for each, is_changed in zip(ids, changed, strict=True) if is_changed]


async def _risks_below(access: Access, ids: Sequence[str]) -> dict[str, str]:
    """Return, by the id of its root, the first risk among the descendants that a retry of *ids* would resume."""
    risks: dict[str, str] = {}
    level, seen = [(each, each) for each in ids], set[tuple[str, str]]()
    while level:
        seen.update(level)  # Damaged records could form a cycle.
        previews = await in_batches(access, RunStore.preview_retry, [run_id for _, run_id in level])
        below: list[tuple[str, str]] = []
        for (root, run_id), (risk, children) in zip(level, previews, strict=True):
            if risk is not None and run_id != root:
                risks.setdefault(root, f"a retry would resume a child, but {risk}")
            below += [(root, child) for child in children if (root, child) not in seen]
        level = below
    return risks


async def delete(access: Access, ids: Sequence[str]) -> list[str]:
    """Delete the finished runs among *ids*, and return their ids."""

    def delete_idle(store: RunStore, run_id: str) -> bool | None:
        return store.delete(run_id) if store.get(busy_key(run_id)) == [None] else None

    async def delete_busy(run_id: str) -> bool:
        try:
            return await access.transact(lambda store: store.delete(run_id, keeps_call=True))
        except StorageFull:
            return await access.transact(lambda store: store.delete(run_id))

    deleted = await in_batches(access, delete_idle, ids, reads=lambda each: [busy_key(each)], may_be_refused=True)
    return [
        each
        for each, is_deleted in zip(ids, deleted, strict=True)
        if is_deleted or (is_deleted is None and await delete_busy(each))
    ]


async def propagate(access: Access, root_id: str) -> None:
    """If the run *root_id* is pending, pass its change on to its descendants, and conclude it."""
    if (root := await access.transact(lambda store: store.pending(root_id))) is None:
        return

    def check_root(store: RunStore) -> None:
        if (state := store.state(root_id)) is None or (state.status, state.turn) != (root.status, root.turn):
            raise _Superseded

    def conclude(store: RunStore, run_id: str) -> None:
        if (state := store.state(run_id)) is not None and state.status == root.status:
            store.conclude(run_id)

    visit = _cancel_child if root.status == "CANCELLED" else _resume_child
    parents, seen = [root_id], {root_id}  # Damaged records could form a cycle.
    with suppress(_Superseded):
        for parent_id in parents if root.status == "CANCELLED" or root.is_held else ():
            starts = await access.transact(partial(RunStore.starts, run_id=parent_id))
            if visit is _cancel_child:
                starts.reverse()  # Workers take the oldest children first.
            reads = partial(_keys_of_child, parent_id, "start" if visit is _cancel_child else "result")
            for first in range(0, len(starts), BATCH_RUNS):
                batch = starts[first : first + BATCH_RUNS]
                visits = await in_batches(access, partial(visit, parent_id), batch, check_root, reads=reads)
                await _end_leases(access, [each.cancelled for each in visits])
                for start, each in zip(batch, visits, strict=True):
                    if each.is_parent and start.value not in seen:
                        parents.append(start.value)
                        seen.add(start.value)
        await in_batches(access, conclude, parents[::-1], check_root)


@attrs.frozen
class _Visit:
    """Whether ``propagate`` must descend into a child, and its earlier state if it has just been cancelled."""

    is_parent: bool
    cancelled: State | None = None


def _keys_of_child(parent_id: str, kind: StepKind, start: Step) -> list[str]:
    return [keys_of(start.value)[1], step_key(parent_id, kind, start.name)]


def _cancel_child(_parent_id: str, store: RunStore, start: Step) -> _Visit:
    cancelled = store.cancel(start.value)
    if (state := cancelled or store.state(start.value)) is None or state.started_at is None:
        return _Visit(is_parent=False, cancelled=cancelled)
    # The children of a finished run may still be running.
    return _Visit(store.pending(start.value) is not None or store.has_children(start.value, state), cancelled)


def _resume_child(parent_id: str, store: RunStore, start: Step) -> _Visit:
    parent, result = store.state_and_step(parent_id, "result", start.name)
    child, is_needed = store.state(start.value), result is None and parent is not None and parent.is_held
    if child is None:
        if is_needed:
            store.delete_step(parent_id, start)  # The child has expired, so the parent starts it again.
        return _Visit(is_parent=False)
    if is_needed and child.status == "SUCCESSFUL":
        store.save_step(parent_id, store.result_of(start.name, child))
    elif child.is_finished and (is_needed or (result is None and child.status == "CANCELLED")):
        store.retry(start.value)
        return _Visit(store.pending(start.value) is not None)
    is_frozen = child.is_held or child.status in ("SUCCESSFUL", "FAILED")
    return _Visit(is_frozen and store.has_children(start.value, child))


async def runs_with_jobs(access: Access, queue: str) -> list[tuple[str, int]]:
    """Return the id and the turn of each run that needs a job in *queue*."""
    found = []
    for status in UNFINISHED:
        start = None
        while keys := await access.transact(partial(_index_page, status, start)):
            start = keys[-1] + b"\0"
            if page := [each for key in keys if RUN_ID.fullmatch(each := key[-32:].decode(errors="replace"))]:
                for each, state in zip(page, await access.transact(partial(RunStore.states, ids=page)), strict=True):
                    if state is not None and state.queue == queue and (state.status != "WAITING" or state.wakes_at):
                        found.append((each, state.turn))
    return found


async def fail_purged(access: Access, runs: Sequence[tuple[str, int]]) -> None:
    """Fail the *runs* that ``runs_with_jobs`` has found before a purge, unless they have a new job."""

    def fail(store: RunStore, run: tuple[str, int]) -> None:
        if (state := store.state(run[0])) is not None and not state.is_finished and state.turn == run[1]:
            if state.status == "RUNNING":
                store.mark_busy(run[0], state)
            store.finish(run[0], state, state.with_description(list(PURGED_ERROR)).failed(store.now))

    await in_batches(access, fail, runs)


def _index_page(status: str, start: bytes | None, store: RunStore) -> list[bytes]:
    return [entry.key for entry in store.bucket.scan(index_prefix(status), start=start, limit=PAGE_RUNS)]


async def in_batches[T, R](
    access: Access,
    change: Callable[[RunStore, T], R],
    items: Sequence[T],
    check: Callable[[RunStore], None] = lambda _: None,
    *,
    reads: Callable[[T], Sequence[str]] = lambda _: (),
    may_be_refused: bool = False,
) -> list[R]:
    """Return the result of *change* for each of *items*. A batch that conflicts or is too large is split in two.

    Args:
        reads: returns the keys that *change* is likely to read for an item.
        may_be_refused: raise instead of splitting an invalid batch, so that the caller knows that nothing has changed.
    """

    async def commit(batch: Sequence[T]) -> list[R]:
        calls = itertools.count(1)

        def change_all(store: RunStore) -> list[R]:
            if next(calls) > BATCH_CALLS_MAX and len(batch) > 1:
                raise _Contended
            check(store)
            with store.batch([key for item in batch for key in reads(item)]):
                return [change(store, item) for item in batch]

        try:
            return await access.transact(change_all)
        except _Contended:
            pass
        except InvalidRequest:
            if may_be_refused or len(batch) == 1:
                raise
        return await commit(batch[: len(batch) // 2]) + await commit(batch[len(batch) // 2 :])

    return [each for first in range(0, len(items), BATCH_RUNS) for each in await commit(items[first:][:BATCH_RUNS])]


async def _end_leases(access: Access, states: Sequence[State | None]) -> None:
    with suppress(RequestError):  # The workers then notice at their next write.
        for state in states:
            if state is not None and state.job:
                await access.delete_job(state.queue, state.job)
