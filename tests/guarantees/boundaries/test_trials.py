"""Trials pass on the real code, and each kind catches a small change of the code that it covers."""

from __future__ import annotations

from functools import reduce
from importlib import import_module
from inspect import getsource
from textwrap import dedent
from typing import Any

import hypothesis
import pytest

from tests.guarantees.boundaries.table import TRIALS, make_property

pytestmark = pytest.mark.slow

KINDS = {kind.__name__.removesuffix("Trial"): kind for kind in TRIALS}

# fmt: off
CHANGES = (
    ("Bucket", "core.kv.absence_marks:stayed_absent", "revision <= since", "revision < since"),
    ("Watch", "_runtime.backend.waiting.watch_cursor:WatchCursor._track_dirty_keys", "not key or ", ""),
    ("Cache", "core.kv.size_limit:SizeAccount.check_fits", "size > self.limit", "size >= self.limit"),
    ("Collection", "core.kv.values.elements:scan_tree", "examined == count or ", ""),
    ("Pattern", "core.kv.redis.patterns:GlobPattern.matches", "tail >= position and ", ""),
    ("Range", "core.kv.values.streams:parse_id", "part <= PART_MAX", "part < PART_MAX"),
    ("Script", "core.kv.scripts.store:add_script", "first >= QUEUE", "first > QUEUE"),
    ("Lock", "core.kv.coordination.locks:is_held", "< lock.until", "<= lock.until"),
    ("Holder", "_runtime.backend.leases.lock_lease:LockLease.release", "< deadline", "<= deadline"),
    ("Semaphore", "core.kv.coordination.semaphores:is_permit_held", "< holder.until", "<= holder.until"),
    ("RateLimit", "core.kv.coordination.rate_limits:Hit.execute", "cost > capacity or ", ""),
    ("Queue", "core.kv.queues.backup:_to_backup", "job.at > now", "job.at >= now + 2"),
    ("Queue", "core.kv.queues.audit:_Audit._check_job", " or not 0 <= job.attempts <= job.tries", ""),
    ("Queue", "core.kv.queues.backup:QueueRecordCheck._accepts_jobs", "job.at <= 0", "job.at < 0"),
    ("Worker", "_runtime.backend.leases.job_ledger:Isolation.offer", " and self._is_idle(ledger)", ""),
    ("Shipper", "core.archive.shipper:Shipper._is_due", "since >= factor", "since > factor"),
)
# fmt: on


@pytest.mark.parametrize("kind", KINDS)
def test_the_real_code_passes(kind: str) -> None:
    make_property(KINDS[kind], TRIALS[KINDS[kind]])()


def test_each_kind_has_a_change() -> None:
    assert {kind for kind, *_ in CHANGES} == set(KINDS)


def find_function(path: str) -> Any:
    module, name = path.split(":")
    return reduce(getattr, name.split("."), import_module(f"huton.{module}"))


def test_each_change_fits_the_code() -> None:
    assert [path for _, path, old, _ in CHANGES if old not in getsource(find_function(path))] == []


@pytest.mark.long
@pytest.mark.parametrize(("kind", "path", "old", "new"), CHANGES)
def test_a_change_is_caught(kind: str, path: str, old: str, new: str, monkeypatch: pytest.MonkeyPatch) -> None:
    function = find_function(path)
    namespace = dict(function.__globals__)
    exec(dedent(getsource(function)).replace(old, new), namespace)  # compiles the changed function
    monkeypatch.setattr(function, "__code__", namespace[function.__name__].__code__)

    with pytest.raises(AssertionError):
        hypothesis.seed(1)(make_property(KINDS[kind], 10 * TRIALS[KINDS[kind]], shrink=False))()
