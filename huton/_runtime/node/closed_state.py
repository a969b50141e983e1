"""Let programs read a data directory after its node has stopped; see ``huton._lmdb.mapped.closed``."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from huton._lmdb.mapped.closed import CLOSED_FILE, Summary, encode_closed_state
from huton._lmdb.permissions import inherit_access
from huton._lmdb.state import LmdbStateReader
from huton._lmdb.storage import LmdbStorage
from huton._runtime.node.local_node import LocalNode
from huton._util.system import files
from huton._util.system.locks import HAS_PROCESS_LOCKS
from huton.core.peers import AddressBook
from huton.core.storage.interface import Storage
from huton.errors import StorageError

CHANGES_BYTES_MAX: Final = 64 << 20
"""With more changes since its last checkpoint, a node closes at once, and the next reader starts a node."""

SETTLE_POLL_NS: Final = 2_000_000
SETTLE_POLLS_MAX: Final = 1000


async def wait_until_settled(node: LocalNode) -> None:
    """Give a sole member that is about to stop a moment for its last writes, such as the end of a client's session."""
    clock = node.env.clock
    for _ in range(SETTLE_POLLS_MAX):
        await clock.sleep_until(clock.now() + SETTLE_POLL_NS)
        raft = None if node.driver is None else node.driver.replica.raft
        if raft is None or raft.peers or raft.disk_full or raft.applied == raft.log.last_index:
            return


def leave_closed_state(node: LocalNode, storage: Storage) -> None:
    """Make *storage* write ``CLOSED_FILE`` when it closes, if the next node is certain to have the state of *node*.

    *node* must have stopped without an error.
    """
    if not HAS_PROCESS_LOCKS or not isinstance(storage, LmdbStorage) or node.driver is None or node.is_handing_over:
        return
    replica, clock = node.driver.replica, node.env.clock
    raft, overlay, base = replica.raft, replica.overlay, replica.overlay.base
    # An entry that is not applied yet would take effect at the next start.
    is_settled = raft.may_read_alone and raft.applied == raft.log.last_index and not replica.is_applying
    is_alone = not raft.peers and all(member.id == node.me.id for member in AddressBook.decode(storage.peers).members())
    is_trusted = not node.direct_reads.is_paused and storage.quarantined_at is None
    if not (is_settled and is_alone and is_trusted and isinstance(base, LmdbStateReader)):
        return
    with suppress(OSError, StorageError):
        if overlay.bytes_total > min(CHANGES_BYTES_MAX, storage.free_space().state):
            return
        with base.environment.read() as transaction:
            transaction_id = transaction.id()
        # In this order, a pause between the readings makes the offset too high, which is safe.
        utc = clock.utc()
        cluster_time = max(raft.cluster_time, raft.clock.estimate(clock.now()))
        summary = Summary(
            replica.revisions.version,
            base.checksum_seed,
            storage.log_page_bytes,
            base.generation,
            transaction_id,
            replica.revision,
            overlay.cluster_time,
            cluster_time - utc,
        )
        older, newer = overlay.layers()
        changes = {key: value for key, value in {**older, **newer}.items() if key.startswith((b"b", b"k"))}
        storage.before_unlock = partial(_write, node, storage.identity.name, summary, changes)


def _write(node: LocalNode, name: str, summary: Summary, changes: Mapping[bytes, bytes | None]) -> None:
    """Write the file, if possible. It needs no sync, because readers ignore its damaged parts."""
    path = node.config.data_dir / CLOSED_FILE
    try:
        contents = list(encode_closed_state(str(path.parent), name, summary, changes))
        node.check_directory()  # Otherwise the fingerprint might be that of another database.
        # The file is always a new one, because a reader may have mapped its predecessor.
        with os.fdopen(files.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as file:
            inherit_access(path, shared=True)
            file.writelines(contents)
    except OSError, StorageError:
        with suppress(OSError):
            path.unlink()
