"""What a host does to its process does not break a node. Each program runs in an interpreter without a test runner."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest
import trio

import huton
from huton._api.bridge import lifecycle
from huton.config import make_directory_config
from tests.api.bridge.scripts import DURING_IMPORT, run_script
from tests.contrib.django.servers import kill_node
from tests.support.closed_directories import write_and_close

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.skipif(sys.platform != "linux", reason="signals")]

LONG = pytest.mark.long


@pytest.fixture
def path(tmp_path):
    write_and_close(tmp_path / "data", lambda node: node.bucket("b").set("k", b"1"))
    yield tmp_path / "data"
    kill_node(tmp_path / "data")


HABITS = {
    "frozen-clock": "time.monotonic = time.perf_counter = lambda: 1.0",
    "mod_wsgi": "sys.modules['mod_wsgi'] = sys; signal.signal = lambda number, handler: handler",
}


@pytest.mark.parametrize("habit", HABITS)
@pytest.mark.parametrize("settings", [pytest.param("", marks=LONG), "shared=False"])
def test_a_node_starts_and_its_timers_run(path, habit, settings):
    code = f"""
import signal, subprocess, sys, time, huton
{HABITS[habit]}
with huton.sync.open(sys.argv[1], {settings}) as node:
    print(node.bucket("b").increment("k"), node.queue("q").take(timeout=0.05))
"""

    assert run_script(code, path) == "2 None\n"


@pytest.mark.parametrize(
    ("settings", "output"), [("", "2"), pytest.param("shared=False", "the node cannot log", marks=LONG)]
)
def test_opening_during_dict_config_does_not_hang(path, settings, output):
    code = f"""
import logging.config, sys, huton
def make_handler():
    if {bool(settings)}:
        from huton._api.bridge import lifetime, trio_thread
        lifetime.LOGGING_CHECKS_MAX = trio_thread.EXIT_GRACE_S = 1
    try: print(huton.sync.open(sys.argv[1], {settings}).bucket("b").increment("k"))
    except huton.HutonError as error: print(error)
    huton._api.bridge.trio_thread.EXIT_GRACE_S = 600
    return logging.NullHandler()
logging.config.dictConfig({{"version": 1, "handlers": {{"h": {{"()": make_handler}}}}}})
"""

    assert run_script(code, path).startswith(output)


def test_exit_handlers_write_in_any_order_and_a_destructor_closes(path):
    code = """
import atexit, sys
atexit.register(lambda: print(state.node.bucket("b").get("k"), state.node.bucket("b").increment("k")))
import huton
atexit.register(lambda: print(state.node.bucket("b").increment("k")))
class State:
    node, Closed = huton.sync.open(sys.argv[1]), huton.Closed
    def __del__(self):
        try: self.node.bucket("b").increment("k")
        except self.Closed as error: print(error)
        self.node.close()
state = State()
"""

    first, second, destructor = run_script(code, path).splitlines()

    assert (first, second) == ("2", "b'2' 3")
    assert "use an atexit handler" in destructor


KILLS_NODE = """
import os, select, signal, sys, huton, trio
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
def kill():
    from huton._runtime.shared.directory import SharedDirectory
    directory = SharedDirectory(sys.argv[1])
    with directory.connect() as connection:
        os.kill(directory.owner_pid(), signal.SIGKILL)
        select.select([connection], [], [])
def in_thread():
    with huton.sync.open(sys.argv[1]) as node:
        bucket = node.bucket("b")
        for _ in range(200): bucket.increment("k"), bucket.count_local()
        kill()
        return bucket.increment("k"), bucket.count_local()
async def in_trio():
    async with huton.open(sys.argv[1]) as node:
        kill()
        return await node.bucket("b").increment("k", 201), node.bucket("b").count_local()
print(*{call}, signal.pthread_sigmask(signal.SIG_BLOCK, []))
"""


@pytest.mark.parametrize("call", ["in_thread()", pytest.param("trio.run(in_trio)", marks=LONG)])
def test_a_killed_node_sends_no_sigpipe(path, call):
    assert run_script(KILLS_NODE.format(call=call), path) == "202 1 set()\n"


UPGRADE = """
import os, sys, threading, warnings
warnings.simplefilter("ignore")
sys.path.insert(0, copy := os.path.dirname(sys.argv[1]) + "/packages")
import huton.sync
huton._util.system.imports.QUIET_S = 600
node = huton.sync.open(sys.argv[1])
if {has_time}:
    huton._util.system.imports.QUIET_S = 0.01
    if os.fork(): sys.exit(os.wait()[1] != 0)
    for thread in threading.enumerate()[1:]: thread.join()
with open(copy + "/huton/errors.py", "a") as file: file.write("NEW = 1")
before = set(sys.modules)
def double(number): return 2 * number
try: print(node.bucket("m", type=int).memoize(ttl=600)(double)(node.bucket("b").increment("k")))
except huton.HutonError as error: print(error)
print([name for name in sys.modules.keys() - before if name.startswith("huton")])
"""


@pytest.mark.parametrize(("has_time", "output"), [(True, "4"), pytest.param(False, "restart it", marks=LONG)])
def test_an_upgrade_never_mixes_two_versions(path, has_time, output):
    shutil.copytree(Path(huton.__file__).parent, path.parent / "packages/huton", ignore=shutil.ignore_patterns("sim"))

    assert run_script(UPGRADE.format(has_time=has_time), path).endswith(f"{output}\n[]\n")


@LONG
def test_imports_that_an_exception_has_ended_are_repeated(path):
    code = """
def during_import():
    del sys.meta_path[0]
    raise KeyboardInterrupt
try: bucket.increment("k")
except KeyboardInterrupt: print("interrupted")
print(bucket.increment("k"))
"""

    assert run_script(DURING_IMPORT + code, path) == "interrupted\n2\n"


@pytest.mark.parametrize(("timeout", "error"), [(None, huton.NoLeader), (0.01, TimeoutError)])
def test_the_wait_for_a_start_has_a_limit(path, monkeypatch, timeout, error):
    config = make_directory_config(path, {"request_timeout": 0.1})
    monkeypatch.setattr("huton._api.bridge.deferred_start.make_directory_config", lambda *_: config)
    monkeypatch.setattr(lifecycle.NodeRunner, "open", staticmethod(trio.sleep_forever))
    monkeypatch.setattr(lifecycle, "START_TIMEOUT_S", 0.1)

    with huton.sync.open(path) as node, pytest.raises(error, match="was not ready within"):
        node.bucket("b").set("k", b"", timeout=timeout)
