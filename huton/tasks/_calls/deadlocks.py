"""Detect tasks that wait in ``Run.result`` for runs that cannot start, because such tasks have all workers or slots."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import attrs

import huton
from huton._runtime.runs.limiters import Declaration, Limiter, declaration_key
from huton._runtime.runs.records import State, index_prefix, keys_of, pause_key
from huton._runtime.runs.store import RunStore
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.runtimes import BLOCKING, Runtime, complete, start_thread

RUNNING_MAX: Final = 10_000

NO_SLOT: Final = "every run that has a slot of its limit is waiting too: give it another limit"


class DeadlockCheck:
    """Watches the wait of *attempt* for the run *run_id*. The attempt's state shows that wait to other workers."""

    def __init__(self, attempt: Attempt, runtime: Runtime, run_id: str) -> None:
        self._attempt: Final = attempt
        self._runtime: Final = runtime
        self._id: Final = run_id
        self._is_announced = False
        self._is_suspected = False
        self._checks_without_slot = 0

    async def check(self, node: Any, state: State) -> None:  # Any: see ``Runtime.adapt``
        """Raise ``InvalidRequest`` if this call and the previous one find a deadlock. *state* is the awaited one."""
        limiter = self._attempt.limiter
        if limiter and limiter.shared_slots(Limiter.of(state)) == 1 and state.is_in_wait_queue:
            message = f"{self._attempt} waits for {state.name}[{self._id}], which has the same limit and needs its slot"
            raise self._attempt.final(huton.InvalidRequest(message))
        if not self._is_announced:
            # An async task may have a timeout around its wait, even in a thread. A process is killed at its time limit.
            may_give_up = self._runtime is not BLOCKING or self._attempt.is_async
            is_endless = not may_give_up and not (self._attempt.is_killable and await self._is_timed(node))
            await self._attempt.update(self._runtime, blocked_on=[state.queue, self._id], is_wait_endless=is_endless)
            self._is_announced = True
        bucket, problem = node.bucket(self._attempt.connection.bucket), None
        entries = await self._runtime.call(bucket.scan, index_prefix("running"), limit=RUNNING_MAX)
        running = await self._read(bucket, [entry.key[-32:].decode() for entry in entries])
        lacks_slot = await self._lacks_slot(bucket, running, state)
        endless = {run_id: each for run_id, each in running.items() if each.is_wait_endless}
        if lacks_slot and await self._lacks_slot(bucket, endless, state):
            problem = NO_SLOT
        elif await self._lacks_worker(node, running, state.queue):
            problem = (
                "every worker that could run it is waiting too: "
                "use a workflow with context.start and context.result, which hold no worker"
            )
        was_suspected, self._is_suspected = self._is_suspected, problem is not None
        if was_suspected and self._is_suspected:
            message = f"{self._attempt} waits for {state.name}[{self._id}], but {problem}"
            raise self._attempt.final(huton.InvalidRequest(message))
        self._checks_without_slot = self._checks_without_slot + 1 if lacks_slot else 0
        if self._checks_without_slot == 2:
            self._attempt.logger.warning("%s waits for %s[%s], but %s", self._attempt, state.name, self._id, NO_SLOT)

    def end(self) -> None:
        """Withdraw the announcement in the background, because the caller may have been cancelled."""

        def withdraw(store: RunStore) -> None:
            state = self._attempt.own(store.state(self._attempt.id))
            if state.blocked_on and state.blocked_on[1] == self._id:
                store.save(self._attempt.id, state, attrs.evolve(state, blocked_on=None, is_wait_endless=None))

        if self._is_announced:
            start_thread(lambda: complete(self._attempt.commit(BLOCKING, withdraw)))

    async def _read(self, bucket: Any, ids: list[str]) -> dict[str, State]:
        entries = await self._runtime.call(bucket.get_many, [keys_of(each)[1] for each in ids])
        return {each: State.decode(entry.value) for each, entry in zip(ids, entries, strict=True) if entry}

    async def _is_timed(self, node: Any) -> bool:
        """Return whether the caller has a time limit."""
        own = await self._read(node.bucket(self._attempt.connection.bucket), [self._attempt.id])
        return any(state.timeout is not None for state in own.values())

    async def _lacks_slot(self, bucket: Any, running: dict[str, State], awaited: State) -> bool:
        """Return whether the caller has a slot of a full pool, whose holders all wait for runs that need one."""
        limiter = Limiter.of(awaited)
        if limiter is None or not awaited.is_in_wait_queue or not limiter.shared_slots(self._attempt.limiter):
            return False
        # A deployment may have changed the numbers since the run was enqueued.
        declaration = Declaration.decode(await self._runtime.call(bucket.get, declaration_key(awaited.name)))
        rules = ((declaration and declaration.gate) or limiter).rules
        waits = {run_id: state.blocked_on[1] for run_id, state in running.items() if state.blocked_on}
        targets = await self._read(bucket, list(dict.fromkeys(waits.values())))
        unstarted = {
            run_id: its.place
            for run_id, state in targets.items()
            if (its := Limiter.of(state)) and not its.has_started and not state.is_finished
        }
        places = {
            run_id: (its.place, unstarted[target])
            for run_id, target in waits.items()
            if (its := Limiter.of(running[run_id])) and target in unstarted
        }
        for size, parts in ((rules.total, 2), (rules.per_key, 3)):  # The total ignores the key, which comes last.
            stuck = [each for each, both in places.items() if all(it[:parts] == limiter.place[:parts] for it in both)]
            if 0 < size <= len(stuck) and self._attempt.id in stuck:
                return True
        return False

    async def _lacks_worker(self, node: Any, states: dict[str, State], first_queue: str) -> bool:
        """Return whether the queue's workers, and those that they wait for, all wait for each other."""
        call, bucket = self._runtime.call, node.bucket(self._attempt.connection.bucket)
        waits = [(state.queue, *state.blocked_on) for state in states.values() if state.blocked_on]
        waiters, queues = Counter(queue for queue, _, _ in waits), [first_queue]
        for queue in queues:
            counts = await call(node.queue(queue).counts)
            if await call(bucket.get, pause_key(queue)) is not None:  # It may have idle workers.
                return False
            are_running = all(target in states for _, target_queue, target in waits if target_queue == queue)
            if not 0 < counts.leased == waiters[queue] or not (counts.ready or are_running):
                return False
            queues += dict.fromkeys(target for source, target, _ in waits if source == queue and target not in queues)
        return True
