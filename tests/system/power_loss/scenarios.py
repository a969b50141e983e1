"""What huton is doing when the power fails, and what must hold afterwards."""

from __future__ import annotations

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random

import trio
from click.testing import CliRunner

import huton.sync
from huton._lmdb import compaction as storage_compaction
from huton._runtime.node import compaction
from huton._runtime.node.recovery.rejoin import required_cluster_id, set_data_aside
from huton._runtime.node.system import system_env
from huton.cli import main
from huton.config import Config
from huton.core.kv.keyspace import scan
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.power_loss.disk import ACKNOWLEDGEMENT

KEYS = [b"k%d" % number for number in range(30)] + [b"long" * 150 + b"%d" % number for number in range(4)]
SIZES = [10] * 9 + [700] * 5 + [9_000] * 3 + [70_000]
WRITES = 120

CHECKPOINT_BYTES = 1 << 16
SETTINGS = {
    "shared": False,
    "timeout": DEADLINE_S,
    "request_timeout": DEADLINE_S,
    "checkpoint_bytes": CHECKPOINT_BYTES,
    "log_bytes_kept": CHECKPOINT_BYTES,
    "log_entries_kept": 0,
}


def open_node(path, **settings):
    return huton.sync.open(path, **SETTINGS | settings)


def read_all(path):
    """Return the data of the sole member in *path*, and check that it can still write."""
    with open_node(path) as node:
        node.bucket("other").set("after", bytes(CHECKPOINT_BYTES))
        return {entry.key: entry.value for entry in node.bucket("b").scan()}


def fill_log(node):
    """Write enough to another bucket to make a checkpoint due."""
    for _ in range(5):
        node.bucket("other").set("filler", bytes(CHECKPOINT_BYTES))


async def make_env(path):
    return system_env(Config(name="b", data_dir=path))


def open_storage(path, name="b"):
    return trio.run(make_env, path).open_storage(path, name, os.urandom(16))


def read_checkpoint(path):
    """Return the data in a member's last checkpoint, or None if it belongs to no cluster."""
    with closing(open_storage(path)) as storage:
        return storage.cluster_info and {entry.key: entry.value for entry in scan(storage.state(), b"b")}


def command(*arguments, unless=None):
    """Run the ``huton`` command. It must succeed, or fail with a message that contains *unless*."""
    result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == 0 or (unless and unless in result.output), result.output


def write_zeros(path, ranges):
    """Imitate ``punch_holes`` with calls that the model of the disk knows."""
    with path.open("r+b") as file:
        for start, stop in ranges:
            os.pwrite(file.fileno(), bytes(stop - start), start)


def acknowledge():
    os.write(1, ACKNOWLEDGEMENT)


class Scenario:
    """A program whose files in *disk* lose power. Those in *elsewhere* belong to another machine.

    Attributes:
        states: the content of the bucket after each number of random writes.
    """

    def __init__(self, disk: Path, elsewhere: Path, seed: int) -> None:
        self.disk, self.elsewhere, self.states = disk, elsewhere, [{}]
        random = Random(seed)
        for _ in range(WRITES):
            state = self.states[-1].copy()
            if state and random.random() < 0.2:
                del state[random.choice(list(state))]
            else:
                state |= {key: random.randbytes(random.choice(SIZES)) for key in random.sample(KEYS, 2)}
            self.states.append(state)

    def write(self, node, numbers):
        for number in numbers:
            before, after = self.states[number : number + 2]
            if deleted := before.keys() - after.keys():
                node.bucket("b").delete(*deleted)
            else:
                node.bucket("b").set_many({key: value for key, value in after.items() if before.get(key) != value})

    def prepare(self) -> None:
        """Create the files that are durable before the program starts."""

    def run(self) -> None:
        """Run the program, in a traced process."""
        raise NotImplementedError

    def check(self, image: Path, acknowledged: int) -> None:
        """Check an *image* of the disk from a moment at which the program had acknowledged so many steps."""
        raise NotImplementedError


class Writes(Scenario):
    """A sole member is created, writes, checkpoints, compacts its log and restarts."""

    def run(self):
        for start in range(0, WRITES, 40):
            with open_node(self.disk / "data") as node:
                for number in range(start, start + 40):
                    self.write(node, [number])
                    acknowledge()

    def check(self, image, acknowledged):
        assert read_all(image / "data") in self.states[acknowledged : acknowledged + 2], "wrong data"


class Compact(Writes):
    """A sole member compacts its files on request while it writes, and again when it closes."""

    def run(self):
        storage_compaction.STEP_BYTES, compaction.GAIN_BYTES_MIN, compaction.SIZE_FACTOR = 30_000, 0, 1
        storage_compaction.punch_holes = write_zeros
        with open_node(path := self.disk / "data") as node, ThreadPoolExecutor(1) as pool:
            for number in range(40):
                if number == 20:
                    request = pool.submit(command, "compact", "--data-dir", path)
                    wait_until(lambda request=request: request.done() or (path / "snapshots/compact").exists())
                if number == 30:
                    request.result()
                    fill_log(node)
                self.write(node, [number])
                acknowledge()
        assert (path / "state.2").exists(), "a compaction is missing"


class Backup(Scenario):
    """A node ships its log to a directory. The archive has each write once the lag is zero."""

    def open(self, backups):
        backups.mkdir(exist_ok=True)
        return open_node(self.elsewhere / "data", backup_dir=backups, backup_log_interval=0.1, log_entries_kept=1000)

    def ship(self, node, numbers):
        self.write(node, numbers)
        wait_until(lambda: not node.metrics().backups.log_lag)

    def run(self):
        with self.open(self.disk) as node:
            for number in range(10):
                self.ship(node, [number])
                acknowledge()

    def check(self, image, acknowledged):
        for backup in image.glob("*.backup"):
            command("backup", "--verify", backup)
        shutil.rmtree(restored := self.elsewhere / "restored", ignore_errors=True)
        command("restore", image, "--data-dir", restored, unless=None if acknowledged else "no backup")
        assert read_all(restored) in self.states[acknowledged : acknowledged + 2], "wrong data"


class Restore(Backup):
    """``huton restore`` replays an archive. If it is interrupted, the operator runs it again."""

    def prepare(self):
        with self.open(self.elsewhere / "backups") as node:
            self.ship(node, range(WRITES - 5))
            self.ship(node, range(WRITES - 5, WRITES))

    def run(self):
        command("restore", self.elsewhere / "backups", "--data-dir", self.disk / "data")
        acknowledge()

    def check(self, image, acknowledged):
        if not acknowledged:
            command("restore", self.elsewhere / "backups", "--data-dir", image / "data", unless="already belongs")
        assert read_all(image / "data") == self.states[-1], "wrong data"


class Member(Scenario):
    """The disk belongs to a learner that has the first half of the writes. Its leader is elsewhere."""

    def prepare(self):
        self.addresses = [str(address) for address in free_addresses(2)]
        self.old = self.states[WRITES // 2]
        with self.open_leader() as leader:
            self.write(leader, range(WRITES // 2))

        def has_checkpoint():
            with self.open_leader(), self.open_learner(self.disk) as learner:
                fill_log(learner)
            return read_checkpoint(self.disk / "data") == self.old

        wait_until(has_checkpoint)

    def open_leader(self):
        return open_node(self.elsewhere / "data", name="a", bind=self.addresses[0])

    def open_learner(self, disk):
        return open_node(disk / "data", name="b", bind=self.addresses[1], join=self.addresses[0], learner=True)


class Snapshot(Member):
    """The learner installs a snapshot. It has the old state or the new one, and catches up in both cases."""

    def prepare(self):
        super().prepare()
        with self.open_leader() as leader:
            self.write(leader, range(WRITES // 2, WRITES))
            index = leader.status().applied_index

        def is_compacted():
            with self.open_leader() as leader:
                fill_log(leader)
            with closing(open_storage(self.elsewhere / "data", "a")) as storage:
                return storage.recover().snapshot.index >= index

        wait_until(is_compacted)

    def catch_up(self, disk, then=lambda: None):
        with self.open_leader(), self.open_learner(disk) as learner:
            assert {entry.key: entry.value for entry in learner.bucket("b").scan()} == self.states[-1], "wrong data"
            then()

    def run(self):
        states = list(self.disk.glob("data/state.*"))
        self.catch_up(self.disk, acknowledge)
        assert list(self.disk.glob("data/state.*")) != states, "the learner needed no snapshot"

    def check(self, image, acknowledged):
        assert read_checkpoint(image / "data") in [self.old, self.states[-1]][acknowledged:], "wrong checkpoint"
        self.catch_up(image)


class Recover(Member):
    """``huton recover`` makes the learner a new cluster. If it is interrupted, the operator runs it again."""

    def run(self):
        command("recover", "--data-dir", self.disk / "data", "--take-over")
        acknowledge()

    def check(self, image, acknowledged):
        if not acknowledged:
            command("recover", "--data-dir", image / "data", "--take-over", unless="no recovery is needed")
        assert read_all(image / "data") == self.old, "wrong data"


class Rejoin(Member):
    """A removed member sets its data aside. It keeps its data, or is empty and can join only its former cluster."""

    def run(self):
        path = self.disk / "data"
        set_data_aside(trio.run(make_env, path), path, open_storage(path), os.urandom(16)).close()
        acknowledge()

    def check(self, image, acknowledged):
        found = read_checkpoint(image / "data")
        assert found in [self.old, None][acknowledged:], "wrong data"
        if found is None:
            assert required_cluster_id(Config(name="b", data_dir=image / "data")), "the cluster is forgotten"
            assert read_checkpoint(image / "data/former") == self.old, "wrong former data"


SCENARIOS = {each.__name__.lower(): each for each in (Writes, Compact, Snapshot, Restore, Recover, Rejoin, Backup)}
