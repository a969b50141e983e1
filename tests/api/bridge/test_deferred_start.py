"""``open`` starts no node for a closed directory until a call needs one, and behaves as if it had."""

from __future__ import annotations

import asyncio
import gc
import inspect
import pickle
import shutil
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner

import huton
import huton.aio
import huton.sync
from huton._api.bridge import closable, deferred_start
from huton._lmdb.mapped.closed import CLOSED_FILE, load_closed_state
from huton._runtime.shared.directory import LOG_FILE, SharedDirectory
from huton.cli import main
from tests.api.bridge.scripts import DURING_IMPORT, run_script
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.web_servers.server import node_processes

pytestmark = [pytest.mark.real_time, pytest.mark.skipif(sys.platform == "win32", reason="always starts a node")]


async def square(number: int) -> int:
    return number * number


async def fill(node: huton.Node) -> None:
    await node.bucket("b").set_many({"k": b"1", "é\n": b"2"})
    await node.bucket("b").set("day", b"3", ttl=86_400)
    await node.bucket("json", codec="json").set("k", {"a": [1]})
    await node.bucket("cache", codec="json").memoize(ttl=86_400)(square)(7)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    write_and_close(tmp_path / "data", fill)
    return tmp_path / "data"


@pytest.fixture(scope="module")
def unopened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A directory for which no test may start a node."""
    path = tmp_path_factory.mktemp("unopened") / "data"
    write_and_close(path, fill)
    yield path
    assert (path / CLOSED_FILE).exists()
    assert not (path / LOG_FILE).exists()


def test_threads_read_without_a_node(unopened: Path) -> None:
    with huton.sync.open(unopened) as node:
        bucket = node.bucket("b")
        assert (type(node), type(bucket)) == (huton.sync.Node, huton.sync.Bucket)
        assert (bucket.get("k"), bucket["day"], bucket.get("no", 5), "no" in bucket) == (b"1", b"3", 5, False)
        assert (bucket.get("é\n"), bucket.get_local(b"k"), bucket.get("k", min_revision=1)) == (b"2", b"1", b"1")
        assert node.bucket("json", codec="json").get("k") == {"a": [1]}
        assert asyncio.run(node.bucket("cache", codec="json").memoize(ttl=86_400)(square)(7)) == 49
        assert (node.name, bucket.name, repr(node)) == ("main", b"b", "<huton node 'main', in another process>")
    assert not (unopened / LOG_FILE).exists()


def test_asyncio_reads_without_a_node(unopened: Path) -> None:
    async def read() -> tuple[object, ...]:
        async with huton.aio.open(unopened) as node:
            memoized = node.bucket("cache", codec="json").memoize(ttl=86_400)(square)
            return (
                await node.bucket("b").get("day"),
                await node.bucket("json", codec="json").get("k"),
                await memoized(7),
            )

    assert asyncio.run(read()) == (b"3", {"a": [1]}, 49)
    assert not (unopened / LOG_FILE).exists()


def test_the_command_line_reads_without_a_node(unopened: Path) -> None:
    found, missing = (CliRunner().invoke(main, ["get", key, "--bucket", "b", "--data-dir", unopened]) for key in "kn")

    assert (found.exit_code, found.stdout_bytes, missing.exit_code) == (0, b"1", 1)
    assert (unopened / CLOSED_FILE).exists()


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.bucket(""),
        lambda node: node.bucket("b" * 65),
        lambda node: node.bucket("b").get(""),
        lambda node: node.bucket("b").get("k" * 8193),
        lambda node: node.bucket("b").get("\ud800"),
        lambda node: node.bucket("b").get(1),
        lambda node: node.bucket("b").get("k", timeout=-1),
    ],
)
def test_invalid_arguments_are_refused_as_usual(unopened: Path, call) -> None:
    with huton.sync.open(unopened) as node, pytest.raises(huton.InvalidRequest):
        call(node)


@pytest.mark.parametrize("uses_api", [False, True])
def test_a_closed_node_neither_reads_nor_starts(unopened: Path, uses_api: bool) -> None:
    with huton.sync.open(unopened) as node:
        bucket = node.bucket("b")
        if uses_api:
            assert node.name
    for call in (lambda: bucket.get("k"), lambda: bucket.get_local("k"), lambda: bucket.set("k", b""), node.status):
        with pytest.raises(huton.Closed):
            call()


def test_closing_the_asyncio_api_of_a_node_closes_its_buckets(unopened: Path) -> None:
    node = huton.sync.open(unopened)
    bucket = node.bucket("b")
    asyncio.run(huton.aio.Node.from_sync(node).close())

    with pytest.raises(huton.Closed):
        bucket.get("k")


def test_a_setting_starts_the_node_at_once(unopened: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise huton.StorageError("launched")

    monkeypatch.setattr(SharedDirectory, "ensure_process", refuse)
    with pytest.raises(huton.StorageError, match="launched"):
        huton.sync.open(unopened, backup_dir=unopened.parent / "backups")


@pytest.mark.slow
def test_a_deleted_directory_is_not_created_again(path: Path) -> None:
    with huton.sync.open(path) as node:
        bucket = node.bucket("b")
        shutil.rmtree(path)
        for call in (lambda: bucket.get("k"), lambda: bucket.set("k", b"")):
            with pytest.raises(huton.StorageError, match="deleted, moved or replaced"):
                call()

    assert not path.exists()


@pytest.mark.slow
def test_the_first_writes_start_one_node_which_every_reader_then_uses(path: Path) -> None:
    node, other = huton.sync.open(path), huton.sync.open(path)
    bucket, others_bucket = node.bucket("b"), other.bucket("b")
    assert others_bucket.get("k") == b"1"
    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(bucket.increment, "kkk")) == [2, 3, 4]

    assert (bucket.get("k"), others_bucket.get("k")) == (b"4", b"4")
    other.close()
    del node, bucket
    gc.collect()
    wait_until(lambda: not node_processes(path))
    assert (path / LOG_FILE).read_text().count("opened") == 1


@pytest.mark.slow
def test_the_node_process_leaves_a_closed_state(path: Path) -> None:
    def write() -> bool:
        with huton.sync.open(path) as node:
            node.bucket("b").set("k", b"2")
        wait_until(lambda: not node_processes(path))
        return (path / CLOSED_FILE).exists()

    wait_until(write, "a stop without a stall")
    assert load_closed_state(path).try_get(b"b", b"k") == b"2"


@pytest.mark.slow
@pytest.mark.long
def test_the_start_does_not_block_asyncio(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    may_start, open_runner = threading.Event(), deferred_start.open_runner
    monkeypatch.setattr(deferred_start, "open_runner", lambda *args: may_start.wait(DEADLINE_S) and open_runner(*args))

    async def write() -> list[int]:
        async with huton.aio.open(path) as node:
            tasks = [asyncio.create_task(node.bucket("b").increment("k")) for _ in range(4)]
            tasks.append(asyncio.create_task(node.transact(lambda transaction: 0)))
            await asyncio.sleep(0)
            tasks.pop(0).cancel()
            may_start.set()
            return sorted(await asyncio.gather(*tasks))

    assert asyncio.run(write()) == [0, 2, 3, 4]


@pytest.mark.slow
@pytest.mark.long
def test_a_bucket_can_be_pickled_before_the_start(path: Path) -> None:
    code = "import pickle, sys; print(pickle.load(open(sys.argv[1], 'rb')).get('k'))"
    with huton.sync.open(path) as node:
        (path.parent / "pickle").write_bytes(pickle.dumps(node.bucket("b")))
        assert run_script(code, path.parent / "pickle") == "b'1'\n"


FORKS_AND_WRITES_AT_EXIT = """
import atexit, os, sys, warnings, huton.sync
warnings.filterwarnings("ignore", ".* is multi-threaded")
bucket = huton.sync.open(sys.argv[1]).bucket("b")
if not os.fork():
    bucket.set("k", bucket.get("k") + b" child")
    sys.exit()
os.wait()
atexit.register(lambda: print(bucket.set("other", b"") > 0, bucket.get("k")))
if {starts_earlier}:
    bucket.set("other", b"")
"""


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("starts_earlier", [False, True])
def test_a_forked_child_and_an_exit_handler_can_write(path: Path, starts_earlier: bool) -> None:
    assert run_script(FORKS_AND_WRITES_AT_EXIT.format(starts_earlier=starts_earlier), path) == "True b'1 child'\n"


READER = """
import sys
before = set(sys.modules)
import huton.sync
huton._util.system.imports.QUIET_S = 600
with huton.sync.open(sys.argv[1]) as node:
    assert node.bucket("b").get("k") == b"1" and node.bucket("b").get("no") is None
print(*sorted(sys.modules.keys() - before))
"""

SLOW_MODULES = {"attr", "hashlib", "logging", "msgspec", "pathlib", "trio"}


def test_a_script_that_reads_imports_little(unopened: Path) -> None:
    modules = run_script(READER, unopened, has_long_timeouts=False).split()

    assert not SLOW_MODULES.intersection(modules)
    assert len([name for name in modules if name.startswith("huton")]) <= 35
    assert len(modules) <= 100


@pytest.mark.slow
@pytest.mark.parametrize("options", ["codec='json'", "type=int"])
def test_a_script_that_reads_with_a_codec_imports_no_node(unopened: Path, options: str) -> None:
    reader = READER.replace('("b").get("k") == b"1"', f'("b", {options}).get("k") == 1')

    modules = run_script(reader, unopened, has_long_timeouts=False).split()

    assert {"huton._api.codecs", "huton.core.kv.commands", "trio"}.intersection(modules) == {"huton._api.codecs"}


@pytest.mark.slow
def test_annotations_and_attributes_need_no_earlier_import(unopened: Path) -> None:
    code = (
        "import typing, huton.sync\n"
        "print(typing.get_type_hints(huton.sync.Node.status)['return'].__name__)\n"
        "print(huton.sync.CodedBucket[int].__args__[:2])\n"
        "print(huton.sync.Closed.__name__, hasattr(huton.sync, 'nothing'))"
    )

    assert run_script(code, unopened) == "NodeStatus\n(<class 'int'>, <class 'bytes'>)\nClosed False\n"


def test_a_test_runner_does_not_change_the_imports(unopened: Path) -> None:
    assert "trio" not in run_script(f"import unittest{READER}", unopened, has_long_timeouts=False).split()


@pytest.mark.slow
def test_no_module_keeps_a_clock_that_was_mocked_during_the_first_write(path: Path) -> None:
    code = """
import sys, time, unittest.mock, huton.sync
with unittest.mock.patch("time.monotonic", wraps=time.monotonic) as fake, huton.sync.open(sys.argv[1]) as node:
    node.bucket("b").set("k", b"")
print([name for name, module in list(sys.modules.items()) if any(it is fake for it in vars(module).values())])
"""

    assert run_script(code, path).replace(", '__mp_main__'", "") == "['__main__']\n"


@pytest.mark.slow
def test_interrupt_does_not_break_the_imports_of_the_first_write(path: Path) -> None:
    code = """
signal.signal(signal.SIGINT, signal.default_int_handler)
def during_import(): signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
try: bucket.increment("n")
except KeyboardInterrupt: print("interrupted")
print(bucket.increment("n"))
"""

    assert run_script(DURING_IMPORT + code, path) == "interrupted\n1\n"


@pytest.mark.slow
def test_fork_waits_for_the_imports_of_another_thread(path: Path) -> None:
    code = """
import concurrent.futures.thread, huton._util.system.imports
huton._util.system.imports.WAIT_MAX_S = 600
started = threading.Event()
during_import = started.set
(writer := threading.Thread(target=bucket.increment, args=["n"])).start()
started.wait()
if not (child := os.fork()):
    signal.alarm(100)
    bucket.increment("n")
    os._exit(0)
writer.join()
print(os.waitpid(child, 0)[1], bucket.get("n"))
"""

    assert run_script(DURING_IMPORT + code, path) == "0 b'2'\n"


@pytest.mark.slow
@pytest.mark.long
def test_a_script_that_writes_launches_the_node_before_it_imports_trio(path: Path) -> None:
    code = (
        "import sys, huton.sync\n"
        "huton._util.system.imports.QUIET_S = 600\n"
        "sys.addaudithook(lambda event, _: event == 'subprocess.Popen' and _[0] == sys.executable"
        " and print('trio' in sys.modules))\n"
        "with huton.sync.open(sys.argv[1]) as node: node.bucket('b').set('k', b'')"
    )

    assert [run_script(code, each).split()[0] for each in (path, path.parent / "new")] == ["False", "False"]


class Launched(Exception):
    """The call would now start the node's process."""


@pytest.mark.parametrize("name", ["Node", "Bucket"])
def test_each_call_that_needs_the_node_launches_it_before_the_imports(
    unopened: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """The two processes then import at the same time. Only ``get`` can do without the node."""

    def launch(*_: object) -> None:
        raise Launched

    methods = dict(inspect.getmembers(getattr(huton, name), inspect.iscoroutinefunction))
    public = [each for each in methods if not each.startswith("_") and hasattr(getattr(huton.sync, name), each)]
    assert len(public) > 10
    monkeypatch.setattr(closable, "launch_early", launch)
    with huton.sync.open(unopened) as node:
        handle = node if name == "Node" else node.bucket("b")
        for method in (getattr(handle, each) for each in public if each != "get"):
            parameters = inspect.signature(method).parameters.values()
            required = [each for each in parameters if each.default is each.empty]
            with pytest.raises(Launched):
                method(
                    *["k" for each in required if each.kind <= each.POSITIONAL_OR_KEYWORD],
                    **{each.name: "k" for each in required if each.kind is each.KEYWORD_ONLY},
                )
