"""After all three agents are killed under load, a cluster can be recovered from any one data directory."""

from __future__ import annotations

import shutil
import signal
import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from random import SystemRandom

import pytest

from huton._lmdb.storage import LmdbStorage
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton.core.kv.commands import Set, decode_command
from huton.core.kv.keyspace import scan
from huton.core.raft.types import Index
from huton.core.replica.sessions.encoding import decode_commands
from huton.errors import HutonError
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.stored_data import MAP_SIZE_BYTES, open_storage

pytestmark = pytest.mark.real_time


class Writer(threading.Thread):
    """Writes consecutive keys to one agent until a write fails, and records the acknowledged keys."""

    def __init__(self, child: Agent, name: str) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[bytes] = []
        self._client, self._name = child.client, name

    def run(self) -> None:
        for number in count():
            key = b"%s.%d" % (self._name.encode(), number)
            try:
                self._client.set("load", key, b"x")
            except HutonError:
                return
            self.acknowledged.append(key)


def keys_in_log(storage: LmdbStorage) -> Iterator[bytes]:
    """Yield the keys of all writes in the log, which must not have been compacted."""
    boot = storage.recover()
    assert boot.snapshot.index == 0
    for entry in storage.read_log(Index(1), boot.last_index, 1 << 30):
        for _, _, commands in decode_commands(entry.data) or ():
            for _, command in commands:
                decoded = decode_command(command)
                if isinstance(decoded, Set):
                    yield decoded.key


@pytest.mark.slow
def test_each_data_directory_can_be_recovered_after_sigkill(tmp_path: Path) -> None:
    """Recovery restores every write in the log. At least one log has all acknowledged writes."""
    children = make_agents(["a", "b", "c"], tmp_path)
    with stop_on_exit(children):
        for child in children:
            child.start()
        for child in children:
            child.wait_ready(DEADLINE_S)
        writers = [Writer(child, f"{child.name}{number}") for child in children for number in range(3)]
        for writer in writers:
            writer.start()
        wait_until(lambda: all(len(writer.acknowledged) > 20 for writer in writers))
        for child in children:
            child.signal(signal.SIGKILL)
        for child in children:
            child.wait()
        for writer in writers:
            writer.join(DEADLINE_S)
        acknowledged = {key for writer in writers for key in writer.acknowledged}

        missing = []
        for child in children:
            path = tmp_path / child.name
            # Inspect a copy, because opening the directory would clean up after the crash.
            storage = open_storage(shutil.copytree(path, tmp_path / f"{child.name}-copy"), child.name)
            held = set(keys_in_log(storage))
            storage.close()
            if child is children[0]:
                assert huton("recover", "--data-dir", str(path), "--take-over").returncode == 0
            else:
                (remains,) = open_salvaged_directories([path], MAP_SIZE_BYTES)
                force_new_cluster(remains, MAP_SIZE_BYTES, SystemRandom().randbytes)
            storage = open_storage(path, child.name)
            recovered = {entry.key for entry in scan(storage.state(), b"load")}
            storage.close()
            assert recovered == held
            missing.append(acknowledged - recovered)
        assert set() in missing

        children[0].expect = 1
        children[0].start()
        children[0].wait_ready(DEADLINE_S)
        assert children[0].client.get("load", writers[0].acknowledged[0]) == b"x"
