"""Which functions ``transact`` accepts, on trio, on asyncio and in threads."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import anyio
import pytest

import huton

pytestmark = pytest.mark.real_time


def make_config(path: Path, *, shared: bool = False) -> huton.Config:
    return huton.Config(name="a", data_dir=path, bind="127.0.0.1:0", expect=1, shared=shared)


@pytest.fixture(scope="module", params=["embedded", "shared", "connect"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(make_config(tmp_path_factory.mktemp("node"), shared=request.param == "shared")) as node:
        if request.param == "connect":
            with huton.sync.connect(node.address) as client:
                yield client
        else:
            yield node


def write(transaction: Any, key: str) -> str:
    transaction.bucket("b").set(key, b"")
    return key


async def write_async(transaction: Any, key: str) -> str:
    return write(transaction, key)


def write_and_yield(transaction: Any, key: str) -> Iterator[str]:
    yield write(transaction, key)


async def write_and_yield_async(transaction: Any, key: str) -> Any:
    yield write(transaction, key)


def test_a_nested_call_is_refused_in_a_thread(node: huton.sync.Node) -> None:
    """Neither transaction writes, and the thread can call transact again afterwards."""

    def outer(transaction: huton.sync.Transaction) -> None:
        write(transaction, "outer")
        node.transact(write, "inner")

    with pytest.raises(huton.InvalidRequest, match="nested"):
        node.transact(outer)
    assert node.bucket("b").get_many(["outer", "inner"]) == [None, None]
    assert node.transact(write, "later") == "later"


def test_another_thread_may_transact_meanwhile(node: huton.sync.Node) -> None:
    """The nesting check applies only to the thread that runs the function."""
    with ThreadPoolExecutor(1) as pool:
        assert node.transact(lambda _: pool.submit(node.transact, write, "thread").result()) == "thread"


@pytest.mark.parametrize(
    "function",
    [
        write_async,
        write_and_yield,
        write_and_yield_async,
        lambda transaction, key: write_async(transaction, write(transaction, key)),
        lambda transaction, key: write_and_yield(transaction, write(transaction, key)),
        lambda transaction, key: write_and_yield_async(transaction, write(transaction, key)),
    ],
)
def test_a_thread_refuses_awaitables_and_generators(node: huton.sync.Node, function: Callable[..., Any]) -> None:
    """Writes that the function made before returning such an object are discarded."""
    with pytest.raises(huton.InvalidRequest):
        node.transact(function, "never")
    assert node.bucket("b").get("never") is None


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_in_tasks(tmp_path: Path, backend: str) -> None:
    """Plain and async functions work, a nested call is refused, and a task can start outside the transaction."""

    async def main() -> None:
        async with (huton if backend == "trio" else huton.aio).open_node(make_config(tmp_path)) as node:

            async def start_task(transaction: Any) -> None:
                async with anyio.create_task_group() as tasks:
                    with huton.outside_transaction():
                        tasks.start_soon(node.transact, write, "task")

            async def nest(transaction: Any) -> None:
                await node.transact(write, "nested")

            for function in (nest, lambda _: node.transact(write, "nested")):
                with pytest.raises(huton.InvalidRequest, match="nested"):
                    await node.transact(function)
            for function in (write_and_yield, write_and_yield_async):
                with pytest.raises(huton.InvalidRequest, match="generator"):
                    await node.transact(function, "generator")
            assert await node.transact(write, "plain") == "plain"
            assert await node.transact(write_async, "async") == "async"
            await node.transact(start_task)
            assert [entry.key for entry in await node.bucket("b").scan()] == [b"async", b"plain", b"task"]

    anyio.run(main, backend=backend)


def test_only_a_group_of_conflicts_is_retried_in_a_thread(node: huton.sync.Node) -> None:
    errors = [ExceptionGroup("", [huton.Conflict(""), KeyError()]), ExceptionGroup("", [huton.Conflict("")])]

    def function(transaction: Any) -> None:
        write(transaction, "group")
        raise errors.pop()

    with pytest.raises(ExceptionGroup):
        node.transact(function)
    with pytest.raises(huton.InvalidRequest, match="expected a function"):
        node.transact("function")
    assert (errors, node.bucket("b").get("group")) == ([], None)
