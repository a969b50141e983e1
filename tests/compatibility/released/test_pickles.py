"""Pickles of the releases since 0.3.0, which caches and task queues may still hold, load in this one."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.support.agents import free_addresses
from tests.support.releases import RELEASED, released_python, releases
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

SINCE = 9

SEND_CLASSES = """
import importlib.util, pickle, sys, huton, huton.config

modules = huton, huton.aio, huton.sync, huton.testing, huton.config
if importlib.util.find_spec("huton.tasks"):
    modules += (importlib.import_module("huton.tasks"),)
found = {f"{module.__name__}:{name}": getattr(module, name) for module in modules for name in module.__all__}
pickle.dump({name: value for name, value in found.items() if isinstance(value, type)}, sys.stdout.buffer)
"""

RECEIVE_CLASSES = """
import pickle, pkgutil, sys

classes = pickle.load(sys.stdin.buffer)
assert len(classes) > 100
assert classes == {name: pkgutil.resolve_name(name) for name in classes}
"""

SEND_OBJECTS = f"""
import pickle, subprocess, sys, huton

options = dict(shared=False, bind="127.0.0.1:0", timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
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
    subprocess.run(sys.argv[2:], input=sent, check=True)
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


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(commit, marks=pytest.mark.long if version == 10 else ())
        for commit, version in RELEASED.items()
        if version >= SINCE
    ],
)
def test_every_released_class_is_found(commit: str, tmp_path: Path) -> None:
    """The release pickles a class under the module that defines it, so that module must stay."""
    sent = subprocess.check_output([*released_python(commit, tmp_path), "-c", SEND_CLASSES])

    subprocess.run([sys.executable, "-c", RECEIVE_CLASSES], input=sent, check=True)


@pytest.mark.parametrize("commit", releases(since=SINCE))
def test_released_objects_are_usable(commit: str, tmp_path: Path) -> None:
    """Records keep their values, and handles reach the sender's node."""
    receiver = "/usr/bin/env", "-u", "PYTHONPATH", sys.executable, "-c", RECEIVE_OBJECTS
    sender = *released_python(commit, tmp_path / "released"), "-c", SEND_OBJECTS

    subprocess.run([*sender, tmp_path / "data", *receiver], check=True)


@pytest.mark.parametrize("samples", [pytest.param("format-11", marks=pytest.mark.long), "format-12"])
def test_the_samples_work_and_name_no_private_module_when_pickled_again(samples: str, tmp_path: Path) -> None:
    here = Path(__file__).parent
    with tarfile.open(here / samples / "pickles.tgz") as archive:
        archive.extractall(tmp_path, filter="data")
    command = sys.executable, "-m", "tests.compatibility.released.pickle_samples", here / samples / "pickles.json"
    env = os.environ | {"PYTHONPATH": str(here.parents[1])}

    subprocess.run([*command, *map(str, free_addresses(1))], cwd=tmp_path, env=env, check=True)
