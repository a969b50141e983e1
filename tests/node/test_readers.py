"""Callers of reads share questions to the leader."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from huton.node.readers import CROWD, GATHER_NS, Readers
from huton.raft.types import RequestId
from tests.node.cluster import local_cluster, until


def test_a_crowd_gathers_while_a_question_is_open_and_a_few_do_not() -> None:
    readers = Readers()
    readers.add(print)
    readers.ask(100, RequestId(1))
    assert readers.deadline() is None
    for _ in range(CROWD - 2):
        readers.add(print)
    assert readers.deadline() == 0

    readers.add(print)
    assert readers.deadline() == 100 + GATHER_NS

    assert readers.end(RequestId(1)) == [print]
    readers.add(print)
    assert readers.deadline() == 0
    assert (len(readers.end_all()), readers.count) == (CROWD, 0)


@pytest.mark.anyio
async def test_those_who_have_gathered_do_not_wait_for_a_question_that_is_never_answered(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("huton.node.readers.GATHER_NS", 300_000_000)
    async with local_cluster(tmp_path, request_timeout=60) as cluster:
        await cluster.ready()
        await cluster.stop("n2", "n3")
        node = cluster.node("n1")
        reads, state = node._core.driver.replica.reads, node._core.driver.replica.raft.state
        await until(lambda: node.status().leader is None, "the loss of the majority")
        # Nothing else wakes the driver.
        node._core._host._driver = None
        state.election_deadline = reads._looked_at = state.election_deadline + 600 * 10**9
        async with trio.open_nursery() as nursery:
            for questions in (1, 2):
                for _ in range(CROWD):
                    nursery.start_soon(node.bucket("b").get, b"k")
                await until(lambda questions=questions: len(reads) == questions, "a question")
            nursery.cancel_scope.cancel()
