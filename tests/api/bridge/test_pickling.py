"""Nodes and buckets can be sent to other processes, without their credentials."""

from __future__ import annotations

import asyncio
import copy
import inspect
import multiprocessing
import os
import pickle
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import attrs
import msgspec
import pytest
import trio
import trustme

import huton
import huton.tasks
from huton._api.bridge.received import _Connection
from huton._api.retries import OPTIMISTIC_ATTEMPTS
from huton.config import load_tls
from tests.api.bridge.received_connections import close_received_connections  # noqa: F401 - a fixture
from tests.support.pickles import private_modules
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

TOKEN = "correct horse battery staple"


@dataclass
class User:
    """A value for a typed bucket."""

    year: int


@pytest.fixture
def node(tmp_path: Path) -> Iterator[huton.sync.Node]:
    with huton.sync.open(tmp_path / "data", shared=False, bind="127.0.0.1:0") as node:
        yield node


def send(value: Any) -> Any:
    return pickle.loads(pickle.dumps(value))


def count(counters: huton.sync.Bucket) -> int:
    return counters.increment("count")


def use_everything(node: huton.sync.Node, users: Any) -> tuple[int, User]:
    with node, node.lock("lock") as lock:
        node.transact(lambda transaction: transaction.bucket("counters").increment("count"), holding=lock)
    return os.getpid(), users.get("ada")


@pytest.mark.slow
def test_embedded_node_and_typed_bucket_reach_a_worker_process(node: huton.sync.Node) -> None:
    users = node.bucket("users", type=User)
    users.set("ada", User(1815))

    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        results = list(pool.map(use_everything, [node] * 3, [users] * 3))
        with pytest.raises(huton.NotAnInteger, match="integer"):
            pool.submit(node.bucket("users").increment, "ada").result()

    assert {(pid == os.getpid(), user.year) for pid, user in results} == {(False, 1815)}
    assert node.bucket("counters").get("count") == b"3"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_shared_bucket_reaches_a_pool(method: str, tmp_path: Path) -> None:
    with huton.sync.open(tmp_path) as db:
        counters = send(db.bucket("counters"))
        assert (counters.get("count"), counters.get_local("count")) == (None, None)
        assert count(counters) == 1  # A forked worker inherits this connection, and must not use it.
        with multiprocessing.get_context(method).Pool(2) as pool:
            assert sorted(pool.map(count, [counters] * 20)) == list(range(2, 22))


def test_unpickling_does_not_connect_and_objects_share_one_connection(node: huton.sync.Node) -> None:
    with huton.sync.connect(node.address) as client:
        first, second = send(send(client.bucket("a", codec="json"))), send(client)
    assert [connection.opened for connection in _Connection._by_handle.values()] == [None]

    first.set("k", [1])

    assert second.bucket("a").get("k") == b"[1]"
    assert len(_Connection._by_handle) == 1
    assert (type(second), copy.copy(first).get("k")) == (huton.sync.Node, [1])


def test_asyncio_objects_arrive_as_asyncio_objects(node: huton.sync.Node) -> None:
    async def pack() -> bytes:
        async with huton.aio.connect(node.address) as client:
            return pickle.dumps(client.bucket("b", codec="text"))

    bucket = pickle.loads(asyncio.run(pack()))

    asyncio.run(bucket.set("k", "v"))
    assert asyncio.run(bucket.get("k")) == "v"


def test_trio_objects_work_in_any_trio_run(node: huton.sync.Node) -> None:
    async def pack() -> bytes:
        async with huton.connect(node.address) as client:
            return pickle.dumps(client)

    async def use(received: huton.Node) -> bytes | None:
        bucket = received.bucket("b")
        async with received.lock("lock", timeout=DEADLINE_S) as lock, bucket.watch() as changes:
            await changes.next()
            await received.transact(lambda transaction: transaction.bucket("b").increment("k"), holding=lock)
            with trio.move_on_after(0):
                await bucket.get("k")
            return (await changes.next()).changes[0].value

    received = pickle.loads(trio.run(pack))

    assert [trio.run(use, received), trio.run(use, received)] == [b"1", b"2"]


def test_trio_node_takes_turns_in_two_trio_runs_at_once(node: huton.sync.Node) -> None:
    received, in_turn, other_run_ended = send(node._inner), threading.Event(), threading.Event()
    attempts = []

    async def increment(transaction: huton.Transaction) -> None:
        attempts.append(transaction.bucket("b").increment("k"))
        if len(attempts) <= OPTIMISTIC_ATTEMPTS:
            with huton.outside_transaction():
                await received.bucket("b").increment("k")
        else:
            in_turn.set()
            await trio.to_thread.run_sync(other_run_ended.wait, DEADLINE_S)

    with ThreadPoolExecutor(1) as pool:
        first_run = pool.submit(trio.run, received.transact, increment)
        assert in_turn.wait(DEADLINE_S)
        trio.run(received.transact, lambda transaction: transaction.bucket("b").increment("other"))
        other_run_ended.set()
        first_run.result()

    assert node.bucket("b").get("k") == b"%d" % (OPTIMISTIC_ATTEMPTS + 1)


def test_node_is_pickled_without_its_locks_and_turns(node: huton.sync.Node) -> None:
    idle = pickle.dumps(node)
    node.transact(lambda transaction: transaction.bucket("b").increment("k"))
    with node.lock("lock"):
        assert pickle.dumps(node) == idle


def test_credentials_come_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = trustme.CA()
    issued = authority.issue_cert("main")
    files = {
        "HUTON_TOKEN_FILE": TOKEN.encode(),
        "HUTON_TLS_CERT": issued.cert_chain_pems[0].bytes(),
        "HUTON_TLS_KEY": issued.private_key_pem.bytes(),
        "HUTON_TLS_CA": authority.cert_pem.bytes(),
    }
    for variable, data in files.items():
        (tmp_path / variable).write_bytes(data)
        monkeypatch.delenv(variable, raising=False)
    tls = load_tls(*[tmp_path / variable for variable in list(files)[1:]])
    settings = {"tls": tls, "client_token": TOKEN, "peer_secret": TOKEN[::-1]}
    with (
        huton.sync.open(tmp_path / "data", shared=False, bind="127.0.0.1:0", **settings) as node,
        huton.sync.connect(node.address, token=TOKEN, tls=tls) as client,
    ):
        data = pickle.dumps([node.bucket("b"), client.bucket("b")])
        assert not [secret for secret in (TOKEN, TOKEN[::-1], "PRIVATE", str(tmp_path)) if secret.encode() in data]
        buckets = pickle.loads(data)
        for variable in files:
            with pytest.raises(huton.ConfigError, match=f"{variable} is not set"):
                count(buckets[0])
            monkeypatch.setenv(variable, str(tmp_path / variable))

        assert [count(bucket) for bucket in buckets] == [1, 2]


def test_another_cluster_at_the_same_address_is_refused(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path / "one", shared=False, bind="127.0.0.1:0") as node:
        bucket, address = send(node.bucket("b")), node.address
    with huton.sync.open(tmp_path / "two", shared=False, bind=address, take_over=True) as other:
        with pytest.raises(huton.WrongCluster, match=other.status().cluster_id):
            count(bucket)
        assert other.buckets() == []


@pytest.mark.slow
def test_shared_handle_neither_creates_nor_uses_another_database(tmp_path: Path) -> None:
    path = tmp_path / "data"
    with huton.sync.open(path, client_token=TOKEN) as db:
        data = pickle.dumps(db.bucket("b"))
    assert TOKEN.encode() not in data
    shutil.rmtree(path)

    with pytest.raises(huton.WrongCluster, match="no data directory"):
        count(pickle.loads(data))
    assert not path.exists()
    with huton.sync.open(path) as other, pytest.raises(huton.WrongCluster, match=other.status().cluster_id):
        count(pickle.loads(data))


def test_node_that_no_process_can_reach_is_refused(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, shared=False) as db, pytest.raises(TypeError, match="shared=True, or pass bind="):
        pickle.dumps(db.bucket("b"))


def test_pickling_waits_for_the_bootstrap(tmp_path: Path) -> None:
    with huton.sync.open_node(huton.Config(name="a", data_dir=tmp_path, bind="127.0.0.1:0", expect=1)) as node:
        assert count(send(node.bucket("b"))) == 1


def test_objects_of_one_process_say_what_to_send_instead(node: huton.sync.Node) -> None:
    with node.view() as view, node.transaction() as transaction, node.bucket("b", codec="json").watch() as watch:
        for unsendable, advice in (
            (node.lock("lock"), r"a lock.*node\.lock\(name\)"),
            (transaction, r"a transaction,.*node\.transact"),
            (transaction.bucket("b", codec="json"), r"a transaction's bucket.*node\.transact"),
            (view, r"a view,.*node\.view"),
            (view.bucket("b"), r"a view's bucket.*node\.bucket"),
            (watch, r"a watch.*bucket\.watch"),
        ):
            with pytest.raises(TypeError, match=f"cannot pickle {advice}"):
                pickle.dumps(unsendable)
    with node.bucket("b").mirror() as mirror, pytest.raises(TypeError, match="cannot pickle a mirror"):
        pickle.dumps(mirror)


def subclasses(kind: type) -> list[type]:
    return [kind, *[descendant for child in kind.__subclasses__() for descendant in subclasses(child)]]


def test_every_error_survives_pickling() -> None:
    kinds = {*subclasses(huton.HutonError), huton.Closed, huton.testing.NotSimulated}
    assert len(kinds) > 35
    for kind in kinds:
        parameters = inspect.signature(kind).parameters if inspect.isfunction(kind.__init__) else {}
        required = [name for name, each in parameters.items() if each.default is each.empty]
        error = kind(5) if kind is huton.tasks.Retry else kind(*required or ["message"])
        error.attempts = 7
        error.add_note("note")

        restored = send(error)

        assert (type(restored), str(restored), vars(restored)) == (kind, str(error), vars(error))


def handles_with_options(node: Any) -> Iterator[Any]:
    yield node
    for codec in ({}, {"key_type": bytes}, {"codec": "text", "key_type": str}, {"codec": (str.encode, bytes.decode)}):
        yield (bucket := node.bucket("b", **codec))
        yield from (bucket.as_dict("k"), bucket.as_set(b"\xff", ttl=0.1), bucket.as_ranking("k", ttl=4e9))
        yield bucket.as_deque("k", maxlen=0)
        yield bucket.memoize(ttl=None, takeover_after=None)
        yield bucket.memoize(ttl=3, name="n", key=abs, lease=2, timeout=1, fail_open=True, max_staleness=0.3)
    yield node.bucket("b", codec="plain-msgpack", type=list[User]).memoize(ttl=1, write_behind=True)
    yield from (node.queue("q"), node.queue("q", type=User, lease=0.01, tries=2, backoff=(0, 7.7)))


def settings_of(value: Any) -> Any:
    """Return the class and the attributes of *value*, without its connection."""
    if not type(value).__module__.startswith("huton") or isinstance(value, msgspec.Struct):
        typed = getattr(value[0], "__self__", None) if isinstance(value, tuple) and value else None
        if hasattr(typed, "arguments"):  # The methods of a typed codec.
            return typed.arguments, [method.__name__ for method in value]
        return getattr(value, "func", value)
    attributes = attrs.asdict(value, recurse=False) if attrs.has(type(value)) else vars(value)
    kept = {name: each for name, each in attributes.items() if not re.search("backend|loop|runners|closed", name)}
    return type(value), {name: settings_of(each) for name, each in kept.items()}


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["threads", "asyncio", "trio"])
def test_a_handle_keeps_its_options_and_names_no_private_module(node: huton.sync.Node, runtime: str) -> None:
    nodes = {"threads": node, "asyncio": huton.aio.Node.from_sync(node), "trio": node._inner}

    for handle in handles_with_options(nodes[runtime]):
        assert private_modules(pickle.dumps(handle)) == set()
        assert settings_of(send(handle)) == settings_of(copy.copy(handle)) == settings_of(handle)


def test_entries_without_a_value_name_no_private_module(node: huton.sync.Node) -> None:
    node.bucket("b").set("invalid", b"{")
    node.bucket("b").as_set("set").add(b"1")
    entries = [node.bucket("b").get_entry("set"), *node.bucket("b", codec="json").scan()]

    assert private_modules(pickle.dumps(entries)) == set()
    assert [(type(each), each) for each in send(entries)] == [(type(each), each) for each in entries]


def test_handles_that_cannot_be_pickled_can_be_copied(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, shared=False) as node:
        copy.copy(copy.copy(node).bucket("b", codec="json")).set("k", 1)

        assert node.bucket("b").get("k") == b"1"


def test_the_buckets_of_views_and_transactions_can_be_copied(tmp_path):
    with huton.sync.open(tmp_path, shared=False) as node:
        with node.transaction() as transaction:
            copy.copy(transaction.bucket("b", codec="json")).set("k", 1)
        with node.view() as view:
            assert copy.copy(view.bucket("b")).get("k") == b"1"


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, send])
def test_a_handle_keeps_the_attributes_that_a_program_has_added(node: huton.sync.Node, duplicate: Any) -> None:
    bucket, other_nodes = (
        node.bucket("b", codec="json"),
        [huton.aio.Node.from_sync(node), huton.Node(node._inner._backend)],
    )

    for handle in (bucket, bucket.as_dict("k"), node.queue("q"), *other_nodes):
        handle.label, handle._tenant = "orders", 7
        assert (duplicate(handle).label, duplicate(handle)._tenant) == ("orders", 7)


ACTIVE_RECORD = """
import dataclasses, sys, cloudpickle, huton.sync

@dataclasses.dataclass
class Base:
    id: int

@dataclasses.dataclass
class Order(Base):
    item: str

    def save(self):
        orders.set("k", self)
        batches.append([self])
        return orders.get("k"), batches.pop()[0], queue.get(queue.put(self)).value

node = huton.sync.connect(sys.argv[1])
orders, queue = node.bucket("orders", type=Order), node.queue("orders", type=Order)
batches = node.bucket("batches", type=list[Order]).as_deque("k")
order = Order(1, "tea")
sys.stdout.buffer.write(cloudpickle.dumps(eval(sys.argv[2])))
"""


@pytest.mark.slow
@pytest.mark.parametrize("sent", ["orders, order", "[order]"])
def test_cloudpickle_copies_a_class_whose_methods_use_handles_of_that_type(node: huton.sync.Node, sent: str) -> None:
    address = node.status().members[0].address
    script = subprocess.run([sys.executable, "-c", ACTIVE_RECORD, address, sent], stdout=subprocess.PIPE, check=True)

    order = pickle.loads(script.stdout)[-1]

    assert order.save() == (order, order, order)
    assert node.bucket("orders", codec="json").get("k") == {"id": 1, "item": "tea"}


class LockedNode(huton.sync.Node):
    """A program's subclass, with an attribute that cannot be pickled."""


def test_a_subclass_of_a_blocking_node_pickles_only_its_connection(node: huton.sync.Node) -> None:
    locked = LockedNode(node._inner, node._loop)
    locked.guard = threading.Lock()
    node.bucket("b").set("k", b"1")

    received = send(locked)

    assert (type(received), received.bucket("b").get("k")) == (LockedNode, b"1")
