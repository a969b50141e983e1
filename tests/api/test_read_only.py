"""``open(read_only=True)``, and programs without write access to their directory."""

from __future__ import annotations

import asyncio
import os
import pickle
import random
import shutil
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing

import pytest
import trio

import huton
from huton._lmdb.borrowing import borrow, borrow_for_reading
from huton._lmdb.directory import DataDirectory
from huton.cli.client.closed_directory import DirectoryClient
from tests.runtime.node.cluster import local_cluster
from tests.support.closed_directories import write_and_close
from tests.support.command import huton as run_huton
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until

pytestmark = pytest.mark.real_time

MOUNT = 'mount --bind "$0" "$0" && mount -o remount,ro,bind "$0" && exec "$@"'


def reader(path, api=huton.sync):
    return api.open(path, read_only=True, request_timeout=DEADLINE_S)


def writer(path, **settings):
    return huton.sync.open(path, request_timeout=DEADLINE_S, **settings)


def describe_files(path):
    return {each: (each.stat().st_ctime_ns, each.is_file() and each.read_bytes()) for each in [path, *path.rglob("*")]}


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    async def fill(node):
        await node.bucket("b").set_many({"cake": b"3", "tea": b"5"})
        await node.bucket("c").as_dict("stock").update({"tea": b"1"})

    path = tmp_path_factory.mktemp("original")
    write_and_close(path, fill)
    return path


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


def test_a_copy_offers_every_kind_of_read_and_stays_unchanged(data):
    before = describe_files(data)
    with reader(data) as node, node.view() as view:
        bucket = node.bucket("b")
        assert (bucket.get("tea"), bucket.get("milk"), list(bucket.keys())) == (b"5", None, [b"cake", b"tea"])
        assert dict(node.bucket("c").as_dict("stock").items()) == {b"tea": b"1"}
        assert view.bucket("b").get("tea") == node.transact(lambda each: each.bucket("b").get("tea")) == b"5"
        assert bucket.memoize(ttl=None)(describe_price)(5) == b"5"
        assert b"cake" in b"".join(node.backup())
        assert (node.metrics().status.name, node.report()) == ("main", {})
    assert describe_files(data) == before
    with pytest.raises(huton.Closed):
        bucket.get("tea")


def describe_price(price):
    return b"%d" % price


def test_every_kind_of_write_is_refused(data):
    with reader(data) as node:
        for write in (
            lambda: node.bucket("b").set("tea", b"9"),
            lambda: node.bucket("c").as_deque("line").append(b""),
            lambda: node.transact(lambda each: each.bucket("b").delete("tea")),
            lambda: node.queue("q").put(b""),
            lambda: node.publish("news", b""),
            node.lock("l").acquire,
            node.transfer_leadership,
        ):
            with pytest.raises(huton.ReadOnly, match="read_only=True; nothing was written"):
                write()


@pytest.mark.slow
def test_all_runtimes_and_a_forked_child_read_at_once(data):
    async def read(api):
        async with reader(data, api) as node:
            return await node.bucket("b").count(), node.bucket("b").count_local()

    def read_in_child():
        for each in (bucket, pickle.loads(pickled)):
            assert (each.get_local("tea"), each.count()) == (b"5", 2)
            with pytest.raises(huton.ReadOnly):
                each.delete("tea")

    with reader(data) as node:
        bucket = node.bucket("b")
        pickled = pickle.dumps(bucket)
        assert trio.run(read, huton) == asyncio.run(read(huton.aio)) == (2, 2)
        with forked_child(read_in_child):
            assert bucket.count() == 2


@pytest.mark.slow
def test_a_fork_during_reads_gives_a_working_child(data):
    def read():
        while not done.is_set():
            bucket.get("missing")

    with reader(data) as node:
        bucket, done = node.bucket("b"), threading.Event()
        (thread := threading.Thread(target=read)).start()
        try:
            for _ in range(5):
                with forked_child(bucket.count):
                    assert bucket.get("tea") == b"5"
        finally:
            done.set()
            thread.join()


@pytest.mark.slow
@pytest.mark.parametrize(("is_paused", "keys"), [(False, [b"long"]), (True, [b"long", b"short"])])
def test_keys_expire_while_the_directory_is_closed(tmp_path, monkeypatch, is_paused, keys):
    async def fill(node):
        await node.bucket("b").set("short", b"", ttl=3_000)
        await node.bucket("b").set("long", b"", ttl=9_000)

    write_and_close(tmp_path, fill, pause_time_while_down=is_paused)
    monkeypatch.setattr(time, "time_ns", lambda real=time.time_ns: real() + 5_000 * 10**9)

    with reader(tmp_path) as node, node.bucket("b").mirror() as mirror:
        assert list(node.bucket("b").keys()) == sorted(mirror) == keys
        assert node.bucket("b").count() == len(keys)


@pytest.mark.slow
def test_keys_expire_while_the_directory_is_read(data):
    write_and_close(data, lambda node: node.bucket("b").expire("tea", 1))
    with reader(data) as node:
        sleep_at_least(1.3)
        assert (node.bucket("b").get("tea"), node.bucket("b").count()) == (None, 1)


def test_an_unusable_directory_or_setting_is_refused(data):
    with pytest.raises(huton.StorageError, match="creates none"):
        reader(data / "missing")
    assert not (data / "missing").exists()
    with pytest.raises(huton.ConfigError, match="http, read_only"):
        huton.sync.open(data, read_only=True, http="127.0.0.1:0")
    with pytest.raises(huton.ConfigError, match="expected True or False"):
        huton.sync.open(data, read_only="no")
    (data / "journal").unlink()
    with pytest.raises(huton.CorruptRecord, match="journal is missing"):
        reader(data)


@pytest.mark.slow
def test_readers_use_a_node_that_is_not_shared(data):
    with reader(data) as early:
        with writer(data, shared=False) as node, reader(data) as late:
            node.bucket("b").set("tea", b"6")
            assert early.bucket("b").get("tea") == late.bucket("b").get("tea") == b"6"
            with pytest.raises(huton.ReadOnly):
                late.bucket("b").delete("tea")
        assert early.bucket("b").get("tea") == b"6"


@pytest.mark.slow
def test_readers_use_the_node_of_a_running_command(data):
    with (
        closing(DirectoryClient(data, timeout=DEADLINE_S)) as command,
        command.open_http_socket(),
        reader(data) as node,
    ):
        assert dict(node.bucket("b").items()) == {b"cake": b"3", b"tea": b"5"}
        assert borrow_for_reading(data) is None


def test_a_reader_that_does_not_respond_is_named_as_the_cause(data, monkeypatch):
    monkeypatch.setattr("huton._lmdb.borrowing.RETURN_TIMEOUT_S", 0)
    with ExitStack() as stack:
        stack.callback(os.close, borrow_for_reading(data))
        stack.enter_context(closing(DataDirectory(data, lambda: None, is_read_only=True)))
        for take in (lambda: DataDirectory(data, lambda: None), lambda: borrow(data)):
            with pytest.raises(huton.DirectoryLocked, match="resume or end"):
                take()


def test_an_unreachable_node_keeps_readers_out(data):
    with closing(DataDirectory(data, lambda: None)), pytest.raises(huton.DirectoryLocked, match="shared=True"):
        huton.sync.open(data, read_only=True, request_timeout=0.1)


@pytest.mark.slow
def test_a_stopped_member_of_a_larger_cluster_is_refused(tmp_path):
    async def form_cluster():
        async with local_cluster(tmp_path, 2) as cluster:
            await cluster.node("n1").wait_ready()

    trio.run(form_cluster)
    with pytest.raises(huton.StorageError, match="may be stale"):
        reader(tmp_path / "n1")


@pytest.mark.slow
def test_a_replaced_directory_ends_the_reader(data, original):
    def is_refused():
        with pytest.raises(huton.StorageError, match="replaced"):
            node.bucket("b").get("tea")
        return True

    with reader(data) as node:
        shutil.rmtree(data)
        shutil.copytree(original, data)
        wait_until(is_refused, ignoring=pytest.fail.Exception)
        with reader(data) as again:
            assert again.bucket("b").count() == 2


@pytest.mark.parametrize(
    ("seed", "rounds"), [pytest.param(0, 1, marks=pytest.mark.slow), pytest.param(1, 4, marks=pytest.mark.long)]
)
def test_readers_follow_the_writers_that_come_and_go(data, seed, rounds):
    rng, model = random.Random(seed), {b"cake": b"3", b"tea": b"5"}
    for _ in range(rounds):
        with ExitStack() as stack:
            buckets = [stack.enter_context(reader(data)).bucket("b") for _ in range(rng.randint(1, 3))]
            mirror = stack.enter_context(buckets[0].mirror())
            # The readers keep a shared node running, so it comes last.
            for kind in [*rng.sample(["embedded", "command"], 2), "shared"]:
                key = b"k%d" % rng.randrange(4)
                model[key] = value = b"%d" % rng.getrandbits(32) * rng.choice([1, 9_000])
                if kind == "command":
                    assert not run_huton("set", key, value, "--bucket", "b", "--data-dir", str(data)).returncode
                else:
                    with writer(data, shared=kind == "shared", checkpoint_bytes=1 << 16) as node:
                        node.bucket("b").set(key, value)
                for bucket in buckets:
                    assert (bucket.get(key), dict(bucket.items())) == (value, model)
                    with pytest.raises(huton.ReadOnly):
                        bucket.delete(key)
                wait_until(lambda mirror=mirror: mirror.copy() == model)
        wait_until(lambda: writer(data, shared=False), ignoring=huton.DirectoryLocked).close()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="a file system can't be mounted")
def test_a_read_only_mount_allows_reads_but_no_writes(data):
    def run(*arguments):
        command = ["unshare", "-rm" if os.geteuid() else "-m", "sh", "-c", MOUNT, data, sys.executable, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        return done.stdout + done.stderr

    if run("-c", ""):
        pytest.skip("a file system can't be mounted")
    program = (
        f"import huton; b = huton.sync.open({str(data)!r}, request_timeout={DEADLINE_S}, read_only=%s).bucket('b');"
        "print(b.count()); b.delete('tea')"
    )
    assert "pass read_only=True" in run("-c", program % False)
    assert run("-c", program % True).startswith("2\n")
    with writer(data) as node:
        output = run("-c", program % False)
        assert output.startswith("2\n")
        assert "ReadOnly: this program has no write access" in output
        assert "no write access" in run("-m", "huton", "set", "tea", "9", "--bucket", "b", "--data-dir", data)
        assert node.bucket("b").get("tea") == b"5"


@pytest.mark.slow
def test_a_deleted_directory_does_not_keep_a_new_one_from_opening(data, original):
    """The new files may get the inode numbers of the deleted ones."""
    for number in range(5):
        with reader(data):
            shutil.rmtree(data)
            data = shutil.copytree(original, data.with_name(str(number)))
            with reader(data) as node:
                assert node.bucket("b").count() == 2
