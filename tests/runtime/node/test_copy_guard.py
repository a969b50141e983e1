"""Copied data directories whose last leader is down, with real nodes on loopback."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import attrs
import pytest
import trio
from click.testing import CliRunner

from huton._api.open import open_node
from huton._lmdb.directory import JOURNAL_FILE
from huton._runtime.node import readiness
from huton._runtime.node.transport.address_store import AddressStore
from huton._util.system import files
from huton.cli import main
from huton.core.peers import AddressBook
from huton.core.wire.handshake import decode_addresses, encode_addresses
from huton.errors import SafetyViolation
from tests.runtime.node.cluster import LocalCluster, free_address, local_cluster
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture
def needs_file_ids(tmp_path: Path) -> None:
    if not files.file_id(tmp_path):
        pytest.skip("the file system does not report creation times")


def replace_with(copy: Path, directory: Path) -> None:
    """The new files often get the inode numbers of the deleted ones."""
    shutil.rmtree(directory)
    shutil.copytree(copy, directory)


async def lose_a_write_on_n2(cluster: LocalCluster) -> int:
    """Stop all members, and return their term. Only n1 has ``k``, because n3 was down and n2 returns to a copy."""
    directory = cluster.directory
    await cluster.ready()
    await cluster.stop("n2")
    shutil.copytree(directory / "n2", directory / "copy")
    await cluster.start("n2")
    await cluster.stop("n3")
    await cluster.ready()
    await cluster.node("n1").bucket("b").set(b"k", b"v")
    await until(lambda: cluster.node("n1").bucket("b").get_local(b"k"), "n1 to apply the write")
    term = cluster.node("n1").status().term
    await cluster.stop()
    replace_with(directory / "copy", directory / "n2")
    return term


@pytest.mark.slow
@pytest.mark.usefixtures("needs_file_ids")
async def test_old_copy_waits_for_the_member_with_the_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A restart does not end the wait."""
    monkeypatch.setattr(readiness, "LOG_INTERVAL_NS", 100_000_000)
    async with local_cluster(tmp_path) as cluster:
        await lose_a_write_on_n2(cluster)
        await cluster.start("n2", "n3")
        await cluster.stop("n2")
        caplog.clear()
        await cluster.start("n2")
        await until(
            lambda: "n2 is a copy" in caplog.text and "with take_over" in caplog.text, "the reason for the wait"
        )
        assert "see take_over" in caplog.text, "the warning at the start names the way out too"
        await cluster.sleep_at_least(3 * cluster.configs["n2"].election_timeout)
        assert cluster.node("n3").status().leader is None

        await cluster.start("n1")
        await cluster.ready()

        assert await cluster.node("n2").bucket("b").get(b"k") == b"v"


@pytest.mark.slow
@pytest.mark.usefixtures("needs_file_ids")
async def test_a_member_whose_journal_was_replaced_is_a_copy(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """rsync skips the log's database if the member has since written only to its journal."""
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        await cluster.stop()
        await cluster.start("n1")
        await cluster.stop()
        shutil.copy2(tmp_path / "n1" / JOURNAL_FILE, tmp_path / "copy")
        shutil.move(tmp_path / "copy", tmp_path / "n1" / JOURNAL_FILE)
        assert "is a copy" not in caplog.text

        await cluster.start()
        await cluster.ready()

        assert caplog.text.count("this data directory is a copy") == 1


@pytest.mark.slow
@pytest.mark.usefixtures("needs_file_ids")
async def test_status_names_the_copy_while_it_prevents_an_election(tmp_path: Path) -> None:
    """Without that, it would report a lost quorum, and suggest a recovery."""

    async def wait_for_status(pattern: str, *options: str) -> str:
        async def matching_output() -> str:
            arguments = ["status", "--address", str(http), *options]
            output = (await trio.to_thread.run_sync(CliRunner().invoke, main, arguments)).output
            return output if re.search(pattern, output) else ""

        return await until(matching_output, f"{pattern} in the status")

    reason = "waiting for .* n2 is a copy.*--take-over"
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        await cluster.stop()
        copy, http = shutil.copytree(tmp_path / "n2", tmp_path / "copy"), free_address()
        cluster.configs["n2"] = attrs.evolve(cluster.configs["n2"], data_dir=copy, http=http)
        await cluster.start("n2")

        assert "huton recover" not in await wait_for_status(reason)
        await wait_for_status(f"not ready .* {reason}", "--wait", "--timeout", "0.1")

        await cluster.start("n1")
        await cluster.ready()
        assert "waiting_for" not in await wait_for_status('"leader": ?"n', "--json")


@pytest.mark.slow
@pytest.mark.usefixtures("needs_file_ids")
@pytest.mark.parametrize("stop_cancels_saving", [False, True])
async def test_all_members_move_to_new_disks_without_a_flag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stop_cancels_saving: bool
) -> None:
    """Afterwards, two members suffice again."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop()
        if stop_cancels_saving:
            monkeypatch.setattr(AddressStore, "save_soon", lambda *_: None)
        for name, config in cluster.configs.items():
            cluster.configs[name] = attrs.evolve(
                config, data_dir=shutil.copytree(config.data_dir, tmp_path / "new" / name)
            )
        await cluster.start()
        await cluster.ready()
        if stop_cancels_saving:  # Let the members notice their confirmation.
            await cluster.sleep_at_least(3 * cluster.configs["n1"].heartbeat_interval)
        await cluster.stop()

        await cluster.start("n1", "n2")

        await cluster.ready()
        assert await cluster.node("n1").bucket("b").set(b"k", b"v")


@pytest.mark.slow
async def test_member_keeps_writes_that_the_new_leader_lacks(tmp_path: Path) -> None:
    """``take_over`` lets the copy vote, as if it were an unrecognized snapshot of the disk."""
    async with local_cluster(tmp_path) as cluster:
        term = await lose_a_write_on_n2(cluster)
        cluster.configs["n2"] = attrs.evolve(cluster.configs["n2"], take_over=True)
        while not cluster.nodes or cluster.node("n2").status().term <= term:  # Otherwise n1 could win an election.
            await cluster.stop()
            await cluster.start("n2", "n3")
            await cluster.ready()

        for _ in range(2):
            with pytest.raises(SafetyViolation, match="only copy of acknowledged writes"), trio.fail_after(DEADLINE_S):
                async with open_node(cluster.configs["n1"]):
                    await trio.sleep_forever()


@pytest.mark.usefixtures("needs_file_ids")
def test_only_a_copy_has_another_file_id(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_bytes(b"old")
    before = files.file_id(file)

    file = file.rename(tmp_path / "moved")
    file.write_bytes(b"new")
    file.chmod(0o660)
    os.utime(file, (1, 1))

    assert files.file_id(file) == before
    assert files.file_id(Path(__file__)) != before


def test_an_older_release_drops_the_file_id() -> None:
    """It may have confirmed the member on other files."""
    record = AddressBook(file_id="inode 1").encode()

    assert AddressBook.decode(record).file_id == "inode 1"
    assert AddressBook.decode(encode_addresses(decode_addresses(record))).file_id == ""
