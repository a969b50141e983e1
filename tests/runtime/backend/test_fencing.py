"""Which tokens a write accepts as ``holding``, and which condition its error names."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from huton import CompareFailed, InvalidRequest, JobToken, LeaseLost, LockLost
from huton.core.kv.commands import Set, TransactionCommand, encode_command
from huton.core.kv.queues.fields import QUEUE_NAME_BYTES_MAX
from huton.errors import RemoteError
from tests.runtime.backend.fake_cluster import on_fake_cluster


@on_fake_cluster
async def test_an_invalid_token_is_refused_without_a_request(cluster):
    node, longest = cluster.node(), b"q" * QUEUE_NAME_BYTES_MAX
    await node.queue(longest).put(b"")
    job = await node.queue(longest).take()
    for holding, error, message in (
        (job, InvalidRequest, "such as job.token"),
        (SimpleNamespace(name="job"), InvalidRequest, "a name and a fence$"),
        (SimpleNamespace(name="job", fence=-1), InvalidRequest, "revision"),
        (SimpleNamespace(name="job", fence=0), LockLost, "not acquired"),
        (JobToken(longest + b"q", 1, 1), InvalidRequest, "queue name"),
        (JobToken(longest, 1, -1), InvalidRequest, "revision"),
    ):
        with pytest.raises(error, match=message):
            await node.bucket("b").set("k", b"", holding=holding)

    assert not node.sent(TransactionCommand)
    assert await node.bucket("b").set("k", b"", holding=job.token)


@on_fake_cluster
async def test_a_conditional_increment_checks_its_token_before_its_key(cluster):
    node = cluster.node()
    bucket = node.bucket("b")
    async with node.lock("job") as lock:
        for key, holding in (("plain", None), ("fenced", lock)):
            with pytest.raises(CompareFailed, match="does not exist"):
                await bucket.increment(key, only_if="present", holding=holding)
            assert await bucket.increment(key, only_if="absent", holding=holding) == 1
            with pytest.raises(CompareFailed, match="exists already"):
                await bucket.increment(key, only_if="absent", holding=holding)
            assert await bucket.increment(key, only_if="present", holding=holding) == 2
    for only_if in ("present", "absent"):
        for holding, error in ((lock, LockLost), (JobToken(b"q", 1, 1), LeaseLost)):
            with pytest.raises(error):
                await bucket.increment("fenced", only_if=only_if, holding=holding)

    assert await bucket.get("fenced") == b"2"


@on_fake_cluster
async def test_a_conditional_increment_refuses_a_result_of_another_type(cluster):
    node, other = cluster.node(), TransactionCommand((), (Set(b"b", b"k", b"", None),))
    node.backend.submit = lambda _: cluster.apply(encode_command(other))

    with pytest.raises(RemoteError):
        await node.bucket("b").increment("k", only_if="absent")
