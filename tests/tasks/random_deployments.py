"""Edit the code of random workflows between replays. Each wait must end as before, or the run must stop.

    python -m tests.tasks.random_deployments --seeds 0..99

A program is a tree of ``Part`` objects, from which ``source`` writes a module. Each round sends events, lets time pass,
deploys an edit, and runs a worker. The model checks that:

- no wait ends in two ways, and no step or enqueued task runs twice;
- a dry run calls no step, writes nothing, and predicts each stop and no other;
- unchanged code and the edits in ``SAFE`` stop no run, and skip no wait that has returned;
- a stopped run finishes after a rollback;
- no block expires at an added or renamed wait, or among added steps, before a wait that has returned.

In some seeds, the body reads a context variable that a plain or an async ``around`` hook sets.

Some seeds of ``play`` are strict. They keep only the deployments that the dry run passes, and then never stop.
"""

from __future__ import annotations

import argparse
import copy
import itertools
import logging
import sys
import time
import traceback
from collections import Counter
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import make_dataclass
from random import Random

import attrs

import huton
from huton.tasks import Tasks
from huton.tasks._calls.attempt import current_attempt
from huton.tasks._calls.runtimes import ASYNCIO, TRIO
from huton.tasks._replay import Replayer
from tests.tasks.in_memory import open_memory
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import work

STYLES = ("plain", "asyncio", "trio", "awork")
WAITS = ("event", "sleep", "first")
SAFE = ("nothing", "rename function", "wrap in function", "inline function", "add field", "add step", "add named")
EDITS = (
    *SAFE,
    "remove field",
    "remove timeout",
    "rename timeout",
    "widen",
    "remove call",
    "edit choices",
    "reorder branches",
)
ROUNDS = 6

tenant = ContextVar("tenant", default="nobody")


def set_tenant(_run):
    token = tenant.set("acme")
    try:
        yield
    finally:
        tenant.reset(token)


async def aset_tenant(run):
    with contextmanager(set_tenant)(run):
        yield


@attrs.define(eq=False)
class Part:
    """A call of the context, or a function, timeout or fork with a *body*."""

    kind: str
    name: str
    body: list[Part] = attrs.Factory(list)
    seconds: float = 1
    has_timeout: bool = True

    def walk(self):
        for part in self.body:
            yield self, part
            yield from part.walk()


@attrs.define
class Program:
    """A workflow, and the optional *fields* of the class that it receives and enqueues."""

    root: Part
    fields: list[str]


class Author:
    """Writes and edits programs."""

    def __init__(self, random, style):
        self.random, self.is_async, self.numbers = random, style != "plain", itertools.count()

    def part(self, kind, body=()):
        return Part(kind, f"{kind}{next(self.numbers)}", list(body), self.random.choice((0.6, 0.9, 1.7, 2.6)))

    def parts(self, depth=0):
        nested = ("function", "named", "named") + ("named", "fork", "fork") * self.is_async
        simple = (*WAITS, "event", "event", "step", "enqueue")
        kinds = self.random.choices((nested, simple + nested, simple)[depth], k=self.random.randint(1, 2) + (not depth))
        return [self.part(kind, self.parts(depth + 1) if kind in nested else ()) for kind in kinds]

    def edit(self, program, edit):
        program = copy.deepcopy(program)
        kinds = {
            "rename function": ["function"],
            "inline function": ["function"],
            "remove timeout": ["named"],
            "widen": ["named"],
            "rename timeout": ["named"],
            "remove call": [*WAITS, "step", "enqueue"],
            "reorder branches": ["fork"],
            "edit choices": ["first"],
            "rename wait": WAITS,
        }.get(edit)
        places = [each for each in program.root.walk() if kinds is None or each[1].kind in kinds]
        if not places:
            return program
        parent, part = self.random.choice(places)
        index = parent.body.index(part)
        if edit == "add field":
            program.fields.append(self.part("field").name)
        elif edit == "remove field":
            del program.fields[:1]
        elif edit.startswith("rename"):
            part.name = self.part(part.kind).name
        elif edit in ("wrap in function", "add named"):
            parent.body[index] = self.part(edit.split()[-1], [part])
        elif edit in ("inline function", "remove timeout", "remove call"):
            part.kind = "sequence"
        elif edit == "add step":
            parent.body[index] = self.part("sequence", [self.part("step"), part])
        elif edit == "add steps":
            parent.body[index] = self.part("sequence", [self.part("step"), self.part("step"), part])
        elif edit == "add wait":
            parent.body[index] = self.part("sequence", [self.part(self.random.choice(WAITS)), part])
        elif edit == "widen" and parent.body[index + 1 :] and parent.kind != "fork":
            part.body.append(parent.body.pop(index + 1))
        elif edit == "reorder branches":
            part.body.reverse()
        elif edit == "edit choices":
            part.has_timeout = not part.has_timeout
        return program


def source(program, style):
    define, wait = ("def", "") if style == "plain" else ("async def", "await ")

    def block(head, lines):
        return [f"{head}:", *[f"    {line}" for line in lines or ["pass"]]]

    def write(part):
        name, inner = part.name, [line for each in part.body for line in write(each)]
        if part.kind in WAITS:
            choices = f"'{name} choice', timeout={part.seconds if part.has_timeout else None}"
            arguments = {"event": "", "sleep": part.seconds, "first": choices}[part.kind]
            return block(f"with observing({name!r}) as see", [f"see({wait}context.{part.kind}({name!r}, {arguments}))"])
        if part.kind == "step":
            return [f"{wait}context.step({name!r}, act, {name!r})"]
        if part.kind == "enqueue":
            return [f"{wait}notify.{'a' * bool(wait)}enqueue(Order('{name} {number}'))" for number in range(2)]
        if part.kind == "function":
            return [*block(f"{define} {name}()", inner), f"{wait}{name}()"]
        if part.kind == "fork":
            arms = [line for n, each in enumerate(part.body) for line in block(f"{define} {name}_{n}()", write(each))]
            return [*arms, f"await concurrently({', '.join(f'{name}_{n}' for n in range(len(part.body)))})"]
        if part.kind == "sequence":
            return inner
        return block(f"with suppress(TimeoutError), context.timeout({name!r}, {part.seconds})", inner)

    lines = [f"{wait}context.step(tenant.get(), int)", *write(program.root), f"{wait}context.event('end')"]
    return "\n".join(block(f"{define} flow(context, order: Order)", lines))


class World:
    """Deploys programs, and records what they see and do."""

    def __init__(self, style, *, is_strict=False, hook=None):
        self.is_strict, self.hook = is_strict, hook
        self.style, self.endings, self.effects, self.log = style, {}, Counter(), []
        self.seen, self.skipped = [], set()

    @contextmanager
    def observing(self, name):
        attempt = current_attempt.get()

        def see(ending):
            if attempt.new_steps is None and not attempt.is_over:
                self.seen.append((attempt, name, ending))

        try:
            yield see
        except BaseException:
            see("interrupted")
            raise

    def act(self, name):
        self.effects[name] += 1

    def deploy(self, program):
        tasks = Tasks("unused")
        if self.hook is not None:
            tasks.around(self.hook)
        order = make_dataclass("Order", [("name", str), *[(each, int, 0) for each in program.fields]])

        def notify(order):
            self.act(order.name)

        notify.__annotations__["order"] = order
        names = {"suppress": suppress, "concurrently": concurrently, "Order": order, "tenant": tenant}
        names |= {"observing": self.observing, "act": self.act, "notify": tasks.task(notify, name="notify")}
        self.log.append(source(program, self.style))
        exec(self.log[-1], names)  # generated above
        return tasks, tasks.workflow(names["flow"], name="flow", tries=1, strict=self.is_strict), order

    def work(self, tasks, run):
        """Make a worker replay *run*, and return whether it has stopped."""
        store = tasks._connection.store
        tasks.node.transact(lambda it: wake(store(it), run.id))
        work(tasks, self.style)
        for attempt, name, ending in self.seen:
            assert self.endings.get(name, ending) == ending, f"{name} ended with {self.endings[name]}, then {ending}"
            if attempt.refusal is None:  # A replay that stops saves nothing, and has begun no step on that basis.
                self.endings[name] = ending
        returned = {name for name, ending in self.endings.items() if ending != "interrupted"}
        self.skipped = returned - {name for _, name, _ in self.seen}
        self.seen, info = [], run.info()
        self.log.append(f"{info.status} {self.endings} {info.errors[-1:]}")
        assert info.status != "failed", info.errors
        assert max(self.effects.values(), default=1) == 1, self.effects
        return info.status == "ready" and "ReplayMismatch" in info.errors[-1]

    def predict(self, tasks, run):
        before = tasks.node.bucket("tasks").scan(run.id), self.effects.copy()
        finding = Replayer(tasks, TRIO if self.style == "trio" else ASYNCIO, 60).check(run.id)
        assert (tasks.node.bucket("tasks").scan(run.id), self.effects) == before
        self.log.append(str(finding))
        return "same" if "has yet to read the event" in finding.reason else finding.verdict


def wake(store, run_id):
    if not (state := store.state(run_id)).is_finished:
        store.fire_timers(run_id, state, store.now)
        store.wake(run_id, state)


def play(random, world):
    author, counts, is_pristine = Author(random, world.style), Counter(), True
    program = Program(author.part("sequence", author.parts()), ["note"])
    parts = [part for _, part in program.root.walk() if part.kind in ("event", "first")]
    events = [part.name + " choice" * (part.kind == "first") for part in parts]
    tasks, flow, order = world.deploy(program)
    run = flow.enqueue(order("root"))
    assert not world.work(tasks, run)
    for _ in range(ROUNDS):
        for _ in range(2):
            time.sleep(random.choice((0, 0.5, 1)))
            if events and random.random() < 0.4:
                world.log.append(f"send {(event := events.pop(random.randrange(len(events))))}")
                run.send(event, "sent")
        verdict = world.predict(tasks, run)
        # A block that has expired ends at an added step, so the replay skips the waits after that step. If no
        # worker had seen the expiry yet, the dry run has reported only the new step.
        has_added_step = counts["unused records", False] or counts["new step", False]
        expected = ("same", "unused records") if has_added_step else ("same",)
        assert verdict in expected if is_pristine else verdict != "broken"
        world.log.append(edit := random.choice(EDITS))
        deployed = world.deploy(edited := author.edit(program, edit))[0]
        verdict = world.predict(deployed, run)
        if world.is_strict and verdict not in ("same", "broken"):
            counts["withheld", False] += 1
            continue
        has_stopped = world.work(deployed, run)
        counts[verdict, has_stopped] += 1
        assert has_stopped == (verdict == "broken") or verdict == "new step"
        if has_stopped:
            is_safe = edit in SAFE and not (world.is_strict and edit == "add step")
            assert not (is_pristine and is_safe), "a safe edit has stopped the run"
            assert not world.work(tasks, run), "the rollback has not resumed the run"
        else:
            tasks, program, is_pristine = deployed, edited, is_pristine and edit in SAFE
            assert not (is_pristine and world.skipped), f"a safe edit has skipped {world.skipped}"
    for event in (*events, "end"):
        run.send(event, "sent")
    for _ in range(20):
        assert not world.work(tasks, run)
        if run.info().status == "successful":
            return counts
        time.sleep(3)
    raise AssertionError("the run is stuck")


def play_in_block(random, world):
    """Edit the calls within a running block, and let it expire. The run may stop then, long after the deployment."""
    author, edit = Author(random, world.style), random.choice(("add wait", "rename wait", "add steps"))
    block = Part("named", "all", [*author.parts(), Part("event", "never")], seconds=4)
    parts = [part for _, part in block.walk()]
    tasks, flow, order = world.deploy(program := Program(block, []))
    run = flow.enqueue(order("root"))
    for part in random.sample(parts[:-1], len(parts) - 1):
        if part.kind in ("event", "first") and random.random() < 0.8:
            run.send(part.name + " choice" * (part.kind == "first"), "sent")
    for _ in range(random.randint(1, 3)):
        assert not world.work(tasks, run)
        time.sleep(random.choice((0.5, 1, 4)))
    deployed = world.deploy(edited := author.edit(program, edit))[0]
    verdict = world.predict(deployed, run)
    for seconds in (0, 4):
        time.sleep(seconds)
        if has_stopped := world.work(deployed, run):
            assert verdict != "same", "the dry run has not warned"
            assert edit != "add steps", "a safe edit has stopped the run"
            assert not world.work(tasks, run), "the rollback has not resumed the run"
            break
    else:
        assert verdict != "broken"
        assert not world.skipped & {part.name for _, part in edited.root.walk()}, f"skipped {world.skipped}"
    return Counter([(verdict, has_stopped)])


def check_seed(seed, scenario=play, *, in_memory=False):
    """Return the number of deployments by their verdict, and by whether they have stopped the run."""
    style = STYLES[seed % len(STYLES)]
    is_plain = style == "plain" or in_memory  # In memory, the thread of a step cannot wait for the event loop.
    hook = {0: set_tenant, 1: set_tenant if is_plain else aset_tenant}.get(seed % 5)
    world = World(style, is_strict=scenario is play and seed % 3 == 2, hook=hook)
    try:
        if in_memory:
            with open_memory():
                return scenario(Random(seed), world)
        with huton.testing.open_cluster(nodes=1) as cluster:
            return cluster.start_main(scenario, Random(seed), world).wait(within=500)["n1"]
    except BaseException as error:
        error.add_note("\n".join([f"seed {seed}, {world.style}:", *world.log]))
        raise


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", default="0..99", help="the first and the last seed")
    first, _, last = parser.parse_args().seeds.partition("..")
    logging.disable()
    seeds = range(int(first), int(last or first) + 1)
    counts, has_failed = Counter(), False
    for seed, scenario in itertools.product(seeds, (play, play_in_block)):
        try:
            counts += check_seed(seed, scenario)
        except Exception:
            has_failed = True
            print(traceback.format_exc(), flush=True)
    for (verdict, has_stopped), count in sorted(counts.items()):
        print(f"{verdict}, {'stopped' if has_stopped else 'continued'}: {count} deployments")
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
