"""No awaited call blocks its event loop: every public awaitable runs against a paused node."""

import inspect
import os
import signal
import threading
import traceback
from contextlib import aclosing, suppress
from datetime import timedelta
from typing import TypedDict

import anyio
import pytest

import huton
import huton.aio
import huton.sync
import huton.tasks
from huton._api.bridge import deferred_start
from huton._api.bridge.trio_thread import TrioLoop
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.shared.directory import OWNER_FILE
from huton._util.declined import DECLINED
from huton.cli.agent_process import free_addresses
from huton.tasks import Tasks
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, asleep_at_least

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="needs SIGSTOP"),
]


class Row(TypedDict):
    """A value with an index."""

    name: str


BY_NAME = huton.Index(Row, "name")

APIS = {"trio": huton, "asyncio": huton.aio}

BUCKET_CALLS = [
    ("set", "k", b"1"), ("set_many", {"l": b"1"}), ("get", "k"), ("get_entry", "k"), ("get_many", ["k"]), ("ttl", "k"),
    ("scan",), ("count",), ("keys",), ("values",), ("items",), ("__aiter__",), ("increment", "n"), ("expire", "k", 999),
    ("persist", "k"), ("delete", "l"), ("clear",),
]  # fmt: skip
COLLECTION_CALLS = {
    "as_dict": [
        ("set", "f", b"1"), ("update", {"g": b"1"}), ("setdefault", "f", b""), ("get", "f"), ("get_many", ["f"]),
        ("contains", "f"), ("increment", "f"), ("copy",), ("keys",), ("values",), ("items",), ("pop", "f"),
        ("delete", "g"),
    ],
    "as_set": [
        ("add", b"a"), ("update", [b"b", b"c"]), ("contains", b"a"), ("members",), ("remove", b"a"), ("discard", b"a"),
        ("pop",), ("difference_update", [b"b"]),
    ],
    "as_deque": [
        ("append", b"a"), ("appendleft", b"b"), ("extend", [b"c"]), ("extendleft", [b"d"]), ("get", 0), ("slice",),
        ("contains", b"a"), ("index", b"a"), ("values",), ("set", 0, b"e"), ("rotate",), ("remove", b"a"), ("pop",),
        ("popleft",),
    ],
    "as_ranking": [
        ("set", b"a", 1), ("update", {b"b": 2, b"c": 3}), ("increment", b"a", 1), ("score", b"a"), ("rank", b"a"),
        ("contains", b"a"), ("top", 1), ("slice",), ("between", 0, 9), ("members",), ("items",), ("remove", b"a"),
        ("discard", b"a"), ("pop_min",), ("pop_max",), ("remove_between", 0, 9),
    ],
}  # fmt: skip


def public_awaitables(api):
    """Return the names of the public methods whose result is awaited or iterated asynchronously."""
    found = set()
    for cls in [getattr(module, name) for module in (api, huton.tasks) for name in module.__all__]:
        if isinstance(cls, type) and not getattr(cls, "_is_protocol", False):
            for name, method in inspect.getmembers(cls, inspect.isfunction):
                is_lazy = str(method.__annotations__.get("return")).startswith(("AsyncIter", "AsyncGen", "Awaitable"))
                if (inspect.iscoroutinefunction(method) or is_lazy) and (name[0] != "_" or name.startswith("__a")):
                    found.add(f"{cls.__name__}.{name}")
    return found


class Walk:
    """Makes calls while the process *pid* is paused. Only another task of the caller's event loop resumes it."""

    def __init__(self, pid):
        self.pid, self.called, self.blocked, self.current = pid, set(), {}, None

    async def __call__(self, method, *args, **options):
        return await self.call(method.__self__, method.__name__, *args, **options)

    async def call(self, owner, method, *args, **options):
        self.current = name = f"{type(owner).__name__}.{method}"
        self.called.add(name)
        watchdog = threading.Timer(DEADLINE_S / 2, self.report)
        watchdog.start()
        os.kill(self.pid, signal.SIGSTOP)
        try:
            result = getattr(owner, method)(*args, **options)
            if inspect.isasyncgen(result):
                async with aclosing(result):
                    return await anext(result)
            return await (result if inspect.isawaitable(result) else anext(result, None))
        finally:
            watchdog.cancel()
            self.resume()

    async def block(self, manager, *methods):
        await self(manager.__aenter__)
        for method in methods:
            await self(method)
        await self.exit(manager)

    async def exit(self, manager):
        await self.call(manager, "__aexit__", None, None, None)

    def resume(self):
        os.kill(self.pid, signal.SIGCONT)

    async def keep_resuming(self):
        while True:
            await asleep_at_least(0.003)
            self.resume()

    def report(self):
        self.blocked[self.current] = "".join(traceback.format_stack(limit=12))
        self.resume()

    def forbid(self, monkeypatch, owner, name):
        """Report each call of a blocking method in this thread. The pause only covers a call's first request."""
        original, thread = getattr(owner, name), threading.current_thread()

        def spy(*args, **options):
            if threading.current_thread() is thread:
                self.report()
            return original(*args, **options)

        monkeypatch.setattr(owner, name, spy)


async def walk_data(walk, bucket):
    for name, *args in BUCKET_CALLS:
        await walk(getattr(bucket, name), *args)
    await walk(bucket.compare_and_set, "k", b"1", expected_revision=0)
    with suppress(huton.CompareFailed):
        await walk(bucket.compare_and_delete, "k", expected_revision=1)
    for kind, calls in COLLECTION_CALLS.items():
        for name, *args in [*calls, ("count",), ("__aiter__",), ("clear",)]:
            await walk(getattr(getattr(bucket, kind)(kind), name), *args)


async def walk_buckets(walk, node, prefix):
    for is_coded, bucket in enumerate([node.bucket(f"{prefix}raw"), node.bucket(f"{prefix}coded", key_type=str)]):
        await walk_data(walk, bucket)
        await walk(bucket.usage)
        await walk(bucket.set_size_limit, None)
        indexed = node.bucket(f"{prefix}indexed", type=Row) if is_coded else node.bucket(f"{prefix}rows")
        await walk(indexed.create_index, BY_NAME)
        await walk(indexed.indexes)
        await walk(indexed.find, BY_NAME)
        async with node.transaction() as reading:
            await walk(indexed.within(reading).find, BY_NAME)
        await walk(indexed.drop_index, BY_NAME)
        transaction = await walk(node.transaction().__aenter__)
        await walk(bucket.within(transaction).delete, "k")
        await walk_data(walk, bucket.within(transaction))
        await walk.exit(transaction)
        await walk(node.transact, lambda each, bucket=bucket: bucket.within(each).increment("n"))

        watch = await walk(bucket.watch().__aenter__)
        await walk(watch.next)
        revision = await bucket.set("k", b"2")
        await walk(watch.__anext__)
        await walk.exit(watch)
        mirror = await walk(bucket.mirror().__aenter__)
        await walk(mirror.wait, revision)
        await walk.exit(mirror)

    @node.bucket(f"{prefix}cache").memoize(ttl=60)
    async def cached():
        return b""

    await walk.call(cached, "__call__")


async def walk_coordination(walk, node, prefix):
    for lock in (node.lock("lock"), node.semaphore("semaphore", 2)):
        await walk.block(lock)
        await walk(lock.acquire)
        await walk(lock.release)
    await walk(node.lead, "leader")
    await walk(node.rate_limit, "rate", 5)
    subscription = await walk(node.subscribe("channel").__aenter__)
    for receive in (subscription.next, subscription.__anext__):
        await walk(node.publish, "channel", b"")
        await walk(receive)
    await walk.exit(subscription)

    queue = node.queue(f"{prefix}queue")
    job_id = await walk(queue.put, b"")
    await walk(queue.put_many, [b""] * 5)
    for name in ("ack", "retry", "fail", "release"):
        await walk(getattr(await walk(queue.take), name))
    await walk.block(await walk(queue.jobs))
    for method in (queue.get, queue.revive, queue.delete):
        await walk(method, job_id)
    for method in (queue.counts, queue.dead, queue.revive_all, queue.purge):
        await walk(method)
    await walk(queue.work, lambda job: None, burst=True)
    periodic = queue.periodic("daily", b"", every=timedelta(days=1))
    await walk.block(periodic, periodic.last_slot)
    await walk(periodic.reset)


async def walk_node(walk, node):
    for method in (node.wait_ready, node.buckets, node.queues, node.behind, node.metrics, node.report, node.backup):
        await walk(method)
    for method, *args in [
        (node.add_member, node.address),
        (node.remove_member, "unknown"),
        (node.promote_member, "unknown"),
        (node.replace_member, "unknown", "other"),
        (node.transfer_leadership, "unknown"),
    ]:
        with suppress(huton.HutonError):
            await walk(method, *args)


async def walk_tasks(walk, node, tasks):
    @tasks.task(name="plain")
    async def plain():
        await walk(tasks.aprogress, 1)

    @tasks.task(name="limited", limit=1)
    async def limited():
        pass

    @tasks.workflow(name="flow")
    async def flow(context):
        await walk(context.step, "step", int)
        await walk(context.using(tries=2).step, "retried", int)
        await walk(context.transact, "transact", lambda transaction: transaction.bucket("b").set("k", b""))
        await walk(context.gather, context.step("branch", int))
        await walk(context.sleep, "sleep", 0)
        await walk(context.first, "first", "go")
        await walk(context.event, "go")
        await walk(context.result, await walk(context.start, "child", plain))

    for task in (plain, limited):
        for options in ({}, {"key": "key"}, {"key": "key"}, *[{"key": "debounced", "debounce": 0}] * 2):
            await walk(task.using(**options).aenqueue)
            async with node.transaction() as transaction:
                await walk(task.using(**options, transaction=transaction).aenqueue)
        await walk(task.aenqueue_many, [(), ()])
        async with node.transaction() as transaction:
            await walk(task.using(transaction=transaction).aenqueue_many, [(), ()])
    run = await flow.aenqueue()
    for method in (run.acancel, run.aretry, run.ainfo, tasks.aruns, tasks.apause, tasks.aresume):
        await walk(method)
    await walk(run.asend, "go")
    await walk(tasks.awork, burst=True)
    await walk(run.aresult)
    await walk(run.adelete)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """The directory, the address and the process id of a shared node."""
    path, (bind,) = tmp_path_factory.mktemp("member") / "data", free_addresses(1)
    with huton.sync.open(path, bind=bind, request_timeout=DEADLINE_S) as node:
        node.wait_ready()
        yield path, bind, int((path / OWNER_FILE).read_text().split()[0])


@pytest.mark.parametrize("mode", ["shared", "remote"])
@pytest.mark.parametrize("backend", APIS)
def test_no_awaitable_blocks_the_loop(member, monkeypatch, backend, mode):
    (path, bind, pid), api, prefix = member, APIS[backend], f"{backend}-{mode}-"
    walk = Walk(pid)

    def connect(api):
        return api.connect(bind) if mode == "remote" else api.open(path)

    async def main():
        async with anyio.create_task_group() as group:
            group.start_soon(walk.keep_resuming)
            async with connect(api) as node:
                await walk_buckets(walk, node, prefix)
                await walk_coordination(walk, node, prefix)
                await walk_node(walk, node)
                await walk_tasks(walk, node, Tasks(own_node, bucket=f"{prefix}tasks"))
                if api is huton.aio:
                    await walk.block(node, node.close)
            group.cancel_scope.cancel()

    own_node = connect(huton.sync)
    try:
        with monkeypatch.context() as patch:
            for name in ("_read", "guess"):  # Any direct read may have to ask the node.
                patch.setattr(MappedReader, name, lambda *_: DECLINED)
            walk.forbid(patch, BlockingClient, "_request")
            walk.forbid(patch, TrioLoop, "new_waiter")
            anyio.run(main, backend=backend)
    finally:
        own_node.close()

    assert not walk.blocked, "\n".join(f"{name} blocked:\n{stack}" for name, stack in walk.blocked.items())
    assert public_awaitables(api) - walk.called == set(), "add these methods to the walk"


def test_first_enqueue_starts_the_node_in_another_thread(tmp_path, monkeypatch):
    write_and_close(tmp_path, huton.Node.wait_ready)
    open_runner, threads = deferred_start.open_runner, []

    def spy(*args):
        threads.append(threading.current_thread())
        return open_runner(*args)

    monkeypatch.setattr(deferred_start, "open_runner", spy)
    with huton.sync.open(tmp_path) as node:
        anyio.run(Tasks(node).task(name="task")(lambda: None).aenqueue)
    assert threads
    assert threading.current_thread() not in threads
