"""``huton recover`` on the data directories of members that are no longer running."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from huton._lmdb.storage import LmdbStorage
from huton.cli import main
from huton.core.raft.types import Configuration, Member
from huton.core.storage.interface import ClusterInfo, Identity
from tests.core.storage.harness import entry, open_lmdb_storage, persist, persist_term
from tests.runtime.node.cluster import free_address

pytestmark = pytest.mark.real_time

MAP_SIZE_BYTES = 1 << 26


@pytest.fixture
def storages(tmp_path: Path) -> Iterator[dict[str, LmdbStorage]]:
    """The storage of members a, b and c, whose logs have 2, 3 and 4 entries and end in term 2."""
    identities = [Identity(name, name.encode() * 16) for name in "abc"]
    members = tuple(Member(identity.node_id, str(free_address())) for identity in identities)
    storages = {}
    for number, identity in enumerate(identities, start=1):
        storage = storages[identity.name] = open_lmdb_storage(
            tmp_path / identity.name, identity.name, identity.incarnation, map_size_bytes=MAP_SIZE_BYTES
        )
        storage.save_cluster_info(ClusterInfo(b"cluster 00000001", Configuration(members, 5)))
        storage.persist([persist_term(2), persist(entry(1), *[entry(2)] * number, first=1)])
    yield storages
    for storage in storages.values():
        storage.close()


def recover(tmp_path: Path, *names: str, take_over: bool = True) -> Result:
    directories = [f"--data-dir={tmp_path / name}" for name in names]
    return CliRunner().invoke(main, ["recover", "--quota-mib=64", *directories, *["--take-over"] * take_over])


def test_newest_directory_becomes_new_cluster(tmp_path: Path, storages: dict[str, LmdbStorage]) -> None:
    """The command also reports which writes may be lost and which may never have been acknowledged."""
    used = recover(tmp_path, "a")
    assert (used.exit_code, "another process" in used.output) == (2, True)
    for storage in storages.values():
        storage.close()

    asked = recover(tmp_path, "a", take_over=False)
    assert (asked.exit_code, "nothing was changed" in asked.output) == (2, True)
    assert "a: a, up to entry 2 of term 2\n" in asked.output
    assert "acknowledged writes may be lost" in asked.output
    assert "the last 2 entries" in asked.output

    done = recover(tmp_path, "a", "b")
    assert done.exit_code == 0, done.output
    assert "b: b, up to entry 3 of term 2 (most up to date)\n" in done.output
    assert "no acknowledged write is lost" in done.output
    assert f"{tmp_path / 'b' / 'former'}\n" in done.output

    mixed = recover(tmp_path, "a", "b")
    assert (mixed.exit_code, "different clusters" in mixed.output) == (2, True)
    again = recover(tmp_path, "b")
    assert (again.exit_code, "no recovery is needed" in again.output) == (3, True)


def test_missing_directory_is_rejected(tmp_path: Path, storages: dict[str, LmdbStorage]) -> None:
    """The command does not create the directory."""
    done = recover(tmp_path, "nowhere")
    assert (done.exit_code, f"{tmp_path / 'nowhere'} is not a huton data directory" in done.output) == (2, True)
    assert not (tmp_path / "nowhere").exists()
