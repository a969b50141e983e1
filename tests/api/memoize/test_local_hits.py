"""``memoize(max_staleness=...)``: hits from a cluster member's own copy."""

from __future__ import annotations

import time
from contextlib import suppress
from itertools import count
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

import huton
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.rpc.client_protocol import PendingCalls
from huton._util.declined import DECLINED
from huton.core.kv.queries import CountQuery
from huton.core.replica import Replica
from huton.testing import SyncCluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_no_result_predates_an_own_invalidation_or_an_old_one(huton_cluster: SyncCluster, seed: int) -> None:
    rng, ticks, invalidations, stale_hits = Random(seed), count(), [], []

    def program(node, staleness):
        function = node.bucket("cache", codec="json").memoize(ttl=60, name="f", lease=1, max_staleness=staleness)(
            lambda: next(ticks)
        )
        end = time.monotonic() + 24
        while time.monotonic() < end:
            time.sleep(rng.random() / 4)
            with suppress(huton.NoLeader, huton.OutcomeUnknown):
                tick, earlier, now = next(ticks), invalidations[:], time.time()
                if rng.random() < 0.06:
                    function.invalidate()
                    invalidations.append((tick, node, time.time()))
                    continue
                result = function()
                missed = [(by, at) for started, by, at in earlier if result < started]
                assert all(by is not node and now - at < staleness for by, at in missed)
                stale_hits.extend(missed)

    for name, staleness in zip(huton_cluster.names, (2, 1, 0), strict=True):
        huton_cluster.start(program, staleness, on=name)
    for name in ("n1", "n2", "n1", "n3"):
        huton_cluster.sleep(2)
        huton_cluster.partition(name, seconds=4)
        huton_cluster.sleep(4)
    huton_cluster.finished()
    assert stale_hits


def test_a_member_that_lacks_an_own_write_asks_the_leader(huton_cluster: SyncCluster, monkeypatch) -> None:
    def program(node):
        function = node.bucket("cache").memoize(ttl=60, name="f", max_staleness=60)(lambda: b"result")
        function()
        time.sleep(3)
        assert function() == b"result"
        monkeypatch.setattr(Replica, "lags_acknowledged_writes", True)
        with pytest.raises(huton.NoLeader):
            function()

    huton_cluster.start(program, on="n1")
    huton_cluster.sleep(2)
    huton_cluster.partition("n1", seconds=15)
    huton_cluster.finished()


@pytest.mark.anyio
async def test_a_worker_counts_from_the_start_of_its_last_linearizable_read() -> None:
    def reply_late(*_, **__) -> bytes:
        backend.clock.now.return_value += 5
        return b"\0"

    def required_revision(staleness_ns: int) -> object:
        return backend.try_get_recent(b"b", b"key", staleness_ns)

    client = Mock(calls=PendingCalls(1), query=AsyncMock(side_effect=reply_late), guard=Mock(thread_id=[1]))
    reader = Mock(try_query=lambda *_: DECLINED, try_get=lambda _bucket, _key, min_revision: min_revision)
    backend = RpcBackend(Mock(client=client, mapped_reader=reader, blocking_client=Mock(revision=0)))
    backend.clock, client.calls.revision = Mock(now=Mock(return_value=0)), 7

    await backend.query(CountQuery(b"b"), 0)
    assert required_revision(100) is None
    await backend.query(CountQuery(b"b"))
    assert (required_revision(5), required_revision(4)) == (7, None)

    client.calls.revision = 8  # An own write.
    assert required_revision(5) == 8
    client.calls.lag_count = 1  # One that the member has not applied.
    assert required_revision(5) is DECLINED
    await backend.query(CountQuery(b"b"))
    assert required_revision(5) == 8


@pytest.mark.parametrize("value", [-1, True, "1", None])
def test_an_invalid_time_is_refused(huton_cluster: SyncCluster, value) -> None:
    with pytest.raises(huton.InvalidRequest, match="max_staleness is"):
        huton_cluster.bucket("cache").memoize(ttl=60, max_staleness=value)
