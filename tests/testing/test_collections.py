"""Collections in simulated programs: under faults, and in failure reports."""

from __future__ import annotations

import re
from contextlib import suppress

import pytest

import huton
from huton.testing import SyncCluster, simulate
from tests.testing.search.reports import record, report_of

ORDERS = 6


def ship(transaction: huton.sync.Transaction) -> bool:
    """Move one order to the shipped ones, and return whether there was one."""
    shop = transaction.bucket("shop", codec="json")
    orders = shop.as_deque("orders")
    if not orders:
        return False
    order = orders.popleft()
    shop.as_deque("shipped").append(order)
    shop.as_set("open").remove(order)
    shop.as_dict("totals").increment("shipped")
    assert len(orders) == len(shop.as_set("open"))
    return True


@pytest.mark.slow
@simulate(seeds=3, faults="all")
def test_transactions_move_each_element_once(cluster: SyncCluster) -> None:
    def fill(transaction: huton.sync.Transaction) -> None:
        shop = transaction.bucket("shop", codec="json")
        if not shop.as_dict("totals"):
            shop.as_dict("totals")["shipped"] = 0
            shop.as_deque("orders").extend(range(ORDERS))
            shop.as_set("open").update(range(ORDERS))

    def worker(node: huton.sync.Node) -> tuple[list[int], int]:
        shop = node.bucket("shop", codec="json")
        while True:
            with suppress(huton.NoLeader, huton.OutcomeUnknown, huton.Overloaded, huton.Conflict):
                node.transact(fill)
                while node.transact(ship):
                    pass
                return shop.as_deque("shipped").slice(), shop.as_dict("totals")["shipped"]

    results = cluster.start(worker).wait(300)

    assert list(results.values()) == [(list(range(ORDERS)), ORDERS)] * 3


def test_the_report_shows_each_call_once() -> None:
    async def program(node: huton.aio.Node) -> None:
        bucket = node.bucket("app", codec="json")
        await bucket.as_deque("log").extend([{"a": 1}, 2])
        await bucket.as_deque("log").popleft(timeout=1)
        await bucket.as_dict("ada").set("born", 1815)
        await anext(bucket.as_deque("log").values())
        async with node.transaction() as transaction:
            transaction.bucket("app", codec="json").as_set("tags").add("red")

    calls = re.findall(r"test_collections.py:\d+  (.*)", report_of(record(program, loop="asyncio")))

    assert [call for call in calls if "as_" in call or "next" in call] == [
        "bucket('app').as_deque('log').extend([{'a': 1}, 2]) -> None",
        "bucket('app').as_deque('log').popleft(timeout=1) -> {'a': 1}",
        "bucket('app').as_dict('ada').set('born', 1815) -> True",
        "bucket('app').as_deque('log').values() -> ok",
        "next(iterator) -> 2",
        "[transaction 1] transaction.bucket('app').as_set('tags').add('red') -> None",
    ]
