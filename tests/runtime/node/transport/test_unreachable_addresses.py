"""Invalid member addresses, such as those that result from an unset environment variable."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton.core.peers import AddressBook
from huton.core.wire.handshake import MemberAddress
from huton.errors import InvalidRequest
from tests.core.storage.harness import open_lmdb_storage
from tests.runtime.node.cluster import LocalCluster, local_cluster, wait_caught_up
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

INVALID_ADDRESSES = (".internal:17440", "x" * 64 + ":17440", "a\0b:1", "127.0.0.1:99999", "no port")


def store_address(cluster: LocalCluster, name: str, other: str, address: str) -> None:
    """Store *address* as the last known address of *other* in the data directory of the stopped node *name*."""
    storage = open_lmdb_storage(cluster.configs[name].data_dir, name, bytes(16), map_size_bytes=1 << 30)
    assert storage.cluster_info is not None
    book = AddressBook.decode(storage.peers)
    book.set_members(storage.cluster_info.configuration.members)
    nowhere = [
        MemberAddress(one.node, address, one.starts + 1) if one.node.startswith(f"{other}#") else one
        for one in book.gossip_entries()
    ]
    storage.save_peers(AddressBook(entries={one.node: one for one in nowhere}).encode())
    storage.close()


@pytest.mark.slow
@pytest.mark.parametrize("address", INVALID_ADDRESSES)
async def test_members_start_despite_stored_invalid_address(tmp_path: Path, address: str) -> None:
    """An older version stored such addresses and then crashed at each start. Now the member is found again."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop()
        for name in ("n1", "n2"):
            store_address(cluster, name, "n3", address)
        await cluster.start("n1", "n2")
        await cluster.ready()
        revision = await cluster.node("n1").bucket("b").set(b"k", b"v")
        assert revision

        await cluster.start("n3")
        await cluster.ready()
        await wait_caught_up(cluster)


async def test_add_member_rejects_invalid_address(tmp_path: Path) -> None:
    """The address is rejected before any connection is attempted."""
    async with local_cluster(tmp_path, 1) as cluster:
        await cluster.ready()
        for address in INVALID_ADDRESSES:
            with pytest.raises(InvalidRequest, match=r"host:(port|7420)"):
                await cluster.node("n1").add_member(address)
        await until(lambda: cluster.node("n1").status().leader == "n1", "the node to still be leader")
