"""An entry of a transaction behaves like a plain one."""

import copy
import pickle

import attrs
import msgspec
import pytest

import huton
from huton._api.codecs import make_coder
from huton._runtime.backend.transactions.tracked_entries import track
from huton.core.kv.entry import CollectionEntry

ENTRIES = [
    huton.KeyValue(b"key", b"value", 1, 2, 3, 4.0),
    huton.Entry("key", "value", 1, 2, 3, 4.0),
    CollectionEntry(b"key", 1, 2, 3, 4.0, type="set", length=5),
]


@pytest.mark.parametrize("plain", ENTRIES)
def test_only_the_ttl_and_a_copy_count_as_reads(plain):
    reads = []
    entry = track(plain, lambda: reads.append(None))

    assert isinstance(entry, type(plain))
    assert (entry, plain, repr(entry), entry.type, entry.version) == (plain, entry, repr(plain), plain.type, 3)
    assert hash(entry) == hash(plain)
    assert not reads
    assert entry.ttl == 4
    assert reads
    for other in (copy.copy(entry), pickle.loads(pickle.dumps(entry)), attrs.evolve(entry)):
        assert (type(other), other, other.ttl) == (type(plain), plain, 4)


def test_a_tracked_entry_is_stored_like_a_plain_one():
    plain = huton.KeyValue(b"k", b"v", 1, 2, 3, 4.0)
    entry = track(plain, lambda: None)

    assert msgspec.json.encode(entry) == msgspec.json.encode(plain)
    for coder in (make_coder("json", huton.KeyValue), make_coder("msgpack", huton.KeyValue)):
        assert coder.encode(entry) == coder.encode(plain)
