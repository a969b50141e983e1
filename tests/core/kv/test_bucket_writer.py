"""``BucketWriter.put_all`` is equivalent to calling ``put`` for each key."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import COMMAND_CHANGES_BYTES_MAX, ApplyContext, ChangeBuffer
from huton.core.storage.overlay import Overlay
from tests.core.storage.dict_state import DictState
from tests.support.changes import all_changes

ITEMS = st.dictionaries(st.sampled_from([b"a", b"b", b"c"]), st.binary(max_size=3), min_size=1)


@pytest.mark.slow
@given(
    st.lists(st.tuples(ITEMS, st.integers(0, 2))),
    st.integers(0, 3),
    st.sampled_from([0, COMMAND_CHANGES_BYTES_MAX - 700]),
)
def test_bulk_write_matches_single_writes(writes, upgraded_after, change_bytes) -> None:
    """This covers new, existing, data version 1, expiring and expired keys."""

    def run(at_once: bool):
        overlay, changes = Overlay(DictState()), ChangeBuffer()
        changes.size = change_bytes
        for number, (items, ttl) in enumerate(writes, start=1):
            version, state = DATA_VERSION if number > upgraded_after else 1, overlay.begin()
            bucket = BucketWriter(ApplyContext(number, number, version=version, changes=changes), b"bucket", state)
            expiry = bucket.expiry_after(ttl) if ttl and version > 1 else 0
            if at_once and not expiry:
                bucket.put_all(items)
            else:
                for key, value in items.items():
                    bucket.put(key, bucket.get(key), value, expiry)
            bucket.close()
            state.commit()
        return list(overlay.scan(b"", None)), all_changes(changes), changes.size

    assert run(at_once=True) == run(at_once=False)
