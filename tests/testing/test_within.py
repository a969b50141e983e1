"""``Bucket.within`` in simulated programs."""

import asyncio

import pytest

import huton.testing

pytestmark = pytest.mark.slow


async def transfer_and_audit(node):
    accounts = node.bucket("accounts", codec="json")
    await accounts.set_many(dict.fromkeys("abc", 100))

    async def transfer(transaction, source, target):
        mine = accounts.within(transaction)
        await mine.increment(source, -1)
        await mine.set(target, await mine.get(target) + 1)

    async def audit(transaction):
        assert sum(await asyncio.gather(*map(accounts.within(transaction).get, "abc"))) == 300

    await asyncio.gather(*[node.transact(transfer, *pair) for pair in ("ab", "bc", "ca")], node.transact(audit))
    await node.transact(audit)


@huton.testing.simulate(seeds=2, loop="asyncio", faults="", twice=True)
async def test_in_a_simulation(cluster):
    cluster.start(transfer_and_audit, on="n1")
    await cluster.finished()
