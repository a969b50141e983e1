"""The production driver's part of a commit in one step."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

import huton.sync
from huton._lmdb.journal import Journal
from huton._runtime.eventloop import slices
from huton._runtime.node import system
from huton.core.kv.commands import Increment, encode_command
from huton.core.replica.sole_member import SoleMember
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture
def commits(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """For each commit in one step, whether it returned results. The disk always counts as fast."""
    found, commit = [], SoleMember.commit
    monkeypatch.setattr(SoleMember, "commit", lambda *args: found.append(bool(results := commit(*args))) or results)
    monkeypatch.setattr(system, "STALL_NS", 1 << 60)
    monkeypatch.setattr(system, "INLINE_AVERAGE_NS_MAX", 1 << 60)
    monkeypatch.setattr(slices, "DIRECT_S", DEADLINE_S)
    return found


def open_node(path: Path) -> huton.sync.Node:
    """Open a node whose next heartbeat comes after every wait of a test has ended."""
    timers = {"heartbeat_interval": 2 * DEADLINE_S, "election_timeout": 20 * DEADLINE_S}
    node = huton.sync.open(path, shared=False, request_timeout=40 * DEADLINE_S, **timers)
    node.bucket("b").set("first", b"")
    return node


@pytest.fixture
def node(tmp_path: Path, commits: list[bool]) -> Iterator[huton.sync.Node]:
    with open_node(tmp_path) as opened:
        commits.clear()
        yield opened


def test_delayed_job_becomes_ready_before_the_next_heartbeat(node: huton.sync.Node, commits: list[bool]) -> None:
    raft = node._inner._backend.core.driver.replica.raft
    sleep_at_least(0.02)  # The node sets its timer after the previous write.
    index = raft.applied

    node.queue("q").put(b"job", delay=0.05)

    assert commits == [True]
    wait_until(lambda: raft.applied == index + 2, "the sweep")


def test_long_command_continues_in_slices(node: huton.sync.Node, commits: list[bool], monkeypatch) -> None:
    monkeypatch.setattr(slices, "DIRECT_S", 0)
    elements = node.bucket("b").as_deque("list")

    elements.extend([b""] * 5_000)

    assert (commits, elements.count()) == ([False], 5_000)


def test_write_from_a_callback_waits_for_the_end_of_the_iteration(node: huton.sync.Node, commits: list[bool]) -> None:
    core, results = node._inner._backend.core, []

    def write() -> None:
        core.driver.start_write(encode_command(Increment(b"b", b"n", 1)), finish)

    def finish(result: bytes) -> None:
        results.append(result)
        if len(results) < 2:
            write()

    node._loop.call_soon(write)

    wait_until(lambda: len(results) == 2)
    assert (commits, node.bucket("b").get("n")) == ([True], b"2")


def test_failed_sync_leaves_the_write_in_doubt(tmp_path: Path, commits: list[bool], monkeypatch) -> None:
    def fail(_: Journal) -> None:
        raise OSError(errno.EIO, "injected")

    with pytest.raises(huton.StorageError), open_node(tmp_path) as node:
        commits.clear()
        monkeypatch.setattr(Journal, "sync", fail)
        with pytest.raises(huton.OutcomeUnknown, match=r"may have happened.*injected"):
            node.bucket("b").set("k", b"")

    assert commits == []
