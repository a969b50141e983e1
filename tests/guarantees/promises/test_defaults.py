"""The shortest program is right, or gets an error that names the remedy: in every mode, and on every runtime.

A scenario is async. For threads, nothing in it suspends, so one ``send`` runs it in the calling thread.
"""

from __future__ import annotations

import logging
import threading
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from inspect import isawaitable
from math import inf
from random import Random

import anyio
import pytest

import huton
import huton.testing
from tests.runtime.backend.fake_backend import run_now

APIS = {"trio": huton, "asyncio": huton.aio, "threads": huton.sync}
DAY_S = 86_400


async def done(result):
    return await result if isawaitable(result) else result


async def listed(items):
    return [item async for item in items] if hasattr(items, "__anext__") else list(items)


@asynccontextmanager
async def entered(manager):
    if hasattr(type(manager), "__aenter__"):
        async with manager as value:
            yield value
    else:
        with manager as value:
            yield value


def is_blocking(node):
    return isinstance(node, huton.sync.Node)


async def transact(node, function):
    return await done(node.transact((lambda each: run_now(function(each))) if is_blocking(node) else function))


async def in_block(node, function):
    async with entered(node.transaction()) as transaction:
        await function(transaction)


async def outside(function, *args, **options):
    with huton.outside_transaction():
        return await done(function(*args, **options))


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """A shared node, which keeps running for all tests."""
    path = tmp_path_factory.mktemp("shared")
    with huton.sync.open(path, bind="127.0.0.1:0") as node:
        yield path, node


def everywhere(scenario):
    """Turn ``scenario(node, random)`` into a test. The node has no buckets."""

    @pytest.mark.slow
    @pytest.mark.parametrize("runtime", APIS)
    @pytest.mark.parametrize(
        "mode",
        ["testing", *[pytest.param(it, marks=pytest.mark.real_time) for it in ("embedded", "shared", "connect")]],
    )
    def test(mode, runtime, request, tmp_path):
        api, random = APIS[runtime], Random(f"{mode} {runtime}")

        async def main(opening):
            async with entered(opening()) as node:
                await done(node.wait_ready())
                for name in await done(node.buckets()):
                    await done(node.bucket(name).clear())
                await scenario(node, random)

        if mode == "testing":
            with huton.testing.open_cluster() as cluster:
                cluster.bucket("data").get("key")
                follower, opening = min(set(cluster.names) - {cluster.leader}), partial(api.open, "simulated")
                if runtime == "threads":
                    cluster.start_main(lambda: run_now(main(opening)), on=follower).wait(within=300)
                else:
                    cluster.start_main(main, opening, on=follower, loop=runtime).wait(within=300)
            return
        opening = partial(api.open, tmp_path, shared=False)
        if mode != "embedded":
            path, node = request.getfixturevalue("member")
            opening = partial(api.open, path) if mode == "shared" else partial(api.connect, node.address)
        run_now(main(opening)) if runtime == "threads" else anyio.run(main, opening, backend=runtime)

    return test


@everywhere
async def test_a_transaction_cannot_be_bypassed(node, random):
    bucket, queue, ended = node.bucket("data", codec="json"), node.queue("jobs"), []
    added, deque = (await done(queue.counts())).added, bucket.as_deque("deque")
    calls = [
        *[partial(getattr(bucket, name), "key") for name in ("get", "get_local", "get_entry", "ttl", "scan_local")],
        *[partial(getattr(bucket, name), "key") for name in ("delete", "increment", "persist")],
        *[bucket.count, bucket.scan, bucket.clear, lambda: listed(bucket.items()), partial(bucket.set, "key", 1)],
        *[deque.count, deque.popleft, partial(deque.pop, timeout=1), partial(deque.append, 1), bucket.as_set("s").pop],
        *[queue.counts, queue.purge, partial(queue.put, b""), partial(queue.take, timeout=0)],
        partial(node.publish, "channel", b""),
        partial(node.transact, lambda _: None),
        partial(in_block, node, done),
    ]
    taken = node.queue("taken")
    await done(taken.put(b""))
    job = await done(taken.take())

    async def in_job_block():
        await outside(taken.put, b"")
        async with entered(await outside(taken.take)):  # The refusal releases this job.
            pass

    calls += [job.ack, job.retry, job.fail, job.release, in_job_block]

    async def refuse_all():
        for call in random.sample(calls, len(calls)):
            with pytest.raises(huton.InvalidRequest, match=r"within.*outside_transaction"):
                await done(call())

    async def outlive(has_ended):
        await refuse_all()
        ended[-1].set()
        await has_ended.wait()
        await bucket.increment("outlived")

    async def function(transaction, start=None):
        await done(bucket.within(transaction).increment("joined"))
        await outside(bucket.increment, "on purpose")
        await refuse_all()
        if start is not None:
            start()
            await ended[-1].wait()
            raise LookupError

    for run in (transact, in_block):
        await run(node, function)
        if not is_blocking(node):
            async with anyio.create_task_group() as group:
                ended.append(anyio.Event())
                with suppress(LookupError):
                    await run(node, partial(function, start=partial(group.start_soon, outlive, event := anyio.Event())))
                event.set()

    expected = {b"joined": 2, b"on purpose": 4, b"outlived": 2}
    assert dict(await listed(bucket.items())) == ({b"joined": 2, b"on purpose": 2} if is_blocking(node) else expected)
    assert (await done(queue.counts())).added == added
    await done(job.ack())


@everywhere
async def test_unrelated_code_works_during_a_transaction(node, random):
    bucket, seen = node.bucket("data", codec="json"), []
    await done(bucket.set("key", 1))
    read = bucket.get if is_blocking(node) else bucket.get_local

    class Handler(logging.Handler):
        def emit(self, record):
            with suppress(huton.NotShared):  # An async client has no plain reads.
                read("key")
            seen.append("handler")

    async def function(transaction):
        log.warning("in a transaction")
        await done(mirror.wait())
        assert mirror["key"] == 1
        if is_blocking(node):
            (thread := threading.Thread(target=lambda: seen.append(bucket.get("key")))).start()
            thread.join()
        else:
            began.set()
            await finished.wait()

    async def unrelated():
        await began.wait()
        seen.append(await bucket.get("key"))
        finished.set()

    (log := logging.getLogger("the application")).addHandler(handler := Handler())
    try:
        async with entered(bucket.mirror()) as mirror:
            if is_blocking(node):
                await transact(node, function)
            else:
                began, finished = anyio.Event(), anyio.Event()
                async with anyio.create_task_group() as group:
                    group.start_soon(unrelated)
                    await transact(node, function)
    finally:
        log.removeHandler(handler)
    assert seen == ["handler", 1]


@everywhere
async def test_a_conflict_always_retries(node, random):
    bucket = node.bucket("data", codec="json")

    async def function(attempts, reaction, transaction):
        attempts.append(await done((joined := bucket.within(transaction)).get("left")))
        if len(attempts) == 1:
            await outside(bucket.set_many, dict.fromkeys(["left", "right"], random.random()))
        try:
            return await done(joined.get("right"))
        except huton.CompareFailed:
            if reaction is not None:
                raise reaction from None

    for reaction in (None, LookupError(), huton.CompareFailed("taken"), ExceptionGroup("", [KeyError()])):
        assert await transact(node, partial(function, attempts := [], reaction)) == attempts[1]
        assert len(attempts) == 2


@everywhere
async def test_reading_a_ttl_is_a_read(node, random):
    """A rival changes only the TTL. The transaction repeats if it has read that TTL, and only then."""
    bucket = node.bucket("data", codec=random.choice(["text", (str.encode, bytes.decode)]))

    async def read_ttl(joined, how):
        if how in ("ttl", "persist", "get"):
            return await done(getattr(joined, how)("key"))
        entry = await done(getattr(joined, how)(["key"] if how == "get_many" else "key"))
        return entry if how == "get_entry" else entry[0]

    async def function(results, how, own, is_accessed, new_ttl, transaction):
        joined = bucket.within(transaction)
        if own == "keep":
            await done(joined.set("key", "own", ttl="keep"))
        elif own == "collection":
            await done(joined.as_deque("key").append("own"))
        result = await read_ttl(joined, how)
        results.append(getattr(result, "ttl", result) if is_accessed else None)
        if len(results) == 1:
            await (outside(bucket.persist, "key") if new_ttl == inf else outside(bucket.expire, "key", new_ttl))
        await done(joined.set("other", ""))

    for how in ["ttl", "persist", "get", "get_entry", "get_many", "scan"] * 3:
        old_ttl, new_ttl = random.sample([DAY_S, 2 * DAY_S, inf], 2)
        own = random.choice([None, None, "keep", "collection"][: 3 if how == "get" else 4])
        is_accessed = how in ("ttl", "persist") or (how != "get" and random.random() < 0.7)
        await done(bucket.delete("key"))
        await done(bucket.as_deque("key").append("") if own == "collection" else bucket.set("key", ""))
        if old_ttl != inf:
            await done(bucket.expire("key", old_ttl))

        await transact(node, partial(function, results := [], how, own, is_accessed, new_ttl))

        expected = [ttl != inf if how == "persist" else pytest.approx(ttl, rel=0.1) for ttl in (old_ttl, new_ttl)]
        assert results == (expected if is_accessed else [None]), (how, own)


@everywhere
async def test_a_reader_sees_ttls_and_values_of_one_state(node, random):
    bucket, attempts = node.bucket("data"), []
    await done(bucket.set_many({"flag": b"expiring", "key": b""}, ttl=DAY_S))

    async def change(transaction):
        await done(bucket.within(transaction).set("flag", b"lasting"))
        await done(bucket.within(transaction).persist("key"))

    async def function(transaction):
        attempts.append(entry := await done(bucket.within(transaction).get_entry("key")))
        if len(attempts) == 1:
            await outside(transact, node, change)
        return await done(bucket.within(transaction).get("flag")), entry.ttl

    assert await transact(node, function) == (b"lasting", inf)


@everywhere
async def test_mirrors_and_views_are_current(node, random):
    bucket, model = node.bucket("data", codec="json"), {}

    async def write(key, value, transaction):
        return await done(bucket.within(transaction).set(b"in/" + key, value))

    async with entered(bucket.mirror("in/")) as mirror:
        for step in range(20):
            key, action = b"%d" % random.randrange(3), random.choice(["set", "transact", "delete", "clear", "other"])
            if action == "set":
                model[key] = step
                await done(bucket.set(b"in/" + key, step))
            elif action == "transact":
                model[key] = step
                with pytest.raises(huton.InvalidRequest, match="without an argument"):
                    await done(mirror.wait(await transact(node, partial(write, key, step))))
            elif action != "other":
                model = {other: value for other, value in model.items() if other != key and action == "delete"}
                await done(bucket.delete(b"in/" + key) if action == "delete" else bucket.clear())
            revision = await done(bucket.set("out", step))
            await done(mirror.wait())
            assert (mirror.copy(), mirror.revision >= revision) == (model, True)
            async with entered(node.view()) as view:
                assert view.bucket("data", codec="json").get("out") == step
    with node.view_local() as view:
        assert view.revision >= revision
    with nullcontext() if is_blocking(node) else pytest.raises(TypeError, match=r"async with.*view_local"), node.view():
        pass


@everywhere
async def test_a_read_hides_no_key(node, random):
    raw, bucket = node.bucket("data"), node.bucket("data", codec="json")
    await done(raw.set_many({"bad": b"{", "good": b"1"}))
    await done(raw.as_set("set").add(b""))

    async with entered(bucket.mirror()) as mirror, entered(node.view()) as view:
        async with entered(node.transaction()) as transaction:
            with huton.outside_transaction():
                for source in (bucket, bucket.within(transaction), view.bucket("data", codec="json")):
                    assert await listed(source.keys()) == list(mirror) == [b"bad", b"good", b"set"]
                    for key, error in (("bad", huton.InvalidRequest), ("set", huton.WrongType)):
                        for read in (source.items, source.values):
                            with pytest.raises(error, match=key):
                                await listed(read(key))
                        with pytest.raises(error, match=key):
                            mirror.get(key)
        assert (mirror["good"], len(mirror)) == (1, 3)


POPS = {
    "as_deque.popleft": ("extend", [b"bad", b"1"], "values"),
    "as_deque.pop": ("extend", [b"1", b"bad"], "values"),
    "as_ranking.pop_min": ("update", {b"bad": 0.1, b"1": 2}, "items"),
    "as_ranking.pop_max": ("update", {b"bad": inf, b"1": 2}, "items"),
    "as_set.pop": ("update", [b"bad"], "members"),
    "as_dict.pop": ("update", {"field": b"bad", "other": b"1"}, "items"),
}


@everywhere
async def test_a_pop_keeps_what_it_cannot_decode(node, random):
    """This holds in a transaction that catches the error, and for an element that the pop has not seen coming."""
    raw = node.bucket("data")

    def decode(data):
        if data == b"bad":
            raise ValueError("not a number")
        return 1

    async def pop(source, kind, method, **options):
        with pytest.raises(huton.InvalidRequest, match="not a number") as caught:
            await done(getattr(getattr(source, kind)("key"), method)(*["field"] * (kind == "as_dict"), **options))
        return str(caught.value).rpartition("codec: ")[2]

    bucket = node.bucket("data", codec=(bytes, decode))
    for name, (fill, elements, read) in random.sample(sorted(POPS.items()), len(POPS)):
        kind, method = name.split(".")
        handle = getattr(raw, kind)("key", ttl=DAY_S)
        await done(raw.clear())
        await done(getattr(handle, fill)(elements))
        before, entry = await listed(getattr(handle, read)()), await done(raw.get_entry("key"))

        removal = await pop(bucket, kind, method)
        if kind in ("as_deque", "as_ranking"):
            await pop(bucket, kind, method, timeout=0.01)
        await transact(node, lambda each, kind=kind, method=method: pop(bucket.within(each), kind, method))
        assert await done(raw.get_entry("key")) == entry

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("huton._api.collections.pops.Pop.peek", (b"LRANGE", b"1", b"0"))  # It finds nothing.
            await pop(bucket, kind, method)
        assert await listed(getattr(handle, read)()) == before

        await done(eval(removal, {"node": node}))  # the advice must be a call that works
        assert "bad" not in repr(await listed(getattr(handle, read)()))
