"""The work of a transaction grows linearly with its size, also while other clients write."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import huton
from huton._api.bucket import Bucket
from huton._api.transactions import Transaction
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.transactions.read_set import ReadSet
from huton.core.kv import queries
from huton.core.kv.conditions import AtRevision, RangeUnchanged
from tests.runtime.backend.fake_backend import FakeBackend, run_now

READS = {
    "absent keys": lambda bucket, number: bucket.get(f"absent {number}"),
    "empty ranges": lambda bucket, number: bucket.scan(f"absent {number}/"),
    "new keys": lambda bucket, number: bucket.get(f"new {number}"),
}


@pytest.fixture
def checked(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record how many conditions each check of a transaction's reads examines."""
    counts: list[int] = []
    first_unmet = queries.first_unmet

    def counting(conditions: Any, state: Any) -> int | None:
        counts.append(len(conditions))
        return first_unmet(conditions, state)

    monkeypatch.setattr(queries, "first_unmet", counting)
    return counts


def begin(backend: FakeBackend) -> Transaction:
    return run_now(Transaction(ReplicaBackend(backend)).__aenter__())


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_unrelated_changes_do_not_check_earlier_reads_again(read: Callable[..., object], checked: list[int]) -> None:
    """Other keys of the same bucket are written and expire between the reads."""
    backend = FakeBackend(5)
    others, inside = Bucket(ReplicaBackend(backend), b"b"), begin(backend).bucket("b")
    for number in range(200):
        run_now(others.set(f"new {number}", b""))
        run_now(others.set(f"brief {number}", b"", ttl=1e-9))
        backend.advance_time(2)
        read(inside, number)
    assert sum(checked) == 0


def test_a_ttl_checks_earlier_reads_again_only_if_its_own_key_has_changed(checked: list[int]) -> None:
    backend = FakeBackend(5)
    others = Bucket(ReplicaBackend(backend), b"b")
    run_now(others.set_many({f"{number}": b"" for number in range(100)}))
    inside = begin(backend).bucket("b")
    inside.scan()
    for number in range(1, 100):
        run_now(others.expire("0", number))
        inside.ttl(f"{number}")
    assert sum(checked) == 0
    assert inside.ttl("0") == 99
    assert sum(checked) > 0


@pytest.mark.real_time
def test_a_client_does_not_send_its_earlier_reads_again(tmp_path: Path, checked: list[int]) -> None:
    """The client still detects a change to a key that it read earlier."""
    config = huton.Config(name="a", data_dir=tmp_path, bind="127.0.0.1:0", expect=1)
    with (
        huton.sync.open_node(config) as node,
        huton.sync.connect(node.address) as client,
        client.transaction() as transaction,
    ):
        inside = transaction.bucket("b")
        for number in range(20):
            with huton.outside_transaction():
                node.bucket("b").set("other", b"")
            inside.get(f"absent {number}")
        assert sum(checked) == 0
        with huton.outside_transaction():
            node.bucket("b").set("absent 3", b"")
        with pytest.raises(huton.Conflict, match="absent 3"):
            inside.get("last")


@pytest.mark.parametrize("how", ["set", "clear", "expire", "expire sooner", "many writes", "snapshot"])
def test_a_change_to_an_earlier_read_is_a_conflict_at_the_next_read(how: str) -> None:
    """The conflict is detected even if the change history is too long or was lost."""
    backend = FakeBackend(5)
    others = Bucket(ReplicaBackend(backend), b"b")
    run_now(others.set("k", b"", ttl=1))
    inside = begin(backend).bucket("b")
    inside.get("k")
    if how == "clear":
        run_now(others.clear())
    elif how == "expire":
        backend.advance_time(10**9)
    elif how == "expire sooner":
        run_now(others.expire("k", 1e-6))
        inside.get("no conflict yet")
        backend.advance_time(1000)
    else:
        run_now(others.set("k", b"changed"))
        if how == "many writes":
            run_now(others.set_many({f"{number}": b"" for number in range(500)}))
        elif how == "snapshot":
            backend.replace_state()
    with pytest.raises(huton.Conflict):
        inside.get("absent")


@pytest.mark.usefixtures("low_limits")
def test_a_write_does_not_count_the_keys_of_every_bucket() -> None:
    """Writes are counted once each, up to the limit."""
    transaction = begin(FakeBackend(5))
    for number in range(9_999):
        transaction.bucket(f"{number}").set("k", b"")

    class Uncountable(dict[bytes, Any]):
        def __len__(self) -> int:
            raise AssertionError("another bucket was examined")

    transaction._buffer._writes[b"0"] = Uncountable()
    for _ in range(3):
        transaction.bucket("last").set("k", b"")
    with pytest.raises(huton.InvalidRequest, match="10000 keys"):
        transaction.bucket("last").delete("one more")


keys = st.lists(st.sampled_from((0, 1, 255)), min_size=1, max_size=2).map(bytes)
ranges = st.tuples(st.just(b"") | keys, st.none() | keys).filter(lambda pair: pair[1] is None or pair[0] < pair[1])


@pytest.mark.slow
@given(st.lists(keys, max_size=4), st.lists(ranges, max_size=4), keys)
def test_read_set_contains_exactly_the_keys_that_were_read(
    read: list[bytes], scanned: list[tuple[bytes, bytes | None]], key: bytes
) -> None:
    """Ranges may overlap, touch, and have no end."""
    read_set = ReadSet()
    read_set.add([AtRevision(b"b", one, (0,)) for one in read])
    read_set.add([RangeUnchanged(b"b", start, stop, 0, 0) for start, stop in scanned])
    expected = key in read or any(start <= key and (stop is None or key < stop) for start, stop in scanned)
    assert read_set.contains(b"b", key) == expected
    assert not read_set.contains(b"other", key)
