"""Example programs for trio, asyncio and threads, which ``mypy --strict`` checks against the installed package."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import trio

import huton


async def main() -> None:
    config = huton.Config(name="a", data_dir=Path("data"), peers=("127.0.0.1:7421",), expect=2)
    async with huton.open_node(config) as node:
        await node.wait_ready()
        users = node.bucket("users")
        revision: int = await users.set(b"ada", b"1815")
        value: bytes | None = await users.get(b"ada")
        local: bytes | None = users.get_local(b"ada")
        entry: huton.KeyValue | None = await users.get_entry(b"ada")
        try:
            await users.compare_and_set(b"ada", b"1852", expected_revision=revision)
        except huton.CompareFailed as error:
            print(error.code)
        except (huton.NoLeader, huton.Overloaded, huton.OutcomeUnknown) as error:
            print(error)
        for item in await users.scan(prefix=b"a", limit=10):
            print(item.key, item.value, item.mod_revision)
        deleted: int = await users.delete(b"ada", b"bob")
        status: huton.NodeStatus = node.status()
        print(status.role, status.leader, [member.name for member in node.members()])
        print(value, local, entry, deleted)


def write_tags(tags: list[str]) -> bytes:
    return json.dumps(tags).encode()


async def rename(transaction: huton.aio.Transaction, old: str, new: str) -> bool:
    users = transaction.bucket("users")
    value = users.get(old)
    if value is None:
        return False
    users.delete(old)
    users.set(new, value)
    return True


def total(transaction: huton.sync.Transaction) -> int:
    counts: huton.sync.CodedTransactionBucket[int] = transaction.bucket("counts", codec="json")
    return sum(entry.value for entry in counts.scan())


def read_tags(data: bytes) -> list[str]:
    return [str(tag) for tag in json.loads(data)]


TAGS: huton.Codec[list[str]] = (write_tags, read_tags)


class Tags:
    """Shows that the objects a program keeps have public types for annotations."""

    def __init__(self, node: huton.aio.Node) -> None:
        self.bucket: huton.aio.CodedBucket[list[str]] = node.bucket("tags", codec=TAGS)

    async def first(self, name: str) -> str | None:
        tags = await self.bucket.get(name)
        return tags[0] if tags else None


def count(bucket: huton.sync.Bucket, name: str) -> int:
    return bucket.increment(name, timeout=1)


async def on_asyncio(config: huton.Config) -> None:
    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        revision: int = await node.bucket("users").set("ada", b"1815")
        value: bytes | None = await node.bucket("users").get("ada")
        anything: Any = await node.bucket("pages", codec="json").get("home")
        tags: list[str] | None = await node.bucket("tags", codec=(write_tags, read_tags)).get("ada")
        names: list[bytes] = await node.buckets()
        certain: bytes = await node.bucket("users").get("ada", b"?")
        renamed: bool = await node.transact(rename, "ada", "lovelace")
        print(revision, value, anything, tags, names, certain, renamed, await Tags(node).first("ada"))


def in_threads(config: huton.Config) -> None:
    with huton.sync.open_node(config, timeout=10) as node:
        node.wait_ready(timeout=10)
        revision: int = node.bucket("users").set("ada", b"1815", timeout=1.5)
        value: bytes | None = node.bucket("users").get("ada")
        entries: list[huton.Entry[list[str]]] = node.bucket("tags", codec=(write_tags, read_tags)).scan("a")
        with node.view() as view:
            keys: list[huton.KeyValue] = view.bucket("users").scan()
        try:
            node.bucket("users").get("ada")
        except (huton.Closed, huton.NoLeader) as error:
            print(error)
        certain: bytes | int = node.bucket("users").get("ada", 0, timeout=1)
        sum_of_all: int = node.transact(total, timeout=5)
        print(sum_of_all, revision, value, entries, keys, certain, count(node.bucket("counts"), "ada"))


if __name__ == "__main__":
    trio.run(main)
