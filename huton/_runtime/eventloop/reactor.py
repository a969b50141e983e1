"""The reactor: one task that processes the input of all connections of a node in batches.

An iteration has five phases:

1. Read a bounded amount from each ready connection. Peer messages are processed at once. The handlers of Redis
   connections then resume and submit their commands.
2. Step the replica with all new events. The driver passes ``more=True`` for every step but the last, so that the
   iteration's writes share one message per follower.
3. Send messages to peers, and then replies to clients.
4. Write and sync the log. A node that has its event loop to itself does this directly, if its disk is fast and has not
   stalled recently. A node inside a trio program uses a thread, which the reactor starts itself.
5. Send the messages that waited for the sync. A follower with exactly one pending write first reads its sockets again,
   because the leader's ``Stored`` message has usually arrived by then.

Connection handlers are coroutines that the reactor resumes directly, without a trio task: see
``huton._runtime.eventloop.coroutines``. No connection can starve the others, because each iteration reads a bounded
amount per connection, and limits how many times in a row callbacks can schedule further callbacks.

A single GET, SET or addition to a collection does not even resume its handler (``huton._server.redis.fast_path``), nor
does the request of an idle RPC client. Such shortcuts only encode commands; the driver chooses how to commit them.

Other trio tasks run only when the reactor yields, as the constants below describe. An agent without other work waits
``LINGER_S`` for more input before it yields, unless the last such wait was in vain. Slow work runs in ordinary tasks:
TLS, HTTP, snapshots, receiving a large command, and sending to a client that is not reading.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from math import inf
from typing import Any, Final

import trio

from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine, InTask
from huton._runtime.eventloop.env import Poller
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.polled_stream import Arrival, PolledStream
from huton._runtime.eventloop.wakeup import Wakeup

Action = Callable[[], object]

ROUNDS_MAX: Final = 8
"""The maximum number of rounds of callbacks in one reactor iteration.

Each round runs all callbacks that the previous round scheduled. Handling a client's write takes 4 rounds.
"""

BURST_ITERATIONS_MAX: Final = 4
"""The maximum number of consecutive iterations (a burst) before the reactor considers yielding to trio.

The reactor does not yield after every iteration, because one wait in trio's event loop takes as much time as serving
one client.
"""

LINGER_S: Final = 0.001
"""How long the reactor waits in its own poll for more input, when it is allowed to block trio's event loop.

More input often follows at once: clients send again right after a reply, and members reply to each other. Waiting in
trio's event loop would take longer than serving that input. The kernel rounds the timeout to milliseconds, so the
reactor may block for up to 2 ms, and runnable tasks are delayed for that time.
"""

BUSY_SLICE_S: Final = 0.008
"""How long a busy reactor runs without yielding to trio, provided that all other trio tasks are idle."""
TASKS_IDLE_S: Final = 0.1
"""If no other trio task has been runnable for this long, the reactor treats those tasks as idle.

A busy reactor then yields to trio only every ``BUSY_SLICE_S``, instead of every ``LINGER_S``. If a task's socket
becomes readable in between, the task has to wait until the reactor yields.
"""

TASK_CHECK_INTERVAL_S: Final = 0.004
"""How often the reactor checks for runnable tasks once it has been running for longer than ``LINGER_S``."""

BURSTS_MAX: Final = 32
"""The maximum number of bursts that the reactor runs before it yields to trio.

A burst is a series of up to ``BURST_ITERATIONS_MAX`` iterations. This limit makes the reactor yield even if a test has
frozen the clock.
"""


class Reactor:
    """Polls the connections of one node, and runs their coroutines and scheduled actions.

    Args:
        poller: waits for the connections.
        may_linger: returns whether the reactor may briefly block an otherwise idle event loop to wait for input.

    Attributes:
        iterations: the number of iterations so far.
    """

    def __init__(self, poller: Poller, may_linger: Callable[[], bool] = lambda: False) -> None:
        self.iterations = 0
        self._poller = poller
        self._may_linger = may_linger
        self._streams: dict[PolledStream, None] = {}
        self._arrivals: list[Arrival] = []
        self._actions: list[Action] = []
        self._end_actions: list[Action] = []
        self._yield_actions: list[Action] = []
        self._wakeup = Wakeup()
        self._in_iteration = self._polled_again = False
        self._closed = False
        # Whether more input followed at once when the reactor last had input.
        self._found_more = True
        self._tasks_runnable_at = self._slice_started_at = self._next_task_check_at = -inf
        self._time: Callable[[], float]

    async def run(self) -> None:
        """Run the reactor until cancelled. Afterwards, receiving on any ``PolledStream`` fails.

        Raises:
            Exception: any error from an action.
        """
        self._time = trio.lowlevel.current_clock().current_time  # The clock of trio's cancel scopes.
        try:
            async with ProtectedNursery() as nursery:
                nursery.start_soon(self._poll_loop)
                nursery.start_soon(self._action_loop)
        finally:
            self._closed = True
            for polled in tuple(self._streams):
                polled.on_reactor_closed()
            self._poller.close()

    async def _poll_loop(self) -> None:
        slice_ended_at = yielded_at = -inf
        while True:
            await self._poller.wait()
            # Lingering pays only if input comes in bursts.
            expects_more = self._found_more or self._time() - yielded_at < LINGER_S
            self._found_more = False
            self._iterate(None, 0.0)
            started_at = self._next_task_check_at = self._time()
            if started_at - slice_ended_at > TASK_CHECK_INTERVAL_S:  # Otherwise the reactor only yielded briefly.
                self._slice_started_at = started_at
            long_slice = started_at - self._tasks_runnable_at > TASKS_IDLE_S
            until = started_at + (BUSY_SLICE_S if long_slice else LINGER_S)
            for _ in range(BURSTS_MAX if expects_more else 0):
                if not (self._run_burst(until) and self._may_continue(until)):
                    break
                self._run_yield_actions()
            self._run_yield_actions()
            yielded_at = self._time()
            slice_ended_at = until if long_slice and yielded_at >= until else -inf

    def _run_burst(self, until: float) -> bool:
        """Run up to ``BURST_ITERATIONS_MAX`` iterations; return whether every one of them found input."""
        for _ in range(BURST_ITERATIONS_MAX):
            if self._time() < self._next_task_check_at:
                found = self._iterate(None, LINGER_S)
            else:
                # Querying trio costs as much as serving a client, so do it only when there is no input.
                found = self._iterate(None, 0.0) or (self._may_continue(until) and self._iterate(None, LINGER_S))
            if not found:
                return False
            self._found_more = True
        return True

    def _may_continue(self, until: float) -> bool:
        """Return whether the reactor may keep running without yielding to trio.

        The reactor may continue if the deadline *until* has not passed and no other trio task seems to be runnable.
        """
        if not self._may_linger() or (now := self._time()) >= until:
            return False
        if now < self._next_task_check_at:
            return True
        statistics = trio.lowlevel.current_statistics()
        if statistics.tasks_runnable or statistics.run_sync_soon_queue_size:
            self._tasks_runnable_at = now
            return False
        if (
            now - self._slice_started_at > LINGER_S
            and statistics.seconds_to_next_deadline >= TASK_CHECK_INTERVAL_S + LINGER_S
        ):
            self._next_task_check_at = min(now + TASK_CHECK_INTERVAL_S, until)
        return statistics.seconds_to_next_deadline >= LINGER_S

    async def _action_loop(self) -> None:
        while True:
            await self._wakeup.wait()
            self._run_actions()
            self._run_yield_actions()

    def run_iteration(self, final_action: Action) -> None:
        """Run one iteration now: read the sockets that have data, run their handlers, then call *final_action*."""
        self._iterate(final_action, 0.0)
        self._run_yield_actions()

    def run_now(self, actions: Iterable[Action]) -> None:
        """Run one iteration for each of *actions*, as if ``call_soon`` had scheduled it, without yielding to trio.

        After the reactor has stopped, only call *actions*.
        """
        if self._closed:
            for action in actions:
                action()
            return
        for action in actions:
            self._actions.append(action)
            if self._streams:
                self._iterate(None, 0.0)
            else:
                self._run_actions()
        self._run_yield_actions()

    def _iterate(self, final_action: Action | None, wait_s: float) -> bool:
        """Wait up to *wait_s* for input, then run one iteration; return whether there was any input."""
        # Actions scheduled during the poll need no wakeup, because they run below.
        self._in_iteration = True
        try:
            found = self._poll(wait_s)
        finally:
            self._in_iteration = False
        if final_action is not None:
            self._end_actions.append(final_action)
        self._run_actions()
        return found

    def poll_again(self) -> None:
        """Check the sockets for data once more in the current iteration.

        A slow callback at the end of an iteration (see ``call_before_end``) uses this, so that data that arrived in the
        meantime does not have to wait for the next iteration.

        Only the first call in each iteration has an effect.
        """
        if not self._polled_again:
            self._polled_again = True
            self._poll(0.0)

    def _poll(self, wait_s: float) -> bool:
        try:
            found = self._poller.poll(wait_s)
            # Deliver after all reads: alternating kernel and Python code would thrash the CPU caches.
            for receiver, data in self._arrivals:
                receiver(data)
        finally:
            self._arrivals.clear()
        return found

    def _run_yield_actions(self) -> None:
        actions, self._yield_actions = self._yield_actions, []
        for action in actions:
            action()

    def call_soon(self, action: Action) -> None:
        """Schedule *action* to run in the current iteration, or in a new iteration if none is running.

        Actions run in the order in which they were scheduled.
        """
        self._actions.append(action)
        if not self._in_iteration:
            self._wakeup.set()

    def call_before_end(self, action: Action) -> None:
        """Schedule *action* for the end of the iteration, after the ``call_soon`` actions."""
        self._end_actions.append(action)
        if not self._in_iteration:
            self._wakeup.set()

    def call_on_yield(self, action: Action) -> None:
        """Schedule *action* for when the reactor next yields to trio, which may be several iterations from now."""
        self._yield_actions.append(action)
        if not self._in_iteration:
            self._wakeup.set()

    def _run_actions(self) -> None:
        self._in_iteration = True
        self.iterations += 1
        try:
            self._run_rounds()
            if self._end_actions:
                self._run_end_actions()
                if self._polled_again and self._end_actions:
                    self._run_end_actions()  # The input is already read, so it would not trigger another iteration.
        finally:
            self._in_iteration = self._polled_again = False
        if self._actions or self._end_actions:
            self._wakeup.set()

    def _run_end_actions(self) -> None:
        actions, self._end_actions = self._end_actions, []
        for action in actions:
            action()
        self._run_rounds()

    def _run_rounds(self) -> None:
        rounds = ROUNDS_MAX
        while self._actions and rounds:
            rounds -= 1
            actions, self._actions = self._actions, []
            for action in actions:
                action()

    # ------------------------------------------------------------------ coroutines and streams

    async def run_coroutine[T](self, work: Awaitable[T]) -> T:
        """Run the coroutine *work* in the reactor instead of in the calling trio task, and return its result.

        *work* cannot await trio functions directly. It can wrap such a function in an ``InTask`` and await that, and
        the calling task then runs the function on its behalf.
        """
        helper = _TaskHelper[T]()
        coroutine = Coroutine(work, helper.set_result, helper.set_exception, helper.add)
        try:
            coroutine.resume()
            return await helper.run()
        finally:
            coroutine.stop()

    def open_stream(self, stream: trio.abc.Stream) -> PolledStream:
        """Wrap *stream* for the coroutines that this reactor runs. Close the wrapper before you close *stream*."""
        polled = PolledStream(stream, self.call_soon, self._remove_stream, self._arrivals)
        if self._closed:
            polled.on_reactor_closed()
        else:
            polled.socket = self._poller.watch(stream)
            self._streams[polled] = None
        return polled

    def _remove_stream(self, polled: PolledStream) -> None:
        self._streams.pop(polled, None)


class _TaskHelper[T]:
    """Lets a trio task run async functions on behalf of a coroutine that has no task of its own.

    The reactor runs the coroutine, which requests each call by awaiting an ``InTask``. The task serves these requests
    until the coroutine finishes.
    """

    def __init__(self) -> None:
        self._calls: list[tuple[InTask[Any], Callable[[Any], None]]] = []
        self._parked: trio.lowlevel.Task | None = None
        self._done = False
        self._result: T
        self._error: Exception | None = None

    def add(self, call: InTask[Any], resume: Callable[[Any], None]) -> None:
        self._calls.append((call, resume))
        self._wake()

    def set_result(self, result: T) -> None:
        self._done, self._result = True, result
        self._wake()

    def set_exception(self, error: Exception) -> None:
        self._done, self._error = True, error
        self._wake()

    def _wake(self) -> None:
        if self._parked is not None:
            task, self._parked = self._parked, None
            trio.lowlevel.reschedule(task)

    async def run(self) -> T:
        while not self._done:
            if self._calls:
                await _run_in_task(*self._calls.pop())
            else:
                self._parked = trio.lowlevel.current_task()
                await trio.lowlevel.wait_task_rescheduled(self._abort)
        if self._error is not None:
            # Drop all references to the error, to avoid a reference cycle through its traceback.
            error, self._error = self._error, None
            try:
                raise error
            finally:
                del error
        return self._result

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._parked = None
        return trio.lowlevel.Abort.SUCCEEDED


async def _run_in_task(call: InTask[Any], resume: Callable[[Any], None]) -> None:
    try:
        result = await call.work()
    except Exception as error:
        resume(error)
    else:
        resume(result)


class ReactorWakeup:
    """An auto-resetting event for a coroutine that the reactor runs without a trio task. Tasks use ``Wakeup`` instead.

    ``set`` does not resume the coroutine directly: the reactor resumes it after the current callback has finished.
    """

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._is_set = False
        self._resume: Callable[[None], None] | None = None

    def set(self) -> None:
        """Wake the waiting coroutine, or make the next ``wait`` return immediately."""
        if self._resume is None:
            self._is_set = True
        else:
            resume, self._resume = self._resume, None
            self._reactor.call_soon(partial(resume, None))

    async def wait(self) -> None:
        """Wait until ``set`` has been called since the previous ``wait`` returned."""
        if self._is_set:
            self._is_set = False
        else:
            await CallbackFuture(self._park)

    def _park(self, resume: Callable[[None], None]) -> None:
        self._resume = resume
