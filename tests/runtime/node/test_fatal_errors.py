"""A fault that several tasks of a node meet at once ends the block with one error, not with an exception group."""

from __future__ import annotations

import pytest
import trio

import huton
from huton._api.open import open_node
from huton.core.raft.events import Receive, Timeout
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import Index, Term
from huton.core.replica import Replica
from tests.runtime.node.cluster import local_cluster, single_node_config

pytestmark = [pytest.mark.real_time, pytest.mark.anyio]


@pytest.mark.parametrize("block", ["waits", "ends", "is cancelled"])
@pytest.mark.parametrize(
    ("cause", "other"),
    [
        (huton.StorageError, huton.StorageError),
        (huton.SafetyViolation, huton.StorageError),
        (huton.StorageError, huton.Closed),
        (MemoryError, huton.Closed),
    ],
)
async def test_simultaneous_errors_raise_the_most_important_one(tmp_path, cause, other, block):
    async def fail(kind):
        raise kind("a task failed") from OSError("read-only file system")

    async def run():
        with trio.CancelScope() as scope:
            async with open_node(single_node_config(tmp_path)) as node:
                for kind in (other, cause, other):
                    node._backend.core._nursery.start_soon(fail, kind)
                if block == "is cancelled":
                    scope.cancel()
                if block != "ends":
                    await trio.sleep_forever()

    with pytest.raises(cause) as raised:
        await run()

    assert isinstance(raised.value.__cause__, OSError)
    assert other.__name__ in raised.value.__notes__[0]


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


@pytest.mark.parametrize("is_in_effects", [False, True])
@pytest.mark.parametrize("kind", [MemoryError, ZeroDivisionError])
async def test_a_member_handles_no_event_after_an_unexpected_error(tmp_path, monkeypatch, kind, is_in_effects):
    """The error may have left an entry half applied, or dropped a log write."""
    events = []

    def effects():
        yield from ()
        raise kind

    def fail(replica, now, event, *, more=False):
        events.append(event)
        return effects() if is_in_effects else list(effects())

    async def run():
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            core = node._backend.core

            async def deliver():
                core.driver._process_events(Timeout())

            monkeypatch.setattr(Replica, "step", fail)
            for _ in range(2):
                core._nursery.start_soon(deliver)
            await trio.sleep_forever()

    with pytest.raises(kind):
        await run()

    assert len(events) == 1
