"""Run random workflows with a crash or a lost reply at each commit in turn, and compare them with a model.

    python -m tests.tasks.random_workflows --seeds 0..9

A workflow is a list of instructions, which ``Interpreter`` executes and ``expected`` evaluates:

    step N       an effect outside huton, which fails N times first
    broken       a step that fails until the client has seen the run fail, and has retried it; it may be compensated
    refused      a step that always fails; the workflow catches that, and compensates
    transact     an increment inside huton
    enqueue      a call of ``Task.enqueue`` in the workflow's body
    sleep
    event        the client may send it only after a timeout has interrupted a first wait for it
    timeout      an event that never arrives, with its own timeout or within ``Context.timeout``
    child LIST   a child workflow
    doomed       a child that fails; the workflow catches that
    first        the first of a child and an event that never arrives
    fork LISTS   concurrent branches; a replay must see them end in the same order
    race         a step and a child that end at nearly the same time; a replay must see them in the same order
    impatient    an event that never arrives, in a race against a sleep
    line         children that share a limit; with one slot, they must run in the order of their starts
    abandoned    a slow step, for which an async workflow stops waiting
"""

from __future__ import annotations

import argparse
import asyncio
import inspect
import logging
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import accumulate
from math import inf
from random import Random
from unittest import mock

import attrs

import huton
from huton._runtime.runs.records import UNFINISHED
from huton.tasks import AsyncContext, EventTimeout, StepFailed, TaskCancelled, TaskFailed, Tasks
from huton.tasks._calls.connection import Connection
from huton.tasks._calls.runtimes import complete
from huton.tasks._workflows import history

FAULTS = ("crash before", "crash after", "lost reply")
WORKERS = ("threads", "asyncio", "trio")
SIMPLE = (
    "step",
    "step",
    "step",
    "broken",
    "refused",
    "transact",
    "transact",
    "enqueue",
    "sleep",
    "timeout",
    "abandoned",
    "race",
    "impatient",
)
LINE_RUNS = 3
OPTIONS = {"tries": 5, "backoff": 0, "lease": 1}


def generate(random, size, path="", depth=0, is_root=True):
    """Return *size* instructions, each as ``[kind, name, argument]``. Only the root receives events."""
    instructions = []
    for number in range(size):
        nested = ("child", "child", "fork", "fork", "fork", "doomed", "first") if depth < 2 else ()
        kind, name = random.choice(SIMPLE + nested + ("event",) * is_root), f"{path}{number}"
        argument = random.choice((0, 0, 1, 2))
        if kind == "child":
            argument = [random.random() < 0.5, generate(random, random.randint(1, 2), f"{name}.", depth + 1, False)]
        elif kind == "fork":
            argument = [generate(random, random.randint(1, 2), f"{name}{arm}", depth + 1, is_root) for arm in "ab"]
            if random.random() < 0.6:  # Steps that run at the same time are otherwise rare.
                for arm, label in zip(argument, "AB", strict=True):
                    arm.insert(0, ["step", name + label, random.choice((0, 1))])
        instructions.append([kind, name, argument])
    return instructions


def expected(instructions):
    """The model: return the workflow's result."""

    def value(kind, name, argument):
        if kind == "fork":
            return list(map(expected, argument))
        return expected(argument[1]) if kind == "child" else f"{kind} {name}"

    return [value(*each) for each in instructions]


def names(instructions, *kinds):
    """The model: return the names of the instructions of these *kinds*, each of which takes effect once."""
    found = []
    for kind, name, argument in instructions:
        found += [name] * (kind in kinds)
        for inner in argument if kind == "fork" else argument[1:] if kind == "child" else ():
            found += names(inner, *kinds)
    return found


def late_events(instructions):
    """Return the names of the events that the client sends only after a reminder."""
    arms = [arm for kind, _, argument in instructions if kind == "fork" for arm in argument]
    found = [name for kind, name, argument in instructions if kind == "event" and argument]
    return found + [name for arm in arms for name in late_events(arm)]


@attrs.define
class World:
    """What the processes share. It survives their crashes."""

    calls: Counter = attrs.Factory(Counter)
    effects: Counter = attrs.Factory(Counter)
    divergences: list = attrs.Factory(list)
    turns: dict = attrs.Factory(dict)  # The beginnings and ends of the children of each line.
    failures: int = 0
    is_cancelled: bool = False
    commits: int = 0
    must_crash: bool = False


async def resolved(value):
    return await value if inspect.isawaitable(value) else value


async def concurrently(*functions):
    """Run *functions* as the branches of a workflow. The first error cancels the others."""
    await AsyncContext.gather(None, *[function() for function in functions])


class Interpreter:
    """The tasks that execute instructions."""

    def __init__(self, world):
        self.world, self.tasks = world, Tasks("unused")
        self.flows = [
            self.tasks.workflow(lambda *args: complete(self.run(*args)), name="plain", **OPTIONS),
            self.tasks.workflow(self.run, **OPTIONS),
        ]
        self.fail = self.tasks.task(lambda: 1 / 0, name="fail", tries=1, lease=1)
        self.limited = [
            self.tasks.workflow(self.take_turn, name=f"limit {slots}", limit=slots, limit_by="line", **OPTIONS)
            for slots in (1, 2)
        ]

    def take_turn(self, context, line, number):
        def note(edge):
            self.world.turns.setdefault(line, {}).setdefault((number, edge))

        context.step("begin", note, 1)
        context.sleep("hold", (LINE_RUNS - number) / 10)
        context.step("end", note, -1)

    def increment(self, transaction, name):
        counts = self.tasks.node.bucket("counts").within(transaction) if len(name) % 2 else transaction.bucket("counts")
        counts.increment(name)

    def act(self, name, failures):
        self.world.calls[name] += 1
        time.sleep(Random(name).choice((0, 0.01, 0.1, 0.4)))
        if self.world.calls[name] <= failures:
            raise ConnectionError(name)
        self.world.effects[name] += 1

    async def run(self, context, instructions):
        return [await self.execute(context, *each) or f"{each[0]} {each[1]}" for each in instructions]

    async def execute(self, context, kind, name, argument):
        if kind == "step":
            await resolved(context.step(name, self.act, name, argument))
        elif kind == "broken":
            await self.broken(context, name, compensates=bool(argument) and name.isdigit())
        elif kind == "refused":
            try:
                await resolved(context.step(f"{name} refused", self.act, "refused", inf))
            except StepFailed:
                await resolved(context.step(name, self.act, name, 0))
        elif kind == "abandoned":
            if isinstance(context, AsyncContext):  # After a crash, the step's saved result may win.
                step = context.step(name, time.sleep, 0.5)
                await self.remember(context, name, await self.finishes_in_time(context, name, step))
        elif kind == "race":
            await self.race(context, name)
        elif kind == "impatient":
            if isinstance(context, AsyncContext) and await self.finishes_in_time(context, name, context.event(name)):
                return ["unexpected"]
        elif kind == "transact":
            await resolved(context.transact(name, self.increment, name))
        elif kind == "enqueue":
            enqueue = self.flows[0].aenqueue if isinstance(context, AsyncContext) else self.flows[0].enqueue
            await resolved(enqueue([["transact", name, 0]]))
        elif kind == "sleep":
            await resolved(context.sleep(name, argument / 4))
        elif kind == "event":
            return await self.event(context, name, argument)
        elif kind == "timeout" and argument:
            with suppress(TimeoutError), context.timeout(name, argument / 4):
                await resolved(context.step(f"{name} ask", int))
                return ["unexpected", await resolved(context.event(name))]
        elif kind == "timeout":
            with suppress(EventTimeout):
                return ["unexpected", await resolved(context.event(name, timeout=len(name) % 3 / 4))]
        elif kind == "child":
            return await resolved(
                context.result(await resolved(context.start(name, self.flows[argument[0]], argument[1])))
            )
        elif kind == "doomed":
            with suppress(TaskFailed):
                return ["unexpected", await resolved(context.result(await resolved(context.start(name, self.fail))))]
        elif kind == "line":
            task, line = self.limited[argument // 2], f"{name}/{argument // 2 + 1}"
            for child in [await resolved(context.start(f"{name} {n}", task, line, n)) for n in range(LINE_RUNS)]:
                await resolved(context.result(child))
        elif kind == "first":
            child = await resolved(context.start(name, self.flows[0], [["transact", name, 0]]))
            assert await resolved(context.first(f"{name} first", "never", child)) == child
            await resolved(context.result(child))
        else:
            return await self.fork(context, name, argument)
        return None

    async def broken(self, context, name, compensates):
        try:
            await resolved(context.step(name, self.act, name, 0 if self.world.failures else inf))
        except StepFailed:
            if compensates:
                await resolved(context.step(f"{name} undo", int))
            raise

    async def event(self, context, name, interruptions):
        if interruptions:
            with suppress(TimeoutError), context.timeout(name, 0.2):
                return ["unexpected", await context.event(name)]
        if interruptions > 1 and await self.finishes_in_time(context, name, context.event(name)):
            return ["unexpected"]
        if interruptions:
            await context.step(f"{name} remind", int)
        return await context.event(name, str)

    async def finishes_in_time(self, context, name, call):
        branches = [asyncio.create_task(call), asyncio.create_task(context.sleep(f"{name} limit", 0.2))]
        done, (loser,) = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        loser.cancel()
        await asyncio.wait([loser])
        return branches[0] in done

    async def remember(self, context, name, observation):
        """Check that every replay makes the same *observation*."""
        saved = await context.step(f"{name} seen", lambda: observation)
        if saved != observation:
            self.world.divergences.append((name, saved, observation))

    async def fork(self, context, name, arms):
        if not isinstance(context, AsyncContext):
            return [await self.run(context, arm) for arm in arms]
        results = {}

        async def run(index):
            results[index] = await self.run(context, arms[index])

        await (asyncio if len(name) % 2 else context).gather(*map(run, range(len(arms))))
        await self.remember(context, name, list(results))
        return [results[index] for index in range(len(arms))]

    async def race(self, context, name):
        """The child's result is stored before the step's, but the workflow has not looked for it by then."""
        if isinstance(context, AsyncContext):
            child, results = await context.start(name, self.flows[0], []), []

            async def work():
                await context.step(f"{name} step", time.sleep, 0.1)
                await self.remember(context, f"{name} step", len(results))

            async def wait():
                results.append(await context.result(child))

            await concurrently(work, wait)


@attrs.frozen
class Case:
    """A workflow, its worker, and how long after the start its client cancels it, if at all."""

    instructions: list
    worker: str
    cancel_after: float | None
    keeps_histories: bool = False

    @classmethod
    def of(cls, seed, size):
        random = Random(seed)
        cancel_after = random.choice((0.02, 0.05, 0.1, 0.3)) if random.random() < 0.4 else None
        instructions = generate(random, size)
        if seed % 5 in (0, 3):
            lines = [[["line", name, random.choice((0, 0, 2))]] for name in ("x", "y")]
            instructions.insert(random.randint(0, size), random.choice([lines[0][0], ["fork", "lines", lines]]))
        return cls(instructions, WORKERS[seed % len(WORKERS)], cancel_after, seed % 2 == 1)


def counts(tasks):
    return {entry.key.decode(): int(entry.value) for entry in tasks.node.bucket("counts").scan()}


def unfinished(tasks):
    return [info for status in UNFINISHED for info in tasks.runs(status)]


def client(case, interpreter):
    """Enqueue the workflow, and see it through. After a crash or a lost reply, this starts again."""
    tasks, world = interpreter.tasks, interpreter.world
    run = interpreter.flows[1].using(key="root").enqueue(case.instructions)
    if case.cancel_after is not None and not world.is_cancelled:
        time.sleep(case.cancel_after)
        run.cancel()
        if run.info().status == "cancelled":
            assert not [info for info in unfinished(tasks) if info.parent is not None], "a child is still active"
        world.is_cancelled = True
    while True:
        try:
            result = run.result(timeout=0.3)
            break
        except TimeoutError:
            received = {step.name for step in run.info().steps}
            for name in names(case.instructions, "event"):
                if name not in received and (
                    f"{name} remind" in received or name not in late_events(case.instructions)
                ):
                    run.send(name, f"event {name}")
        except TaskCancelled:
            run.retry()
        except TaskFailed as error:
            world.failures += 1
            # Each broken step fails the run at most once. The client may see one failure twice.
            assert world.failures <= 2 * len(names(case.instructions, "broken")), error
            run.retry(force=True)
    info = run.info()
    assert info.warnings or not any(step.name.endswith(" undo") for step in info.steps), "a compensation was skipped"
    while unfinished(tasks) or tasks.node.bucket("tasks").scan("pending/"):
        time.sleep(0.5)
    deadline = time.monotonic() + 15  # A worker that has died may have left a slot.
    while left := [
        each for prefix in ("limit/", "slot/", "ticket/") for each in tasks.node.bucket("tasks").scan(prefix)
    ]:
        assert time.monotonic() < deadline, left
        time.sleep(0.5)
    return result, counts(tasks)


def check(case, fault=None, target=0):
    """Run *case* with *fault* at the commit number *target*, and return the number of commits."""
    world, transact = World(), Connection.transact
    interpreter = Interpreter(world)

    async def faulty_transact(connection, runtime, *args, **kwargs):
        world.commits += 1
        current = fault if world.commits == target else None
        result = None if current == "crash before" else await transact(connection, runtime, *args, **kwargs)
        if current == "lost reply":
            raise huton.OutcomeUnknown("the reply was lost")
        if current is not None:
            world.must_crash = True
            await runtime.sleep(1_000)
        return result

    with (
        mock.patch.object(Connection, "transact", faulty_transact),
        mock.patch.object(history, "KEPT_RECORDS_MIN", 0 if case.keeps_histories else inf),
        huton.testing.open_cluster(nodes=1) as cluster,
    ):
        if case.worker == "threads":
            cluster.start_main(partial(interpreter.tasks.work, concurrency=2))
        else:
            cluster.start_main(partial(interpreter.tasks.awork, concurrency=2), loop=case.worker)
        caller, deadline = cluster.start_main(client, case, interpreter), cluster.now + 60
        while not caller.done:
            assert cluster.now < deadline, "the workflow is stuck"
            cluster.sleep(0.01 if fault and world.commits < target + 1 else 0.1)
            if world.must_crash:
                world.must_crash = False
                cluster.kill("n1", back_after=0.1)
        result, increments = caller.wait()["n1"]

    assert not world.divergences
    assert result == expected(case.instructions)
    assert increments == dict.fromkeys(names(case.instructions, "transact", "enqueue", "first"), 1)
    assert sorted(world.effects) == sorted(names(case.instructions, "step", "broken", "refused"))
    assert bool(world.failures) == bool(names(case.instructions, "broken"))
    assert sorted(line.partition("/")[0] for line in world.turns) == sorted(names(case.instructions, "line"))
    for line, turns in world.turns.items():
        assert len(turns) == 2 * LINE_RUNS
        if case.cancel_after is None:  # A cancelled run gives up its slot half way, and joins the line again.
            assert max(accumulate(edge for _, edge in turns)) <= int(line[-1]), f"too many runs at once: {turns}"
            assert line[-1] != "1" or [number for number, edge in turns if edge == 1] == list(range(LINE_RUNS)), turns
    interruptions = fault in ("crash before", "crash after")
    assert max(world.effects.values(), default=0) <= 1 + interruptions, f"a step was repeated: {world.effects}"
    return world.commits


def check_seed(seed, size=4, faults=FAULTS, stride=1):
    """Check the case of *seed* without a fault, and with *faults* in turn at every *stride*-th commit."""
    case, fault, target = Case.of(seed, size), None, 0
    try:
        commits = check(case)
        for target in range(1 + seed % stride, commits + 1, stride):
            for fault in faults:
                check(case, fault, target)
    except BaseException as error:
        error.add_note(f"To repeat it: check(Case.of({seed}, {size}), {fault!r}, {target}), which is {case}")
        raise
    return commits


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", default="0..9", help="the first and the last seed")
    parser.add_argument("--size", type=int, default=4, help="the number of instructions at the top level")
    parser.add_argument("--stride", type=int, default=1, help="aim only at every so many commits")
    options = parser.parse_args()
    logging.disable()
    first, _, last = options.seeds.partition("..")
    for seed in range(int(first), int(last or first) + 1):
        print(f"seed {seed}: {check_seed(seed, options.size, stride=options.stride)} commits", flush=True)


if __name__ == "__main__":
    main()
