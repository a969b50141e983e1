"""Programs with bugs that only a well-timed fault reveals, and the search for them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

import huton
from huton.testing import FAULTS, SyncCluster
from huton.testing.search.seed_search import SeedSearch

ERRORS = (huton.NoLeader, huton.OutcomeUnknown, huton.Overloaded, huton.StorageFull, TimeoutError)

KINDS = tuple(kind for kind in FAULTS if kind not in ("clock_skew", "slow_service"))
"""The other two kinds have their own tests, and would only lengthen these searches."""


def timeout_taken_for_failure(cluster: SyncCluster, is_fixed: bool) -> None:
    async def order(node: huton.aio.Node) -> str:
        try:
            await asyncio.wait_for(node.bucket("orders", codec="json").set("7", {"item": "tea"}), 1)
        except ERRORS:
            return "unknown" if is_fixed else "refused"
        return "accepted"

    answer = cluster.start(order, on="n2", loop="asyncio").wait()["n2"]
    assert answer != "refused" or cluster.bucket("orders").get("7") is None


def stale_local_read(cluster: SyncCluster, is_fixed: bool) -> None:
    revoked: list[float] = []

    def revoke(node: huton.sync.Node) -> None:
        node.bucket("tokens").delete("ada")
        revoked.append(time.monotonic())

    def check(node: huton.sync.Node) -> None:
        tokens = node.bucket("tokens")
        while not revoked or time.monotonic() < revoked[0] + 0.5:
            time.sleep(0.25)
        assert (tokens.get if is_fixed else tokens.get_local)("ada") is None

    cluster.bucket("tokens").set("ada", b"valid")
    cluster.start(check, on="n2")
    cluster.sleep(0.2)
    cluster.start(revoke, on="n1")
    cluster.finished()


Example = Callable[[SyncCluster, bool], None]


def search_for(example: Example, *, is_fixed: bool = False, kinds: tuple[str, ...] = KINDS) -> SeedSearch:
    def test(cluster: Any) -> None:
        example(cluster, is_fixed)

    return SeedSearch(test, kinds, 10, 3, "trio", 600)
