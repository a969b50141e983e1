"""Workers of a release and of this version share a data directory, as they do during a rolling deployment."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from huton.core.raft.types import DATA_VERSION
from tests.support.releases import RELEASED, released_python, releases
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

CURRENT = ("/usr/bin/env", "-u", "PYTHONPATH", sys.executable)

FIRST_WORKER = f"""
import subprocess, sys, huton.sync

with huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S}) as node:
    node.bucket("b").set("k", b"first", ttl=600)
    node.queue("jobs", lease={DEADLINE_S}).put(b"job")
    subprocess.run(sys.argv[2:], check=True)
    assert node.bucket("b").get("k") == b"second"
    assert list(node.bucket("b").as_deque("done")) == [b"job"]
"""

SECOND_WORKER = f"""
import sys, huton.sync
from huton.raft.types import DATA_VERSION

with huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S}) as node:
    bucket = node.bucket("b")
    assert all(bucket.get("k") == b"first" for _ in range(100))
    bucket.set_size_limit(10_000)
    lock, permit = node.lock("lock", ttl={DEADLINE_S}), node.semaphore("permits", 2, ttl={DEADLINE_S})
    with lock, permit, bucket.watch("k") as changes:
        node.transact(lambda t: t.bucket("b").set("k", b"second"))
        change = next(change for batch in changes if not batch.reset for change in batch.changes)
        assert change.value == bucket.get("k") == b"second"
    with node.subscribe("news") as messages:
        node.publish("news", b"hello")
        assert next(iter(messages)).data == b"hello"
    node.queue("jobs").work(lambda job: bucket.as_deque("done").append(job.data), burst=True)
    assert node.queues()["jobs"].ready == 0
    assert bucket.usage().keys == 2
    assert node.rate_limit("limit", 1, per=60).allowed
    assert node.bucket("memo", codec="json").memoize(ttl=60, name="double")(lambda n: 2 * n)(2) == 4
    print(node.status().data_version, DATA_VERSION)
"""


@pytest.mark.parametrize("node_is_old", [False, True], ids=["new node", "old node"])
@pytest.mark.parametrize("commit", releases(since=9))
def test_worker_uses_the_shared_node_of_another_version(commit: str, tmp_path: Path, node_is_old: bool) -> None:
    """The first worker starts the node, so the node has that worker's version."""
    old = released_python(commit, tmp_path / "released"), RELEASED[commit]
    new = CURRENT, DATA_VERSION
    (first, node_version), (second, worker_version) = (old, new) if node_is_old else (new, old)
    data = tmp_path / "data"

    output = subprocess.check_output([*first, "-c", FIRST_WORKER, data, *second, "-c", SECOND_WORKER, data], text=True)

    assert output == f"{node_version} {worker_version}\n"


TASK_WORKER = f"""
import subprocess, sys, huton.sync
from huton.tasks import Context, Tasks

node = huton.sync.open(sys.argv[1], timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
tasks = Tasks(node)

@tasks.task(lease={DEADLINE_S})
def sign() -> str:
    return ROLE

@tasks.workflow(lease={DEADLINE_S})
def relay(context: Context) -> list[str]:
    first = context.step("first", str, ROLE)
    event = context.event("baton", str)
    return [first, event, context.result(context.start("child", sign))]
"""

STARTS_RUN = f"""
ROLE = "starter"
with node:
    run = relay.using(key="k").enqueue()
    tasks.work(burst=True)
    subprocess.run(sys.argv[2:], check=True)
    assert run.result(timeout={DEADLINE_S}) == ["starter", "passed", "finisher"]
"""

FINISHES_RUN = """
ROLE = "finisher"
with node:
    relay.run(key="k").send("baton", "passed")
    tasks.work(burst=True)
"""


@pytest.mark.parametrize("starter_is_old", [False, True], ids=["new starter", "old starter"])
@pytest.mark.parametrize("commit", releases(since=10))
def test_worker_resumes_the_workflow_of_another_version(commit: str, tmp_path: Path, starter_is_old: bool) -> None:
    old, data = released_python(commit, tmp_path / "released"), tmp_path / "data"
    starter, finisher = (old, CURRENT) if starter_is_old else (CURRENT, old)
    finish = *finisher, "-c", TASK_WORKER + FINISHES_RUN, data

    subprocess.run([*starter, "-c", TASK_WORKER + STARTS_RUN, data, *finish], check=True)


CACHING_WORKER = f"""
import subprocess, sys
from django.conf import settings
from huton.contrib.django import HutonCache

settings.configure()
options = dict(max_value_bytes=1000, request_timeout={DEADLINE_S})
cache = HutonCache(sys.argv[1], dict(TIMEOUT=None, OPTIONS=options))
memoize = cache.options.nodes.get().bucket("memo").memoize(ttl=None, name="f")
large, small = memoize(lambda n: bytes(5000)), memoize(lambda n: b"small")
"""

WRITES_PARTS = """
assert cache.set_many(dict.fromkeys("abc", bytes(5000))) == []
assert large(1) == large(2) == small(1)
subprocess.run(sys.argv[2:], check=True)
assert cache.get_many("abc") == {"b": 1, "c": bytes(5000)}
assert small(1) == large(2) == b"small"
"""

MEETS_PARTS = """
assert (cache.get("a", "miss"), cache.get_many("a"), cache.get_or_set("c", 1)) == ("miss", {}, 1)
assert cache.delete("a")
cache.set("b", 1)
small.invalidate(1)
assert small(2) == b"small"
"""


@pytest.mark.long
def test_a_value_in_parts_is_a_miss_that_an_old_worker_can_invalidate(tmp_path: Path) -> None:
    data = tmp_path / "data"
    old = (*released_python("8d4e31dd", tmp_path / "released"), "-c", CACHING_WORKER + MEETS_PARTS, data)
    subprocess.run([sys.executable, "-c", CACHING_WORKER + WRITES_PARTS, data, *old], check=True)
