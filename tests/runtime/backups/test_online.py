"""Online backups of a running node."""

from __future__ import annotations

import io
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import trio

import huton._runtime.backend.backup_stream
from huton import Closed, Node, NoLeader, OutcomeUnknown, ViewExpired, open_node
from huton.core.kv.backup import BackupReader
from tests.runtime.node.cluster import local_cluster, local_contents, single_node_config, wait_caught_up, write
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

Pairs = list[tuple[bytes, bytes]]


async def take_backup(node: Node, **options: Any) -> bytes:
    async with aclosing(node.backup(**options)) as backup:
        return b"".join([block async for block in backup])


def pairs_in(backup: bytes) -> Pairs:
    """Return the key-value pairs of the bucket ``b`` in *backup*."""
    return [
        (kept[0], kept[1]) for name, keys in BackupReader(io.BytesIO(backup)).chunks() if name == b"b" for kept in keys
    ]


@pytest.mark.slow
async def test_backup_is_a_point_in_time_snapshot(tmp_path: Path) -> None:
    """Writes made during the backup are not included, not even partially."""
    async with open_node(single_node_config(tmp_path, checkpoint_bytes=50_000, view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 2_000)
        before, revision = local_contents(node), await node.bucket("c").set(b"last", b"1")
        other = node.bucket("b")

        async with aclosing(node.backup()) as blocks:
            backup = await anext(blocks)
            for number in range(500):
                await other.set_many({b"%05d" % number: b"new", b"%05d" % (number + 5_000): b"new"})
            async for block in blocks:
                backup += block

        assert pairs_in(backup) == before
        assert BackupReader(io.BytesIO(backup)).revision == revision


async def test_backup_is_linearizable_unless_local(tmp_path: Path) -> None:
    """A follower's backup includes all committed writes. Without a quorum, only a local backup works."""
    async with local_cluster(tmp_path, request_timeout=0.5) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        one, other, *_ = (name for name in cluster.names if name != leader)
        await until(lambda: cluster.node(leader).bucket("b").set(b"k", b"v"), ignoring=(NoLeader, OutcomeUnknown))

        assert pairs_in(await until(lambda: take_backup(cluster.node(one)), ignoring=NoLeader)) == [(b"k", b"v")]

        await wait_caught_up(cluster)
        await cluster.stop(leader, other)
        with pytest.raises(NoLeader):
            await take_backup(cluster.node(one))
        assert pairs_in(await take_backup(cluster.node(one), local=True)) == [(b"k", b"v")]


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
async def test_idle_backup_expires(tmp_path: Path) -> None:
    """An idle consumer loses its snapshot, but an active one may take much longer than ``view_age_max``."""
    async with open_node(single_node_config(tmp_path, view_age_max=0.3)) as node:
        await node.wait_ready()
        await write(node, 2_000)
        async with aclosing(node.backup()) as slow, aclosing(node.backup()) as idle:
            await anext(idle)
            clock = node._backend.core.env.clock
            begun = clock.now()
            async for _ in slow:
                await clock.sleep_until(clock.now() + 100_000_000)

            assert clock.now() - begun > 600_000_000
            assert not node._backend.core._read_snapshots._deadlines
            with pytest.raises(ViewExpired, match=r"not read for 0\.3 seconds"):
                await anext(idle)


@pytest.mark.slow
async def test_backup_is_throttled_during_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The backup pauses before a block only if there was a write since the previous block."""
    monkeypatch.setattr(huton._runtime.backend.backup_stream, "DUTY_CYCLE_DIVISOR", 1 << 30)
    monkeypatch.setattr(huton._runtime.backend.backup_stream, "PAUSE_NS_MAX", 100_000_000)
    async with open_node(single_node_config(tmp_path, view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 2_000)
        async with aclosing(node.backup()) as blocks:
            await anext(blocks)
            await node.bucket("b").set(b"k", b"v")
            begun = trio.current_time()
            await anext(blocks)
            assert trio.current_time() - begun >= 0.1

            monkeypatch.setattr(huton._runtime.backend.backup_stream, "PAUSE_NS_MAX", 10 * DEADLINE_S * 10**9)
            with trio.fail_after(DEADLINE_S):
                assert len([block async for block in blocks]) > 1


@pytest.mark.slow
async def test_closing_the_node_aborts_its_backups(tmp_path: Path) -> None:
    """Reading from a closed data directory would crash the process."""
    async with open_node(single_node_config(tmp_path, view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 2_000)
        backup = node.backup()
        await anext(backup)
    with pytest.raises(Closed):
        await anext(backup)
