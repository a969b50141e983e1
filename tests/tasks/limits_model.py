"""The promises about limits and rates, checked through the public API on virtual time.

A *scenario* is a list of calls to the methods of ``Application``. Each task reports its start to ``Model``, which knows
only what a user could: the declarations, the calls, and when functions have begun and ended.

    python -m tests.tasks.limits_model --seeds 0..99

This prints a shrunk scenario for each broken promise. Add it to ``test_limits_model.py``.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import random
import sys
import threading
import time
from collections import defaultdict
from contextlib import contextmanager, suppress
from itertools import count
from math import inf

import attrs

import huton
from huton.tasks import Fail, Retry, TaskFailed, Tasks, UnknownRun

MARGIN_S = 0.1
"""Covers the commits between a decision and the function's start."""

PATIENCE_S = 3
"""How long a run may wait without a reason."""

MAINTENANCE_S = 25
"""Covers a lease and two rounds of the workers' maintenance, which a crash or a move between queues needs."""

TICK_S, TIMEOUT_S, LEASE_S, BACKOFF_S = 0.5, 2, 3, 1
QUEUES = ("a", "b")

FIRST_TRY_S = {"quick": 0.05, "slow": 1.5, "flaky": 0.05, "broken": 0.05, "polls": 0.05, "hangs": 4, "sleeps": 0.05}


@attrs.frozen
class Code:
    """A deployment. Its tasks share a limit if that is *named*, and otherwise have one each. "rival" has none."""

    limit: int | None = None
    total: int | None = None
    rate: tuple[int, int] | None = None
    by: bool = False
    named: bool = False
    queue: str = "a"
    threads: int = 4
    workers: int = 1
    tries: int = 9
    retention: int = 3_600
    own_loop: bool = False
    every: int | None = None

    @property
    def terms(self):
        return self.limit, self.total, self.rate, self.by, self.named, self.queue

    def group(self, bound, run):
        """Return what the runs that share the *bound* "limit", "total" or "rate" with *run* have in common, or None."""
        if run.task == "rival" or not getattr(self, bound):
            return None
        has_keys = self.by and run.task != "periodic" and (bound == "limit" or not self.named)
        return "api" if self.named else run.task, run.key if has_keys else None


@attrs.define(eq=False)
class Run:
    """What the model knows of a run.

    Attributes:
        due: the earliest and the latest time at which it joins the wait queue.
        ticket: orders the runs with the same *delay*. It is None if no order is promised.
        starts: the number of its tries and replays since it was enqueued or retried.
        again_at: when its backoff or sleep has certainly ended.
        holds_since: when it first started. A later deployment does not evict it.
        free_since: since when no bound has kept it from starting.
        idle_since: since when a thread has been free too.
        passed_at: when unlimited work of a lower priority has started, although this run was free.
    """

    task: str
    key: str = "x"
    kind: str = "quick"
    priority: int = 0
    delay: int = 0
    tries: int = 9
    id: str = ""
    due: tuple[float, float] = (inf, inf)
    ticket: int | None = None
    starts: int = 0
    is_open: bool = True
    is_active: bool = False
    is_interrupted: bool = False
    again_at: float = inf
    cancelled_at: float = inf
    holds_since: float = -inf
    free_since: float = inf
    idle_since: float = inf
    passed_at: float = inf

    @property
    def waits_since(self):
        return inf if self.is_active or not self.is_open else self.again_at if self.starts else self.due[1]

    def precedes(self, other):
        if self.ticket is None or other.ticket is None:
            return False
        return self.ticket < other.ticket if self.delay == other.delay else self.due[1] + MARGIN_S < other.due[0]

    def outranks(self, other):
        return self.priority > other.priority or (self.priority == other.priority and self.precedes(other))


class Model:
    """Collects the promises that are *broken*.

    Attributes:
        calm_at: until then, a run may wait for huton to recover.
        callers: the tasks that hold a thread and a slot while they wait for another run.
        has_other_runs: whether runs that are not in *runs* may be ahead in the wait queue of a key.
    """

    def __init__(self, cluster):
        self.cluster, self.code = cluster, Code()
        self.runs, self.starts, self.broken = [], [], {}
        self.changed_at = self.calm_at = 0
        self.paused_at, self.threads = inf, 0
        self.callers, self.has_other_runs = [], False

    def promise(self, name, holds, run):
        if not holds:
            starts = ", ".join(f"run {self.runs.index(each)} at {at:.2f} s" for at, each in self.starts) or "no start"
            self.broken.setdefault(name, f"run {self.runs.index(run)} at {self.cluster.now:.2f} s, after {starts}")

    def disturb(self, seconds):
        self.calm_at = max(self.calm_at, self.cluster.now + seconds)

    def change(self, code):
        old, self.code = self.code, code
        self.has_other_runs |= bool(code.every)
        if old.terms == code.terms:
            return
        self.changed_at, self.starts = self.cluster.now, []
        self.disturb(MAINTENANCE_S if old.queue != code.queue and self.runs else old.rate[1] if old.rate else 0)

    def peers(self, bound, run):
        group = self.code.group(bound, run)
        return [each for each in self.runs if group and each is not run and self.code.group(bound, each) == group]

    def start_times(self, bound, run):
        group = self.code.group(bound, run)
        return [at for at, each in self.starts if group and self.code.group(bound, each) == group]

    def start(self, run):
        """Check that *run* may start now."""
        now = self.cluster.now
        self.promise("a cancelled run does not start", now < run.cancelled_at + MARGIN_S, run)
        self.promise("a finished run does not start", run.is_open or run.cancelled_at < inf, run)
        self.promise("a paused queue starts nothing", now < self.paused_at + MARGIN_S, run)
        self.promise("delay", now >= run.due[0] - MARGIN_S, run)
        self.promise("one try at a time", not run.is_active, run)
        if run.task == "rival":
            self.promise("fairness", run.starts or not any(self.is_passed(each, run) for each in self.runs), run)
            for each in self.runs:
                if each.priority > run.priority and each.free_since + TICK_S < now and self.has_key_slot(each):
                    each.passed_at = min(each.passed_at, now)
        for name, holds in self.bounds(run):
            self.promise(name, holds, run)
        run.holds_since = run.holds_since if run.starts else now
        for each in (run, *self.peers("total", run), *self.peers("rate", run), *self.peers("limit", run)):
            each.free_since = each.idle_since = each.passed_at = inf
        self.starts.append((now, run))

    def bounds(self, run):
        """Yield the name of each promise about the start of *run*, and whether it holds."""
        code = self.code
        for bound in ("limit", "total") if not run.starts or run.holds_since >= self.changed_at else ():
            peers, slots = self.peers(bound, run), getattr(code, bound) or inf
            holders = {each for each in peers if each.is_open and each.holds_since >= self.changed_at}
            holders |= {each for each in peers if each.is_active and (not run.starts or each in holders)}
            yield bound, len(holders) < slots
            if len(holders) < slots and not run.starts and (bound == "limit" or not code.limit):
                ahead = {each for each in peers if each.is_open and not each.starts and each.precedes(run)}
                ahead = {each for each in ahead if bound == "limit" or each.outranks(run)}
                yield "order", len(holders | ahead) < slots
        if code.rate:
            recent = [at for at in self.start_times("rate", run) if at > self.cluster.now - code.rate[1] + MARGIN_S]
            yield "rate", len(recent) < code.rate[0]
        if not run.starts and not code.limit and code.total in (None, 1) and run.ticket is not None:
            # The pool has one slot. This run cannot have got it before the previous start, and loses it to urgent runs.
            bound = "total" if code.total else "rate"
            admitted_at = max([run.due[0], *self.start_times(bound, run)])
            for each in self.peers(bound, run):
                if each.starts and each.holds_since < self.changed_at and each.again_at > run.due[0]:
                    continue  # A run that was under way before the limit gets its position when it is next due.
                decided_at = self.cluster.now if each.priority > run.priority else admitted_at
                if each.ticket is not None and each.waits_since + MARGIN_S < decided_at and each.outranks(run):
                    yield (
                        "retry order" if each.starts else "priority" if each.priority > run.priority else "order",
                        False,
                    )

    def is_passed(self, run, rival):
        """Return whether *run*, or whichever run has its slot, should have started before *rival*."""
        wait_queue = [run, *self.peers("limit", run), *self.peers("total", run), *self.peers("rate", run)]
        return (
            len(wait_queue) > 1
            and not self.code.every
            and self.threads == 1
            and run.free_since + TICK_S < self.cluster.now
            and all(each.outranks(rival) and not each.starts for each in wait_queue if each.is_open)
        )

    def has_key_slot(self, run):
        """Return whether *run* is certain to have passed the wait queue of its key, which ignores priorities."""
        ahead = [each for each in self.peers("limit", run) if each.is_open and not run.precedes(each)]
        return not self.code.limit or (len(ahead) < self.code.limit and not self.has_other_runs)

    def is_free(self, run):
        """Return whether no bound keeps *run* from starting, unless a peer starts instead."""
        code, now = self.code, self.cluster.now
        if now < max(self.calm_at, run.waits_since) or self.paused_at < inf or self.callers:
            return False
        if code.rate and any(at > now - code.rate[1] / code.rate[0] for at in self.start_times("rate", run)):
            return False
        return run.holds_since >= self.changed_at or all(
            sum(each.is_active or (each.is_open and each.starts > 0) for each in self.peers(bound, run))
            < (getattr(code, bound) or inf)
            for bound in ("limit", "total")
        )

    def tick(self):
        self.cluster.sleep(TICK_S)
        now, has_thread = self.cluster.now, sum(run.is_active for run in self.runs) < self.threads
        for run in self.runs:
            is_free = self.is_free(run)
            run.free_since = min(run.free_since, now) if is_free else inf
            run.idle_since = min(run.idle_since, now) if is_free and has_thread else inf
            self.promise("no idle wait", now - run.idle_since <= PATIENCE_S, run)
            run.passed_at = run.passed_at if is_free else inf
            self.promise("priority over unlimited work", now - run.passed_at <= MARGIN_S, run)


class Application:
    """Uses huton, and tells *model* about it. The public methods are the actions of a scenario."""

    def __init__(self, cluster):
        self.model, self._cluster = Model(cluster), cluster
        self._tasks = self._previous = None
        self._workers, self._tickets, self._crashes = {}, count(), 0
        self._waiting = []

    def deploy(self, grace=10, **changes):
        """Replace the workers. The new ones will stop with *grace*."""
        self.stop()
        old = self.model.code
        code = attrs.evolve(old, **changes)
        is_named = code.named and any((code.limit, code.total, code.rate))
        code = attrs.evolve(code, named=is_named, total=code.total if is_named else None)
        self.model.change(code)
        self._previous = (self._tasks, old) if self._tasks and old.queue == code.queue else None
        tasks = self._tasks = self._declare(code)
        workers = self._workers = {}

        def work(number):
            if workers is self._workers:  # A crash also restarts the programs whose worker has stopped.
                stop, stopped = workers[number] = threading.Event(), threading.Event()
                tasks.work(concurrency=code.threads, stop=stop, grace=grace)
                stopped.set()
                time.sleep(FIRST_TRY_S["hangs"] + 2)  # The program outlives its threads.

        for number in range(code.workers):
            self._cluster.start_main(work, number)
        self.model.threads = code.threads * code.workers
        self.model.tick()

    def stop(self):
        workers, self._workers, self.model.threads = self._workers.values(), {}, 0
        if workers:
            self._call(lambda: [stop.set() for stop, _ in workers] + [stopped.wait() for _, stopped in workers])
            self._call(self._find_interrupted)

    def crash(self):
        self._crashes += 1
        self.model.callers = []
        self._cluster.kill("n1", back_after=0.1)
        for run in self.model.runs:
            if run.is_active and (run.kind, run.tries) == ("hangs", 1):  # Its only try may have timed out already.
                run.is_open &= run.is_interrupted
            run.is_active = False
        starts_before = len(self.model.starts)
        with self._outage():
            self._cluster.sleep(0.2)
            self._call(lambda: self._find_interrupted(starts_before))

    def fill_disk(self):
        with self._outage():
            self._cluster.fill_disk("n1", 1)
            self.wait(4)

    def enqueue(self, keys="x", task="flow", how="each", **options):
        """Add a run for each character of *keys*."""
        tasks, code = (how == "old producer" and self._previous) or (self._tasks, self.model.code)
        runs = [Run(task, key, tries=code.tries, **options) for key in keys]
        calls = list(enumerate(keys, len(self.model.runs)))
        self.model.runs += runs
        declared = tasks.registered[task].using(priority=runs[0].priority)
        delayed = declared.using(delay=runs[0].delay)

        def add():
            if how == "transaction":  # Another request enqueues the first run while the transaction is open.
                with tasks.node.transaction() as transaction:
                    handles = delayed.using(transaction=transaction).enqueue_many(calls[1:])
                    with huton.outside_transaction():
                        handles.insert(0, delayed.enqueue(*calls[0]))
                return handles
            if how == "debounce" and runs[0].delay:  # The second call changes the key of the limit.
                debounced = {call: declared.using(debounce=runs[0].delay, key=str(call)) for call in calls}
                return [[it.enqueue(call[0], "z"), it.enqueue(*call)][1] for call, it in debounced.items()]
            return delayed.enqueue_many(calls) if how == "many" else [delayed.enqueue(*call) for call in calls]

        def join():
            try:
                with self._joining(runs, is_ordered=code.terms == self.model.code.terms):
                    for run, handle in zip(runs, add(), strict=True):
                        run.id = handle.id
            except huton.Conflict:
                self.model.promise("an enqueue does not conflict", False, runs[0])

        self._call(join)
        if how == "transaction":  # The two requests overlap, so either may come first.
            runs[0].ticket = None

    def enqueue_backlog(self, keys="x", urgent_keys="x", **options):
        """Add ordinary runs behind a backlog of unlimited work, and then urgent ones."""
        self.enqueue("x" * (self.model.threads + 2), task="rival", kind="slow", how="many")
        self.enqueue(keys)
        self.enqueue(urgent_keys, priority=5, **options)

    def enqueue_removed(self, keys="xxx"):
        """Add runs of a task that no worker knows. They stay forever, and must not hold up the other tasks."""
        tasks = self._declare(self.model.code, has_removed_task=True)
        self._call(lambda: [tasks.registered["removed"].enqueue(0, key) for key in keys])
        self.model.has_other_runs = True
        self.model.disturb(MAINTENANCE_S)

    def enqueue_waiting(self, keys="xx"):
        """Add runs that wait for another run with their limit and key. Each must end, if only with an error."""
        self.model.has_other_runs = True
        self._waiting += self._call(lambda: self._tasks.registered["waits"].enqueue_many([(True, key) for key in keys]))

    def operate(self, index=0, actions="cancel"):
        """Call methods of ``Run``."""
        runs = [run for run in self.model.runs if run.id]

        def act(run):
            handle = self._tasks.run(run.id)
            for action in actions.split():
                with suppress(UnknownRun):
                    if action == "cancel":
                        # The next run can start before the reply arrives.
                        run.is_open, run.cancelled_at = False, min(run.cancelled_at, self._cluster.now)
                        handle.cancel()
                    elif action == "delete":
                        handle.delete()
                    elif handle.info().status in ("failed", "cancelled"):
                        time.sleep(MARGIN_S)  # A try may have been about to start.
                        run.starts, run.delay, run.holds_since, run.cancelled_at = 0, 0, -inf, inf
                        run.is_open = run.is_interrupted = True
                        with self._joining([run]):
                            if not handle.retry():  # It has just expired.
                                run.is_open = False

        if runs:
            self._call(lambda: act(runs[index % len(runs)]))

    def pause(self):
        self._call(lambda: [self._tasks.pause(queue) for queue in QUEUES])
        self.model.paused_at = min(self.model.paused_at, self._cluster.now)

    def resume(self):
        self.model.paused_at = inf
        self._call(lambda: [self._tasks.resume(queue) for queue in QUEUES])

    def wait(self, seconds=1):
        for _ in range(int(seconds / TICK_S)):
            self.model.tick()

    def drain(self):
        """Let every run end."""
        model = self.model
        self.resume()
        if not self._workers:
            self.deploy()
        runs = [run for run in model.runs if run.id]
        # Each waiting task can take 10 s to find a deadlock, and the run that it awaits is behind all others.
        timeout = 2 * MAINTENANCE_S + 15 * len(runs + self._waiting)
        self._call(lambda: [self._await_end(each, timeout) for each in self._waiting])
        deadline = self._cluster.now + 2 * MAINTENANCE_S + 15 * len(runs)
        while any(run.is_open or run.is_active for run in runs) and self._cluster.now < deadline and not model.broken:
            model.tick()
        while not model.broken and (unfinished := self._call(self._unfinished)):
            model.promise("every run ends", self._cluster.now < deadline, next(iter(unfinished)))
            self.wait()
        for run in () if model.broken else runs:
            model.promise("no run is lost", not run.is_open, run)

    def _await_end(self, handle, timeout):
        try:
            with suppress(TaskFailed, UnknownRun):
                handle.result(timeout)
        except TimeoutError as error:
            self.model.broken.setdefault("a waiting task ends", str(error))

    def _call(self, function):
        return self._cluster.start_main(function).wait()["n1"]

    @contextmanager
    def _joining(self, runs, *, is_ordered=True):
        for run in runs:
            run.due, run.ticket = (self._cluster.now + run.delay, inf), next(self._tickets) if is_ordered else None
        yield
        for run in runs:
            run.due = run.due[0], self._cluster.now + run.delay

    @contextmanager
    def _outage(self):
        """Surround a time in which the cluster's clock may stand still, and may lose its last second."""
        began = self._cluster.now - 1
        self.model.disturb(MAINTENANCE_S)
        for run in self.model.runs:
            run.again_at += MAINTENANCE_S
            if run.delay and run.due[1] > began:
                run.due = run.due[0], run.due[1] + MAINTENANCE_S
        yield

    def _unfinished(self):
        infos = {info.id: info for info in self._tasks.runs(limit=1_000) if not info.finished_at}
        return {run: infos[run.id] for run in self.model.runs if run.id in infos}

    def _find_interrupted(self, starts_before_crash=None):
        """Ask which tries have ended without an outcome, because a function cannot know that."""
        uses_try = starts_before_crash is not None
        for run, info in self._unfinished().items():
            if uses_try and any(each is run for _, each in self.model.starts[starts_before_crash:]):
                continue  # The restarted worker is running it.
            if (info.status == "running") == uses_try:  # Only a crash leaves a run in this status.
                run.is_open = not (uses_try and run.tries == 1)
                run.is_interrupted = not uses_try

    def _declare(self, code, *, has_removed_task=False):
        tasks = Tasks("unused")
        common = {"queue": code.queue, "tries": code.tries, "retention": code.retention, "retry_if": OSError}
        common |= {"backoff": BACKOFF_S, "timeout": TIMEOUT_S, "lease": LEASE_S}
        if code.named:
            limited = common | {"limit": tasks.limit("api", per_key=code.limit, total=code.total, rate=code.rate)}
            limited |= {"limit_by": lambda *_: "all"} if code.limit else {}
        else:
            limited = common | {"limit": code.limit, "rate": code.rate}
        keyed = limited | ({"limit_by": "key"} if code.by and any((code.limit, code.total, code.rate)) else {})

        def plain(number: int, key: str) -> None:
            with self._trying(self.model.runs[number]) as seconds:
                time.sleep(seconds)

        @tasks.workflow(**keyed)
        def flow(context, number: int, key: str) -> None:
            plain(number, key)  # Outside a step, the model sees each replay.
            if (run := self.model.runs[number]).kind == "sleeps" and run.is_open:
                context.sleep(f"nap {time.time()}", BACKOFF_S)

        @tasks.task(**keyed, own_loop=code.own_loop, codec="pickle")
        async def coroutine(number: int, key: str) -> None:
            with self._trying(self.model.runs[number]) as seconds:
                await asyncio.sleep(seconds)

        @tasks.task(**limited, **({"every": code.every, "overlap": False} if code.every else {}))
        def periodic() -> None:
            self.model.runs.append(run := Run("periodic", due=(0, 0)))
            self.model.start(run)
            run.is_open = False

        @tasks.task(**keyed | {"timeout": None})
        def waits(is_caller: bool, key: str) -> None:
            (callers := self.model.callers).append(key)
            self.model.disturb(code.rate[1] if code.rate else 0)
            try:
                if is_caller:
                    waits.enqueue(False, key).result()
            finally:
                callers.pop()

        if has_removed_task:
            tasks.task(plain, name="removed", **keyed)
        tasks.task(plain, **keyed)
        tasks.task(plain, name="rival", **common)
        return tasks

    @contextmanager
    def _trying(self, run):
        """Surround a try, and provide its duration. Only the first one is slow, fails or waits."""
        self.model.start(run)
        crashes, is_first = self._crashes, not run.starts
        seconds = FIRST_TRY_S[run.kind if is_first else "quick"]
        run.starts, run.is_active, run.is_interrupted = run.starts + 1, True, False
        run.again_at = max(self.model.calm_at, self._cluster.now + seconds + 2.5 * BACKOFF_S)
        waits = run.kind == "polls" or (run.kind, run.task) == ("sleeps", "flow")
        continues = is_first and (waits or (run.tries > 1 and run.kind in ("flaky", "broken", "hangs")))
        try:
            yield seconds
        finally:
            if crashes == self._crashes:
                run.is_active = False
                run.is_open &= continues or run.is_interrupted
        if is_first and run.kind in ("flaky", "broken", "polls"):
            raise Retry(after=BACKOFF_S, use_try=False) if run.kind == "polls" else OSError()
        if run.kind == "broken":
            raise Fail("broken")


def check(scenario):
    """Return the promises that *scenario* breaks, each with a description."""
    with huton.testing.open_cluster(nodes=1) as cluster:
        application = Application(cluster)
        for action, arguments in [*scenario, ("drain", {})]:
            if not application.model.broken:
                getattr(application, action)(**arguments)
        return dict(application.model.broken)


# ---------------------------------------------------------------------- the search

# For each action: its weight, and for each argument, the chance that it is passed and its values.
ACTIONS = {
    "deploy": (
        3,
        {
            "limit": (0.4, [1, 1, 2, 3, None]),
            "total": (0.4, [1, 2, 3, None]),
            "rate": (0.3, [(1, 1), (1, 1), (2, 4), None]),
            "by": (0.4, [True, True, False]),
            "named": (0.3, [True, True, False]),
            "queue": (0.2, QUEUES),
            "threads": (0.3, [1, 1, 4]),
            "workers": (0.2, [1, 2]),
            "grace": (0.3, [0.1]),
            "tries": (0.2, [1, 9]),
            "retention": (0.1, [1]),
            "own_loop": (0.1, [True]),
            "every": (0.1, [4, None]),
        },
    ),
    "enqueue": (
        7,
        {
            "keys": (0.9, ["y", "xx", "xy", "xxx", "xxyy", "xyxyx"]),
            "task": (0.4, ["plain", "coroutine", "rival"]),
            "how": (0.5, ["many", "transaction", "debounce", "old producer"]),
            "kind": (0.9, ["slow", *FIRST_TRY_S]),
            "delay": (0.3, [1, 3]),
            "priority": (0.3, [5]),
        },
    ),
    "enqueue_backlog": (
        0.6,
        {
            "keys": (0.5, ["xx", "xyz"]),
            "urgent_keys": (0.7, ["w", "wv", "xx"]),
            "kind": (0.3, ["flaky", "sleeps"]),
            "delay": (0.3, [1]),
        },
    ),
    "enqueue_removed": (0.6, {"keys": (0.7, ["x", "xxy"])}),
    "enqueue_waiting": (0.6, {"keys": (0.7, ["x", "xy"])}),
    "operate": (3, {"index": (0.8, range(12)), "actions": (0.8, ["retry", "cancel retry", "cancel delete"])}),
    "wait": (3, {"seconds": (0.5, [3])}),
    **{action: (0.6, {}) for action in ("pause", "resume", "stop", "crash", "fill_disk")},
}


def scenario_of(seed):
    source = random.Random(seed)

    def draw(action):
        choices = ACTIONS[action][1].items()
        return {name: source.choice(values) for name, (chance, values) in choices if source.random() < chance}

    actions = source.choices(list(ACTIONS), [weight for weight, _ in ACTIONS.values()], k=source.randint(3, 9))
    code, first = draw("deploy") | draw("deploy"), "enqueue"
    if source.random() < 0.25:  # The wait queue of a key would hide most priorities.
        code |= {"limit": None, "named": True} | source.choice([{"total": 1}, {"total": 2}, {"rate": (1, 1)}])
        first = "enqueue_backlog"
    return [("deploy", code), *[(each, draw(each)) for each in (first, *actions)]]


def shrink(scenario, promise):
    """Remove the actions, and then the arguments, without which *scenario* still breaks *promise*."""
    for index in reversed(range(1, len(scenario))):
        if promise in check(shorter := scenario[:index] + scenario[index + 1 :]):
            scenario = shorter
    for index, (action, arguments) in enumerate(scenario):
        for name in arguments:
            fewer = {key: value for key, value in scenario[index][1].items() if key != name}
            if promise in check(simpler := [*scenario[:index], (action, fewer), *scenario[index + 1 :]]):
                scenario = simpler
    return scenario


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", default="0..99", help="the first and the last seed")
    first, _, last = parser.parse_args().seeds.partition("..")
    logging.disable()
    failures, seeds = defaultdict(list), range(int(first), int(last or first) + 1)
    for seed in seeds:
        try:
            broken = check(scenario_of(seed))
        except Exception as error:
            error.add_note(f"In seed {seed}: {scenario_of(seed)}")
            raise
        for promise in broken:
            failures[promise].append(seed)
            print(f"seed {seed} breaks {promise!r}", flush=True)
            if len(failures[promise]) == 1:
                shrunk = shrink(scenario_of(seed), promise)
                print(f"    {shrunk}\n    {check(shrunk).get(promise)}", flush=True)
    print(f"{len(seeds)} seeds; broken promises: {dict(failures)}")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
