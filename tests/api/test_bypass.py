"""Which calls a transaction refuses. ``tests/guarantees/promises/test_defaults.py`` covers the modes and runtimes."""

from __future__ import annotations

import asyncio
import os
import pickle
from contextlib import suppress

import pytest

import huton
from huton.tasks import Tasks
from tests.api.bridge.received_connections import close_received_connections  # noqa: F401 - a fixture
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


def open_embedded(path):
    return huton.sync.open(path, shared=False, bind="127.0.0.1:0", request_timeout=DEADLINE_S)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with open_embedded(tmp_path_factory.mktemp("node")) as node:
        node.wait_ready()
        yield node


def refused():
    return pytest.raises(huton.InvalidRequest, match="within")


def test_the_refusal_covers_the_cluster_and_no_other(node, tmp_path):
    with huton.sync.connect(node.address) as client, open_embedded(tmp_path) as other:
        received = pickle.loads(pickle.dumps(client))
        for own, second in ((node, client), (client, node), (client, received)):
            with own.transaction():
                other.bucket("b").set("key", b"")
                with other.transaction(), refused():
                    second.bucket("b").get("key")
                with refused():
                    second.bucket("b").set("key", b"")


def test_a_task_is_enqueued_only_through_the_transaction(node):
    tasks = Tasks(node)
    task = tasks.task(name="task")(lambda: None)

    with node.transaction() as transaction:
        for enqueue in (task.enqueue, task.using(key="key").enqueue, lambda: task.enqueue_many([()])):
            with refused():
                enqueue()
        runs = [task.using(transaction=transaction, key="key").enqueue()]
        with huton.outside_transaction():
            runs.append(task.enqueue())

    assert sum(counts.added for counts in node.queues().values()) == len(runs)


def test_a_memoized_function_and_its_body_are_outside_the_transaction(node):
    bucket, aio_node = node.bucket("memoized", codec="json"), huton.aio.Node.from_sync(node)

    @bucket.memoize(ttl=None, name="plain")
    def plain():
        return bucket.increment("calls")

    @bucket.memoize(ttl=None, name="awaited")
    async def awaited():
        return await aio_node.bucket("memoized").increment("calls")

    async def function(transaction):
        results = [plain(), plain(), await awaited(), await awaited()]
        plain.invalidate()
        with refused():
            bucket.get("calls")
        return results

    assert asyncio.run(aio_node.transact(function)) == [1, 1, 2, 2]


def test_the_refusal_ends_although_the_node_has_closed(tmp_path):
    with suppress(huton.Closed), (node := open_embedded(tmp_path)).transaction() as transaction:
        transaction.bucket("b").set("key", b"")
        node.close()

    with open_embedded(tmp_path) as node:
        assert node.bucket("b").get("key") is None


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_is_outside_the_transaction(node):
    with huton.sync.connect(node.address) as client, client.transaction():
        if (child := os.fork()) == 0:
            try:
                client.bucket("b").set("child", b"")
            finally:
                os._exit(0)
        os.waitpid(child, 0)

    assert "child" in node.bucket("b")
