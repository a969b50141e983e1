"""Real processes that share one data directory, some of which are killed."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest

import huton
from huton._runtime.shared.directory import OWNER_FILE, SOCKET_FILE
from tests.runtime.rpc.contract import check_node
from tests.support.shared_nodes import make_config, owner_pid
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


def shared_config(path: Path, **options: Any) -> huton.Config:
    """Return the configuration of the fixture ``path``. Programs must match it, or they log a warning."""
    return attrs.evolve(make_config(path, **options), view_age_max=DEADLINE_S)


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A shared directory that stays open in another process. Its path exceeds the length limit of a socket path."""
    path = tmp_path_factory.mktemp("shared") / ("long" * 30) / "one"
    with huton.sync.open_node(shared_config(path)) as node:
        node.wait_ready()
        yield path


@pytest.fixture
def node(path: Path) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(shared_config(path)) as node:
        yield node


@pytest.mark.slow
def test_shared_node_has_the_full_node_api(node: huton.sync.Node) -> None:
    """This includes local reads."""
    check_node(node, "methods")
    bucket = node.bucket("local")
    bucket.set_many({"a": b"1", "b": b"2"})

    assert (bucket.get_local("a"), bucket.get_local("none", b"?")) == (b"1", b"?")
    assert bucket.get_entry_local("a") == bucket.get_entry("a")
    assert bucket.get_many_local(["b", "none"]) == bucket.get_many(["b", "none"])
    assert bucket.scan_local("b") == bucket.scan("b")
    assert bucket.count_local() == 2


@pytest.mark.slow
@pytest.mark.timing
def test_shared_node_passes_the_public_store_checks(path: Path) -> None:
    """This includes the checks of local reads. One check must renew a lock within its TTL of 1 s."""

    async def check() -> None:
        async with huton.aio.open_node(shared_config(path)) as node:
            await huton.testing.check_store(node)
            await huton.testing.check_local_reads(node, node.bucket("contract"))

    asyncio.run(check())


WORKER = """
import sys, huton
config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, shared=True,
                      request_timeout=120, view_age_max=120)
with huton.sync.open_node(config) as node:
    for _ in range(int(sys.argv[2])):
        node.bucket("counted").increment("n")
"""


@pytest.mark.slow
def test_nothing_is_lost_or_doubled_when_the_owner_is_killed(path: Path, node: huton.sync.Node) -> None:
    """Threads and another process keep incrementing a counter while the owner is killed."""
    counter = node.bucket("counted")
    counts: list[int] = []

    def count() -> None:
        for _ in range(100):
            counts.append(counter.increment("n"))

    threads = [threading.Thread(target=count) for _ in range(3)]
    with subprocess.Popen([sys.executable, "-c", WORKER, str(path), "100"]) as worker:
        for thread in threads:
            thread.start()
        for at in (20, 150):
            wait_until(lambda at=at: len(counts) >= at)
            os.kill(owner_pid(path), signal.SIGKILL)
            seen = counter.get("n")
            local = counter.get_local("n")
            assert seen is not None
            assert local is not None
            assert int(seen) <= int(local)
        for thread in threads:
            thread.join()
        assert worker.wait(DEADLINE_S) == 0

    assert len(set(counts)) == 300
    assert counter.get("n") == b"400"


def test_only_views_end_when_the_owner_is_killed(path: Path, node: huton.sync.Node) -> None:
    """A lock stays held, and a watch and a transaction continue. A view raises ViewExpired."""
    bucket = node.bucket("open")
    bucket.set("a", b"1")
    with node.lock("open", ttl=DEADLINE_S) as lock, bucket.watch(since=1) as watch, node.view() as view:
        while not any(change.value == b"1" for change in watch.next().changes):
            pass
        with node.transaction() as transaction:
            inner = transaction.bucket("open")
            assert inner.get("a") == b"1"
            os.kill(owner_pid(path), signal.SIGKILL)
            assert inner.get("b") is None
            inner.set("b", b"2")
        assert [change.key for change in watch.next().changes] == [b"b"]
        with pytest.raises(huton.ViewExpired, match="open a new one"):
            view.bucket("open").get("a")
        lock.check()
        bucket.set("c", b"3", holding=lock)
        with pytest.raises(huton.LockTaken), node.lock("open", timeout=0):
            pass


@pytest.mark.slow
def test_lock_of_a_dead_client_expires(path: Path, node: huton.sync.Node) -> None:
    """A forked child also cannot release its parent's lock."""
    program = """
import logging, os, sys, huton
config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, shared=True,
                      request_timeout=120, view_age_max=120)
with huton.sync.open_node(config) as node, node.lock("parents", ttl=120) as kept:
    child = os.fork()
    if not child:
        kept.__exit__(None, None, None)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    node.bucket("left").set("k", b"", holding=kept)
    logging.disable()  # The next lock may expire before the exit.
    with node.lock("left", ttl=1) as lock:
        print(lock.fence, flush=True)
        os._exit(0)
"""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, str(path)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert result.stderr == ""

    with node.lock("left", ttl=DEADLINE_S, timeout=DEADLINE_S) as lock:
        assert lock.fence > int(result.stdout)


@pytest.mark.slow
def test_forked_child_opens_its_own_connection(path: Path) -> None:
    """The child uses objects that its parent opened, as the workers of ``gunicorn --preload`` do."""
    program = """
import os, sys, huton
from contextlib import ExitStack
config = huton.Config(name="one", data_dir=sys.argv[1], bind="127.0.0.1:0", expect=1, shared=True,
                      request_timeout=120, view_age_max=120)
stack = ExitStack()
bucket = stack.enter_context(huton.sync.open_node(config)).bucket("forked")
bucket.set("k", b"parent")
for number in range(2):
    if not os.fork():
        assert bucket.get_local("k") == b"parent"
        bucket.increment("n")
        sys.exit()
assert [os.wait()[1] for _ in range(2)] == [0, 0]
print(bucket.increment("n"))
"""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, str(path)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    assert (result.stdout, result.stderr) == ("3\n", "")


def test_exclusive_open_of_a_shared_directory_is_refused(path: Path) -> None:
    """The error names the process, and suggests shared=True."""
    process = f"process {owner_pid(path)} has" if sys.platform == "linux" else ""
    with (
        pytest.raises(huton.DirectoryLocked, match=f"{process}.*shared=True"),
        huton.sync.open_node(shared_config(path, shared=False)),
    ):
        pass


def test_different_node_name_is_refused(path: Path) -> None:
    """Otherwise a program could use the wrong node unnoticed."""
    config = attrs.evolve(shared_config(path), name="two")
    with (
        pytest.raises(huton.ConfigError, match="belongs to the node 'one', not to 'two'"),
        huton.sync.open_node(config),
    ):
        pass


def test_different_settings_are_logged_as_warnings(
    path: Path, node: huton.sync.Node, caplog: pytest.LogCaptureFixture
) -> None:
    """They are not refused, because old and new settings coexist during a rolling deployment."""
    config = attrs.evolve(shared_config(path), checkpoint_bytes=1 << 20)
    config = attrs.evolve(config, election_timeout=1)  # This equals the default, 1.0.
    with caplog.at_level("WARNING"), huton.sync.open_node(config) as another:
        assert another.name == node.name

    warnings = [record.getMessage() for record in caplog.records]
    assert [text.split(":")[0] for text in warnings] == ["checkpoint_bytes"]
    assert f"ignoring 1048576, because the shared node in {path} was already started with 8388608" in warnings[0]


def test_shared_open_of_an_exclusively_opened_directory_is_refused(tmp_path: Path) -> None:
    """The error comes from the node process that failed to open the directory."""
    with (
        huton.sync.open_node(make_config(tmp_path / "one", shared=False)),
        pytest.raises(huton.DirectoryLocked),
        huton.sync.open_node(make_config(tmp_path / "one", timeout=0.5)),
    ):
        pass


def test_timeout_names_a_hung_owner(path: Path, node: huton.sync.Node) -> None:
    """Its standby replaces it only much later."""
    process = owner_pid(path)
    with huton.sync.open_node(shared_config(path, timeout=0.5)) as client:
        os.kill(process, signal.SIGSTOP)
        try:
            with pytest.raises(huton.NoLeader, match=f"no reply from process {process}"):
                client.bucket("b").scan(limit=1_000)  # A smaller read needs no reply from the node.
            with pytest.raises(huton.NoLeader, match=f"process {process}"):
                client.bucket("b").scan_local(limit=1_000)
        finally:
            os.kill(process, signal.SIGCONT)
    assert node.bucket("b").get("k") is None


def test_files_of_a_dead_owner_do_not_block_startup(tmp_path: Path) -> None:
    """These are its socket and its process id, which another process may have reused."""
    (tmp_path / OWNER_FILE).write_text(f"{os.getpid()}\n")
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / SOCKET_FILE))

    with huton.sync.open_node(make_config(tmp_path)) as node:
        assert node.bucket("b").increment("n") == 1
    assert owner_pid(tmp_path) != os.getpid()
