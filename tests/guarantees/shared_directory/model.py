"""What the default ``open`` promises, as a model of the programs on one directory.

A step starts something, such as a close, and the next one may follow before that has ended. So each check asks which
faults have overlapped with what it observes, and accepts a failure only if the manual names one of them as its cause.
"""

from __future__ import annotations

import shutil
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import attrs
import trio

import huton
from huton._runtime.backend.remote.deployment import HANDOVER_WAIT_S
from huton._runtime.shared.deployments import SETTLE_S
from huton.config import restores_on_start
from tests.guarantees.fencing.restores import restore_keys
from tests.guarantees.shared_directory.host import Host, NodeProcess
from tests.guarantees.shared_directory.workload import ACTIVITIES, Ledger, Workload

HISTORIES = "histories of shared directories"

PROMPT_S = 15
"""Without a fault, a program opens or closes within this time, and an unused node exits."""

PATIENCE_S = 150
"""The same, with any faults."""

MOVE_S = 30
"""Without a fault, a node has moved to other settings, or out of a stopping service, after this time."""

RETRY_S = 10
"""A node notices within this time that the storage has returned."""

SERVICES = ("web", "worker", "cron")

KINDS = {"application": 8, "script": 4, "tuned": 3, "worker": 1, "rotated": 1, "broken": 1, "stranger": 1}
"""The weight of each kind of program; see ``Directory.draw_settings``."""

STEPS = {}
"""The weight of each event, by the name of its method."""


class Setup(NamedTuple):
    """*protection* is "restore on start", "backups" or "none"."""

    protection: str = "restore on start"
    storage: str = "directory"
    log_interval: int | None = 1
    can_fork: bool = True
    seed: int = 0


def draw_history(seed, length=14):
    """Return a setup and its steps. Each history leaves out some kinds of step, so that the others meet more often."""
    random = Random(seed)
    setup = Setup(
        protection=random.choice(["restore on start"] * 4 + ["backups", "none"]),
        storage=random.choice(["directory", "s3"]),
        log_interval=random.choice([1, 30, 30, None]),
        can_fork=random.random() < 0.7,
        seed=seed,
    )
    weights = [weight * (name == "start" or random.random() < 0.6) for name, weight in STEPS.items()]
    names = ["start", *random.choices(list(STEPS), weights, k=length - 1)]
    return setup, " ".join(f"{name}:{random.randrange(1000)}" for name in names)


def check_history(setup, steps, *, is_verbose=False):
    """Raise ``AssertionError`` if the history breaks a promise. Otherwise return the model."""
    with TemporaryDirectory() as root:
        directory = Directory(Path(root), setup, is_verbose)
        directory.host.run(lambda: directory.take(steps))
    return directory


def step(weight):
    def register(method):
        STEPS[method.__name__] = weight
        return method

    return register


@attrs.define
class Period:
    """A time in which a fault lasts, or in which the node is away."""

    kind: str
    start: float
    end: float


class Program:
    """One program's life. Its times are infinite until it gets there.

    Attributes:
        asked_at, leaving_at: when it was told to stop, and when its block ended.
    """

    def __init__(self, model, kind, service):
        self.model, self.kind, self.random = model, kind, Random(model.random.random())
        self.name, (self.settings, self.environ) = f"p{len(model.programs)}", model.draw_settings(kind)
        self.opened_at = self.asked_at = self.leaving_at = inf
        self.has_failed_call = False
        self.has_left = trio.Event()
        self._stop, self._scope = trio.Event(), trio.CancelScope()
        self.process = model.host.start(self._main, service=service, environ=self.environ)
        self.process.latency_s = self.random.choice([0, 0, 0.002])

    def __repr__(self):
        return f"{self.name} ({self.kind}, {self.process})"

    @property
    def is_running(self):
        return self.process.is_running

    @property
    def is_open(self):
        return self.is_running and self.opened_at < inf == self.asked_at

    @property
    def has_restore(self):
        return "restore" in self.settings

    def was_told(self, text, since=0):
        return any(text in each.getMessage() for each in self.process.records[since:])

    def close(self):
        self.asked_at = min(self.asked_at, trio.current_time())
        self._stop.set()

    def cancel(self):
        self.asked_at = min(self.asked_at, trio.current_time())
        self._scope.cancel()

    def drain(self, seconds):
        """Receive SIGTERM, and work for *seconds* more. Then close, or exit without any cleanup, as uvicorn does."""

        async def handle():
            await trio.sleep(seconds)
            self.random.choice([self.close, self.cancel, self.process.kill])()

        if self.is_running:
            self.process.start_soon(handle)

    async def _main(self):
        model = self.model
        try:
            with self._scope:
                async with model.host.open(**self.settings) as node:
                    self.opened_at = trio.current_time()
                    try:
                        await self._work(Workload(model, self, node))
                    finally:
                        self.leaving_at = trio.current_time()
                        self.has_left.set()
        except huton.HutonError as caught:
            if self.opened_at == inf and self.is_running:
                model.check_refusal(self, caught)
                return
            raise
        if self.opened_at < inf and self.is_running:
            model.check_close(self)

    async def _work(self, workload):
        assert self.kind != "stranger", f"a program never gets another cluster's data: {self}"
        if not self.model.admit(self):
            await self._stop.wait()
            return
        names = self.random.choices(list(ACTIVITIES), list(ACTIVITIES.values()), k=self.random.choice([0, 1, 2, 4]))
        try:
            async with trio.open_nursery() as nursery:
                for name in dict.fromkeys(names):
                    nursery.start_soon(workload.repeat, name)
                with workload.calling():
                    await workload.audit()
                await self._stop.wait()
                nursery.cancel_scope.cancel()
        finally:
            if names and self.is_running:
                await workload.write_at_exit()


class Directory:
    """The programs on one data directory, and the machine under them.

    Attributes:
        promised: the keys that a node with restore on start has acknowledged. The backups must have them at all times.
        is_restored: whether the disk continues the backups. Until then, programs without restore on start do nothing.
        old_disks: copies of the directory, each with the keys that it has.
        owners: each process that has opened the node, and when.
        warnings: the times and the texts of the node's warnings and errors.
    """

    def __init__(self, root, setup, is_verbose):
        self.setup, self.random, self.is_verbose = setup, Random(setup.seed), is_verbose
        self.host = Host(root, setup.seed, setup.storage, can_fork=setup.can_fork)
        self.host.on_log, target = self._on_log, self.host.target
        self.settings = {}
        if setup.protection != "none":
            self.settings["backup_dir" if setup.storage == "directory" else "backup_url"] = target
            self.settings |= {"backup_log_interval": setup.log_interval} if setup.log_interval else {}
        if setup.protection == "restore on start":
            self.settings["restore"] = target
        self.ledger, self.promised, self.is_restored, self.may_be_outdated = Ledger(), set(), True, False
        self.programs, self.periods, self.old_disks, self.owners, self.warnings = [], [], [], [], []
        self._stepped_at, self._stepped = 0, trio.Event()

    async def take(self, steps):
        for each in steps.split():
            name, _, seed = each.partition(":")
            self._say(each)
            self.random = Random(seed)
            self._stepped.set()
            self._stepped_at, self._stepped = self.now, trio.Event()
            await getattr(self, name)()
            await self._wait_for_next_step()
            self.check()
        await self._finish()

    async def _wait_for_next_step(self):
        if seconds := self.random.choice([0, 0, 0, 0.1, 0.5, 0.5, 1, 1, 4]):
            await trio.sleep(self.random.uniform(0.5, 1.5) * seconds)
        else:
            await self.host.kernel.wait_steps(self.random.choice([1, 5, 20]) * self.random.randint(1, 5))

    async def _finish(self):
        self._say("the end")
        await self.close_all()
        await self.repair()
        await self._wait_until(lambda: not self.host.nodes, PATIENCE_S)
        self.check()

        async def audit():
            async with self.host.open(**self.settings) as node:
                await Workload(self, last, node).audit_at_end()

        last = attrs.make_class("Last", ["name", "random"])("the last program", self.random)
        await self.host.start(audit, environ={"AWS_ACCESS_KEY_ID": "first"}).ended.wait()

    # ------------------------------------------------------------------ what has happened

    @property
    def now(self):
        return self.host.now

    @property
    def running(self):
        return [each for each in self.programs if each.is_running]

    def _say(self, *words):
        if self.is_verbose:
            print(f"{self.now:8.3f}", *words)

    def _on_log(self, process, record):
        self._say("   ", process, message := record.getMessage())
        if not isinstance(process, NodeProcess):
            return
        if record.msg == "%s opened %s":
            self._check_successor(process)
            self.owners.append((process, self.now))
            self._end("handover", "crash")
        elif message.startswith("handing over"):
            self._begin("handover")
        elif record.levelname in ("WARNING", "ERROR") and record.name != "huton.owner.start":
            self.warnings.append((self.now, message))

    def _begin(self, kind):
        self.periods.append(period := Period(kind, self.now, inf))
        return period

    def _end(self, *kinds):
        for each in self.periods:
            if each.kind in kinds:
                each.end = min(each.end, self.now)

    def had(self, since, *kinds):
        """Return whether there was a period of one of the *kinds* at or after the time *since*."""
        return any(each.kind in kinds and each.end >= since for each in self.periods)

    def _others(self, program, since):
        return [each for each in self.programs if each is not program and each.process.ended_at >= since]

    async def pause(self, random):
        with trio.move_on_after(random.uniform(0.1, 1) * (1 + self.now - self._stepped_at)):
            await self._stepped.wait()
            await trio.sleep(random.choice([0, 0.01, 0.3]) * random.random())

    async def _wait_until(self, condition, seconds):
        deadline = self.now + seconds
        while not condition() and self.now < deadline:
            await trio.sleep(0.05)
        return condition()

    def admit(self, program):
        """Record that *program* has opened the directory, and return whether it may use the data."""
        self._say("   ", program, "has opened the directory")
        self.is_restored |= program.has_restore
        return self.is_restored

    def acknowledge(self, key, since, earlier):
        self.host.kernel.record(key)
        self.ledger.keys[key] = None
        # The write has reached one of the nodes that ran since the call began. It covers all earlier ones.
        nodes = [each for each, _ in self.owners if each.ended_at >= since]
        if nodes and all(restores_on_start(each.config) for each in nodes):
            self.promised.update([*earlier, key])

    # ------------------------------------------------------------------ promises

    def check(self):
        missing = self.promised and self.promised - restore_keys(self.host)
        assert not missing, f"every acknowledged write is restorable: a restore lacks {sorted(missing)}"
        for program in self.running:
            if program.is_open:
                self._check_settings(program)
            elif (since := program.process.started_at if program.opened_at == inf else program.asked_at) < inf:
                since += HANDOVER_WAIT_S * (program.opened_at == inf and self._has_met_unprotected_node(program))
                assert self.now - since < self._patience_s(since), f"a program opens and closes in time: {program}"
        if not self.running and (nodes := self.host.nodes):
            since = max(each.process.ended_at for each in self.programs)
            assert self.now - since < self._patience_s(since), f"every process ends: {nodes}"

    def _has_met_unprotected_node(self, program):
        """Return whether *program* has had to wait for a node to adopt its restore on start."""
        nodes = [each for each, _ in self.owners if each.ended_at >= program.process.started_at]
        return program.has_restore and not all(restores_on_start(each.config) for each in nodes)

    def _patience_s(self, since):
        last = max((each.end for each in self.periods if each.kind in ("outage", "hang")), default=-inf)
        return PROMPT_S if last < since else min(last, self.now) - since + PATIENCE_S

    def check_failed_call(self, program, since, error):
        self._say("   ", program, repr(error))
        # A new node takes a program that closes before the others have reconnected for the last one, and exits.
        closed_at = [each.asked_at - SETTLE_S for each in self.programs if each.process.ended_at >= since]
        is_excused = (
            self.had(since, "hang")
            or ("restore" in self.settings and self.had(since - RETRY_S, "outage"))
            or (self.had(since, "outage") and self.had(min([since, *closed_at]), "crash", "handover"))
            or (program.kind == "broken" and self.had(since, "crash"))
        )
        if program.kind == "broken" and "credentials_file" in str(error):
            # The next node has exited with its last program, before this one has reconnected.
            is_excused |= self.had(program.opened_at, "crash", "handover")
        program.has_failed_call = True
        assert is_excused, f"a call fails only with a cause: {program} got {error!r}"

    def check_refusal(self, program, error):
        self._say("   ", program, "is refused:", repr(error))
        since = program.process.started_at
        if isinstance(error, huton.NoLeader) or "has not finished" in str(error):
            is_expected = self.had(since, "hang")
        elif "so a write would not be stored" in str(error) and program.kind != "broken":
            is_expected = self._has_met_unprotected_node(program)
        elif program.kind in ("broken", "stranger"):
            is_expected = isinstance(error, huton.ConfigError | huton.WrongCluster)
        elif "is not restored" in str(error):
            is_expected = not self.is_restored
        elif "is outdated" in str(error):
            is_expected = self.may_be_outdated
        else:
            # A program without these settings may be waiting for a node that has them.
            has_met_restore = program.has_restore or str(error).startswith("restore: ")
            is_expected = has_met_restore and (self.may_be_outdated or self.had(since - 2, "outage"))
        assert is_expected, f"open fails only with a cause: {program} got {error!r}"

    def check_close(self, program):
        self._say("   ", program, "has closed")
        since = program.leaving_at
        for time, text in self.warnings:
            if program.opened_at < time < since:
                assert program.was_told(text[:200]), f"the node's warnings reach each program: {program} lacks {text}"
        is_calm = not self.had(since, "outage", "hang", "crash", "handover")
        if is_calm and not self._others(program, since):
            sockets = [path.name for path in self.host.data.iterdir() if path.is_socket()]
            assert not (self.host.owner or sockets), f"the last close waits for the node's exit: {program} {sockets}"
        if (
            self.had(program.asked_at, "crash", "handover")
            or self.had(program.opened_at, "hang")
            or ("restore" in self.settings and self.had(program.opened_at, "outage"))
            or program.has_failed_call
        ):
            return  # Its lock and its job may last until they expire.
        self.ledger.poppers.discard(program)
        self.ledger.departed.append(program)

    def _find_differences(self, program, node):
        """Yield the name of each setting of *program* that the process *node* lacks."""
        config = node.config
        for name, value in program.settings.items():
            if name != "request_timeout" and str(getattr(config, name)) != str(value):
                yield name
        if "backup_url" in program.settings and config.backup_url and program.environ.items() - node.environ.items():
            yield "storage credentials"

    def _check_settings(self, program):
        node, opened_at = self.owners[-1]
        if node.is_running and self.now - opened_at > 2 and not self.had(self.now - 2, "hang", "handover"):
            for name in self._find_differences(program, node):
                is_told = program.was_told(f"{name}: ignoring")
                assert is_told, f"each setting applies, or the program is told: {name} of {program}"

    def _check_successor(self, node):
        if not self.owners or not self.had(self.now, "handover") or self.had(self.owners[-1][1], "crash", "hang"):
            return
        previous, opened_at = self.owners[-1]
        if previous.ended_at <= node.started_at and self.had(previous.ended_at, "outage"):
            return  # Neither its successor nor that node itself could open the storage, so this is a new start.
        if restores_on_start(previous.config):
            assert restores_on_start(node.config), f"a handover keeps restore on start: {node}"
        for program in self.running:
            had_settings = program.settings.keys() - {"request_timeout"} == set(previous.config.given) - {
                "request_timeout"
            } and not set(self._find_differences(program, previous)) - {"storage credentials"}
            if had_settings and program.is_open and max(program.opened_at, opened_at) < self.now - 2:
                lost = set(self._find_differences(program, node)) - {"storage credentials"}
                assert not lost, f"a node keeps its settings while a program has them: {lost} of {program}"

    # ------------------------------------------------------------------ programs

    def draw_settings(self, kind):
        """Return the settings and the environment of a program."""
        tuning = self.random.choice(
            [
                {"log_entries_kept": self.random.choice([100, 200])},
                {"max_value_bytes": self.random.choice([1 << 16, 1 << 17])},
                {"checkpoint_bytes": 1 << 20, "log_entries_kept": 100},
            ]
        )
        settings = {
            "application": self.settings,
            "script": {},
            "tuned": self.settings | tuning,
            "worker": tuning,
            "rotated": self.settings | self.random.choice([{}, {"request_timeout": 10}]),
            "broken": self.settings | {"credentials_file": self.host.root / "missing"},
            "stranger": {"cluster_id": "ab" * 16},
        }[kind]
        return settings, {"AWS_ACCESS_KEY_ID": "second" if kind == "rotated" else "first"}

    def _start(self, kind):
        self.programs.append(program := Program(self, kind, self.random.choice(SERVICES)))
        self._say("   ", program, "starts in", program.process.service, "with", list(program.settings))
        return program

    def _choose(self):
        """Return a list with one of the programs that are not yet stopping, if there is any."""
        programs = [each for each in self.running if each.asked_at == inf]
        return self.random.sample(programs, min(1, len(programs)))

    async def _open(self, kind):
        program = self._start(kind)
        await self._wait_until(lambda: program.is_open or not program.is_running, PROMPT_S)
        return program

    async def _ensure_program(self):
        if not self._choose():
            await self._open("application")

    @step(7)
    async def start(self):
        (kind,) = self.random.choices(list(KINDS), list(KINDS.values()))
        if len(self.running) < 5:
            await self._open(kind) if self.random.random() < 0.7 else self._start(kind)

    @step(4)
    async def close(self):
        await self._ensure_program()
        for program in self._choose():
            program.close()
            if self.random.random() < 0.4:
                await self._wait_until(lambda program=program: not program.is_running, PATIENCE_S)

    @step(3)
    async def disturb_close(self):
        """A fault strikes within a few task steps of the end of a program's block."""
        await self._ensure_program()
        for program in self._choose():
            self.random.choice([program.close, program.cancel])()
            with trio.move_on_after(PROMPT_S):
                await program.has_left.wait()
            await self.host.kernel.wait_steps(self.random.choice([1, 1, 10]) * self.random.randint(1, 8))
            faults = [self._kill_owner, self._kill_nodes, self._break_storage]
            for fault in self.random.sample(faults, self.random.randint(1, 2)):
                fault()
            if self.random.random() < 0.5:
                await self._wait_until(lambda program=program: not program.is_running, PATIENCE_S)

    @step(2)
    async def cancel(self):
        for program in self._choose():
            program.cancel()

    @step(1)
    async def kill_program(self):
        for program in self._choose():
            program.process.kill()

    @step(1)
    async def terminate_program(self):
        for program in self._choose():
            program.drain(self.random.choice([0, 1, 10]))

    @step(1)
    async def close_all(self):
        for program in self.running:
            self.random.choice([program.close, program.close, program.cancel])()
        await self._wait_until(lambda: not self.running, PATIENCE_S)

    @step(1)
    async def deploy(self):
        old, new = self.running, await self._open(self.random.choice(["application", "tuned", "rotated", "worker"]))
        for program in old:
            program.close()
        since = self.now
        if self.random.random() < 0.5:
            await trio.sleep(self.random.uniform(2.5, 4))  # The next step is likely to meet the handover.
        elif new.is_open and (new.has_restore or "restore" not in self.settings):
            has_moved = await self._wait_until(
                lambda: (owner := self.host.owner) and not any(self._find_differences(new, owner)), MOVE_S
            )
            assert has_moved or self.had(since, "outage", "hang"), f"a node follows a deployment: {new}"

    @step(2)
    async def stop_service(self):
        await self._ensure_program()
        if self.random.random() < 0.6:
            await self._open(self.random.choice(["application", "script", "worker"]))
        owner, since = self.host.owner, self.now
        service = owner.service if owner and self.random.random() < 0.8 else self.random.choice(SERVICES)
        nodes = [each for each in self.host.nodes if each.service == service]
        for each in nodes:
            each.terminate()
        for program in self.running:
            if program.process.service == service:
                program.drain(self.random.choice([0, 0, 1, 7]))
        if self.random.random() < 0.6:
            has_stopped = await self._wait_until(lambda: not any(each.is_running for each in nodes), MOVE_S)
            is_excused = self.had(since, "outage", "hang") or not all(
                self._may_inherit(each, node) for each in self.running for node in nodes
            )
            assert has_stopped or is_excused, f"a node leaves a service that stops: {nodes}"

    def _may_inherit(self, program, node):
        return not (node.config.backup_url and program.environ.items() - node.environ.items())

    # ------------------------------------------------------------------ faults

    @step(2)
    async def kill_node(self):
        await self._ensure_program()
        self._kill_owner()

    def _kill_owner(self):
        if owner := self.host.owner:
            self._begin("crash")
            owner.kill()

    @step(2)
    async def kill_nodes(self):
        await self._ensure_program()
        self._kill_nodes()

    def _kill_nodes(self):
        self._begin("crash")
        self.host.kill_nodes()

    @step(0.5)
    async def suspend_node(self):
        """The standby kills a node that stays suspended."""

        async def resume(node, hang):
            with trio.move_on_after(self.random.choice([0.5, 6, 40])):
                await node.ended.wait()
                self._begin("crash")
            node.resume()
            hang.end = self.now + 1

        if (owner := self.host.owner) and not owner.is_suspended:
            owner.suspend()
            self.host.nursery.start_soon(resume, owner, self._begin("hang"))

    @step(3)
    async def break_storage(self):
        self._break_storage()

    def _break_storage(self):
        if self.settings:
            machine = self.host.machine
            self._begin("outage")
            match self.random.choice(["down", "down", "down", "flaky", "slow"]):
                case "down":
                    machine.requests_left = self.random.choice([0, 0, 2])
                case "flaky":
                    machine.failure_rate = 0.3
                case "slow":
                    machine.latency_s = self.random.choice([0.2, 2])

    @step(2)
    async def repair(self):
        self.host.machine.repair()
        self._end("outage")

    @step(1)
    async def wait(self):
        await trio.sleep(self.random.uniform(3, 12))

    # ------------------------------------------------------------------ disks

    @step(1)
    async def reboot(self):
        """Kill every process, and keep a copy of the disk."""
        if self.random.random() < 0.5 and (programs := self._choose()):  # A container ends with its first program.
            self.random.choice([programs[0].close, lambda: programs[0].drain(1)])()
            await self._wait_until(lambda: not programs[0].is_running, PATIENCE_S)
        self._begin("crash")
        for each in [*[program.process for program in self.running], *self.host.nodes]:
            each.kill()
        if self.host.data.exists() and self.is_restored:
            copy = self.host.root / f"old{len(self.old_disks)}"
            shutil.copytree(self.host.data, copy, ignore=lambda _, names: [n for n in names if n.startswith("shared.")])
            self.old_disks.append((copy, list(self.ledger.keys)))

    @step(1.5)
    async def replace_disk(self):
        await self.reboot()
        old = self.random.choice([None, None, *self.old_disks[:-1]])
        self._install_disk(old)
        if old and self.settings.keys() & {"backup_dir", "backup_url"}:
            # Until an application has compared it with the backups, other programs would use its outdated data.
            await self.repair()
            self.may_be_outdated = True
            program = await self._open("application")
            self.may_be_outdated = False
            if not program.is_open:
                await self._wait_until(lambda: not self.host.nodes, PATIENCE_S)
                self._install_disk(None)

    def _install_disk(self, old):
        shutil.rmtree(self.host.data, ignore_errors=True)
        if old:
            shutil.copytree(old[0], self.host.data)
        if "restore" in self.settings:
            self.ledger, self.is_restored = Ledger(sorted(self.promised)), False
        else:
            self.ledger = Ledger(old[1] if old else ())
