"""Real members give disk space back, and their scans do not slow down with age."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import attrs
import pytest
import trio
from click.testing import CliRunner

import huton
from huton._lmdb.mapped.closed import load_closed_state
from huton._runtime.node.recovery.startup import _log_bytes_kept_alone
from huton._util.system import files
from huton.cli import main
from huton.config import make_directory_config
from huton.errors import AdminRequestRefused, NotUpgraded, OutcomeUnknown
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]

MIB = 1 << 20


def state_bytes(path: Path) -> int:
    return sum(file.stat().st_size for file in path.glob("state.*/data.mdb"))


async def save(node: huton.Node) -> None:
    await node._backend.core._compactor._save_deletions()


async def fill_and_delete(node: huton.Node, mib: int = 12) -> None:
    await node.bucket("kept").set("key", b"value")
    await node.bucket("b").set_many(items := {str(number): bytes(MIB) for number in range(mib)})
    await save(node)
    await node.bucket("b").delete(*items)


async def run_command(*arguments: object) -> tuple[int, str]:
    result = await trio.to_thread.run_sync(CliRunner().invoke, main, list(map(str, arguments)))
    return result.exit_code, result.stdout


def test_closing_shrinks_the_state_and_leaves_it_readable(tmp_path):
    write_and_close(tmp_path, fill_and_delete)

    assert state_bytes(tmp_path) < MIB
    closed = load_closed_state(tmp_path)
    assert (closed.try_get(b"kept", b"key"), closed.try_get(b"b", b"0")) == (b"value", None)


@pytest.mark.parametrize("deletes", [False, True])
async def test_a_watch_resumes_after_a_close_that_cannot_shrink_the_state(tmp_path, deletes):
    async with huton.open_node(single_node_config(tmp_path)) as node:
        bucket = node.bucket("b")
        await bucket.set("saved", bytes(10_000))
        await save(node)
        for _ in range(14):
            await node.bucket("other").set("key", bytes(MIB))
        revision = await bucket.set("seen", b"")
        await (bucket.delete("saved") if deletes else bucket.set("saved", b""))

    async with huton.open_node(single_node_config(tmp_path)) as node, node.bucket("b").watch(since=revision) as watch:
        batch = await anext(watch)
        assert (batch.reset, [change.key for change in batch.changes]) == (False, [b"saved"])


@pytest.mark.parametrize("case", ["cancelled", "handover", "disputed", "partial entry"])
async def test_only_an_ordinary_stop_shrinks_the_state(tmp_path, case):
    with trio.CancelScope() as scope:
        async with huton.open_node(single_node_config(tmp_path)) as node:
            await fill_and_delete(node)
            core = node._backend.core
            core.is_handing_over = case == "handover"
            core.driver.replica.has_partial_entry = case == "partial entry"
            if case == "disputed":
                core._storage.save_dispute(("n2",))
            scope.cancel()
            await trio.sleep_forever()

    assert (state_bytes(tmp_path) < MIB) == (case == "cancelled")


async def test_the_command_sweeps_and_compacts_a_closed_directory(tmp_path):
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.bucket("b").set_many({str(number): bytes(500) for number in range(5000)})
        await save(node)
        await node.bucket("b").clear()
    assert state_bytes(tmp_path) > 2 * MIB

    assert (await run_command("compact", "--data-dir", tmp_path))[0] == 0

    assert state_bytes(tmp_path) < MIB // 8


async def test_members_compact_in_turn_while_they_serve(tmp_path, monkeypatch):
    monkeypatch.setattr("huton._lmdb.compaction.STEP_BYTES", 10_000)
    async with local_cluster(tmp_path, checkpoint_bytes=2000, view_age_max=5 * DEADLINE_S) as cluster:
        await cluster.ready()
        node, written, done = cluster.node("n1"), {b"%03d" % number: bytes(1000) for number in range(100)}, trio.Event()
        await node.bucket("live").set_many(written)
        await fill_and_delete(node, 3)

        async def keep_writing():
            while not done.is_set():
                key = b"%03d" % ((number := await node.bucket("kept").increment("n")) * 37 % 100)
                written[key] = b"%05d" % number * 200
                await node.bucket("live").set(key, written[key])

        async with node.view() as view:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_writing)
                exit_code, output = await run_command("compact", "--json", "--data-dir", tmp_path / "n1")
                done.set()
            assert set(view.bucket("live").values()) == {bytes(1000)}
        assert (exit_code, len(json.loads(output)["members"])) == (0, 3)
        await until(lambda: all(state_bytes(tmp_path / name) < 2 * MIB for name in cluster.names), ignoring=OSError)
        for _ in range(2):
            for each in cluster.nodes.values():
                assert {entry.key: entry.value for entry in await each.bucket("live").scan()} == written
            await cluster.stop()
            await cluster.start()


async def test_members_that_cannot_compact_are_reported(tmp_path, monkeypatch):
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        node = cluster.node("n1")
        core = node._backend.core
        await cluster.stop("n3")
        await until(lambda: [member.name for member in node.members() if not member.reachable] == ["n3"])
        cluster.node("n2")._backend.core._storage.quarantine(1)

        exit_code, output = await run_command("compact", "n3", "n2", "n1", "--data-dir", tmp_path / "n1")

        assert exit_code == 1
        assert [line.split()[-1] for line in output.splitlines()] == ["unreachable", "verify'", "MiB"]
        assert (await run_command("compact", "n4", "--data-dir", tmp_path / "n1"))[0] == 2
        core._compactor._timeout_s = 0.1
        with pytest.raises(OutcomeUnknown, match="no reply from n3"):
            await core.compact_member("n3")
        monkeypatch.setattr("huton._runtime.node.local_node.COMPACTION_SINCE", 1000)
        with pytest.raises(NotUpgraded):
            await core.compact_member("n2")


async def test_a_full_disk_compacts_within_its_reserve(tmp_path, monkeypatch):
    async with huton.open_node(single_node_config(tmp_path)) as node:
        await node.bucket("b").set("large", bytes(6 * MIB))
        await save(node)
        free_bytes = node._backend.core.config.disk_reserve_bytes // 2 + 4 * MIB
        monkeypatch.setattr(files, "free_disk_bytes", lambda path: free_bytes)
        with pytest.raises(AdminRequestRefused, match="not enough space for a copy"):
            await node._backend.core.compact_member("n1")

        assert await node.bucket("b").delete("large") == 1
        await node._backend.core.compact_member("n1")

        assert state_bytes(tmp_path) < MIB


async def test_a_disk_without_any_space_is_not_written(tmp_path, monkeypatch):
    """A write to the log would fail, and that stops the node."""
    # After a stall beyond its election timeout, the node would append an entry, notice the full disk and trim its log.
    async with huton.open_node(single_node_config(tmp_path, election_timeout=60)) as node:
        await fill_and_delete(node, 1)
        core = node._backend.core
        base = core._storage.log_base
        monkeypatch.setattr(files, "free_disk_bytes", lambda path: 0)

        with pytest.raises(AdminRequestRefused, match="not enough space to begin"):
            await core.compact_member("n1")

        assert core._storage.log_base == base


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
async def test_an_idle_worker_releases_the_replaced_file(tmp_path):
    def is_mapped():
        return f"{tmp_path}/state.0/" in Path("/proc/self/maps").read_text()

    async with huton.open(tmp_path) as node:
        await node.bucket("b").set("key", b"value")
        await until(lambda: node.bucket("b").scan_local() and is_mapped())

        assert (await run_command("compact", "--data-dir", tmp_path))[0] == 0

        await until(lambda: not is_mapped())
        assert await node.bucket("b").get("key") == b"value"


def test_a_sole_member_keeps_a_short_log_only_by_default(tmp_path):
    def kept(**settings):
        return _log_bytes_kept_alone(make_directory_config(tmp_path / "data", settings))

    assert kept() == 4 * MIB
    assert kept(log_bytes_kept=attrs.fields(huton.Config).log_bytes_kept.default) is None
    assert kept(backup_dir=tmp_path / "backups", backup_log_interval=1) is None


@pytest.mark.parametrize("size", [1, 2])
async def test_the_log_is_short_only_without_other_members(tmp_path, size):
    async with local_cluster(tmp_path, size) as cluster:
        node = cluster.node("n1")
        for _ in range(10):
            await node.bucket("b").set("key", bytes(MIB))
        await node._backend.core.compact_member("n1")

        assert ((await node.metrics()).log < 7 * MIB) == (size == 1)


@pytest.mark.parametrize("in_view", [False, True])
async def test_scans_stop_passing_deleted_keys(tmp_path, in_view):
    async with huton.open_node(single_node_config(tmp_path)) as node:
        bucket, keys = node.bucket("b"), [b"%04d" % number for number in range(2000)]
        await bucket.set_many(dict.fromkeys(keys, b""))
        await save(node)
        await bucket.delete(*keys[:-1])
        overlay = node._backend.core.driver.replica.overlay
        assert overlay.changes_total >= 1999

        for _ in range(10):
            async with node.view() as view:
                (oldest,) = view.bucket("b").scan(limit=1) if in_view else await bucket.scan(limit=1)
            assert oldest.key == keys[-1]

        await until(lambda: not overlay.changes_total)
