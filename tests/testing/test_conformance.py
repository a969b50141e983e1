"""The conformance checks accept huton's own implementations and reject a faulty store."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

import huton
from tests.support.waiting import DEADLINE_S
from tests.testing.wrong_stores import WRONG_STORES


async def check(node: huton.Node) -> None:
    await huton.testing.check_store(node)
    await huton.testing.check_local_reads(node, node.bucket("contract"))


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.usefixtures("steady_clock")
def test_embedded_node_conforms_on_trio(tmp_path: Path) -> None:
    async def main() -> None:
        config = huton.Config(
            name="one", data_dir=tmp_path / "one", bind="127.0.0.1:0", expect=1, request_timeout=DEADLINE_S
        )
        async with huton.open_node(config) as node:
            await check(node)

    trio.run(main)


@pytest.mark.slow
@pytest.mark.timing
def test_remote_client_conforms_on_asyncio(tmp_path: Path) -> None:
    """The embedded node that serves the client competes with it. The client must renew a lock within a second."""

    async def main() -> None:
        config = huton.Config(
            name="one", data_dir=tmp_path / "one", bind="127.0.0.1:0", expect=1, request_timeout=DEADLINE_S
        )
        async with huton.aio.open_node(config) as node:
            await huton.testing.check_local_reads(node, node.bucket("contract"))
            async with huton.aio.connect(str(node.address), request_timeout=DEADLINE_S) as client:
                await huton.testing.check_store(client, others=[node])

    asyncio.run(main())


def run_simulated(program: Callable[[Any], Awaitable[None]], *, nodes: int = 1) -> None:
    """Run *program* in virtual time, on a follower if there is one."""
    with huton.testing.open_cluster(nodes=nodes) as cluster:
        cluster.bucket("ready").get("ready")
        cluster.start(program, on=max(cluster.names, key=lambda name: name != cluster.leader))
        cluster.finished(within=600)


@pytest.mark.slow
def test_simulated_follower_conforms() -> None:
    run_simulated(check, nodes=3)


@pytest.mark.slow
def test_store_with_only_the_bucket_protocols_can_be_checked() -> None:
    """A store needs no transactions, watches or locks, and an attribute called ``lock`` is not taken for one."""
    methods = [name for name in vars(huton.BucketProtocol) if not name.startswith("_")]

    async def program(node: Any) -> None:
        def bucket(name: str) -> SimpleNamespace:
            return SimpleNamespace(**{method: getattr(node.bucket(name), method) for method in methods})

        await huton.testing.check_store(SimpleNamespace(bucket=bucket, buckets=node.buckets, lock=trio.Lock()))

    run_simulated(program)


@pytest.mark.slow
@pytest.mark.parametrize("name", WRONG_STORES)
def test_wrong_store_fails_the_check_that_covers_its_mistake(name: str) -> None:
    wrap, failing_check, message = WRONG_STORES[name]

    async def program(node: Any) -> None:
        with pytest.raises(AssertionError, match=message):
            await failing_check(wrap(node))

    run_simulated(program)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["forget_ranges", "ignore_since", "ignore_holding"])
def test_check_store_includes_transactions_watches_and_locks(name: str) -> None:
    wrap, _, message = WRONG_STORES[name]

    async def program(node: Any) -> None:
        with pytest.raises(AssertionError, match=message):
            await huton.testing.check_store(wrap(node))

    run_simulated(program)


class FaultyStore:
    """Wraps a store and alters the result of one method."""

    def __init__(self, inner: Any, method: str, change: Callable[[Any], Any]) -> None:
        self._inner = inner
        self._method = method
        self._change = change

    def bucket(self, name: str | bytes) -> FaultyStore:
        return FaultyStore(self._inner.bucket(name), self._method, self._change)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        if name != self._method:
            return found

        async def changed(*args: Any, **kwargs: Any) -> Any:
            return self._change(await found(*args, **kwargs))

        return changed


@pytest.mark.real_time
def test_faulty_store_fails_with_expected_and_actual_result(tmp_path: Path) -> None:
    """Altering the result of any one of five methods makes ``check_store`` fail."""
    config = huton.Config(
        name="one", data_dir=tmp_path / "one", bind="127.0.0.1:0", expect=1, request_timeout=DEADLINE_S
    )

    async def main() -> None:
        async with huton.open_node(config) as node:
            for number, (method, change, said) in enumerate(
                (
                    ("get", lambda value: value or b"", "expected None, got b''"),
                    ("scan", lambda found: found[::-1], "scan: "),
                    ("delete", lambda _: 2, "delete: expected 1, got 2"),
                    ("set_many", lambda _: 1, "higher revision: expected True, got False"),
                    ("ttl", lambda _: None, "expected inf, got None"),
                )
            ):
                with pytest.raises(AssertionError, match=said):
                    await huton.testing.check_store(FaultyStore(node, method, change), f"contract{number}")  # type: ignore[arg-type]  # duck-typed

    trio.run(main)
