"""This version opens data directories that released versions wrote, without losing data.

``format-N/data.tgz`` contains directories in data format N, and ``format-N/expected.json`` lists their contents:

    {directory: {"name", "cluster_id", "applied", "buckets": {bucket in hex: [
        [key in hex, SHA-256 of the value, create_revision, mod_revision, version], ...]}}}

``applied`` is the last revision assigned. Format 7 adds ``ttls`` (seconds left, by bucket and key), ``locks`` (the held
locks) and ``session`` (an open client session with its last command and the stored result). It also has ``backup.gz``,
a backup of ``log-only``, and ``schedule.jsonl``, a simulator run. Format 9 adds the samples of ``test_features.py`` and
``test_log.py``. Format 10 adds ``written_at``, the Unix time from which downtime counts, and the samples of
``test_tasks.py``. Format 11 adds those of ``test_timelines.py``, and format 12 those of ``test_versions.py``.

Formats 3, 5, 6 and ``format-7-prerelease`` come from development builds. From format 5 on they have ``ttl`` instead of
``ttls``, only the fence of each lock, and a file ``backup`` in the archive.
"""

from __future__ import annotations

import gzip
import json
import subprocess
import sys
import tarfile
from hashlib import sha256
from math import inf
from pathlib import Path
from random import SystemRandom
from typing import Any

import attrs
import pytest
import trio

from huton._api.node import Node, make_server_context
from huton._api.open import open_node
from huton._runtime.backend.submit import submit
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton.core.kv.commands import Release, Renew
from huton.core.kv.coordination.locks import get_lock, scan_locks
from huton.core.kv.results import ChangeResult, LockResult
from huton.core.raft.types import DATA_VERSION
from huton.core.replica import ClientWrite
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.write_types import SessionOver
from huton.errors import FormatTooNew, SessionExpired
from tests.compatibility.released.wall_clock import DAY_S, set_wall_clock
from tests.runtime.node.cluster import LocalCluster, free_address, single_node_config, wait_caught_up
from tests.support.files import find_files
from tests.support.releases import LAST_DATA_VERSION
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.usefixtures("steady_clock")]

FORMATS = find_files(Path(__file__).parent, "format-*")

EXPECTED: dict[Path, dict[str, Any]] = {path: json.loads((path / "expected.json").read_bytes()) for path in FORMATS}

GATE_FORMATS = {f"format-{version}" for version in (1, 4, 7, *range(10, LAST_DATA_VERSION + 1))}
"""The gate leaves out the directories of development builds. For format 9, it has those of ``test_features.py``."""

MARKS = {path: () if path.name in GATE_FORMATS else pytest.mark.long for path in FORMATS}

SINGLE_NODE_FORMATS = [
    pytest.param(path, name, id=f"{path.name}-{name}", marks=MARKS[path])
    for path, contents in EXPECTED.items()
    for name in contents
    if name not in ("backup", "three")
]
"""The directories of single-node clusters."""

NEWEST_FORMAT = max(FORMATS, key=lambda path: int(path.name.split("-")[1]))

newest_format_in_the_gate = pytest.mark.parametrize(
    ("released", "directory"),
    [
        pytest.param(*case.values, id=case.id, marks=() if NEWEST_FORMAT in case.values else pytest.mark.long)
        for case in SINGLE_NODE_FORMATS
    ],
)

BACKUPS = [path for path, contents in EXPECTED.items() if "backup" in contents]

SINCE_FORMAT_7 = [path for path in FORMATS if "session" in EXPECTED[path]["three"]]

since_format_7 = pytest.mark.parametrize(
    "released", [pytest.param(path, id=path.name, marks=MARKS[path]) for path in SINCE_FORMAT_7]
)

NEW_BUCKET = b"written since"
"""The name of a bucket that no released directory contains."""

DOWNTIME_S = 30 * DAY_S


@pytest.fixture(autouse=True)
def downtime(released: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Open the samples that count downtime ``DOWNTIME_S`` after they were written, to within two minutes."""
    if written_at := EXPECTED[released]["three"].get("written_at"):
        set_wall_clock(monkeypatch, written_at + DOWNTIME_S)


def without_downtime(expected: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in expected.items() if name != "written_at"}


def unpack(released: Path, path: Path) -> None:
    with tarfile.open(released / "data.tgz") as archive:
        archive.extractall(path)


def check_contents(node: Node, expected: dict[str, Any]) -> None:
    """Check that the node's local state matches *expected*, with no extra bucket except ``NEW_BUCKET``."""
    with node.view_local() as view:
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
        assert {name.hex() for name in view.buckets()} - {NEW_BUCKET.hex()} == {name for name in found if found[name]}
        for name, keys in expected.get("ttls", expected.get("ttl", {})).items():
            left = {entry.key.hex(): entry.ttl for entry in view.bucket(bytes.fromhex(name)).scan()}
            assert {key for key in left if left[key] != inf} == set(keys)
            passed, early = (DOWNTIME_S, 120) if "written_at" in expected else (0, 1)
            assert all(passed - early < seconds - left[key] < passed + 600 for key, seconds in keys.items()), left
        fences = expected.get("locks", {})
        if isinstance(fences, list):
            fences = {lock["name"]: lock["fence"] for lock in fences}
        assert {name.decode(): lock.fence for name, lock in scan_locks(view.state())} == fences
    assert node.status().cluster_id == expected["cluster_id"]


async def check_writable(node: Node, last_revision: int) -> None:
    """Check that a new write succeeds and gets a revision above *last_revision*."""
    bucket = node.bucket(NEW_BUCKET)
    first = await bucket.set(b"k", b"1")
    assert first > last_revision
    assert await bucket.compare_and_set(b"k", b"2", expected_revision=first) > first


@pytest.mark.slow
@pytest.mark.parametrize(("released", "directory"), SINGLE_NODE_FORMATS)
async def test_released_directory_keeps_its_data_and_accepts_writes(
    tmp_path: Path, released: Path, directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Open directories with and without a checkpoint. Open each twice, because the first start modifies it.

    Afterwards, a version that supports only format 1 rejects the upgraded directory.
    """
    expected = EXPECTED[released][directory]
    unpack(released, tmp_path)
    config = single_node_config(tmp_path / directory, name=expected["name"])

    async with open_node(config) as node:
        await node.wait_ready()
        check_contents(node, expected)
        await check_writable(node, expected["applied"])
    async with open_node(attrs.evolve(config, data_version=DATA_VERSION)) as node:
        await node.wait_ready()
        check_contents(node, expected)
        assert node.bucket(NEW_BUCKET).get_local(b"k") == b"2"
        await until(lambda: node.status().data_version == DATA_VERSION, "the data version is upgraded")
        assert await node.bucket(NEW_BUCKET).set(b"k", b"3") > expected["applied"] + 2
        check_contents(node, expected)
    with monkeypatch.context() as older:
        older.setattr("huton._lmdb.directory.DATA_VERSION", 1)
        with pytest.raises(FormatTooNew, match="up to 1"):
            async with open_node(config):
                pass


@pytest.mark.slow
@newest_format_in_the_gate
async def test_released_directory_can_force_a_new_cluster(tmp_path: Path, released: Path, directory: str) -> None:
    """A cluster may lose its quorum before it is upgraded. The new cluster does not count the downtime."""
    expected = without_downtime(EXPECTED[released][directory])
    unpack(released, tmp_path)
    (salvaged,) = open_salvaged_directories([tmp_path / directory], 1 << 30)
    assert salvaged.losses == []
    cluster_info = force_new_cluster(salvaged, 1 << 30, SystemRandom().randbytes)

    async with open_node(single_node_config(tmp_path / directory, name=expected["name"])) as node:
        await node.wait_ready()
        check_contents(node, expected | {"cluster_id": cluster_info.cluster_id.hex(), "locks": {}})
        await check_writable(node, expected["applied"] + (1 << 40))


@pytest.mark.slow
@pytest.mark.parametrize("released", BACKUPS, ids=lambda path: path.name)
async def test_a_released_backup_is_restored(tmp_path: Path, released: Path) -> None:
    """The restored cluster has a new id and the same keys."""
    expected = EXPECTED[released]["backup"]
    unpack(released, tmp_path)

    async with open_node(single_node_config(tmp_path / "new", restore=tmp_path / "backup")) as node:
        await node.wait_ready()
        cluster_id = node.status().cluster_id
        assert cluster_id != expected["cluster_id"]
        check_contents(node, expected | {"cluster_id": cluster_id, "locks": {}})
        await check_writable(node, expected["applied"] + (1 << 40))


@since_format_7
async def test_a_backup_restores_the_keys_without_the_lock(tmp_path: Path, released: Path) -> None:
    """Values, revisions and TTLs are those of the directory that was backed up. Downtime does not count."""
    expected = without_downtime(EXPECTED[released]["log-only"])
    (tmp_path / "backup").write_bytes(gzip.decompress((released / "backup.gz").read_bytes()))

    async with open_node(single_node_config(tmp_path / "new", restore=tmp_path / "backup")) as node:
        await node.wait_ready()
        check_contents(node, expected | {"cluster_id": node.status().cluster_id, "locks": {}})
        await check_writable(node, expected["applied"] + (1 << 40))


async def check_lock(node: Node, expected: dict[str, Any]) -> None:
    """Check that the holder of the stored lock can renew and release it with its token."""
    [held] = expected["locks"]
    backend, name, token = make_server_context(node).backend, held["name"].encode(), held["token"].encode()
    lock = get_lock(backend.state(), name)
    assert (lock.holder.token, lock.holder.label) == (token, held["label"])
    assert (await submit(backend, Renew(name, token, held["fence"]), LockResult)).fence == held["fence"]
    assert (await submit(backend, Release(name, token), ChangeResult)).changed


async def check_session(node: Node, expected: dict[str, Any]) -> None:
    """Check that a resent command is not applied again. It gets the stored result, unless downtime has counted."""
    stored = expected["session"]
    write = ClientWrite(ClientSession(stored["id"], 0, remote=True), 1, bytes.fromhex(stored["command"]))
    backend = make_server_context(node).backend
    if "written_at" in expected:
        with pytest.raises((SessionOver, SessionExpired)):
            await backend.submit(write)
    else:
        assert (await backend.submit(write)).hex() == stored["answer"]
    check_contents(node, expected)


@pytest.mark.parametrize("directory", ["log-only", "checkpointed"])
@since_format_7
async def test_the_lock_and_the_session_still_work(tmp_path: Path, released: Path, directory: str) -> None:
    """A client that was connected before the upgrade continues where it stopped."""
    expected = without_downtime(EXPECTED[released][directory])
    unpack(released, tmp_path)
    config = single_node_config(tmp_path / directory, name=expected["name"], pause_time_while_down=True)

    async with open_node(config) as node:
        await node.wait_ready()
        await check_session(node, expected)
        await check_lock(node, expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    "released",
    [
        pytest.param(path, id=path.name, marks=() if path == NEWEST_FORMAT else pytest.mark.long)
        for path in SINCE_FORMAT_7
    ],
)
def test_a_released_schedule_replays(released: Path) -> None:
    """Simulator runs that users saved stay valid, although their traces may change."""
    command = [sys.executable, "-m", "huton.sim", "replay", str(released / "schedule.jsonl")]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("released", [pytest.param(path, id=path.name, marks=MARKS[path]) for path in FORMATS])
async def test_released_cluster_keeps_its_data_and_accepts_writes(tmp_path: Path, released: Path) -> None:
    """All members restart at new addresses, and each has all the data."""
    expected = EXPECTED[released]["three"]
    unpack(released, tmp_path)

    addresses = {name: free_address() for name in expected.get("names", "abc")}
    configs = {
        name: single_node_config(
            tmp_path / "three" / name, name=name, bind=address, expect=3, peers=tuple(addresses.values())
        )
        for name, address in addresses.items()
    }
    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(tmp_path, configs, nursery)
        await cluster.start()
        await cluster.ready()
        await wait_caught_up(cluster)
        for node in cluster.nodes.values():
            check_contents(node, expected)
        for node in cluster.nodes.values():
            await check_writable(node, expected["applied"])
        if "session" in expected:
            await check_session(cluster.node("b"), expected)
            await check_lock(cluster.node("c"), expected)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@newest_format_in_the_gate
async def test_new_member_can_join_a_released_cluster(tmp_path: Path, released: Path, directory: str) -> None:
    """The new member receives the whole log or a snapshot, and has the same data."""
    expected = EXPECTED[released][directory]
    unpack(released, tmp_path)
    config = single_node_config(tmp_path / directory, name=expected["name"], data_version=DATA_VERSION)
    async with open_node(config) as node:
        await node.wait_ready()
        await check_writable(node, expected["applied"])
        joining_config = attrs.evolve(config, name="new", data_dir=tmp_path / "new", expect=None, join=(node.address,))
        async with open_node(joining_config) as other:
            await other.wait_ready()
            check_contents(other, expected)
            await check_writable(other, expected["applied"] + 2)
            await until(lambda: node.status().data_version == DATA_VERSION, "the data version is upgraded")
            await until(lambda: {member.part for member in node.members()} == {"voter"}, "a vote")
            entries = [await each.bucket(NEW_BUCKET).get_entry(b"k") for each in (node, other)]
            assert entries[0] == entries[1]
