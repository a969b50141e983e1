"""Where huton catches its own error from a caller's block, a nursery or a task group in that block changes nothing."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from functools import partial

import anyio
import pytest
import trio

import huton

LOOPS = {"trio": huton, "asyncio": huton.aio}


def run(main, loop):
    async def open_and_run():
        async with LOOPS[loop].open("data") as node:
            await main(node)

    with huton.testing.open_cluster(seed=1) as cluster:
        cluster.start_main(open_and_run, on="n1", loop=loop).wait(within=100)


async def in_group(loop, *functions):
    """Run *functions* as children. Unlike anyio's task group, these are the libraries' own."""
    if loop == "trio":
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)
    else:
        async with asyncio.TaskGroup() as group:
            for function in functions:
                group.create_task(function())


def assert_not_cancelling(loop):
    """A cancellation that is still counted would turn a later ``asyncio.timeout`` into ``CancelledError``."""
    assert loop == "trio" or not asyncio.current_task().cancelling()


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("is_cancelled", [False, True], ids=["child-learns-first", "block-is-cancelled"])
@pytest.mark.parametrize("other", [None, ValueError])
def test_a_lost_term_ends_only_its_block(loop, is_cancelled, other):
    async def main(node):
        async def work():
            if is_cancelled:
                lose(term)
                try:
                    await anyio.sleep_forever()
                finally:
                    term.check()
            raise huton.LockLost("a write was refused")

        async def sibling():
            try:
                await anyio.sleep_forever()
            finally:
                if other:
                    raise other

        try:
            async with aclosing(node.lead("leader")) as terms:
                async for term in terms:
                    async with term:
                        fences.append(term.fence)
                        if len(fences) == 2:
                            break
                        await in_group(loop, sibling, work)
                    assert_not_cancelling(loop)
        except ExceptionGroup as group:
            raised.extend(map(type, group.exceptions))

    fences, raised = [], []
    run(main, loop)

    assert (len(fences), raised) == ((1, [other]) if other else (2, []))


def lose(term):
    """Do what the node's event loop does if the renewals of *term* fail."""
    if isinstance(term, huton.Lock):
        term._acquisition.lease.mark_lost("it has expired")
    else:
        term._loop.call_soon(lambda: lose(term._inner))


@pytest.mark.parametrize("loop", LOOPS)
def test_a_conflict_of_a_child_is_retried(loop):
    async def main(node):
        bucket = node.bucket("b")

        async def function(transaction):
            async def read():
                await bucket.within(transaction).get("second")

            attempts.append(await bucket.within(transaction).get("first"))
            if len(attempts) == 1:
                with huton.outside_transaction():
                    await bucket.set_many({"first": b"new", "second": b"new"})
            await in_group(loop, read, read)

        await node.transact(function)
        assert_not_cancelling(loop)

    attempts = []
    run(main, loop)

    assert attempts == [None, b"new"]


def test_a_thread_recognizes_groups_too():
    def conflict_once(_):
        attempts.append(None)
        if len(attempts) == 1:
            raise ExceptionGroup("reads", [huton.Conflict("changed"), huton.Conflict("changed")])

    def main():
        with huton.sync.open("data") as node:
            node.transact(conflict_once)
            for term in node.lead("leader"):
                with term:
                    attempts.append(None)
                    if len(attempts) == 4:
                        break
                    raise ExceptionGroup("writes", [huton.LockLost("a write was refused")])

    attempts = []
    with huton.testing.open_cluster(seed=1) as cluster:
        cluster.start_main(main, on="n1").wait(within=100)

    assert len(attempts) == 4


@pytest.mark.parametrize("first", ["cancellation", "child", "child-during-block"])
def test_a_lost_term_does_not_hide_a_cancellation(first):
    """A task group raises the errors of its children in place of ``CancelledError``."""

    async def main(node):
        async def fail():
            try:
                if first == "cancellation":
                    task.cancel()
                    await anyio.sleep_forever()
            finally:
                raise huton.LockLost("a write was refused")

        async def unwind_slowly():
            try:
                await anyio.sleep_forever()
            finally:
                await asyncio.sleep(0.1)
                if first != "cancellation":
                    task.cancel()
                await asyncio.sleep(0.1)

        async def serve():
            async with aclosing(node.lead("leader")) as terms:
                async with await anext(terms), asyncio.TaskGroup() as group:
                    group.create_task(unwind_slowly())
                    group.create_task(fail())
                    if first == "child-during-block":
                        await anyio.sleep_forever()
                await anext(terms)

        await asyncio.wait([task := asyncio.create_task(serve())])
        assert task.cancelled() or isinstance(task.exception(), ExceptionGroup)

    run(main, "asyncio")


def test_a_transaction_is_retried_after_it_has_handled_another_group():
    async def main(node):
        async def fail(error):
            raise error

        async def function(_):
            attempts.append(None)
            if len(attempts) == 1:
                with pytest.raises(ExceptionGroup):
                    await in_group("asyncio", partial(fail, ValueError()))
                await in_group("asyncio", partial(fail, huton.Conflict("changed")))

        await node.transact(function)

    attempts = []
    run(main, "asyncio")

    assert len(attempts) == 2
