"""A member without Raft, for the components that compare a running node with its backups."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import trio

from huton._runtime.backups.directory import backup_name
from huton._runtime.backups.outdated import CopyGuard, StartCheck
from huton._runtime.backups.target import StoredBackups
from huton._util.version import DATA_VERSION
from huton.config import Config
from huton.errors import CommandFailed
from tests.core.kv.machine_harness import MachineHarness
from tests.runtime.backups.disk import CLUSTER
from tests.runtime.node.mock_time import MockTime
from tests.support.memory_store import URL, MemoryStore


def store_names(*revisions, cluster=CLUSTER):
    """Store an empty object with the name of a backup for each of the *revisions*."""
    MemoryStore.objects.update({backup_name(cluster.hex(), 0, revision): b"" for revision in revisions})


def stored_backups(config, cluster_id):
    """Return the backups of a member that has no timeline, and whose directory has no copy."""

    async def prepare_backup():
        return True

    return StoredBackups(
        config, cluster_id, None, SimpleNamespace(alias="", may_be_copy=False, prepare_backup=prepare_backup)
    )


async def _run_sync(function):
    await trio.lowlevel.checkpoint()
    return function()


class FakeNode:
    """The backend and the driver of a member that has applied *revision*, and whose backups are in ``MemoryStore``.

    Attributes:
        committed: the revision, and *pending* the commands, that the member applies before it confirms a read.
        stamps: the cluster time of each entry that the log still has, by index.
        reply_s: how long the result of a command takes.
    """

    name = "a"

    def __init__(self, path, revision=0, *, members="a", unconfirmed=None, cluster=CLUSTER, seed=0, **settings):
        self.config = Config(name=self.name, data_dir=path, backup_url=URL, **settings)
        self.members, self.clock, self.machine = members, MockTime(), MachineHarness(DATA_VERSION)
        self.committed, self.pending, self.stamps, self.reply_s = 0, [], {9: 900}, 0
        self.configuration = SimpleNamespace(version=DATA_VERSION)
        log = SimpleNamespace(last_index=9, configurations=SimpleNamespace(newest=self.configuration))
        applied = SimpleNamespace(state=self.machine.state, raft=SimpleNamespace(applied=9, log=log))
        self.driver = SimpleNamespace(replica=applied, disk=self, confirm_read=self._confirm_read)
        self.replica = SimpleNamespace(state=lambda: self.machine.state)
        self.core = SimpleNamespace(
            config=self.config,
            cluster_id=cluster,
            driver=self.driver,
            wait_for_driver=lambda: _run_sync(lambda: self.driver),
            env=SimpleNamespace(clock=self.clock, random=Random(seed), offload=SimpleNamespace(run_sync=_run_sync)),
            version_hold=SimpleNamespace(book=SimpleNamespace(upgrade=None), request=self._raise_version),
        )
        self.write(revision)
        self.guard = CopyGuard(self, self.config, StartCheck(unconfirmed=unconfirmed))

    @property
    def data_version(self):
        return self.configuration.version

    def write(self, revision):
        self.last_write = self.replica.revision = self.driver.replica.revision = revision
        self.driver.replica.revisions = SimpleNamespace(last=revision, last_write=revision)

    def status(self):
        members = [SimpleNamespace(name=name) for name in self.members]
        return SimpleNamespace(members=members, cluster_id=self.core.cluster_id.hex())

    async def read_entry(self, index):
        return (SimpleNamespace(stamp=self.stamps[index]),)

    async def submit(self, encode):
        if self.pending:
            raise CommandFailed("has-timeline", "another member was faster")
        result = self.machine.apply_bytes(encode())
        await trio.sleep(self.reply_s)
        return result

    async def _raise_version(self, version):
        self.configuration.version = max(version, self.configuration.version)

    async def _confirm_read(self):
        self.write(max(self.committed, self.last_write))
        while self.pending:
            self.machine.apply(self.pending.pop(0))
