"""Concurrent linearizable reads are batched into shared ReadIndex requests."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from huton._runtime.node.request_waiters import (
    BATCH_READERS_MIN,
    BATCH_WAIT_NS,
    ReadBatcher,
)
from huton.core.raft.types import RequestId
from tests.runtime.node.cluster import local_cluster
from tests.support.waiting import until


def test_reads_wait_for_the_request_in_flight_only_if_there_are_many() -> None:
    readers = ReadBatcher()
    readers.add(print)
    readers.start_batch(100, RequestId(1))
    assert readers.deadline() is None
    for _ in range(BATCH_READERS_MIN - 2):
        readers.add(print)
    assert readers.deadline() == 0

    readers.add(print)
    assert readers.deadline() == 100 + BATCH_WAIT_NS

    assert readers.complete_batch(RequestId(1)) == [print]
    readers.add(print)
    assert readers.deadline() == 0
    assert (len(readers.pop_all()), readers.count) == (BATCH_READERS_MIN, 0)


@pytest.mark.real_time
@pytest.mark.anyio
async def test_queued_reads_do_not_wait_forever_for_an_unanswered_request(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("huton._runtime.node.request_waiters.BATCH_WAIT_NS", 300_000_000)
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n2", "n3")
        node = cluster.node("n1")
        reads, state = node._backend.core.driver.replica.reads, node._backend.core.driver.replica.raft.state
        await until(lambda: node.status().leader is None, "quorum loss")
        # Nothing else wakes the driver.
        node._backend.core._peer_callbacks._driver = None
        state.election_deadline = reads._retry_checked_at = state.election_deadline + 600 * 10**9
        async with trio.open_nursery() as nursery:
            for questions in (1, 2):
                for _ in range(BATCH_READERS_MIN):
                    nursery.start_soon(node.bucket("b").get, b"k")
                await until(lambda questions=questions: len(reads) == questions, "a read request")
            nursery.cancel_scope.cancel()
