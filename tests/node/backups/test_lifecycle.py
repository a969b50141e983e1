"""A seeded model of a node with restore on start: real nodes and directories on virtual time.

To search further, set HUTON_LIFECYCLE_SEEDS to a range such as 100-200.
"""

from __future__ import annotations

import os
import random
import shutil
from contextlib import AsyncExitStack, contextmanager, suppress
from types import SimpleNamespace

import attrs
import pytest
import trio
import trio.testing

import huton
from huton.api.open import open_or_connect
from huton.config import make_directory_config
from huton.node.backups import directory, restore_source
from huton.node.backups.archive_store import DirectoryStore
from huton.node.backups.claims import claim_numbers
from huton.node.backups.lineage import list_backups
from huton.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton.node.system import system_env

pytestmark = pytest.mark.slow

SEEDS = range(*map(int, os.environ.get("HUTON_LIFECYCLE_SEEDS", "0-16").split("-")))
TTL_S = 30


class VirtualMachine:
    """The clock and the worker threads of all nodes. No time passes while a thread runs."""

    may_run_inline = True

    def now(self):
        return round(trio.current_time() * 1e9) + 10**9

    def utc(self):
        return 1_800_000_000 * 10**9 + self.now()

    async def sleep_until(self, deadline_ns):
        await trio.sleep(max(0, deadline_ns - self.now() + 1_000) / 1e9)

    def run_timed(self, function):
        return function()

    def start(self, function, on_done):
        trio.lowlevel.current_trio_token().run_sync_soon(on_done, function())

    async def run_sync(self, function, **_):
        await trio.lowlevel.cancel_shielded_checkpoint()
        return function()

    async def run_in_thread(self, function):
        clock = trio.lowlevel.current_clock()
        clock.autojump_threshold = float("inf")
        try:
            return await trio.to_thread.run_sync(function)
        finally:
            clock.autojump_threshold = 0


class Lifecycle:
    """Each method in ``STEPS`` is one event in the life of a deployment."""

    def __init__(self, root, seed):
        self.root, self.random, self.backups = root, random.Random(seed), root / "backups"
        self.backups.mkdir()
        self.settings = {
            "restore": self.backups,
            "backup_dir": self.backups,
            "backup_interval": self.random.choice([86_400, 4]),
            "backup_keep": 2,
            "backup_log_interval": [1, 1, None][seed % 3],
        }
        self.stack, self.node, self.disk = AsyncExitStack(), None, self.new_disk()
        self.writes, self.safe = [], 0  # A crash must keep the first ``safe`` writes.
        self.deadlines, self.highest = {}, {}

    def new_disk(self):
        return self.root / self.random.randbytes(4).hex()

    def open(self, disk, **changes):
        config = make_directory_config(disk, {"shared": False, **self.settings, **changes})
        machine, generator = VirtualMachine(), random.Random(self.random.random())
        return open_or_connect(
            config, attrs.evolve(system_env(config), clock=machine, offload=machine, random=generator)
        )

    async def start(self, **changes):
        if self.node is None:
            self.node = await self.stack.enter_async_context(self.open(self.disk, **changes))
        return self.node.bucket("b")

    async def read(self):
        return (await (await self.start()).get("writes") or b"").split()

    async def check(self):
        if self.node is None:
            return
        assert await self.read() == self.writes
        for key, deadline in self.deadlines.items():
            ttl = await self.node.bucket("b").ttl(key) if await self.node.bucket("b").get(key) else 0
            assert ttl == pytest.approx(max(0, deadline - trio.current_time()), abs=1.1), "time passes"
        status = (await self.node.metrics()).backups
        assert not status.error and not status.log_error
        if status.log_lag == 0:
            self.safe = len(self.writes)

    @contextmanager
    def outage(self):
        hidden = self.backups.rename(self.root / "hidden")
        yield
        hidden.rename(self.backups)

    async def write(self):
        bucket, word = await self.start(), self.random.randbytes(4).hex().encode()
        await bucket.set(word, b"1", ttl=TTL_S)
        self.deadlines[word] = trio.current_time() + TTL_S
        self.writes.append(word)
        await bucket.set("writes", b" ".join(self.writes))

    async def take_numbers(self):
        await self.start()
        async with self.node.lock("lock") as held:
            for name, number in {"fencing tokens": held.fence, "job ids": await self.node.queue("q").put(b"")}.items():
                assert number > self.highest.get(name, 0), f"{name} increase"
                self.highest[name] = number

    async def wait(self):
        await trio.sleep(2.9)
        assert self.node is None or not (await self.node.metrics()).backups.log_lag

    async def stop(self):
        self.node = None
        await self.stack.aclose()
        self.safe = len(self.writes)

    async def replace(self):
        await self.stop()
        await trio.sleep(self.random.choice([0, 7, TTL_S]))
        self.disk = self.new_disk()
        await self.start()

    async def crash(self):
        """The storage is unreachable for the stop, which therefore saves nothing. It must not claim otherwise."""
        with self.outage(), suppress(huton.StorageError):
            await self.stop()
        self.disk = self.new_disk()
        kept = await self.read()
        assert kept == self.writes[: max(self.safe, len(kept))], "safe writes survive"
        self.adopt(kept)

    def adopt(self, writes):
        self.writes, self.safe = writes, len(writes)
        self.deadlines = {key: deadline for key, deadline in self.deadlines.items() if key in writes}

    async def terminate(self):
        """The program gets SIGTERM, may finish a request, and is killed."""
        await self.write()
        survived = trio.Event()
        assert await self.node._backend.core.prepare_for_kill(survived) is None
        if self.settings["backup_log_interval"]:
            await self.write()
        self.safe = len(self.writes)
        if self.random.random() < 0.7:  # Otherwise, other programs continue to use the node.
            await self.crash()
        survived.set()

    async def overlap_with_reader(self):
        await self.start()
        await self.wait()
        async with self.open(self.new_disk()):
            await self.write()
            await trio.sleep(0.5)

    async def roll_back(self):
        await self.stop()
        if backups := list_backups(path.name for path in self.backups.iterdir()):
            self.disk, self.deadlines = self.new_disk(), {}
            async with self.open(self.disk, restore=self.backups / self.random.choice(backups).name, **NO_BACKUPS):
                pass
            self.adopt(await self.read())
            await self.wait()

    async def recover(self):
        await self.take_numbers()
        await self.stop()
        force_new_cluster(open_salvaged_directories([self.disk], 1 << 30)[0], 1 << 30, self.random.randbytes)
        await self.write()
        await self.wait()


NO_BACKUPS = {"backup_dir": None, "backup_interval": 3600, "backup_keep": 24, "backup_log_interval": None}

STEPS = {
    Lifecycle.write: 4,
    Lifecycle.take_numbers: 4,
    Lifecycle.wait: 2,
    Lifecycle.stop: 1,
    Lifecycle.replace: 2,
    Lifecycle.crash: 2,
    Lifecycle.terminate: 1,
    Lifecycle.overlap_with_reader: 1,
    Lifecycle.roll_back: 1,
    Lifecycle.recover: 1,
}


@pytest.fixture(autouse=True)
def _virtual_threads(monkeypatch):
    monkeypatch.setattr(directory, "run_sync", VirtualMachine().run_sync)
    monkeypatch.setattr(restore_source, "run_sync", VirtualMachine().run_in_thread)
    monkeypatch.setattr(trio.from_thread, "check_cancelled", lambda: None)


def run(model, steps):
    async def main():
        async with model.stack:
            for step in steps:
                print(f"{trio.current_time():.3f} {step.__name__}")
                await step(model)
                await model.check()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    shutil.rmtree(model.root)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_start_continues_the_last_one(tmp_path, seed):
    model = Lifecycle(tmp_path, seed)
    run(model, [*model.random.choices(list(STEPS), list(STEPS.values()), k=12), Lifecycle.replace])


@pytest.mark.parametrize("seed", [0, 2])
def test_numbers_increase_although_no_start_has_stored_a_write(tmp_path, seed):
    run(Lifecycle(tmp_path, seed), [Lifecycle.take_numbers, Lifecycle.crash] * 3)


@pytest.mark.parametrize(("seed", "pattern", "count"), [(0, "*.base", 4), (2, "*.backup", 2)])
def test_short_scripts_renew_and_prune_their_backups(tmp_path, seed, pattern, count):
    async def count_copies(model):
        assert count <= len(list(model.backups.rglob(pattern))) <= count + 2

    model = Lifecycle(tmp_path, seed)
    model.settings["backup_interval"] = 2
    run(model, [*[Lifecycle.write, Lifecycle.stop, Lifecycle.wait] * 8, count_copies, Lifecycle.replace])


def test_write_of_a_stopping_node_fails_unless_it_is_shipped(tmp_path):
    async def write_during_outage(model):
        await model.node._backend.core.prepare_for_kill(trio.Event())
        with model.outage(), pytest.raises(huton.OutcomeUnknown, match="in no backup"):
            await model.node.bucket("b").set("k", b"")
        await model.write()

    run(Lifecycle(tmp_path, 0), [Lifecycle.write, write_during_outage, Lifecycle.replace])


def test_simultaneous_claims_do_not_overlap(tmp_path):
    floors = []

    async def claim(model):
        env = SimpleNamespace(clock=VirtualMachine(), random=model.random)
        floors.append(await claim_numbers(DirectoryStore(model.backups), env, 5))

    async def claim_at_once(model):
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(claim, model)
        assert (len(set(floors)), len(list(model.backups.iterdir()))) == (4, 1)

    run(Lifecycle(tmp_path, 0), [claim_at_once])


@pytest.mark.parametrize("seed", [0, 2])
def test_idle_time_before_a_stop_counts(tmp_path, seed):
    async def idle_and_replace(model):
        await trio.sleep(15)
        await model.stop()
        model.disk = model.new_disk()
        await model.start()

    model = Lifecycle(tmp_path, seed)
    model.settings["backup_interval"] = 86_400
    run(model, [Lifecycle.start, Lifecycle.wait, Lifecycle.write, idle_and_replace])


def test_paused_time_stays_paused(tmp_path):
    async def stay_down(model):
        await trio.sleep(100)
        model.deadlines = {key: deadline + 100 for key, deadline in model.deadlines.items()}
        model.disk = model.new_disk()

    model = Lifecycle(tmp_path, 0)
    model.settings["pause_time_while_down"] = True
    run(model, [Lifecycle.write, Lifecycle.stop, stay_down, Lifecycle.start])
