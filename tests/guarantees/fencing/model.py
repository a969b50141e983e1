"""Instances that overlap on one prefix. Every acknowledged write must be restorable at every instant.

Each instance is a program on its own disk, whose clients write and read all the time. A step starts something, such as
a pause, and the next one may follow before that has ended.
"""

from __future__ import annotations

import shutil
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from shutil import ignore_patterns
from tempfile import TemporaryDirectory
from typing import NamedTuple

import trio

import huton
from huton.core.archive import commits
from tests.guarantees.fencing.restores import restore_keys
from tests.guarantees.restore_on_start.world import Machine, current_machine
from tests.guarantees.shared_directory.host import Host

HISTORIES = "histories of overlapping instances"

DAY_S = 86_400

PATIENCE_S = 150
"""Once the faults have ended, an instance opens, closes, or commits a write within this time."""

STEPS = {}
"""The weight of each event, by the name of its method."""


class Setup(NamedTuple):
    """With a short *interval*, there are many bases and scheduled backups, and old objects are pruned."""

    storage: str = "s3"
    interval: int = DAY_S
    merge_after: int = 5
    seed: int = 0


def draw_history(seed, length=14):
    """Return a setup and its steps. Each history leaves out some kinds of step, so that the others meet more often."""
    random = Random(seed)
    setup = Setup(
        storage=random.choice(["directory", "s3", "s3", "odd-s3"]),
        interval=random.choice([DAY_S, DAY_S, 8]),
        merge_after=random.choice([3, 8, 1000]),
        seed=seed,
    )
    weights = [weight * (name == "start" or random.random() < 0.7) for name, weight in STEPS.items()]
    names = ["start", *random.choices(list(STEPS), weights, k=length - 1)]
    return setup, " ".join(f"{name}:{random.randrange(1000)}" for name in names)


def check_history(setup, steps, *, is_verbose=False):
    """Raise ``AssertionError`` if the history breaks a promise."""
    with TemporaryDirectory() as root:
        deployment = Deployment(Path(root), setup, is_verbose)
        deployment.host.run(lambda: deployment.take(steps))


def step(weight):
    def register(method):
        STEPS[method.__name__] = weight
        return method

    return register


class Instance:
    """A program on the disk *data*, with its node's processes. Only a *writer* writes.

    Attributes:
        node: while the program is in its block.
        is_disturbed: whether it has had a fault, or has met another start.
        calls_left: how often its clients still make each call, by the name of the method.
    """

    def __init__(self, model, data, *, is_writer, is_shared):
        self.model, self.data, self.is_writer, self.is_shared = model, data, is_writer, is_shared
        self.name, self.random = f"i{len(model.instances)}", Random(model.random.random())
        self.machine, self.node, self.is_disturbed, self.has_closed = Machine(model.host), None, False, False
        self.written_at = self.read_at = -inf
        self.calls_left = {"read": inf, "write": inf, "count": inf, "expire": 0}
        self._stop, self._numbers = trio.Event(), count()
        self.process = model.host.start(self._main, service=self.name)

    def __repr__(self):
        return self.name

    @property
    def processes(self):
        return [each for each in self.model.host.kernel.processes if each.service == self.name and each.is_running]

    @property
    def is_open(self):
        return self.process.is_running and self.node is not None and not self._stop.is_set()

    @property
    def is_starting(self):
        return self.process.is_running and self.node is None

    def close(self):
        self._stop.set()

    def kill(self):
        for each in self.processes:
            each.kill()

    async def _main(self):
        current_machine.set(self.machine)
        model = self.model
        try:
            async with model.host.open(self.data, shared=self.is_shared, **model.settings) as self.node:
                model.say(self, "has opened")
                async with trio.open_nursery() as nursery:
                    for call in [self.read, *[self.write, self.count, self.expire] * self.is_writer]:
                        nursery.start_soon(self._repeat, call)
                    await self._stop.wait()
                    nursery.cancel_scope.cancel()
            self.has_closed = True
        except huton.HutonError as error:
            model.say(self, "ends with", repr(error))
            is_expected = self.is_disturbed and self.node is None and "is outdated" not in str(error)
            assert is_expected, f"a start or a close fails only with a cause: {self} got {error!r}"

    async def _repeat(self, call):
        while True:
            if self.calls_left[call.__name__]:
                self.calls_left[call.__name__] -= 1
                await self.attempt(call)
            await self.model.pause(self.random)

    async def attempt(self, call):
        try:
            await call()
        except (huton.NoLeader, huton.OutcomeUnknown) as error:
            self.model.say(self, call.__name__, repr(error))
            assert self.is_disturbed, f"a call fails only with a cause: {self} got {error!r}"

    async def write(self):
        model, key, began_at = self.model, f"<{self.name}-{next(self._numbers)}>", self.model.host.time()
        await self.node.bucket("keys").set(key, b"")
        model.say(self, "has written", key)
        model.writes[key], self.written_at = (began_at, model.host.time()), model.host.now
        model.note_seen([key])

    async def count(self):
        model, highest = self.model, max(self.model.numbers, default=0)
        number = await self.node.bucket("b").increment("invoice")
        assert number > highest and number not in model.numbers, f"a counter never repeats: {self} got {number}"
        model.numbers.add(number)

    async def expire(self):
        """The expiry of a key raises the revision, but is no write."""
        await self.node.bucket("b").set("session", b"", ttl=1)

    async def read(self):
        model, bucket, expected = self.model, self.node.bucket("keys"), set(self.model.seen)
        if expected and self.read_at > -inf and self.random.random() < 0.5:
            found = expected - {key for key in [next(reversed(model.seen))] if await bucket.get(key) is None}
        else:
            found = {key.decode() async for key in bucket.keys()}  # noqa: SIM118  # not a dict
        assert found >= expected, f"no linearizable read is stale: {self} lacks {sorted(expected - found)}"
        self.read_at = model.host.now
        model.note_seen(sorted(found - expected))


class Deployment:
    """The instances of one application.

    Attributes:
        seen: the keys whose writes were acknowledged, or that a read has returned.
        writes: the times at which each acknowledged write began and ended.
        numbers: the acknowledged values of a counter.
    """

    def __init__(self, root, setup, is_verbose):
        self.setup, self.random, self.is_verbose = setup, Random(setup.seed), is_verbose
        self.host = host = Host(root, setup.seed, setup.storage)
        host.on_log = lambda process, record: self.say(process.service or "check", record.getMessage())
        host.on_change = self._on_change
        self.settings = {
            "restore": host.target,
            "backup_dir" if setup.storage == "directory" else "backup_url": host.target,
            "backup_interval": setup.interval,
            "backup_keep": 1,
        }
        self.instances, self.seen, self.writes, self.numbers = [], {}, {}, set()
        self._copies = count()
        self._sampling, self._stepped_at, self._stepped = Random(setup.seed), 0, trio.Event()

    async def take(self, steps):
        self.host.patch.setattr(commits, "MERGE_AFTER", self.setup.merge_after)
        for each in [*steps.split(), "settle:0"]:
            name, _, seed = each.partition(":")
            self.say(each)
            self.random = Random(seed)
            self._stepped.set()
            self._stepped_at, self._stepped = self.host.now, trio.Event()
            await getattr(self, name)()
            if seconds := self.random.choice([0, 0, 0.02, 0.1, 0.5, 1.5]):
                await trio.sleep(self.random.uniform(0.5, 1.5) * seconds)
            else:
                await self.host.kernel.wait_steps(self.random.choice([1, 5, 20]) * self.random.randint(1, 5))
            self.check_restorable()
        self._check_moments()

    def say(self, *words):
        if self.is_verbose:
            print(f"{self.host.now:8.3f}", *words)

    async def pause(self, random):
        """A client's pauses grow with the time since the last step, so that long waits are cheap."""
        with trio.move_on_after(random.uniform(0, 0.6) * (1 + self.host.now - self._stepped_at)):
            await self._stepped.wait()
            await trio.sleep(random.choice([0, 0.01, 0.3]) * random.random())

    async def _wait_until(self, condition, promise):
        deadline, pause = self.host.now + PATIENCE_S, 0.01
        while not condition():
            assert self.host.now < deadline, promise
            await trio.sleep(pause := min(1.5 * pause, 0.5))

    # ------------------------------------------------------------------ promises

    def note_seen(self, keys):
        self.seen |= dict.fromkeys(keys)
        if keys and self._sampling.random() < 0.2:
            self.check_restorable()

    def _on_change(self, change):
        self.say("   ", change)
        if self._sampling.random() < 0.1:
            self.check_restorable()

    def check_restorable(self):
        if self.seen:
            missing = self.seen.keys() - restore_keys(self.host)
            assert not missing, f"every acknowledged write is restorable: a restore lacks {sorted(missing)}"

    def _check_moments(self):
        if self.setup.interval == DAY_S:
            for _, ended_at in self._sampling.sample(list(self.writes.values()), min(4, len(self.writes))):
                moment = ended_at + 0.005
                keys = restore_keys(self.host, int(moment * 1000))
                missing = [key for key, (_, end) in self.writes.items() if end <= ended_at and key not in keys]
                later = [key for key, (start, _) in self.writes.items() if start > moment + 0.005 and key in keys]
                assert not missing + later, f"a moment restores: {moment:.3f} lacks {missing}, and has {later}"

    @step(1)
    async def settle(self):
        """All faults end. Some instance then serves, or a new one does."""
        await self.repair()
        await self._wait_until(lambda: all(each.is_open for each in self.running), "each start and close ends")
        since, last = self.host.now, await self._open(self._new_disk(), is_writer=True)
        await self._wait_until(lambda: last.written_at > since or not last.is_open, "the latest start serves")

    # ------------------------------------------------------------------ instances

    @property
    def running(self):
        return [each for each in self.instances if each.process.is_running]

    def _choose(self):
        """Return a list with one of the running instances, if there is any. It is likely to be the latest."""
        return self.running[-1:] if self.random.random() < 0.6 else self.random.sample(self.running, bool(self.running))

    def _new_disk(self):
        return self.host.root / f"disk{len(self.instances)}"

    def _draw_disk(self):
        """Return a new disk, that of an instance that has ended, or a copy of that."""
        busy = {each.data for each in self.instances if each.processes}
        used = [each.data for each in self.instances if each.data not in busy and each.data.exists()]
        if not used or self.random.random() < 0.4:
            return self._new_disk()
        disk = self.random.choice([used[-1], *used])
        if self.random.random() < 0.7:
            return disk
        return self._copy(disk)

    def _copy(self, disk):
        return shutil.copytree(disk, self.host.root / f"copy{next(self._copies)}", ignore=ignore_patterns("shared.*"))

    def _start(self, data, *, is_writer):
        for each in self.running[:-2]:
            each.kill()
        others = [each for each in self.instances if each.processes]
        self.instances.append(new := Instance(self, data, is_writer=is_writer, is_shared=self.random.random() < 0.25))
        self.say(new, "starts on", data.name, "as a writer" * is_writer, "(shared)" * new.is_shared)
        new.is_disturbed = any(each.is_disturbed or not each.is_open for each in others) or bool(self.host.in_flight)
        for each in others:
            each.is_disturbed = True
        return new

    async def _open(self, data, *, is_writer):
        new = self._start(data, is_writer=is_writer)
        await self._wait_until(lambda: not new.is_starting, "each start and close ends")
        return new

    @step(8)
    async def start(self):
        start = (self._draw_disk(), self.random.random() < 0.75)
        if self.random.random() < 0.7:
            await self._open(start[0], is_writer=start[1])
        else:
            self._start(start[0], is_writer=start[1])

    async def _start_alone(self):
        """Return a new instance that has written, or None. All others are killed."""
        for each in self.instances:
            each.kill()
        await self.settle()
        return next(iter(self.running), None)

    @step(2)
    async def run_report(self):
        """A job that only reads starts beside production, which continues after it."""
        if production := await self._start_alone():
            job = await self._open(self._new_disk(), is_writer=False)
            await trio.sleep(self.random.choice([0, 0.5, 3, 40]))
            job.close()
            await self._wait_until(lambda: not job.processes, "each start and close ends")
            since = self.host.now
            if job.has_closed:
                await self._wait_until(lambda: production.written_at > since, "a fenced instance resumes")

    @step(2)
    async def repeat_report(self):
        """A job reads twice on one disk beside a quiet production, which may write once and crash in between."""

        async def report(disk):
            job = await self._open(disk, is_writer=False)
            await trio.sleep(0.5)
            job.close()
            await self._wait_until(lambda: not job.processes, "each start and close ends")
            await trio.sleep(3)
            return job.has_closed

        async def write_once():
            since, production.calls_left["write"] = self.host.now, 1
            await self._wait_until(lambda: production.written_at > since, "a fenced instance resumes")

        if not (production := await self._start_alone()):
            return
        production.calls_left |= {"write": 0, "count": 0, "expire": 1}
        await trio.sleep(self.random.choice([1, 8, 30]))
        if await report(disk := self._new_disk()):
            if has_crashed := self.random.random() < 0.5:
                await write_once()
                production.kill()
            if await report(disk) and not has_crashed:
                await write_once()

    @step(3)
    async def close(self):
        for each in self._choose():
            each.close()

    @step(3)
    async def kill(self):
        for each in self._choose():
            each.kill()

    @step(1)
    async def kill_node(self):
        """The standby of a shared directory starts the node again."""
        for instance in self._choose():
            for each in instance.processes[1:2]:
                each.kill()
                for other in self.instances:
                    other.is_disturbed = True

    @step(3)
    async def suspend(self):
        async def resume(processes, seconds):
            await trio.sleep(seconds)
            self.say(processes[0].service, "wakes")
            for each in processes:
                each.resume()

        for instance in self._choose():
            if not instance.process.is_suspended:
                self._disturb(instance)
                for each in instance.processes:
                    each.suspend()
                self.host.nursery.start_soon(resume, instance.processes, self.random.choice([0.3, 1.5, 3, 3, 6]))

    # ------------------------------------------------------------------ the storage

    def _disturb(self, instance):
        self.say("   ", instance, "is disturbed")
        instance.is_disturbed = True
        return instance.machine

    @step(3)
    async def delay_uploads(self):
        """Uploads and deletions fail, but take effect later. The instance may be killed meanwhile."""
        for each in self._choose():
            self._disturb(each).delay_rate = self.random.choice([0.3, 1])
            await trio.sleep(self.random.uniform(0.2, 1))
            if self.random.random() < 0.5:
                each.kill()

    @step(4)
    async def show_late_segment(self):
        """A segment arrives after a successor has restored, and a job reads it. The successor's may arrive later."""

        async def hold_segment(instance):
            machine = self._disturb(instance)
            machine.delay_rate, machine.delayed = 1, ".segment"
            with trio.move_on_after(3):
                while not machine.requests["delayed"]:
                    await trio.sleep(0.05)
            if self.random.random() < 0.5:
                instance.kill()

        self.host.deliver()
        if self.setup.storage == "directory" or not (first := await self._start_alone()):
            return
        await trio.sleep(0.1)
        snapshot = self._copy(first.data)
        await hold_segment(first)
        late = self.host.in_flight[:1]
        kind = self.random.choice([None, "reader", "held writer", "held writer", "copy"])
        if kind == "held writer":
            await hold_segment(self._start(self._new_disk(), is_writer=True))
        elif kind:
            await self._open(snapshot if kind == "copy" else self._new_disk(), is_writer=kind == "copy")
            await trio.sleep(0.2)
        for arrive in late:
            arrive()
        job = await self._open(self._new_disk(), is_writer=False)
        await trio.sleep(0.2)
        job.close()
        self.host.deliver()
        await trio.sleep(4)

    @step(3)
    async def deliver(self):
        self.host.deliver(self.random.choice([0.5, 1]))

    @step(2)
    async def lose_replies(self):
        for each in self._choose():
            self._disturb(each).failure_rate = self.random.choice([0.1, 0.4])

    @step(1)
    async def cut_off(self):
        for each in self._choose():
            self._disturb(each).requests_left = self.random.choice([0, 1, 2, 10])

    @step(2)
    async def slow_down(self):
        for each in self._choose():
            self._disturb(each).latency_s = self.random.choice([0.1, 0.7, 2.5])

    @step(2)
    async def repair(self):
        for each in self.instances:
            each.machine.repair()

    @step(2)
    async def wait(self):
        await trio.sleep(self.random.choice([1, 2, 5]))
