"""What a restore would yield at this instant. It takes no virtual time, so a check can follow any request."""

from __future__ import annotations

import re
import shutil
from contextlib import closing
from io import BytesIO

from huton._lmdb.storage import open_lmdb_storage
from huton._runtime.node.restore import restored_state
from huton.core.archive.plan import restore_plan
from huton.core.archive.prefix import survey_prefix
from huton.core.archive.replay import replay_archive
from huton.core.statemachine import FIRST_KEY
from huton.errors import CorruptRecord
from tests.support.memory_store import MemoryStore


def restore_keys(world, time_ms=None):
    """Return the keys of the form ``<name>`` that the backups have for the moment *time_ms*, or for the latest one."""
    store = MemoryStore(None)
    store.objects = {name: (world.backups / name).read_bytes() for name in world.objects()}
    try:
        survey_prefix(store, whole=True).send(None)
    except StopIteration as finished:
        survey = finished.value

    def new_storage():
        shutil.rmtree(scratch := world.root / "scratch", ignore_errors=True)
        return closing(open_lmdb_storage(scratch, "replay", bytes(16), map_size_bytes=1 << 28, randbytes=bytes))

    def open_object(archived):
        return BytesIO(store.objects[archived.path])

    try:
        plan = restore_plan(survey, time_ms)
        if plan.catalog is None:
            return _find_keys(restored_state(world.backups / plan.name, None).records(bytes(16)))
        index = plan.catalog.last_until(time_ms).last
        with replay_archive(plan.catalog, open_object, new_storage, index, time_ms) as replay:
            return _find_keys(replay.applied.overlay.scan(FIRST_KEY, None))
    except (OSError, CorruptRecord) as error:
        raise AssertionError(f"every acknowledged write is restorable: {error}") from None


def _find_keys(records):
    return {found[0].decode() for key, _ in records if (found := re.search(rb"<[\w-]+>", key))}
