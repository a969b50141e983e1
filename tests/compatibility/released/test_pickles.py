"""Pickles of the releases since 0.3.0, which caches and task queues may still hold, load in this one."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.released.harness import HERE, SAMPLES, unpack
from tests.compatibility.released.pickle_samples import find_class
from tests.support.agents import free_addresses
from tests.support.releases import released_python
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.web_servers.server import node_processes

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

ADDRESS = "127.0.0.1:23171"  # only a placeholder
"""Where the node of the samples was. A replacement must have the same length."""

SEND_CLASSES = """
import importlib.util, pickle, sys, huton, huton.config

modules = huton, huton.aio, huton.sync, huton.testing, huton.config
if importlib.util.find_spec("huton.tasks"):
    modules += (importlib.import_module("huton.tasks"),)
found = {f"{module.__name__}:{name}": getattr(module, name) for module in modules for name in module.__all__}
pickle.dump({name: value for name, value in found.items() if isinstance(value, type)}, sys.stdout.buffer)
"""

SEND_OBJECTS = f"""
import pickle, subprocess, sys, huton

options = dict(shared=False, bind=sys.argv[2], timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
with huton.sync.open(sys.argv[1], **options) as node:
    bucket, queue = node.bucket("b", codec="json"), node.queue("jobs", lease={DEADLINE_S})
    bucket.set("k", [1])
    queue.put(b"job")
    with bucket.watch() as watch, queue.take() as job:
        records = [next(iter(watch)), job.token, bucket.get_entry("k"), node.bucket("b").get_entry("k")]
    records += [node.status(), node.metrics(), node.report(), node.queues(), bucket.usage(), node.address]
    records += [node.rate_limit("limit", 1, per=60), huton.NoLeader("no leader"), huton.Closed("closed")]
    records += [huton.Config(name="name", data_dir="data")]
    sent = pickle.dumps((node, bucket, bucket.as_deque("list"), queue, records, list(map(repr, records))))
    subprocess.run(sys.argv[3:], input=sent, check=True)
    assert list(bucket.as_deque("list")) == [[1]]
"""

RECEIVE_OBJECTS = r"""
import pickle, re, sys

node, bucket, deque, queue, records, texts = pickle.load(sys.stdin.buffer)
deque.append(bucket.get("k"))
queue.put(b"job")
assert node.queues()["jobs"].ready == 1
for record, text in zip(records, texts):
    assert set(re.findall(r"\w+", text)) <= set(re.findall(r"\w+", repr(record))), (text, record)
"""

OPEN_FOR_RECEIVER = f"""
import subprocess, sys, huton

with huton.sync.open("data", shared=False, bind=sys.argv[1], request_timeout={DEADLINE_S}) as node:
    subprocess.run(sys.argv[2:], check=True)
    assert list(node.bucket("b", codec="json").as_deque("list")) == [[1]]
"""

OLD_SETTING = f"""
import pickle, sys, huton

with huton.sync.open("data", data_version=int(sys.argv[1]), request_timeout={DEADLINE_S}) as node:
    node.bucket("b").set("k", b"old")
    config = huton.Config(
        name="main", data_dir="own", bind="127.0.0.1:0", expect=1, data_version=10, request_timeout={DEADLINE_S}
    )
    pickle.dump((node, config), sys.stdout.buffer)
"""

USE_OLD_SETTING = """
import pickle, sys, huton
from tests.support.waiting import wait_until

def use(node):
    node.bucket("b").set("new", b"1")
    wait_until(lambda: node.status().data_version >= 12)

shared, config = pickle.load(sys.stdin.buffer)
assert shared.bucket("b").get("k") == b"old"
use(shared)
with huton.sync.open_node(config) as node:
    use(node)
"""


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "last"])
def test_every_released_class_is_found(release: str, tmp_path: Path) -> None:
    """The release pickles a class under the module that defines it, so that module must stay."""
    if release == "last":
        sent = subprocess.check_output([*released_python(tmp_path), "-c", SEND_CLASSES])
    else:
        unpack(SAMPLES / "pickles.tgz", tmp_path)
        sent = (tmp_path / release / "classes.pickle").read_bytes()

    classes = pickle.loads(sent)

    assert len(classes) > 100
    assert classes == {name: find_class(name) for name in classes}


def test_objects_of_the_last_release_are_usable(tmp_path: Path) -> None:
    """Records keep their values, and handles reach the sender's node."""
    receiver = "/usr/bin/env", "-u", "PYTHONPATH", sys.executable, "-c", RECEIVE_OBJECTS
    sender = *released_python(tmp_path / "released"), "-c", SEND_OBJECTS

    subprocess.run([*sender, tmp_path / "data", "127.0.0.1:0", *receiver], check=True)


@pytest.mark.long
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0"])
def test_objects_of_old_releases_are_usable(release: str, tmp_path: Path) -> None:
    unpack(SAMPLES / "pickles.tgz", tmp_path)
    address = str(free_addresses(1)[0])
    assert len(address) == len(ADDRESS)
    sent = (tmp_path / release / "objects.pickle").read_bytes().replace(ADDRESS.encode(), address.encode())

    command = [sys.executable, "-c", OPEN_FOR_RECEIVER, address, sys.executable, "-c", RECEIVE_OBJECTS]
    subprocess.run(command, input=sent, cwd=tmp_path / release, check=True)


@pytest.mark.parametrize("version", [10, pytest.param(11, marks=pytest.mark.long)])
def test_a_node_and_a_config_with_an_old_data_version_setting_work(version: int, tmp_path: Path) -> None:
    old = released_python(tmp_path / "released")
    sent = subprocess.check_output([*old, "-c", OLD_SETTING, str(version)], cwd=tmp_path)
    wait_until(lambda: not node_processes(tmp_path / "data"))
    env = os.environ | {"PYTHONPATH": str(HERE.parents[2])}

    subprocess.run([sys.executable, "-c", USE_OLD_SETTING], input=sent, cwd=tmp_path, env=env, check=True)


@pytest.mark.parametrize("samples", [pytest.param("format-11", marks=pytest.mark.long), "format-12"])
def test_the_samples_work_and_name_no_private_module_when_pickled_again(samples: str, tmp_path: Path) -> None:
    unpack(HERE / samples / "pickles.tgz", tmp_path)
    command = sys.executable, "-m", "tests.compatibility.released.pickle_samples", HERE / samples / "pickles.json"
    env = os.environ | {"PYTHONPATH": str(HERE.parents[2])}

    subprocess.run([*command, *map(str, free_addresses(1))], cwd=tmp_path, env=env, check=True)
