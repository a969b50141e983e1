"""The contract of locks: one holder at a time, renewal, and fencing tokens that increase."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from huton._api.protocols import LockProtocol, LocksProtocol
from huton.errors import LockLost, LockTaken
from huton.testing.conformance.harness import expect, expect_error, run_clients, sleep, within_deadline

TTL_S: Final = 1.0
"""The TTL of the lock that must be renewed."""

STEPS: Final = 2
"""How many times each concurrent client acquires the lock."""


async def check_locks(node: LocksProtocol, name: str = "contract", *, others: Sequence[LocksProtocol] = ()) -> None:
    """Check that the locks of *node* behave like huton's. The arguments are those of ``check_store``.

    The check looks for two holders, locks that are not renewed or released, fencing tokens that do not increase, and
    writes by an earlier holder.

    *name* is used both as a bucket name and as a lock name. The check takes more than a second, because it holds a lock
    for longer than the lock's TTL.

    Raises:
        AssertionError: the behaviour differs.
    """
    nodes = (node, *others)
    await within_deadline("a lock with one holder", _check_one_holder(node, nodes[-1], name))
    await within_deadline("a lock with concurrent clients", _check_exclusion(nodes, name))
    await _check_fencing(node, nodes[-1], name)


async def _check_one_holder(node: LocksProtocol, other: LocksProtocol, name: str) -> None:
    async def is_free(lock_name: str) -> bool:
        try:
            async with other.lock(lock_name, timeout=0):
                return True
        except LockTaken:
            return False

    async with node.lock(name, ttl=TTL_S):
        expect("a held lock is free", await is_free(name), False)
        expect("a lock with another name is free", await is_free(f"{name}2"), True)
        await sleep(TTL_S * 1.2)
        expect("a lock that is held beyond its TTL is free", await is_free(name), False)

    async def fail() -> None:
        async with node.lock(name, ttl=1000):
            raise LookupError

    await expect_error("a lock's block that raises", fail(), LookupError)


async def _check_exclusion(nodes: Sequence[LocksProtocol], name: str) -> None:
    holders: list[int] = []
    fences: list[int] = []

    async def client(number: int, node: LocksProtocol) -> None:
        for _ in range(STEPS):
            async with node.lock(name, ttl=1000) as lock:
                holders.append(number)
                fences.append(lock.fence)
                await sleep(0.002)
                expect("the clients that hold a lock", holders, [number])
                holders.pop()

    await run_clients(client, nodes)
    expect("the fencing tokens of successive holders", fences, sorted(set(fences)))


async def _check_fencing(node: LocksProtocol, other: LocksProtocol, name: str) -> None:
    bucket = node.bucket(name)

    async def check(lock: LockProtocol) -> None:
        lock.check()

    async with node.lock(name) as earlier:
        earlier.check()
        await bucket.set("a", b"held", holding=earlier)
    await expect_error("check of a released lock", check(earlier), LockLost)
    async with other.lock(name):
        await expect_error("a write by an earlier holder", bucket.set("a", b"stale", holding=earlier), LockLost)
    expect("the value after a write by an earlier holder", await bucket.get("a"), b"held")
    await bucket.delete("a")
