"""Data directories that released versions wrote are opened by this one, whole.

``format-N/data.tgz`` holds directories of a version that wrote format N, ``format-N/expected.json`` what is in each:

    {directory: {"name", "cluster_id", "applied", "buckets": {bucket in hex: [
        [key in hex, SHA-256 of the value, create_revision, mod_revision, version], ...]}}}

``applied`` is the last revision that was given to anything. Since format 5 there are also ``ttl``, with the seconds
that keys have left, by bucket and key, and ``locks``, with the fences of those that are held; and a file ``backup``.
"""

from __future__ import annotations

import json
import tarfile
from hashlib import sha256
from math import inf
from pathlib import Path
from random import SystemRandom
from typing import Any

import attrs
import pytest
import trio

from huton.api.node import Node
from huton.api.opening import open_node
from huton.errors import FormatTooNew
from huton.kv.locks import locks
from huton.node.successor import found_successor, open_remains
from huton.raft.types import DATA_VERSION
from tests.archives import extract
from tests.node.cluster import LocalCluster, alone, caught_up, free_address, until

pytestmark = pytest.mark.anyio

FORMATS = sorted(Path(__file__).parent.glob("format-*"))

EXPECTED: dict[Path, dict[str, Any]] = {path: json.loads((path / "expected.json").read_bytes()) for path in FORMATS}

ALONE = [
    pytest.param(path, name, id=f"{path.name}-{name}")
    for path, contents in EXPECTED.items()
    for name in contents
    if name not in ("backup", "three")
]
"""The directories of clusters of one."""

BACKUPS = [path for path, contents in EXPECTED.items() if "backup" in contents]

SINCE = b"written since"
"""A bucket that no released directory has."""


def unpack(released: Path, path: Path) -> None:
    with tarfile.open(released / "data.tgz") as archive:
        extract(archive, path)


def shows(node: Node, expected: dict[str, Any]) -> None:
    """Check that this node's own copy is what *expected* says, and has no other bucket but ``SINCE``."""
    with node.view() as view:
        found = {
            name: [
                [
                    entry.key.hex(),
                    sha256(entry.value).hexdigest(),
                    entry.create_revision,
                    entry.mod_revision,
                    entry.version,
                ]
                for entry in view.bucket(bytes.fromhex(name)).scan()
            ]
            for name in expected["buckets"]
        }
        assert found == expected["buckets"]
        assert {name.hex() for name in view.buckets()} - {SINCE.hex()} == {name for name in found if found[name]}
        for name, keys in expected.get("ttl", {}).items():
            left = {entry.key.hex(): entry.ttl for entry in view.bucket(bytes.fromhex(name)).scan()}
            assert {key for key in left if left[key] != inf} == set(keys)
            assert all(seconds - 600 < left[key] < seconds + 1 for key, seconds in keys.items())
        assert {name.decode(): lock.fence for name, lock in locks(view.state())} == expected.get("locks", {})
    assert node.status().cluster_id == expected["cluster_id"]


async def takes_writes(node: Node, last_revision: int) -> None:
    """Check that a write gets a revision behind all that there were."""
    bucket = node.bucket(SINCE)
    first = await bucket.set(b"k", b"1")
    assert first > last_revision
    assert await bucket.compare_and_set(b"k", b"2", expected_revision=first) > first


@pytest.mark.parametrize(("released", "directory"), ALONE)
async def test_a_released_directory_shows_what_it_held_and_goes_on(
    tmp_path: Path, released: Path, directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once from the log alone, and once from a checkpoint and the log above it; twice, for the first start writes.

    The huton that wrote it is told that it is too old.
    """
    expected = EXPECTED[released][directory]
    unpack(released, tmp_path)
    config = alone(tmp_path / directory, name=expected["name"])

    async with open_node(config) as node:
        await node.wait_ready()
        shows(node, expected)
        await takes_writes(node, expected["applied"])
    async with open_node(config) as node:
        await node.wait_ready()
        shows(node, expected)
        assert node.bucket(SINCE).get_local(b"k") == b"2"
        await until(lambda: node.status().data_version == DATA_VERSION, "the version of its data rises")
        assert await node.bucket(SINCE).set(b"k", b"3") > expected["applied"] + 2
        shows(node, expected)
    with monkeypatch.context() as older:
        older.setattr("huton.storage.directory.DATA_VERSION", 1)
        with pytest.raises(FormatTooNew, match="knows 1 at most"):
            async with open_node(config):
                pass


@pytest.mark.parametrize(("released", "directory"), ALONE)
async def test_a_new_cluster_begins_with_a_released_directory(tmp_path: Path, released: Path, directory: str) -> None:
    """Its majority may be lost before it is upgraded."""
    expected = EXPECTED[released][directory]
    unpack(released, tmp_path)
    (remains,) = open_remains([tmp_path / directory], 1 << 30)
    assert remains.lost == []
    birth = found_successor(remains, 1 << 30, SystemRandom().randbytes)

    async with open_node(alone(tmp_path / directory, name=expected["name"])) as node:
        await node.wait_ready()
        shows(node, expected | {"cluster_id": birth.cluster_id.hex(), "locks": {}})
        await takes_writes(node, expected["applied"] + (1 << 40))


@pytest.mark.parametrize("released", BACKUPS, ids=lambda path: path.name)
async def test_a_released_backup_is_restored(tmp_path: Path, released: Path) -> None:
    """Into a cluster of another name, with its keys as they were."""
    expected = EXPECTED[released]["backup"]
    unpack(released, tmp_path)

    async with open_node(alone(tmp_path / "new", restore=tmp_path / "backup")) as node:
        await node.wait_ready()
        cluster_id = node.status().cluster_id
        assert cluster_id != expected["cluster_id"]
        shows(node, expected | {"cluster_id": cluster_id, "locks": {}})
        await takes_writes(node, expected["applied"] + (1 << 40))


@pytest.mark.parametrize("released", FORMATS, ids=lambda path: path.name)
async def test_a_released_cluster_shows_what_it_held_and_goes_on(tmp_path: Path, released: Path) -> None:
    """All members come back, each at another address, and each has everything."""
    expected = EXPECTED[released]["three"]
    unpack(released, tmp_path)

    addresses = {name: free_address() for name in expected["names"]}
    configs = {
        name: alone(tmp_path / "three" / name, name=name, bind=address, expect=3, peers=tuple(addresses.values()))
        for name, address in addresses.items()
    }
    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(tmp_path, configs, nursery)
        await cluster.start()
        await cluster.ready()
        await caught_up(cluster)
        for node in cluster.nodes.values():
            shows(node, expected)
        for node in cluster.nodes.values():
            await takes_writes(node, expected["applied"])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("released", "directory"), ALONE)
async def test_a_released_cluster_gets_another_member(tmp_path: Path, released: Path, directory: str) -> None:
    """Which gets the log from its beginning, or a snapshot, and shows the same."""
    expected = EXPECTED[released][directory]
    unpack(released, tmp_path)
    config = alone(tmp_path / directory, name=expected["name"])
    async with open_node(config) as node:
        await node.wait_ready()
        await takes_writes(node, expected["applied"])
        newcomer = attrs.evolve(config, name="new", data_dir=tmp_path / "new", expect=None, join=(node.address,))
        async with open_node(newcomer) as other:
            await other.wait_ready()
            shows(other, expected)
            await takes_writes(other, expected["applied"] + 2)
            await until(lambda: node.status().data_version == DATA_VERSION, "the newest version of data")
            await until(lambda: {member.part for member in node.members()} == {"voter"}, "a vote")
            entries = [await each.bucket(SINCE).get_entry(b"k") for each in (node, other)]
            assert entries[0] == entries[1]
