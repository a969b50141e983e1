"""A finishing transaction whose caller stops waiting must not be followed by an acknowledgement."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import trio

import huton
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from tests.support.waiting import until


@pytest.mark.real_time
def test_block_that_ends_while_the_cancelled_commit_is_pending_retries_the_job(tmp_path, monkeypatch):
    """A cancelled asyncio task continues before the node's thread has ended the commit, which is lost here."""

    async def main():
        loop, is_submitting, has_left = asyncio.get_running_loop(), asyncio.Event(), []

        async def lose_commit(buffer):
            loop.call_soon_threadsafe(is_submitting.set)
            with trio.CancelScope(shield=True):
                await until(lambda: has_left)
            raise huton.OutcomeUnknown("lost")

        monkeypatch.setattr(TransactionBuffer, "_submit", lose_commit)
        async with huton.aio.open(tmp_path) as node:
            queue = node.queue("q")
            job_id = await queue.put(b"")
            async with await queue.take() as job:
                commit = asyncio.create_task(node.transact(lambda t: t.bucket("b").set("k", b""), finishing=job))
                await is_submitting.wait()
                commit.cancel()
                with suppress(asyncio.CancelledError):
                    await commit
            has_left.append(True)
            return await queue.get(job_id)

    status = asyncio.run(main())

    assert status is not None, "the job was acknowledged without its effects"
    assert "unknown outcome" in status.reason
