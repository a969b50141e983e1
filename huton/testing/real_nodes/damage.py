"""Damage the files of a node at the end of a run. The node may stop, but must not serve or recover wrong data."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial

from huton._lmdb.directory import JOURNAL_FILE
from huton._lmdb.env import DATA_FILE
from huton._lmdb.journal import RECORD_HEADER
from huton.errors import CorruptRecord
from huton.sim.options import SECOND
from huton.testing.real_nodes.clients import KEYS, Client
from huton.testing.real_nodes.host import NodeProcess


def damage_journal(process: NodeProcess) -> bool:
    """Restart the node with a damaged first journal record. Return False if that would look like a torn write."""
    host = process.host
    path = host.disk.path / JOURNAL_FILE
    first_end = RECORD_HEADER.size + RECORD_HEADER.unpack_from(path.read_bytes())[1]
    if process.storage._log.journal_bytes <= first_end:
        return False
    host.crash(60 * SECOND, loses_power=False)
    data = bytearray(path.read_bytes())
    data[host.scheduler.random.randrange(first_end)] ^= 1
    path.write_bytes(data)
    host.start()
    return True


def damage_values(process: NodeProcess, *clients: Client) -> None:
    """Change a byte of each value in the running node's checkpoint, and let *clients* read all keys."""
    with (process.storage._state.environment.path / DATA_FILE).open("r+b") as file:
        for value in re.finditer(rb"\d{10} ", file.read()):
            file.seek(value.end() - 1)
            file.write(b"!")

    def read(client: Client, key: bytes) -> None:
        with suppress(CorruptRecord):
            client.record_read(key, 0, client.get(key, 0))

    for client in clients:
        for key in KEYS:
            client.process.start_thread(partial(client.attempt, partial(read, client, key)))
