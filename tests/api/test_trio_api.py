"""The trio API in every mode: each awaited call is a checkpoint, and a view can be ended. Uses only the public API."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from trio.testing import assert_checkpoints

import huton

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.parametrize("mode", ["embedded", "shared", "connect"]),
    pytest.mark.real_time,
]


@asynccontextmanager
async def open_node(path: Path, mode: str) -> AsyncIterator[huton.Node]:
    shared = mode == "shared"
    config = huton.Config(name="a", data_dir=path, bind="127.0.0.1:0", expect=1, shared=shared)
    async with AsyncExitStack() as stack:
        if mode == "connect":
            # In another thread, since a client's reads in a view or a transaction block this one.
            address = stack.enter_context(huton.sync.open_node(config)).address
            node = await stack.enter_async_context(huton.connect(address))
        else:
            node = await stack.enter_async_context(huton.open_node(config))
        await node.wait_ready()
        yield node


async def test_bucket_and_node_calls_are_checkpoints(tmp_path: Path, mode: str) -> None:
    """This includes reads that the node can answer immediately from its local state."""
    async with open_node(tmp_path, mode) as node:
        for bucket, value in ((node.bucket("bytes"), b"1"), (node.bucket("json", codec="json"), 1)):
            revision = await bucket.set("k", value)
            usual = {"key": "k", "keys": ["k"], "value": value, "items": {"k": value}, "ttl": 600, "n_bytes": None}
            for name, method in inspect.getmembers(bucket, inspect.iscoroutinefunction):
                if name.startswith("_") or name in ("create_index", "find", "drop_index"):
                    continue
                parameters = inspect.signature(method).parameters
                args = [usual[one] for one in parameters if one in usual and (one != "ttl" or name == "expire")]
                options: dict[str, Any] = {"min_revision": revision} if "min_revision" in parameters else {}
                if name.startswith("compare"):
                    options["expected_revision"] = await bucket.set("k", value)
                with assert_checkpoints():
                    await method(*(["k"] if name == "delete" else args), **options)
        rows, index = node.bucket("rows"), huton.Index(msgspec.defstruct("Row", [("name", str)]), "name")
        for method in (rows.create_index, rows.find, rows.drop_index):
            with assert_checkpoints():
                await method(index)
        for call in (node.wait_ready, node.buckets, node.metrics, node.report, node.behind):
            with assert_checkpoints():
                await call()
        with assert_checkpoints():
            await node.transact(lambda transaction: None)
        with assert_checkpoints():
            async with node.transaction():
                pass
        if mode != "connect":
            with assert_checkpoints():
                await node.transfer_leadership("a")
            with assert_checkpoints():
                await node.promote_member("a")


async def test_each_backup_block_is_a_checkpoint(tmp_path: Path, mode: str) -> None:
    """This includes the first block of a local backup, and the end of the iteration."""
    async with open_node(tmp_path, mode) as node, aclosing(node.backup(local=True)) as blocks:
        block = b"none yet"
        while block:
            with assert_checkpoints():
                block = await anext(blocks, b"")


async def test_taking_a_ready_batch_is_a_checkpoint(tmp_path: Path, mode: str) -> None:
    """A watch with a backlog lets other tasks run."""
    async with open_node(tmp_path, mode) as node:
        bucket = node.bucket("b")
        revisions = [await bucket.set("k", b"") for _ in range(7)]
        async with bucket.watch(since=revisions[0]) as watch:
            for take in (watch.next, watch.__anext__) * 3:
                with assert_checkpoints():
                    await take()


async def test_lock_calls_are_checkpoints(tmp_path: Path, mode: str) -> None:
    """This includes releasing a lock that is not held."""
    async with open_node(tmp_path, mode) as node:
        lock = node.lock("l")
        for call in (lock.acquire, lock.release, lock.release):
            with assert_checkpoints():
                await call()


async def test_a_cancelled_read_with_min_revision_raises(tmp_path: Path, mode: str) -> None:
    """Otherwise a polling loop would ignore its deadline."""
    async with open_node(tmp_path, mode) as node:
        revision = await node.bucket("b").set("k", b"")
        with trio.move_on_after(0) as scope:
            await node.bucket("b").get("k", min_revision=revision)
        assert scope.cancelled_caught


async def test_a_view_can_be_ended_with_an_error(tmp_path: Path, mode: str) -> None:
    """Later reads raise the first error that was passed to ``end``."""
    async with open_node(tmp_path, mode) as node, node.view() as view:
        with pytest.raises(huton.InvalidRequest):
            view.end("no error")
        view.end(LookupError("first"))
        view.end(ValueError("second"))
        with pytest.raises(LookupError, match="first"):
            view.bucket("b").get("k")
