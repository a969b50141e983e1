"""Continuous backup takes only the space and the CPU time that its node can spare."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._runtime.backups import archive_host, directory
from huton.config import Config
from tests.runtime.backups.disk import descriptors_in
from tests.runtime.node.mock_time import MockTime, on_mock_time
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

RESERVE = 1 << 20


def make_host(path, disk=None):
    config = Config(name="a", data_dir=path, disk_reserve_bytes=RESERVE)
    env = SimpleNamespace(clock=MockTime(), offload=trio.to_thread)
    return archive_host.NodeShipperHost(config, env, SimpleNamespace(disk=disk), SimpleNamespace(start_soon=None))


@on_mock_time
async def test_a_sleep_lasts_for_its_duration(tmp_path):
    """The shipper polls, so it would otherwise block the node's event loop."""
    host = make_host(tmp_path)
    for seconds in (2, 4):
        await host.sleep(2 * 10**9)
        assert trio.current_time() == pytest.approx(seconds)


@pytest.mark.parametrize("spare", [0, -1])
async def test_a_snapshot_needs_space_for_a_copy_and_is_closed_after_a_cancellation(tmp_path, spare):
    async def read_snapshot():
        readers.append(None)
        return SimpleNamespace(close=readers.pop)

    readers, space = [], SimpleNamespace(disk=1000 + 2 * RESERVE + spare, state_used=1000, reserve=RESERVE)
    host = make_host(tmp_path, SimpleNamespace(recent_free_space=lambda: space, read_snapshot=read_snapshot))
    with pytest.raises(OSError, match="no space") if spare else nullcontext(), trio.CancelScope() as scope:
        async with host.open_snapshot():
            assert readers
            scope.cancel()

    assert not readers


@pytest.mark.parametrize("spare", [1, 0])
async def test_a_spool_needs_twice_its_size_and_leaves_no_file(tmp_path, monkeypatch, spare):
    monkeypatch.setattr(archive_host, "free_disk_bytes", lambda _: 2 * (1000 + RESERVE) + spare)
    monkeypatch.setattr(directory, "CLEANUP_WAIT_S", DEADLINE_S)
    (tmp_path / SNAPSHOTS_DIRECTORY).mkdir()
    async with make_host(tmp_path).open_spool(1000) as spool:
        assert (spool is not None) == bool(spare)
        if spare:
            spool.write(b"base")
            assert spool.read(2, 1) == b"as"

    assert (list((tmp_path / SNAPSHOTS_DIRECTORY).iterdir()), descriptors_in(tmp_path)) == ([], [])
