"""Run random programs of asyncio as workflows, under each kind of worker, and check that their replays agree.

    python -m tests.tasks.native_programs --seeds 0..99

A program is a tree, whose nodes are ``(kind, name, seconds, children)``:

    step, plain     an async or a plain step
    retried         a step whose first try fails
    rejected        a step whose result cannot be stored; the workflow catches that
    transact, start ``context.transact`` or ``context.start``
    enqueue         ``Task.aenqueue``
    sleep, hop      ``context.sleep``, or some calls of ``asyncio.sleep(0)``
    progress        ``Tasks.aprogress``
    native          a timer, thread, socket or trio call outside a step, or ``asyncio.wait`` over futures of ``gather``
    overdue         a block that expires while it awaits its child workflows, in one of the ways of ``COLLECTORS``
    seq, group      children in turn, or in a task group
    gather, join    children in ``asyncio.gather`` or ``context.gather``
    nested          children in ``asyncio.gather``, each within a further one, which may be shielded
    saga            children beside a step that fails, in one of the ways of ``COLLECTORS``; then a compensation
    locked          children in a task group, which share one lock
    set, completed  children in the order of the set from ``asyncio.wait``, or in that of ``asyncio.as_completed``
    block           a child within ``context.timeout``
    wait, wait on   children in a race against ``context.sleep``; the latter then awaits the first one regardless

Two fifths of the programs are *crowded*: they have several branches with much work between their steps.
Some others begin with a *heartbeat*, an endless step beside one that fails, until the workflow or a group cancels it.
Some begin with *episodes*, which are ``(kind, name, method)``:

    expired, failed the workflow catches an ``EventTimeout`` or a ``StepFailed``
    late            a write that only the first replay cancels, within its own task
    raced           the same, but the workflow cancels another task
    flaky           a step that fails the try once
    broken          an error outside a step cancels a write, a cleanup step runs, and the try fails once
    broken twice    the same, but the cleanup step fails

After each timeout, and at its end, the workflow runs a step that is named after what it has seen. That includes the
order in which all its calls have ended. The promises:

- No run begins two such steps for one place, or goes on both with and without the result of a write, without a
  warning. A strict run never does.
- A run stops if it has reached a native call. Every other run succeeds, except that a strict one may stop. After a
  warning, a run may also fail because it has asked for the result of a step that an earlier replay cancelled.
- No step runs again after it has returned.
- A compensation begins after the running steps of its saga, once a group, ``context.gather`` or the workflow has
  cancelled the other branches. No step waits for a task that is alive, or forever for a cancelled heartbeat.
- The step after an expired block finds the children cancelled that the block was waiting for.
- A program without late or raced writes gets no warning, and stops only at a native call.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import time
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from random import Random

import attrs
import trio

import huton
from huton._runtime.runs.records import derive_id
from huton.tasks import EventTimeout, StepFailed, Tasks
from tests.tasks.in_memory import open_memory
from tests.tasks.simulated import start_worker_on

WORKERS = ("threads", "asyncio", "trio")
LEAVES = ("step", "step", "plain", "sleep", "retried", "rejected", "progress", "overdue")
CROWDED_LEAVES = ("step", "plain", "sleep", "hop", "progress")
WRITES = ("transact", "start", "enqueue")
PARENTS = (
    *("seq", "group", "gather", "join", "nested", "saga", "saga", "locked"),
    *("set", "completed", "block", "block", "wait", "wait on"),
)
COLLECTORS = ("gather", "join", "group", "group body", "set", "completed", "in turn")
RACES = ("late", "raced")
VERDICTS = ("same", "refused", "warned", "stopped")

NATIVE_CALLS = (
    lambda: asyncio.sleep(0.01),
    lambda: asyncio.to_thread(int),
    lambda: asyncio.get_running_loop().getaddrinfo("localhost", 0),
    trio.lowlevel.cancel_shielded_checkpoint,
    lambda: asyncio.wait([asyncio.gather(asyncio.sleep(0)) for _ in range(2)]),
)

SEEDS_PER_CLUSTER = 10


def generate(random, depth, leaves, numbers):
    name = str(next(numbers))
    if depth == 0:
        return random.choice(leaves), name, random.choice((0.05, 0.4, 1.2)), []
    kind = random.choice(PARENTS)
    size = 1 if kind in ("block", "wait on") else 2
    children = [generate(random, random.randrange(depth), leaves, numbers) for _ in range(size)]
    return kind, name, random.choice((0.25, 0.8, 6)), children


def names_in(node):
    return {node[1]}.union(*map(names_in, node[3]))


def generate_episodes(random):
    race = random.choice((None, *RACES))
    # huton cannot tell whether an error outside a step has cancelled another task.
    failure = random.choice((None, "flaky") if race == "raced" else (None, "flaky", "broken", "broken twice"))
    kinds = filter(None, (random.choice((None, "expired", "failed")), race, failure))
    return [(kind, f"episode {kind}", random.choice(WRITES)) for kind in kinds]


@attrs.define
class Program:
    """A program, and what its replays have done."""

    tree: tuple
    worker: str
    is_strict: bool
    episodes: list
    tasks: object = None
    has_heartbeat: bool = False
    has_native_call: bool = False
    ended: list = attrs.Factory(list)
    running: set = attrs.Factory(set)
    faults: list = attrs.Factory(list)
    calls: Counter = attrs.Factory(Counter)
    returns: Counter = attrs.Factory(Counter)
    paths: defaultdict = attrs.Factory(lambda: defaultdict(set))

    @classmethod
    def of(cls, seed):
        random, worker = Random(seed), WORKERS[seed // SEEDS_PER_CLUSTER % len(WORKERS)]
        if seed % 500 >= 300:
            numbers = count(1)
            branches = [generate(random, depth, CROWDED_LEAVES, numbers) for depth in (1, 2, 3)]
            return cls(("group", "0", 0, random.sample(branches, 3)), worker, is_strict=seed % 4 == 1, episodes=[])
        leaves = (
            LEAVES
            + ("hop",) * (random.random() < 0.4)
            + ("native",) * (random.random() < 0.1)
            + WRITES * (seed % 5 in (2, 3))
        )
        tree = generate(random, 3, leaves, count())
        episodes = generate_episodes(random) if seed % 10 > 6 else []
        return cls(tree, worker, is_strict=seed % 2 == 1, episodes=episodes, has_heartbeat=seed % 10 in (4, 5))

    async def run(self, context):
        if self.has_heartbeat:
            await self.heartbeat(context, "heartbeat")
        for episode in self.episodes:
            await self.play(context, *episode)
        self.ended = []
        await self.commit(context, "end", await self.evaluate(context, self.tree))
        await context.sleep("first replay", 0.2)
        await context.sleep("second replay", 0.2)

    async def play(self, context, kind, name, method):
        self.calls[name] += 1
        is_first, write = self.calls[name] == 1, partial(self.call, context, method, name, 0)

        async def fail(is_due=True):
            if is_due:
                raise ConnectionError(name)

        async def fail_later():
            await asyncio.sleep(0)
            await fail(is_first)

        if kind in ("expired", "failed"):
            with suppress(EventTimeout, StepFailed):
                await (context.event(name, timeout=0.1) if kind == "expired" else context.step(name, fail))
        elif kind == "flaky":
            await context.step(name, fail, is_first)
        elif kind in RACES:
            self.paths[name].add(await self.race(write, is_first, in_task=kind == "raced"))
        else:
            await context.step("prepare", int)
            try:
                await self.group(lambda branch: branch(), [write, fail_later])
            finally:
                await context.step("cleanup", fail, is_first and kind == "broken twice")

    async def race(self, write, is_cancelled, *, in_task):
        """Return whether *write* has finished."""
        finished = []

        async def branch():
            finished.append(await write())

        if in_task:
            task = asyncio.create_task(branch())
            await asyncio.sleep(0)
            if is_cancelled:
                task.cancel()
            await asyncio.wait([task])
        else:
            if is_cancelled:
                asyncio.current_task().cancel()
            try:
                await branch()
            except asyncio.CancelledError:
                if not is_cancelled or asyncio.current_task().uncancel():
                    raise
        return bool(finished)

    async def commit(self, context, place, seen):
        path = derive_id(seen, self.ended)
        await context.step(f"{place}: {path}", lambda: self.paths[place].add(path))
        return seen

    async def sleep(self, seconds):
        await (trio if self.worker == "trio" else asyncio).sleep(seconds)

    async def evaluate(self, context, node):
        kind, name, seconds, children = node
        evaluate = partial(self.evaluate, context)
        if not children:
            await self.call(context, kind, name, seconds)
            self.ended.append(name)
            return name
        if kind == "seq":
            return [await evaluate(each) for each in children]
        if kind in ("gather", "join"):
            return list(await (asyncio if kind == "gather" else context).gather(*map(evaluate, children)))
        if kind == "nested":
            inner = [asyncio.gather(evaluate(each)) for each in children]
            if int(name) % 2:
                return await asyncio.gather(*inner)
            try:
                return await asyncio.gather(*map(asyncio.shield, inner))
            finally:
                for each in inner:
                    each.cancel()
        if kind == "saga":
            return await self.saga(context, node)
        if kind == "group":
            return await self.group(evaluate, children)
        if kind == "locked":
            return await self.group(partial(self.locked, asyncio.Lock(), evaluate), children)
        if kind in ("set", "completed", "wait", "wait on"):
            return await self.wait(context, node)
        result = "late"
        with suppress(TimeoutError), context.timeout(name, seconds):
            result = await evaluate(children[0])
        return await self.commit(context, name, result)

    async def collect(self, context, name, functions, tasks):
        """Await *functions* concurrently, until one fails. The caller must end the *tasks* that this leaves."""
        collector = Random(f"{name} {self.tree}").choice(COLLECTORS)
        if collector == "join":
            await context.gather(*[each() for each in functions])
        elif collector == "group":
            await self.group(lambda each: each(), functions)
        elif collector == "group body":
            async with asyncio.TaskGroup() as group:
                for each in functions[1:]:
                    group.create_task(each())
                await functions[0]()
        else:
            tasks += [asyncio.create_task(each()) for each in functions]
            if collector == "gather":
                await asyncio.gather(*tasks)
            elif collector == "set":
                await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            for each in asyncio.as_completed(tasks) if collector == "completed" else tasks:
                await each

    async def saga(self, context, node):
        _, name, seconds, children = node
        tasks, running = [], set()

        async def fail():
            await self.sleep(seconds / 8)
            raise LookupError(name)

        def undo():
            self.faults += [f"undid the running step {each}" for each in running & self.running]

        branches = [partial(context.step, name, fail), *[partial(self.evaluate, context, each) for each in children]]
        try:
            try:
                await self.collect(context, name, branches, tasks)
            except* StepFailed:
                running |= self.running & names_in(node)
            if tasks and int(name) % 2:
                running.clear()  # The other branches go on.
            elif [each for each in tasks if each.cancel()]:
                await asyncio.wait(tasks)
            await context.step(f"{name} undo", undo)
            await asyncio.gather(*tasks, return_exceptions=True)
        finally:
            for each in tasks:
                each.cancel()
        return name

    async def heartbeat(self, context, name):
        async def beat():
            with self.run_step(name):
                await self.sleep(10_000)

        def look():
            self.faults += [f"overtook the heartbeat {name}"] * (name in self.running)

        fail, tasks = partial(context.step, f"{name} fail", int, "x"), []
        with suppress(StepFailed):
            await self.collect(context, name, [fail, partial(context.step, name, beat)], tasks)
        if tasks:
            await context.step(f"{name} beside", int)
        for each in tasks:
            each.cancel()
        await context.step(f"{name} look", look)

    async def overdue(self, context, name, seconds):
        tasks, awaited = [], []

        async def result(child):
            awaited.append(child.id)
            await context.result(child)

        def look():
            statuses = [self.tasks.run(each).info().status for each in awaited]
            self.faults += [f"left a child of {name} {each}" for each in statuses if each != "cancelled"]

        try:
            with suppress(TimeoutError), context.timeout(name, seconds):
                children = [await context.start(f"{name}{each}", self.tasks.registered["endless"]) for each in "ab"]
                await self.collect(context, name, [partial(result, each) for each in children], tasks)
            await context.step(f"{name} look", look)
            await asyncio.gather(*tasks, return_exceptions=True)
        finally:
            for each in tasks:
                each.cancel()

    @contextmanager
    def run_step(self, name):
        self.running.add(name)
        try:
            yield
        finally:
            self.running.discard(name)

    async def locked(self, lock, evaluate, node):
        async with lock:
            return await evaluate(node)

    async def call(self, context, kind, name, seconds):
        async def step():
            self.calls[name] += 1
            with self.run_step(name):
                await self.sleep(seconds)
            if kind == "retried" and self.calls[name] == 1:
                raise ConnectionError(name)
            self.returns[name] += 1
            return object() if kind == "rejected" else None

        def plain():
            with self.run_step(name):
                time.sleep(seconds)
            self.returns[name] += 1

        if kind == "sleep":
            await context.sleep(name, seconds)
        elif kind == "overdue":
            await self.overdue(context, name, seconds)
        elif kind == "hop":
            for _ in range(int(seconds * 20)):
                await asyncio.sleep(0)
        elif kind == "progress":
            await self.tasks.aprogress(seconds)
        elif kind == "native":
            self.has_native_call |= not context._attempt.is_over
            with suppress(Exception):
                await NATIVE_CALLS[int(name) % len(NATIVE_CALLS)]()
        elif kind == "transact":
            await context.transact(name, lambda _: None)
        elif kind in WRITES:
            await (
                context.start(name, self.tasks.registered["child"], name)
                if kind == "start"
                else self.tasks.registered["child"].aenqueue(name)
            )
        elif kind == "retried":
            await context.using(tries=2, backoff=0.1).step(name, step)
        else:
            with suppress(huton.InvalidRequest):
                await context.step(name, plain if kind == "plain" else step)

    async def group(self, evaluate, children):
        results = [None] * len(children)

        async def branch(index):
            results[index] = await evaluate(children[index])

        async with asyncio.TaskGroup() as group:
            for index in range(len(children)):
                group.create_task(branch(index))
        return results

    async def wait(self, context, node):
        kind, name, seconds, children = node
        branches = [asyncio.ensure_future(self.evaluate(context, each)) for each in children]
        timer = asyncio.ensure_future(context.sleep(name, seconds if kind.startswith("wait") else 3600))
        try:
            if kind == "set":
                return [each.result() for each in (await asyncio.wait(branches))[0]]
            if kind == "completed":
                return [await each for each in asyncio.as_completed(branches)]
            while not timer.done() and (pending := [each for each in branches if not each.done()]):
                await asyncio.wait([timer, *pending], return_when=asyncio.FIRST_COMPLETED)
            results = [each.result() if each.done() else "late" for each in branches]
            if kind == "wait on":
                await branches[0]
        finally:
            for each in (timer, *branches):
                each.cancel()
        return await self.commit(context, name, results)

    def verdict(self, info):
        """Return one of ``VERDICTS`` if the run has kept the promises, and otherwise what it did."""
        is_stopped = has_stopped(info)
        # A replay that is refused before its first new step saves nothing, so its episodes have no consequence.
        paths = [each for name, each in self.paths.items() if not (self.has_native_call and "episode" in name)]
        if any(len(each) > 1 for each in paths) and (self.is_strict or not info.warnings):
            return f"took two paths: {dict(self.paths)}"
        if self.faults:
            return self.faults[0]
        if max(self.returns.values(), default=0) > 1:
            return f"repeated a step: {self.returns}"
        lacks_result = info.status == "failed" and "an earlier replay cancelled it" in info.errors[-1]
        if info.status != "successful" and not is_stopped and not (lacks_result and info.warnings):
            return f"is {info.status}: {info.errors[-1:]}"
        alarm = info.errors[-1] if is_stopped else "".join(info.warnings)
        if self.has_native_call:
            is_refused = is_stopped and "has the corrected code" in alarm
            return "refused" if is_refused else f"ignored a native call: {alarm}"
        if alarm and not any(kind in RACES for kind, _, _ in self.episodes):
            return f"raised a false alarm: {alarm}"
        if is_stopped and not self.is_strict:
            return f"stopped: {info.errors[-1]}"
        return "stopped" if is_stopped else "warned" if info.warnings else "same"


def has_stopped(info):
    return not info.finished_at and any("ReplayMismatch" in each for each in info.errors)


def check(seeds, *, in_memory=False, program_of=Program.of):
    """Return the verdict for each of *seeds*, which must share a kind of worker. In memory, pass one at a time."""
    tasks = Tasks("unused")
    tasks.task(lambda name: None, name="child")
    tasks.workflow(lambda context: context.event("never"), name="endless")
    programs = {seed: attrs.evolve(program_of(seed), tasks=tasks) for seed in seeds}

    async def flow(context, seed: int):
        await programs[seed].run(context)

    flows = [tasks.workflow(flow, name=f"flow {strict}", backoff=0.2, strict=strict) for strict in (False, True)]

    def client():
        runs, infos = {seed: flows[each.is_strict].enqueue(seed) for seed, each in programs.items()}, {}
        deadline = time.monotonic() + 60
        while runs and time.monotonic() < deadline:
            time.sleep(2)
            infos |= {seed: run.info() for seed, run in runs.items()}
            runs = {
                seed: run for seed, run in runs.items() if not (infos[seed].finished_at or has_stopped(infos[seed]))
            }
        return infos

    (worker,) = {each.worker for each in programs.values()}
    if in_memory:
        with open_memory():
            start_worker_on(tasks, worker)
            infos = client()
    else:
        with huton.testing.open_cluster(nodes=1) as cluster:
            if worker == "threads":
                cluster.start_main(partial(tasks.work, concurrency=len(programs)))
            else:
                cluster.start_main(partial(tasks.awork, concurrency=len(programs)), loop=worker)
            infos = cluster.start_main(client).wait(within=100)["n1"]
    return {seed: programs[seed].verdict(info) for seed, info in infos.items()}


def broken(verdicts):
    return {seed: each for seed, each in verdicts.items() if each not in VERDICTS}


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", default="0..99", help="the first and the last seed")
    first, _, last = parser.parse_args().seeds.partition("..")
    logging.disable()
    batches, verdicts = defaultdict(list), {}
    for seed in range(int(first), int(last or first) + 1):
        batches[seed // SEEDS_PER_CLUSTER].append(seed)
    for seeds in batches.values():
        verdicts |= (found := check(seeds))
        for seed, verdict in broken(found).items():
            program = Program.of(seed)
            print(f"seed {seed} of {seeds[0]}..{seeds[-1]} {verdict}")
            print(f"    {program.worker}: {program.episodes} {program.tree}", flush=True)
    faults = broken(verdicts)
    print(dict(Counter("broken" if seed in faults else each for seed, each in verdicts.items())))
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()
