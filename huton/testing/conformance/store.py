"""The contract of buckets, and ``check_store``, which runs every check that applies to a store."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any, Final

from huton._api.protocols import BucketProtocol, LocalReadsProtocol, NodeProtocol
from huton.core.kv.machine import KeyValue
from huton.errors import CompareFailed, InvalidRequest, NotAnInteger
from huton.testing.conformance.concurrency import check_concurrent_clients
from huton.testing.conformance.harness import expect, expect_error, sleep, within_deadline
from huton.testing.conformance.locks import check_locks
from huton.testing.conformance.transactions import check_transactions
from huton.testing.conformance.watches import check_watches

TTL_S: Final = 0.05
"""The TTL of the key whose expiry the check waits for."""


async def check_store(node: NodeProtocol, name: str = "contract", *, others: Sequence[NodeProtocol] = ()) -> None:
    """Check that *node* behaves like huton, with one client and with concurrent clients.

    This always checks buckets. It also runs ``check_transactions`` if *node* has a ``transaction`` method,
    ``check_watches`` if its buckets have a ``watch`` method, and ``check_locks`` if it has a ``lock`` method.

    The check of buckets looks for wrong results, keys that do not expire, conditional writes with two winners, torn
    reads, and histories that are not linearizable.

    Args:
        node: the store to check, on the current trio or asyncio event loop. Do not inject faults during the check.
        name: the name of an empty bucket that the check may write to. The check also uses that name followed by "2",
            and leaves both buckets empty if it passes.
        others: further handles to the same store, such as clients of other members. The concurrent clients are spread
            over all handles.

    Raises:
        AssertionError: the behaviour differs. The message shows the expected and the actual result, or the concurrent
            operations whose results fit no sequential order.
    """
    bucket = node.bucket(name)
    expect("count of an empty bucket", await bucket.count(), 0)
    await _check_values(bucket)
    await _check_conditions(bucket)
    await _check_increments(bucket)
    await _check_scans(bucket)
    await _check_ttls(bucket)
    other = node.bucket(f"{name}2")
    await other.set("a", b"other")
    expect("a key with the same name in another bucket", await bucket.get("a"), b"")
    expect("buckets that have keys", {name.encode(), f"{name}2".encode()} <= set(await node.buckets()), True)
    await other.delete("a")
    expect("clear", await bucket.clear(), 3)
    expect("a bucket without keys", name.encode() in await node.buckets(), False)
    await _check_expiry(bucket)
    await check_concurrent_clients([handle.bucket(name) for handle in (node, *others)])
    optional: list[tuple[object, str, Any]] = [  # Any: each check takes its own protocol
        (node, "transaction", check_transactions),
        (bucket, "watch", check_watches),
        (node, "lock", check_locks),
    ]
    for owner, method, check in optional:
        if callable(getattr(owner, method, None)):
            await check(node, name, others=others)


async def check_local_reads(node: NodeProtocol, bucket: LocalReadsProtocol, name: str = "contract") -> None:
    """Check that local reads of *bucket* see the writes made through ``node.bucket(name)``."""
    writes = node.bucket(name)
    await writes.set_many({"a": b"1", "b": b"2"})
    expect("get_local", bucket.get_local("a"), b"1")
    expect("get_local of a missing key", bucket.get_local("none"), None)
    expect("get_entry_local", bucket.get_entry_local("a"), await writes.get_entry("a"))
    expect("get_many_local", bucket.get_many_local(["b", "none"]), await writes.get_many(["b", "none"]))
    expect("scan_local", bucket.scan_local("b"), await writes.scan("b"))
    expect("count_local", bucket.count_local(), 2)
    await writes.delete("a", "b")
    expect("count_local after delete", bucket.count_local(), 0)


async def _check_values(bucket: BucketProtocol) -> None:
    first = await bucket.set("a", b"1")
    expect("get", await bucket.get("a"), b"1")
    expect("get with the key's bytes", await bucket.get(b"a"), b"1")
    expect("get of a missing key", await bucket.get("none"), None)
    expect("get_entry of a new key", await bucket.get_entry("a"), KeyValue(b"a", b"1", first, first, 1))
    expect("get_entry of a missing key", await bucket.get_entry("none"), None)
    second = await bucket.set_many({b"a": b"", b"\x00\xff": b"\x00"})
    expect("a later write has a higher revision", second > first, True)
    expect("get_entry of a changed key", await bucket.get_entry("a"), KeyValue(b"a", b"", first, second, 2))
    both = [KeyValue(b"\x00\xff", b"\x00", second, second, 1), None]
    expect("get_many", await bucket.get_many([b"\x00\xff", "none"]), both)
    expect("delete", await bucket.delete(b"\x00\xff", "none"), 1)
    expect("count", await bucket.count(), 1)
    await expect_error("an empty key", bucket.set("", b""), InvalidRequest)


async def _check_conditions(bucket: BucketProtocol) -> None:
    entry = await bucket.get_entry("a")
    revision = 0 if entry is None else entry.mod_revision
    await expect_error("only_if absent", bucket.set("a", b"x", only_if="absent"), CompareFailed)
    many = bucket.set_many({"new": b"", "a": b"x"}, only_if="absent")
    await expect_error("only_if absent with an existing key", many, CompareFailed)
    expect("a key that was not written", await bucket.get("new"), None)
    await expect_error(
        "compare_and_set with a wrong revision", bucket.compare_and_set("a", b"x", expected_revision=0), CompareFailed
    )
    later = await bucket.compare_and_set("a", b"2", expected_revision=revision)
    expect("compare_and_set", await bucket.get("a"), b"2")
    await expect_error("compare_and_delete", bucket.compare_and_delete("a", expected_revision=revision), CompareFailed)
    await bucket.compare_and_delete("a", expected_revision=later)
    expect("compare_and_delete", await bucket.get("a"), None)
    await bucket.compare_and_set("a", b"", expected_revision=0)
    entry = await bucket.get_entry("a")
    expect("the version of a re-created key", entry and entry.version, 1)


async def _check_increments(bucket: BucketProtocol) -> None:
    expect("increment of a missing key", await bucket.increment("n", 5), 5)
    expect("increment", await bucket.increment("n", -7), -2)
    expect("the value stored by increment", await bucket.get("n"), b"-2")
    await expect_error("increment of a non-integer", bucket.increment("a"), NotAnInteger)
    await expect_error("a sum beyond 64 bits", bucket.increment("n", -(2**63)), NotAnInteger)
    await bucket.delete("n")


async def _check_scans(bucket: BucketProtocol) -> None:
    await bucket.set_many({"b": b"", "ba": b"", "c": b""})

    async def keys(*prefix: str, **range_: Any) -> list[bytes]:  # Any: the keyword arguments of scan
        return [entry.key for entry in await bucket.scan(*prefix, **range_)]

    expect("scan", await keys(), [b"a", b"b", b"ba", b"c"])
    expect("scan with a prefix", await keys("b"), [b"b", b"ba"])
    expect("scan from start to stop", await keys(start="b", stop="c"), [b"b", b"ba"])
    expect("scan with a limit", await keys(limit=2), [b"a", b"b"])
    expect("scan in reverse", await keys(limit=2, reverse=True), [b"c", b"ba"])
    await bucket.delete("ba")


async def _check_ttls(bucket: BucketProtocol) -> None:
    expect("ttl of a key that never expires", await bucket.ttl("b"), inf)
    expect("ttl of a missing key", await bucket.ttl("none"), None)
    await bucket.set("b", b"", ttl=1000)
    expect("ttl", 900 < (await bucket.ttl("b") or 0) <= 1000, True)
    await bucket.set("b", b"", ttl="keep")
    expect("set with ttl='keep' keeps the TTL", await bucket.ttl("b") != inf, True)
    expect("persist", (await bucket.persist("b"), await bucket.ttl("b")), (True, inf))
    expect("expire of a missing key", await bucket.expire("none", 5), False)
    expect("expire now", (await bucket.expire("b", 0), await bucket.get("b")), (True, None))
    await bucket.set("b", b"")


async def _check_expiry(bucket: BucketProtocol) -> None:
    async def wait_for_expiry() -> None:
        while await bucket.get("brief") is not None:
            await sleep(TTL_S)

    await bucket.set("overwritten", b"", ttl=TTL_S)
    await bucket.set("overwritten", b"")
    await bucket.set("brief", b"", ttl=TTL_S)
    await within_deadline(f"the expiry of a key with a TTL of {TTL_S} s", wait_for_expiry())
    expect("scan after an expiry", [entry.key for entry in await bucket.scan()], [b"overwritten"])
    await bucket.delete("overwritten")
