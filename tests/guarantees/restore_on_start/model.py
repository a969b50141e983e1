"""What restore on start promises, as a model of one deployment. It observes only the public API and the commands.

Every acknowledged write is restorable at every instant. ``tests.guarantees.fencing`` checks that for concurrent calls.
"""

from __future__ import annotations

import json
import re
import shutil
import tarfile
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import trio

import huton
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from tests.guarantees.restore_on_start.world import Machine, World
from tests.support.files import find_files

SAMPLES = {path.stem: path for path in find_files(Path(__file__).parents[2], "compatibility/released/prefixes/*.tgz")}

WITHOUT_TIMELINES = ("0.4.0", "0.5.0")

HISTORIES = "histories"

TTL_S = 30
KEEP = 2
DAY_S = 86_400
PATIENCE_S = 90
DATA_SUFFIXES = (".base", ".segment", ".backup")
UNAVAILABLE = (huton.NoLeader, huton.OutcomeUnknown)

STEPS = {}
"""The weight of each event in the life of a deployment, by the name of its method."""


class Setup(NamedTuple):
    """*origin* is "empty", "fleet", or a release whose prefix is inherited. Only fleets use *log_interval*."""

    storage: str = "s3"
    log_interval: int | None = 1
    interval: int = DAY_S
    origin: str = "empty"
    seed: int = 0

    def run(self, function):
        """Return the result of ``await function(deployment)``."""

        async def begin_and_call():
            await deployment.begin()
            return await function(deployment)

        with TemporaryDirectory() as root:
            deployment = Deployment(Path(root), self)
            return deployment.world.run(begin_and_call)


class State(NamedTuple):
    """The data that never expires."""

    keys: frozenset = frozenset()
    jobs: int = 0


def draw_history(seed, length=10):
    """Return a setup and its steps. Each step has a seed of its own, so that others can be removed."""
    random = Random(seed)
    setup = Setup(
        storage=random.choice(["directory", "directory", "s3", "odd-s3", "s3"]),
        log_interval=random.choice([1, 1, 1, None]),
        interval=random.choice([DAY_S, 4]),
        origin=random.choice(["empty", "empty", "empty", "fleet", *SAMPLES]),
        seed=seed,
    )
    names = random.choices(list(STEPS), list(STEPS.values()), k=length)
    return setup, " ".join(f"{name}:{random.randrange(100)}" for name in [*names, "replace", "restore_moment"])


def check_history(setup, steps):
    setup.run(lambda deployment: deployment.take(steps))


def step(weight):
    def register(method):
        STEPS[method.__name__] = weight
        return method

    return register


async def read_state(node):
    keys = frozenset(each.key.decode() for each in await node.bucket("keys").scan())
    return State(keys, (await node.queue("jobs").counts()).ready)


async def eventually(condition, promise):
    deadline, pause = trio.current_time() + PATIENCE_S, 0.01
    while not await condition():
        assert trio.current_time() < deadline, promise
        await trio.sleep(pause := min(1.5 * pause, 0.5))


class Deployment:
    """One application, whose instances follow each other on one prefix.

    Attributes:
        machine: that of the current instance.
        states: what a restore may yield: the last acknowledged state, and that of a write in flight. The writes of a
            fleet count only once it has no lag.
        deadlines: when the TTL and the delay that were written with a key end.
        highest: the last number of each kind that was issued.
        moments: times at which the state was safe, each with that state.
        retired, crashed, copies: former machines that have stopped or crashed, and copies of stopped machines' disks.
        exempt, protected: the objects that retention need not delete, and those that it must not.
    """

    def __init__(self, root, setup):
        self.setup, self.random, self.inherited = setup, Random(setup.seed), []
        if setup.origin in SAMPLES:
            with tarfile.open(SAMPLES[setup.origin]) as sample:
                sample.extractall(root)
            (root / "prefix").rename(root / "backups")
            self.inherited = json.loads((root / "expected.json").read_text())
        epoch = int(self.inherited[-1]["time"]) + 60 if self.inherited else 1_800_000_000
        self.world = World(root, setup.seed, setup.storage, epoch)
        self.settings = {
            "restore": self.world.target,
            "backup_dir" if setup.storage == "directory" else "backup_url": self.world.target,
            "backup_interval": setup.interval,
            "backup_keep": KEEP,
            "backup_log_interval": setup.log_interval,
        }
        self.machine, self.states, self.key_count = Machine(self.world), [State()], 0
        self.deadlines, self.highest, self.moments, self.retired = {}, {}, [], []
        self.exempt, self.protected, self.crashed, self.copies = set(), set(), [], []
        self.has_had_failures = False

    async def begin(self):
        if self.inherited:
            self.states = [State(frozenset(self.inherited[-1]["keys"]), self.inherited[-1]["jobs"])]
            for instance in self.inherited:
                self.highest |= {kind: max(n, self.highest.get(kind, 0)) for kind, n in instance["numbers"].items()}
            names = self.exempt_objects()
            self.protected = names if self.setup.origin in WITHOUT_TIMELINES else set()
            if self.setup.seed % 2:  # The upgrade keeps the disk, whose cluster goes on pruning its scheduled backups.
                (self.world.root / "data").rename(self.machine.disk)
                own = "-".join(self.inherited[-1]["backup"].split("-")[:2]) + "-"
                self.protected = {name for name in self.protected if not name.startswith(own)}
        elif self.setup.origin == "fleet":
            await self.operate_fleet(await self.bootstrap_fleet())

    async def take(self, steps):
        for each in steps.split():
            name, _, seed = each.partition(":")
            print(f"{trio.current_time():.3f} {each}")
            self.random = Random(seed)
            await getattr(self, name)()
            await self.check()

    # ------------------------------------------------------------------ promises that always hold

    async def check(self):
        deleted = self.protected - self.world.objects().keys()
        assert not deleted, f"older releases' and replaced backups stay: {sorted(deleted)}"
        if node := self.machine.node:
            await self.expect(self.machine, self.states[-1:], "a start continues the last one")
            await self.check_deadlines(node)
            status = await self.machine.backup_status()
            assert self.has_had_failures or not (status.error or status.log_error), f"backups work: {status}"
        if any(key.startswith("key") for key in self.states[0].keys) and len(self.states) == 1:
            self.moments.append((self.world.time() + 0.02, self.states[0]))
            await trio.sleep(0.04)

    async def expect(self, machine, states, promise):
        state = await read_state(machine.node)
        assert state in states, f"{promise}: {machine.name} has {state}, expected one of {states}"
        return state

    async def check_deadlines(self, node):
        for key in [key for key in self.deadlines if key in self.states[-1].keys][-3:]:
            left, bucket = self.deadlines[key] - self.world.time(), node.bucket("tokens")
            ttl = await bucket.ttl(key) if await bucket.get(key) else 0
            assert abs(ttl - max(0, left)) < 1.1, f"time passes: {key} has {ttl} s left, expected {left}"
            if left > 1.1:
                assert (await node.queue(key).counts()).delayed, "no delay ends early"
            elif left < -1.1:
                started_at = trio.current_time()
                while not (await node.queue(key).counts()).ready:
                    assert trio.current_time() < started_at + 2, "time passes for delayed jobs"
                    await trio.sleep(0.1)

    def check_number(self, kind, number):
        assert number > self.highest.get(kind, 0), f"each {kind} is higher: {number} after {self.highest[kind]}"
        self.highest[kind] = number

    def check_retention(self):
        names = sorted(self.world.objects().keys() - self.exempt)
        for suffix in (".base", ".backup"):
            copies = [name for name in names if name.endswith(suffix)]
            assert len(copies) <= 2 * KEEP + 2, f"backup_keep bounds the storage: {copies}"

    def mark_safe(self):
        del self.states[:-1]

    def exempt_objects(self):
        """Exempt the stored data from retention. Return its names, except for backups that only copy a restore."""
        stored = self.world.objects()
        names = {name for name in stored if name.endswith(DATA_SUFFIXES)}
        self.exempt |= names
        floors = [int(Path(name).name.partition("-")[0]) for name in stored if name.endswith(".history")]
        return {name for name in names if not name.endswith(tuple(f"-{floor}.backup" for floor in floors))}

    # ------------------------------------------------------------------ the application

    async def start(self):
        if self.machine.node is None:
            await self.machine.start(**self.settings)
            self.states = [await self.expect(self.machine, self.states, "a start has each acknowledged write")]
        return self.machine.node

    async def start_another(self):
        machine = Machine(self.world)
        await machine.start(**self.settings)
        return machine

    @step(8)
    async def write(self, node=None):
        is_protected, node, state = node is None, node or await self.start(), self.states[-1]
        self.key_count += 1
        key = f"key{self.key_count}"
        if self.random.random() < 0.5:
            began_at = self.world.time()
            await node.bucket("tokens").set(key, b"1", ttl=TTL_S)
            await node.queue(key).put(b"", delay=TTL_S)
            if self.world.time() - began_at < 0.5:  # A TTL begins before its upload, which may be repeated.
                self.deadlines[key] = began_at + TTL_S
        self.states.append(state._replace(keys=state.keys | {key}))
        # The ids of clients' sessions are revisions too.
        self.check_number("revision", await node.bucket("keys").set(key, b""))
        if is_protected:
            self.mark_safe()

    @step(6)
    async def take_numbers(self, node=None):
        is_protected, node, state = node is None, node or await self.start(), self.states[-1]
        async with node.lock(str(self.highest)) as held:
            self.check_number("fencing token", held.fence)
        self.states.append(state._replace(jobs=state.jobs + 1))
        self.check_number("job id", await node.queue("jobs").put(b""))
        if is_protected:
            self.mark_safe()

    @step(4)
    async def wait(self):
        await trio.sleep(self.random.choice([0.3, 1.5, 5]))

    async def wait_for_backup(self, member):
        """Return as soon as the lag of a fleet's *member* is zero."""

        async def has_no_lag():
            return (await member.backup_status()).log_lag == 0

        if self.setup.log_interval:
            await eventually(has_no_lag, "the lag returns to zero")
            self.mark_safe()

    # ------------------------------------------------------------------ stops and crashes

    @step(2)
    async def stop(self):
        if self.machine.node:
            failure = await self.machine.stop()
            assert failure is None, f"a stop succeeds: {failure}"

    async def lose_disk(self):
        self.machine = await self.start_another()
        self.states = [await self.expect(self.machine, self.states, "acknowledged writes survive")]

    @step(5)
    async def replace(self):
        await self.stop()
        if self.machine.has_started or not self.machine.disk.exists():  # An older release's disk counts as written.
            self.retired.append(self.machine)
        await trio.sleep(self.random.choice([0, 0, 7, TTL_S]))
        await self.lose_disk()

    async def kill(self):
        """The node loses the storage before or during its stop."""
        if self.machine.node:
            await self.machine.kill(self.random.choice([0, 0, self.random.randrange(12)]))
            self.has_had_failures = True

    @step(4)
    async def crash(self):
        await self.kill()
        if self.machine.has_started:
            self.crashed.append(self.machine)
        await self.lose_disk()

    @step(2)
    async def crash_and_keep_disk(self):
        await self.kill()
        await self.start()

    @step(2)
    async def crash_and_stop_early(self):
        """The node restarts, perhaps with a full disk, and stops before it may have applied its log."""
        await self.write()
        await self.kill()
        machine, is_full = self.machine, self.random.random() < 0.5
        if is_full:
            machine.free_bytes = self.random.choice([0, 1 << 20])
        try:
            await machine.start(until_ready=False, **self.settings)
            if pause := self.random.choice([0, 0, 0.002, 1]):
                await trio.sleep(pause)
            failure = await machine.stop()
        except huton.HutonError as error:
            failure = error
        assert failure is None or is_full, f"an early stop succeeds if the disk has space: {failure}"
        machine.repair()
        await self.lose_disk()

    @step(2)
    async def crash_after_write(self):
        await self.random.choice([self.write, self.take_numbers])()
        await self.crash()

    @step(2)
    async def crash_early(self):
        """A new instance loses the storage during its start or its first uploads."""
        await self.stop()
        self.machine = Machine(self.world)
        self.machine.requests_left = self.random.randrange(25)
        with suppress(huton.ConfigError, *UNAVAILABLE):
            await self.take_numbers()
            await trio.sleep(1.5)
        await self.kill()
        self.machine.repair()
        await self.random.choice([self.start, self.lose_disk])()

    @step(1)
    async def close_often(self):
        for _ in range(2 * KEEP + 4):
            await self.write()
            await self.stop()
        self.check_retention()

    @step(2)
    async def fail_storage(self):
        """An outage is like a lost quorum. A write with an unknown outcome may commit once the storage returns."""

        async def has_no_error():
            return not (await self.machine.backup_status()).log_error

        async def commits():
            with suppress(*UNAVAILABLE):
                return await self.machine.node.bucket("b").set("k", b"")

        await self.start()
        self.machine.failure_rate, self.has_had_failures = self.random.choice([0.2, 0.5, 1]), True
        with suppress(*UNAVAILABLE):
            for _ in range(3):
                await self.write()
                await self.wait()
        if self.random.random() < 0.5:
            await self.machine.stop()
            await self.lose_disk()
        else:
            self.machine.repair()
            await eventually(commits, "a node continues when the storage returns")
            self.states = [await self.expect(self.machine, self.states, "acknowledged writes survive")]
            await eventually(has_no_error, "the error ends with its cause")

    @step(1)
    async def start_with_failing_storage(self):
        await self.stop()
        self.machine, self.has_had_failures = Machine(self.world), True
        self.machine.failure_rate = 0.15
        with suppress(huton.ConfigError):
            await self.start()
        self.machine.repair()
        await self.start()

    @step(1)
    async def run_scripts(self):
        """No process lives long enough for maintenance in the background."""
        keeps_disk = self.random.random() < 0.5
        for _ in range(2 * KEEP + 4):
            await self.write()
            await self.stop()
            await trio.sleep(self.setup.interval)
            self.machine = self.machine if keeps_disk else Machine(self.world)
        self.check_retention()

    # ------------------------------------------------------------------ several instances

    @step(2)
    async def overlap_with_reader(self):
        """A job that only reads starts beside the application, which continues after it."""
        await self.start()
        reader = await self.start_another()
        await self.expect(reader, self.states, "acknowledged writes survive")
        await self.wait()
        await reader.stop()
        await self.wait_for_resumption()
        await self.write()

    async def wait_for_resumption(self):
        async def has_resumed():
            with suppress(*UNAVAILABLE):
                return await self.expect(self.machine, self.states, "a fenced instance resumes with its data")

        await eventually(has_resumed, "a fenced instance resumes after a reader")

    @step(3)
    async def overlap_with_idle_predecessor(self):
        await self.start()
        self.retired.append(predecessor := self.machine)
        await self.lose_disk()
        for event in self.random.sample([self.wait, self.write, self.wait], 2):
            await event()
        failure = await predecessor.stop()
        assert failure is None, f"an idle predecessor stops without an error: {failure}"

    @step(1)
    async def open_without_settings(self):
        """A script reads a new directory, or writes to the current one, before the application starts."""
        await self.start()
        await self.stop()
        if is_new := self.random.random() < 0.6:
            self.machine = Machine(self.world)
        await self.machine.start()
        await (read_state if is_new else self.write)(self.machine.node)
        await self.machine.stop()
        self.states = self.states[-1:]
        await self.start()

    @step(2)
    async def start_after_worker(self):
        """A worker without settings writes to a new disk before the application starts."""
        await self.write()
        await self.stop()
        await (machine := Machine(self.world)).start()
        await machine.node.bucket("schedules").set("tidy", b"")
        await machine.stop()
        with suppress(huton.ConfigError):
            await machine.start(**self.settings)
            await self.expect(machine, self.states, "a worker does not cancel the restore")
            await machine.stop()

    @step(1)
    async def move_backups(self):
        """The service gets an empty place for its backups, and stops without another write."""
        await self.random.choice([self.write, self.replace])()
        await trio.sleep(self.random.choice([0, 5]))
        await self.stop()
        shutil.rmtree(self.world.backups)
        self.world.backups.mkdir()
        self.moments, self.retired, self.crashed, self.copies, self.protected = [], [], [], [], set()
        await self.start()
        await trio.sleep(self.random.choice([0, 2]))
        await self.stop()
        self.highest = {}  # The claims of the instances that stored nothing are in the old place.
        await self.lose_disk()

    @step(1)
    async def start_twice_at_once(self):
        async def try_start():
            with suppress(huton.BackupUnavailable, huton.Fenced):
                started.append(await self.start_another())

        await self.write()
        await self.stop()
        started = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(try_start)
            nursery.start_soon(try_start)
        assert started, "one of two simultaneous restores succeeds"
        serving = []
        for machine in started:
            with suppress(huton.Fenced):
                await self.expect(machine, self.states, "a start has each acknowledged write")
                serving.append(machine)
        assert len(serving) == 1, "one of two simultaneous starts serves"
        (self.machine,) = serving
        for other in started:
            if other is not self.machine:
                await other.stop()

    @step(1)
    async def write_on_two_instances(self):
        await self.write()
        self.crashed.append(predecessor := self.machine)
        await self.lose_disk()
        await self.random.choice([self.write, self.wait])()
        with suppress(huton.Fenced, huton.OutcomeUnknown):
            await predecessor.node.bucket("keys").set("late", b"")
            raise AssertionError("a fenced instance acknowledges no write")
        await predecessor.stop()
        await self.write()
        assert await self.restore_and_verify() == self.states[-1], "a late segment is no conflict"

    # ------------------------------------------------------------------ old disks

    async def start_old_disk(self, machine, *, may_refuse):
        """Return whether the node has started. It must then have each acknowledged write."""
        try:
            await machine.start(**self.settings)
        except huton.ConfigError as error:
            if not (may_refuse and "is outdated" in str(error)):
                raise
            return False
        await self.expect(machine, self.states, "an old disk serves no stale data")
        return True

    async def start_retired_disk(self, machine):
        # huton 0.5 did not record which of its commands were writes.
        return await self.start_old_disk(machine, may_refuse=not machine.has_started)

    async def continue_on(self, machine):
        self.machine = machine
        if self.has_had_failures:  # The disk may be current only because its successors' writes were lost.
            self.highest = {}
        await self.write()

    @step(1)
    async def reopen_retired_disk(self):
        if self.retired and await self.start_retired_disk(machine := self.random.choice(self.retired)):
            await self.wait()
            await machine.stop()
            if self.machine.node:
                await self.wait_for_resumption()

    @step(2)
    async def return_to_retired_disk(self):
        await self.random.choice([self.replace, self.stop])()
        await self.random.choice([self.write, self.take_numbers, self.start])()
        await self.stop()
        if self.retired and await self.start_retired_disk(machine := self.retired.pop(self.pick(self.retired))):
            await self.continue_on(machine)

    @step(1)
    async def return_to_crashed_disk(self):
        await self.write()
        await self.crash()
        await self.write()
        await self.stop()
        if await self.start_old_disk(machine := self.crashed.pop(self.pick(self.crashed)), may_refuse=False):
            await self.continue_on(machine)

    @step(1)
    async def copy_disk(self):
        await self.start()
        await self.stop()
        shutil.copytree(self.machine.disk, (copy := Machine(self.world)).disk)
        self.copies.append(copy)

    @step(3)
    async def start_from_copy(self):
        if not self.copies or self.random.random() < 0.5:
            await self.copy_disk()
        await self.random.choice([self.write, self.take_numbers, self.start])()
        await self.stop()
        shutil.copytree(self.random.choice(self.copies).disk, (machine := Machine(self.world)).disk)
        if await self.start_old_disk(machine, may_refuse=False):
            await self.continue_on(machine)

    def pick(self, items):
        return self.random.randrange(len(items))

    # ------------------------------------------------------------------ fleets

    async def start_member(self, machine, **settings):
        await machine.start(**self.settings | {"restore": None}, bind=machine.address, **settings)

    async def bootstrap_fleet(self):
        async def start(machine):
            await self.start_member(machine, name=machine.name, expect=3, peers=[each.address for each in fleet])

        fleet = [Machine(self.world) for _ in range(3)]
        async with trio.open_nursery() as nursery:
            for machine in fleet:
                nursery.start_soon(start, machine)
        return fleet

    @step(1)
    async def grow_into_fleet(self):
        async def has_three_voters():
            return all([member.part for member in each.node.status().members] == ["voter"] * 3 for each in fleet)

        await self.write()  # A directory that has only read cannot run without restore on start.
        await self.stop()
        fleet = [self.machine, Machine(self.world), Machine(self.world)]
        await self.start_member(self.machine)
        for machine in fleet[1:]:
            await self.start_member(machine, name=machine.name, join=self.machine.address)
        await eventually(has_three_voters, "members join")
        await self.operate_fleet(fleet)

    async def operate_fleet(self, fleet):
        """Use and disturb *fleet*, and then lose it. A single node continues from its backups or from a disk."""
        for _ in range(3):
            writer, other = self.random.sample(fleet, 2)
            await self.random.choice([self.write, self.take_numbers])(writer.node)
            if (choice := self.random.random()) < 0.4:
                await other.kill()
                await self.start_member(other)
            elif choice < 0.7:
                other.failure_rate = 1  # If it leads, a follower steps in.
                await self.wait_for_backup(writer)
                other.repair()
            await self.wait()
        await self.write(writer.node)
        for machine in fleet:
            await self.expect(machine, self.states[-1:], "all members have each write")
        await self.wait_for_backup(self.random.choice(fleet))
        await self.take_numbers(writer.node)
        for machine in fleet:
            machine.requests_left = 0
        for machine in fleet:
            await machine.kill()
        self.machine, self.has_had_failures = writer, True
        await self.random.choice([self.lose_disk, self.recover_disk])()

    @step(1)
    async def recover(self):
        await self.take_numbers()
        await self.random.choice([self.stop, self.kill])()
        await self.recover_disk()

    async def recover_disk(self):
        # Unlike ``huton recover``, this also accepts a sole member without damage.
        force_new_cluster(
            open_salvaged_directories([self.machine.disk], 1 << 30)[0], 1 << 30, self.world.random.randbytes
        )
        self.deadlines = {}
        self.exempt_objects()
        await self.random.choice([self.start, self.write])()

    # ------------------------------------------------------------------ the operator

    async def restore(self, name="", *options):
        """Restore on a new machine. Return it, and its state or the command's error."""
        machine = Machine(self.world)
        source = f"{self.world.target}/{name}".rstrip("/")
        result = await machine.command("restore", source, *options, "--data-dir", machine.disk)
        assert not machine.requests.keys() & {"put", "delete"}, "a restore never changes its source"
        if result.error:
            return machine, result.error
        # The operator's directory stays as the command has left it.
        shutil.copytree(machine.disk, (copy := Machine(self.world)).disk)
        await copy.start()
        state = await read_state(copy.node)
        await copy.stop()
        return machine, state

    async def restore_and_verify(self):
        """Return the latest state, or None if it cannot be restored."""
        machine, state = await self.restore()
        error = (await machine.command("backup", "--verify", self.world.target)).error
        assert bool(error) != isinstance(state, State), f"--verify agrees with a restore: {error}, but {state}"
        return None if error else state

    async def restore_listed(self):
        """Restore a random name or time among those that ``--list`` prints."""
        row = self.random.choice((await Machine(self.world).command("restore", self.world.target, "--list")).rows)
        options = [] if row["name"].endswith(".backup") else ["--at", row[self.random.choice(["from", "to"])]]
        machine, state = await self.restore(row["name"], *options)
        assert isinstance(state, State), f"whatever is listed restores: {row} {options}: {state}"
        return machine, state

    @step(1)
    async def restore_beside(self):
        await self.write()
        state = await self.restore_and_verify()
        assert state == self.states[-1], f"a restore has every write: {state}"

    @step(3)
    async def restore_moment(self):
        if self.moments:
            moment, expected = self.random.choice(self.moments)
            machine, state = await self.restore("", "--at", f"{moment:.3f}")
            if not any(".archive/" in name for name in self.world.objects()):  # An idle instance stores no log.
                assert "no continuous backup covers" in str(state), f"scheduled backups have no moments: {state}"
                return None
            is_kept = self.world.time() - moment < KEEP * self.setup.interval
            if is_kept and (good := re.search(r"next good time is (\S+)", str(state))):
                # A quiet moment before an archive's first base needs a scheduled backup, which may have expired.
                machine, state = await self.restore("", "--at", good[1])
            if isinstance(state, State) or is_kept:
                assert state == expected, f"a moment restores: {moment:.3f} has {state}, expected {expected}"
                return machine, state
        return None

    @step(1)
    async def damage_object(self):
        await self.stop()
        if names := [name for name, size in self.world.objects().items() if size and name not in self.protected]:
            content = (path := self.world.backups / self.random.choice(names)).read_bytes()
            path.write_bytes(content[:-8] + bytes(byte ^ 255 for byte in content[-8:]))
            state = await self.restore_and_verify()
            assert state in (None, *self.states), f"damage never loses writes silently: {path.name}"
            path.write_bytes(content)

    @step(2)
    async def roll_back(self):
        await self.take_numbers()
        await self.stop()
        restored = await self.restore_moment() if self.random.random() < 0.5 else None
        self.machine, state = restored or await self.restore_listed()
        self.states = [state]
        self.deadlines = {}  # An explicit restore keeps the remaining times.
        names = self.exempt_objects()
        await self.random.choice([self.start, self.take_numbers])()
        self.protected |= names
        if self.random.random() < 0.3:
            await self.crash()
