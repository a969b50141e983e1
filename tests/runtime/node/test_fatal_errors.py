"""A fault that several tasks of a node meet at once ends the block with one error, not with an exception group."""

from __future__ import annotations

import pytest
import trio

import huton
from huton._api.open import open_node
from huton.core.raft.events import Receive
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Index, Term
from tests.runtime.node.cluster import local_cluster, single_node_config

pytestmark = [pytest.mark.real_time, pytest.mark.anyio]


async def test_two_disk_errors_at_once_raise_one(tmp_path):
    async def fail():
        raise huton.StorageError("the disk failed") from OSError("read-only file system")

    async def run():
        async with open_node(single_node_config(tmp_path)) as node:
            for _ in range(2):
                node._backend.core._nursery.start_soon(fail)
            await trio.sleep_forever()

    with pytest.raises(huton.StorageError, match="the disk failed") as raised:
        await run()

    assert isinstance(raised.value.__cause__, OSError)


async def test_a_member_handles_no_message_after_a_safety_violation(tmp_path):
    """Other tasks can deliver messages until the error has cancelled them."""
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        leader = cluster.node(await cluster.leader())._backend.core
        (other,) = (node._backend.core for node in cluster.nodes.values() if node._backend.core is not leader)
        term = leader.driver.replica.raft.current_term

        def receive(term):
            entries = AppendEntries(
                term=term, prev_log_index=Index(0), prev_log_term=Term(0), leader_commit=Index(0), round=1, entries=()
            )
            leader.driver._process_events(Receive(other.me.id, entries))

        with pytest.raises(huton.SafetyViolation, match="both lead"):
            receive(term)
        receive(Term(term + 1))

        assert leader.driver.replica.raft.current_term == term
