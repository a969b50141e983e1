"""A single command from a thread reaches an embedded node without a trio task, and behaves like any other write."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio

import huton
from huton._api.bridge.trio_thread import TrioLoop
from huton.core.replica import Overtaken
from huton.errors import InvalidRequest, NoLeader, OutcomeUnknown, StorageFull
from tests.api.bridge.every_call import make_every_call
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time


def config(path: Path, expect: int = 1) -> huton.Config:
    return huton.Config(name="a", data_dir=path, bind="127.0.0.1:0", expect=expect)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(config(tmp_path)) as node:
        node.wait_ready(timeout=DEADLINE_S)
        yield node


def answer_next_write(node: huton.sync.Node, monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    def put(write: Any) -> None:
        monkeypatch.undo()
        write.finish(error)

    monkeypatch.setattr(node._inner._backend.thread_writer, "put", put)


def test_a_write_that_times_out_before_it_starts_is_withdrawn(node: huton.sync.Node) -> None:
    bucket, blocked, resume = node.bucket("b"), threading.Event(), threading.Event()
    node._loop.call_soon(lambda: (blocked.set(), resume.wait(DEADLINE_S)))
    blocked.wait(DEADLINE_S)
    with pytest.raises(TimeoutError, match=r"after 0\.01 s"):
        bucket.increment("n", timeout=0.01)
    resume.set()
    assert bucket.increment("n") == 1


def test_single_commands_start_no_task(node: huton.sync.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = node.bucket("b")
    bucket.set("k", b"")
    with monkeypatch.context() as patch:
        patch.delattr(TrioLoop, "submit")
        make_every_call(node)
        revision = bucket.set("k", b"v")
        for key, value in (("", b"v"), ("k", "text"), ("k", bytes(9 << 20))):
            with pytest.raises(InvalidRequest):
                bucket.set(key, value)

    entry = bucket.get_entry("k")
    assert (entry.value, entry.mod_revision) == (b"v", revision)


def test_an_overtaken_write_is_retried_and_other_errors_are_raised(
    node: huton.sync.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket = node.bucket("b")
    answer_next_write(node, monkeypatch, Overtaken("later writes were applied first"))
    bucket.set("k", b"retried")
    answer_next_write(node, monkeypatch, StorageFull("the disk is full"))
    with pytest.raises(StorageFull):
        bucket.set("k", b"refused")

    assert bucket.get("k") == b"retried"


def test_a_node_that_refuses_requests_does_not_write(node: huton.sync.Node) -> None:
    node._inner._backend.core.driver.refusal = "the node is being repaired"

    with pytest.raises(NoLeader, match="being repaired"):
        node.bucket("b").set("k", b"v")


def test_closing_the_node_ends_every_writer_and_keeps_acknowledged_writes(tmp_path: Path) -> None:
    def write_until_closed(bucket: huton.sync.Bucket, key: str) -> int:
        for number in count():
            try:
                bucket.set(key, b"%d" % number)
            except trio.ClosedResourceError, OutcomeUnknown, NoLeader:
                return number - 1
        raise AssertionError

    with ThreadPoolExecutor(4) as pool:
        with huton.sync.open_node(config(tmp_path)) as node:
            node.wait_ready(timeout=DEADLINE_S)
            writers = {key: pool.submit(write_until_closed, node.bucket("b"), key) for key in "abcd"}
            for _ in range(20):
                node.bucket("b").set("other", b"")
        acknowledged = {key: writer.result(DEADLINE_S) for key, writer in writers.items()}

    with huton.sync.open_node(config(tmp_path)) as node:
        node.wait_ready(timeout=DEADLINE_S)
        for key, number in acknowledged.items():
            assert int(node.bucket("b").get(key, b"-1")) in (number, number + 1)


@pytest.mark.slow
def test_an_error_in_the_node_stops_only_that_node(node: huton.sync.Node, tmp_path: Path) -> None:
    def fail() -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError), huton.sync.open_node(config(tmp_path / "other")) as other:
        other.wait_ready(timeout=DEADLINE_S)
        other._inner._backend.thread_writer._start_batch = fail
        with suppress(huton.HutonError):
            other.bucket("b").set("k", b"")
    assert node.bucket("b").increment("n") == 1
