"""Force a new cluster from one member's data directory after quorum loss."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from random import SystemRandom
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio

from huton import CompareFailed, Config, CorruptRecord, OutdatedCopy, StorageError, open_node
from huton._lmdb.salvage import SalvagedDirectory
from huton._lmdb.verify import open_file_tree
from huton._runtime.node.recovery.force_new_cluster import (
    close_all,
    force_new_cluster,
    is_quorum,
    known_members,
    local_member,
    open_salvaged_directories,
)
from huton._runtime.node.recovery.probe import probe_members
from huton._runtime.node.system import system_env
from tests.runtime.node.cluster import local_cluster, local_contents, single_node_config, write
from tests.support.open_files import open_files_stay_in_place  # noqa: F401  # an autouse fixture
from tests.support.tls import make_tls
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


def env_with_one_timeout(config):
    """Return an ``Env`` whose first attempt to connect times out."""
    env, attempts = system_env(config), []

    async def connect(host, port):
        attempts.append(port)
        if len(attempts) == 1:
            raise TimeoutError
        return await env.network.connect(host, port)

    return attrs.evolve(env, network=SimpleNamespace(connect=connect))


MAP_SIZE_BYTES = 1 << 30


def open_salvaged(path: Path) -> SalvagedDirectory:
    (one,) = open_salvaged_directories([path], MAP_SIZE_BYTES)
    return one


def recover(path: Path) -> list[str]:
    """Force a new single-node cluster in the data directory *path*; return descriptions of the lost data."""
    remains = open_salvaged(path)
    force_new_cluster(remains, MAP_SIZE_BYTES, SystemRandom().randbytes)
    return remains.losses


async def run_until_exit(config: Config) -> None:
    """Run a node that is expected to stop with an error."""
    with trio.fail_after(DEADLINE_S):
        async with open_node(config):
            await trio.sleep_forever()


@pytest.mark.slow
async def test_forced_cluster_keeps_the_members_data(tmp_path: Path) -> None:
    """It uses higher revisions. Old members stop, and can rejoin with empty data directories."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        node = cluster.node("n2")
        await write(node, 50)
        await node.bucket("brief").set(b"later", b"", ttl=1000)
        last = await node.bucket("c").set(b"k", b"old")
        before, former = local_contents(node), node.status().cluster_id
        await cluster.stop()

        assert recover(tmp_path / "n2") == []
        cluster.configs["n2"] = attrs.evolve(cluster.configs["n2"], expect=1)
        await cluster.start("n2")
        await cluster.ready()
        node = cluster.node("n2")
        assert local_contents(node) == before
        assert 900 < (await node.bucket("brief").ttl(b"later") or 0) <= 1000
        assert [member.name for member in node.members()] == ["n2"]
        assert node.status().cluster_id != former
        with pytest.raises(CompareFailed):
            await node.bucket("c").compare_and_set(b"k", b"", expected_revision=last + 1)
        assert await node.bucket("c").compare_and_set(b"k", b"new", expected_revision=last) > (1 << 40) + last
        # The lost members may have had jobs, although this one had none.
        assert await node.queue("q").put(b"job") > (1 << 40) + last

        for name in ("n1", "n3"):
            with pytest.RaisesGroup(OutdatedCopy, flatten_subgroups=True, allow_unwrapped=True) as told:
                await run_until_exit(cluster.configs[name])
            assert f'join="{cluster.configs["n2"].bind}"' in repr(told.value)
        # The old members' dials must not make the new cluster refuse requests.
        await node.bucket("c").set(b"k", b"newer")
        joins = attrs.evolve(cluster.configs["n1"], data_dir=tmp_path / "new", expect=None, join=node.address)
        async with open_node(joins) as other:
            with trio.fail_after(DEADLINE_S):
                await other.wait_ready()
            assert local_contents(other) == before
            assert await other.bucket("c").get(b"k") == b"newer"


@pytest.mark.parametrize("marker", ["differs-at-1", "disputed"])
async def test_intact_directory_wins_among_equal_logs(tmp_path: Path, marker: str) -> None:
    intact, suspect = tmp_path / "intact", tmp_path / "suspect"
    async with open_node(single_node_config(intact)) as node:
        await node.wait_ready()
    shutil.copytree(intact, suspect)
    (next(suspect.glob("state.*")) / marker).touch()

    for paths in ([intact, suspect], [suspect, intact]):
        salvaged = open_salvaged_directories(paths, MAP_SIZE_BYTES)
        close_all(salvaged)
        assert salvaged[0].directory.path == intact


@pytest.mark.slow
async def test_newest_of_several_directories_is_chosen(tmp_path: Path) -> None:
    """Directories that are in use, invalid or from different clusters are rejected."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n3")
        for name in ("n1", "n2"):
            await cluster.node(name).bucket("b").set(b"k", b"v")
        with pytest.raises(StorageError, match="in use by another process"):
            open_salvaged_directories([tmp_path / "n3", tmp_path / "n1"], MAP_SIZE_BYTES)
        await cluster.stop()
    async with open_node(single_node_config(tmp_path / "other")) as node:
        await node.wait_ready()

    remains = open_salvaged_directories([tmp_path / "n3", tmp_path / "n1"], MAP_SIZE_BYTES)
    assert [one.identity.name for one in remains] == ["n1", "n3"]
    ids = [one.identity.node_id for one in remains]
    assert is_quorum(remains[0], ids)
    assert not is_quorum(remains[0], ids[:1])
    close_all(remains)
    with pytest.raises(StorageError, match="different clusters"):
        open_salvaged_directories([tmp_path / "n1", tmp_path / "other"], MAP_SIZE_BYTES)
    with pytest.raises(StorageError, match="not a huton data directory"):
        open_salvaged_directories([tmp_path / "n1", tmp_path], MAP_SIZE_BYTES)


@pytest.mark.slow
@pytest.mark.parametrize("lock", ["nothing", "a secret", "certificates"])
async def test_probe_reports_which_members_are_alive(
    tmp_path: Path, lock: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stopped member is not alive, and neither is one that was replaced by a new data directory."""
    monkeypatch.setattr("huton._runtime.node.system.CONNECT_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("huton._runtime.node.recovery.probe.HANDSHAKE_TIMEOUT_S", DEADLINE_S)
    settings: dict[str, Any] = {"peer_secret": lock if lock == "a secret" else None}
    if lock == "certificates":
        settings["tls"] = make_tls(tmp_path / "tls", "n1", "n2", "n3")
    async with local_cluster(tmp_path, **settings) as cluster:
        await cluster.ready()
        await cluster.stop("n1")
        remains = open_salvaged(tmp_path / "n1")

        async def ask(**settings: Any) -> dict[str, bool]:
            config = attrs.evolve(cluster.configs["n1"], **settings)
            others = [member for member in known_members(remains) if member.id != remains.identity.node_id]
            replies = await probe_members(config, local_member(remains), remains.cluster_info.cluster_id, others)
            return {reply.member.id.partition("#")[0]: reply.is_alive for reply in replies}

        assert await ask() == {"n2": True, "n3": True}
        # A stall of the probing process must not make a member look dead.
        with monkeypatch.context() as patch:
            patch.setattr("huton._runtime.node.recovery.probe.system_env", env_with_one_timeout)
            assert await ask() == {"n2": True, "n3": True}
        # A member that refuses the handshake still counts as alive.
        assert await ask(peer_secret="another one", tls=None) == {"n2": True, "n3": True}
        await cluster.stop("n3")
        assert await ask() == {"n2": True, "n3": False}
        # A node with a new data directory now runs at the address of n3.
        await cluster.stop("n2")
        address = cluster.configs["n3"].bind
        config = attrs.evolve(cluster.configs["n3"], data_dir=tmp_path / "new", expect=2, peers=address)
        async with open_node(config):
            assert await ask() == {"n2": False, "n3": False}
        remains.close()


async def fill(path: Path, count: int, **settings: int) -> list[tuple[bytes, bytes]]:
    """Create a single-node cluster with *count* keys at *path*; return its contents."""
    async with open_node(single_node_config(path, **settings)) as node:
        await node.wait_ready()
        await write(node, count)
        await until(lambda: node.status().applied_index == node.status().commit_index, "all to be applied")
        return local_contents(node)


async def contents(path: Path) -> dict[str, list[tuple[bytes, bytes]]]:
    """Return the contents of the single-node cluster at *path* by bucket, and check that it accepts writes."""
    async with open_node(single_node_config(path)) as node:
        await node.wait_ready()
        found = {
            name.decode(): [(entry.key, entry.value) for entry in await node.bucket(name).scan()]
            for name in await node.buckets()
        }
        for name in (*found, "new"):
            await node.bucket(name).set(b"new", b"")
        return found


def flip_bits(file: Path, text: bytes, at: int = 0) -> None:
    """Flip a bit in every occurrence of *text* in *file*, including pages of earlier transactions."""
    data = file.read_bytes()
    assert text in data
    file.write_bytes(data.replace(text, text[:at] + bytes((text[at] ^ 1,)) + text[at + 1 :]))


@pytest.mark.slow
@pytest.mark.parametrize("part", ["a key", "the bucket's name", "the sessions", "the root page"])
async def test_readable_part_of_corrupt_state_is_recovered(tmp_path: Path, part: str) -> None:
    """A normal start refuses the corrupt state. Recovery keeps all other keys, and the writes since the checkpoint."""
    path = tmp_path / "data"
    file = path / "state.0" / "data.mdb"
    stored = {b"%05d" % number: bytes(300) for number in range(2_000)}
    async with open_node(single_node_config(path, checkpoint_bytes=500_000)) as node:
        await node.wait_ready()
        await node.bucket("b").set_many(stored)
        await until(lambda: b"\x0101000" in file.read_bytes(), "a checkpoint")
        await node.bucket("b").set(b"recent", b"only in the log")
    assert b"only in the log" not in file.read_bytes()
    expected = {"b": stored | {b"recent": b"only in the log"}}
    if part == "a key":
        flip_bits(file, b"\x0101000")
        del expected["b"][b"01000"]
    elif part == "the bucket's name":
        flip_bits(file, b"sbb\1", at=2)
        expected = {"lost-1": stored, "b": {b"recent": b"only in the log"}}
    elif part == "the sessions":
        flip_bits(file, b"s\0s" + bytes(7), at=3)
    else:
        with open_file_tree(file) as tree, file.open("r+b") as stream:
            stream.seek(tree.file.tree.root * tree.file.page_bytes)
            stream.write(bytes(tree.file.page_bytes))
    with pytest.RaisesGroup(CorruptRecord, flatten_subgroups=True, allow_unwrapped=True):
        await run_until_exit(single_node_config(path))

    assert recover(path)
    assert {name: dict(items) for name, items in (await contents(path)).items()} == expected


async def test_damaged_job_is_dropped_and_reported(tmp_path: Path) -> None:
    """The other jobs of its queue are recovered."""
    path, values = tmp_path / "data", [b"job-%d" % number + bytes(2000) for number in range(5)]
    file = path / "state.0" / "data.mdb"
    async with open_node(single_node_config(path, checkpoint_bytes=1_000)) as node:
        await node.wait_ready()
        await node.queue("mail").put_many(values)
        await until(lambda: b"job-2" in file.read_bytes(), "a checkpoint")
    flip_bits(file, values.pop(2))

    assert recover(path)[-1] == "the queue 'mail' has 4 of its 5 jobs left"
    found = []

    async def run(job: Any) -> None:
        found.append(job.value)

    async with open_node(single_node_config(path)) as node:
        await node.wait_ready()
        await node.queue("mail", lease=DEADLINE_S).work(run, burst=True)
    assert sorted(found) == values


async def test_collection_with_a_lost_page_is_dropped_and_reported(tmp_path: Path) -> None:
    """The other collections of the bucket are recovered."""
    path, names = tmp_path / "data", [b"%05d" % number for number in range(300)]
    async with open_node(single_node_config(path, checkpoint_bytes=1_000)) as node:
        await node.wait_ready()
        await node.bucket("app").as_deque("damaged").extend([b"element-" + name for name in names])
        await node.bucket("app").as_deque("intact").extend(names)
        file = path / "state.0" / "data.mdb"
        await until(lambda: b"element-00150" in file.read_bytes(), "a checkpoint")
    flip_bits(file, b"element-00150")

    assert recover(path)[-1] == "part of the list 'damaged' in the bucket 'app' is unreadable: the whole key is lost"
    async with open_node(single_node_config(path)) as node:
        await node.wait_ready()
        assert [entry.key for entry in await node.bucket("app").scan()] == [b"intact"]
        assert await node.bucket("app").as_deque("intact").slice() == names


async def test_corrupt_log_is_recovered_up_to_the_corrupt_entry(tmp_path: Path) -> None:
    """Later entries are dropped, because they may depend on the missing one."""
    path = tmp_path / "data"
    async with open_node(single_node_config(path)) as node:
        await node.wait_ready()
        for number in range(100):
            await node.bucket("b").set(b"%03d" % number, b"value")
    flip_bits(path / "log" / "data.mdb", b"070\xc4\x05value")
    with pytest.RaisesGroup(CorruptRecord, flatten_subgroups=True, allow_unwrapped=True):
        await run_until_exit(single_node_config(path))

    (lost,) = recover(path)
    assert re.search(r"entry \d+.*: entries \d+ to \d+ are lost", lost)
    assert [key for key, _ in (await contents(path))["b"]] == [b"%03d" % number for number in range(70)]


async def test_unreadable_directory_is_left_unchanged(tmp_path: Path) -> None:
    """Recovery fails if no data can be read."""
    path = tmp_path / "data"
    await fill(path, 10)
    file = path / "log" / "data.mdb"
    file.write_bytes(bytes(file.stat().st_size))
    with pytest.raises(CorruptRecord, match="meta pages are damaged"):
        open_salvaged(path)
    assert not (path / "former").exists()
