"""``huton.sync``: using a node without an event loop."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO
from pathlib import Path

import attrs
import pytest

import huton
from huton._api.bridge.trio_thread import LoopCall, TrioLoop
from huton.core.kv.backup import BackupReader
from huton.sync import Node, open_node
from tests.api.bridge.opening import endless_opening
from tests.runtime.node.cluster import free_address, single_node_config
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with open_node(single_node_config(tmp_path), timeout=DEADLINE_S) as node:
        node.wait_ready(timeout=DEADLINE_S)
        yield node


def test_node_and_bucket_calls_work(node: Node) -> None:
    """The results are the same as on trio."""
    users = node.bucket("users")
    first = users.set("ada", b"1")
    assert users.get("ada") == users.get_local(b"ada") == b"1"
    assert users.compare_and_set("ada", b"2", expected_revision=first) > first
    assert users.increment("ada", 40) == 42
    users.set_many({"bob": b"x", "çelik": b"y"})
    assert [entry.key for entry in users.scan()] == [b"ada", b"bob", "çelik".encode()]
    assert [entry.key for entry in users.scan_local(start="b", limit=1, reverse=True)] == ["çelik".encode()]
    assert [entry and entry.value for entry in users.get_many(["bob", "?"])] == [b"x", None]
    assert users.get_many_local(["bob"]) == [users.get_entry("bob")] == [users.get_entry_local("bob")]
    with node.view() as view:
        assert users.delete("ada", "bob", "?") == 2
        assert view.bucket("users").count() == 3
        assert view.bucket("users").get("ada") == b"42"
        assert view.buckets() == node.buckets() == [b"users"]
    with pytest.raises(huton.Closed, match="this view is closed"):
        view.buckets()
    assert users.count() == users.count_local() == 1
    assert node.status().role == "leader"
    assert [member.name for member in node.members()] == [node.name]
    assert node.metrics().status == node.status()
    assert repr(node) == f"<huton node {node.name!r} at {node.address}>"
    assert repr(users) == "<huton bucket b'users'>"


def test_a_backup_comes_block_by_block(node: Node) -> None:
    """Abandoning a backup halfway closes its snapshot."""
    node.bucket("b").set_many({f"{number}": bytes(1_000) for number in range(500)})
    assert BackupReader(BytesIO(b"".join(node.backup()))).check() == 500
    blocks = node.backup(local=True)
    assert next(blocks)
    assert node._inner._backend.core._read_snapshots._deadlines
    blocks.close()
    assert not node._inner._backend.core._read_snapshots._deadlines


def test_errors_are_the_same_as_on_trio(node: Node) -> None:
    """Errors are raised in the calling thread."""
    users = node.bucket("users")
    with pytest.raises(huton.CompareFailed):
        users.set("ada", b"1", only_if="present")
    with pytest.raises(huton.InvalidRequest):
        users.set("", b"1")
    with pytest.raises(huton.InvalidRequest, match="timeout is -1"):
        users.get("ada", timeout=-1)
    with pytest.raises(huton.InvalidRequest, match="timeout is '1'"):
        users.get("ada", timeout="1")  # type: ignore[arg-type]  # on purpose


def test_all_threads_share_a_node(node: Node) -> None:
    """Any thread can use the node, not only the one that opened it."""
    users = node.bucket("users")
    with ThreadPoolExecutor(8) as pool:
        revisions = list(pool.map(lambda number: users.set(f"{number}", b"v"), range(100)))
        assert len(set(revisions)) == 100
        assert list(pool.map(lambda number: users.get_local(f"{number}"), range(100))) == [b"v"] * 100


def test_blocking_calls_time_out(tmp_path: Path) -> None:
    """The cluster never bootstraps. The error for a write warns that it may have happened."""
    config = attrs.evolve(single_node_config(tmp_path), expect=2, peers=str(free_address()))
    with open_node(config) as node:
        with pytest.raises(TimeoutError, match=r"timed out after 0\.05 s; "):
            node.wait_ready(timeout=0.05)
        with pytest.raises(TimeoutError, match="timed out after 0 s; if this was a write, it may have happened"):
            node.bucket("b").set("k", b"v", timeout=0)


def test_opening_times_out(tmp_path: Path) -> None:
    """The error does not mention writes, and the node can be opened afterwards."""
    with (
        endless_opening(),
        pytest.raises(TimeoutError, match=r"^the node did not open within 0 s"),
        open_node(single_node_config(tmp_path), timeout=0),
    ):
        pass
    with open_node(single_node_config(tmp_path)) as node:
        node.wait_ready()


def test_call_that_finishes_through_cancellation_raises_timeout_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds however quickly the node's thread processes the cancellation."""
    cancel = TrioLoop.cancel

    def cancel_and_wait(loop: TrioLoop, call: LoopCall[object]) -> None:
        cancel(loop, call)
        wait_until(lambda: call.done)

    monkeypatch.setattr(TrioLoop, "cancel", cancel_and_wait)
    config = attrs.evolve(single_node_config(tmp_path), expect=2, peers=str(free_address()))
    with open_node(config) as node, pytest.raises(TimeoutError):
        node.wait_ready(timeout=0)


def test_closed_node_raises_closed(tmp_path: Path) -> None:
    """The error is huton.Closed, and the data directory can be opened again."""
    for number in range(3):
        with open_node(single_node_config(tmp_path)) as node:
            node.wait_ready()
            bucket = node.bucket("b")
            assert bucket.increment("n") == number + 1
            view = node.view()
        for call in (bucket.count, bucket.count_local, bucket.scan_local, view.buckets, node.view):
            with pytest.raises(huton.Closed):
                call()
        assert (node.status().role, node.status().leader) == ("closed", None)
        assert [member.name for member in node.members()] == [node.name]
        view.close()
        assert "huton" not in {thread.name for thread in threading.enumerate()}


def test_error_of_the_block_propagates_unchanged(tmp_path: Path) -> None:
    """The node is closed before the error leaves the block."""
    for _ in range(2):
        with pytest.raises(LookupError, match="mine"), open_node(single_node_config(tmp_path)):
            raise LookupError("mine")


def test_failed_open_leaves_nothing_behind(tmp_path: Path) -> None:
    """The error is the same as on trio. The next attempt works, and other nodes are unaffected."""
    with open_node(single_node_config(tmp_path / "1")) as first:
        first.wait_ready()
        config = single_node_config(tmp_path / "2")
        taken = attrs.evolve(config, bind=first.address)
        with pytest.raises(huton.ConfigError, match="bind: cannot listen on"), open_node(taken):
            pass
        with open_node(config) as second:
            second.wait_ready()
            assert first.bucket("b").set("k", b"v") > 0
        assert first.bucket("b").get("k") == b"v"


def test_transactions_of_many_threads(node: Node) -> None:
    """Each thread gets a distinct total. A timeout ends a transaction that keeps conflicting."""

    def add(transaction: huton.sync.Transaction, amount: int) -> int:
        sums = transaction.bucket("sums", codec="json")
        total: int = sums.get("all", 0) + amount
        sums.set("all", total)
        return total

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(lambda _: node.transact(add, 1), range(12))) == list(range(1, 13))

    def disturbed(transaction: huton.sync.Transaction) -> None:
        transaction.bucket("sums").get("all")
        with huton.outside_transaction():
            node.bucket("sums").increment("all")
        transaction.bucket("sums").delete("all")

    with pytest.raises(TimeoutError):
        node.transact(disturbed, timeout=0)
    with node.transaction() as transaction:
        assert transaction.bucket("sums").get("all") == b"13"
        transaction.bucket("sums").delete("all")
    assert transaction.revision
    assert node.bucket("sums").get("all") is None
