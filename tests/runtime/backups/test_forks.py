"""Each restore on start forks the log. A replay across the forks must yield the state that the node has."""

from __future__ import annotations

from contextlib import closing
from io import BytesIO

import pytest
import trio

from huton._lmdb.storage import open_lmdb_storage
from huton.core.archive.plan import restore_plan
from huton.core.archive.prefix import survey_prefix
from huton.core.archive.replay import replay_archive
from huton.core.kv.timeline import TIMELINE_KEY
from huton.core.statemachine import FIRST_KEY
from tests.guarantees.restore_on_start.jobs import put
from tests.guarantees.restore_on_start.model import Setup
from tests.guarantees.restore_on_start.world import Machine
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.slow


def summarize(state):
    records = [each for each in state.overlay.scan(FIRST_KEY, None) if each[0] != TIMELINE_KEY]
    sessions = [*state.sessions.member_sessions, *state.sessions.client_sessions]
    return records, sessions, state.revisions.last, state.revisions.last_write


async def summarize_replay(world, scratch):
    def new_storage():
        return closing(open_lmdb_storage(scratch, "replay", bytes(16), map_size_bytes=1 << 28, randbytes=bytes))

    store = MemoryStore(None)
    store.objects = objects = {name: (world.backups / name).read_bytes() for name in world.objects()}
    catalog = restore_plan(await survey_prefix(store, whole=True)).catalog
    assert len(catalog.bases) == 1
    with replay_archive(catalog, lambda each: BytesIO(objects[each.path]), new_storage, catalog.last.last) as replay:
        return summarize(replay.applied)


def test_a_replay_across_forks_has_the_records_sessions_and_revisions_of_the_node(tmp_path):
    @Setup().run
    async def _(deployment):
        for key in "abc":
            await (machine := Machine(deployment.world)).start(**deployment.settings)
            await machine.node.queue("jobs").put(b"")
            await put(machine, key)
            await trio.sleep(2)

            replica = machine.node._backend.core.driver.replica
            assert await summarize_replay(deployment.world, tmp_path / key) == summarize(replica)
            await machine.kill()


def test_the_commands_of_the_backup_schedule_are_no_writes_even_after_a_restart():
    @Setup(interval=4).run
    async def _(deployment):
        await (machine := Machine(deployment.world)).start(**deployment.settings)
        revision = await machine.node.bucket("keys").set("a", b"")
        await trio.sleep(9)
        await machine.stop()
        await machine.start(**deployment.settings)

        assert machine.node._backend.last_write == revision < machine.node._backend.replica.revision
