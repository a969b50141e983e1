"""Faults that are aimed at calls find the bugs of programs that run for only a few milliseconds.

Each program is correct without faults. ``python -m tests.testing.test_aimed_faults`` prints how many of 100 seeds find
each bug, and whether the corrected version passes them all.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any
from uuid import uuid4

import pytest

import huton
from huton.testing import SyncCluster
from huton.testing.search.seed_search import FailedRun
from tests.testing.aimed_faults import Example, search_for, stale_local_read, timeout_taken_for_failure


def retry_after_unknown_outcome(cluster: SyncCluster, is_fixed: bool) -> None:
    def deposit(node: huton.sync.Node) -> None:
        account = node.bucket("account")
        if account.get("started") is None:
            account.set("started", b"yes")
            for _ in range(1 if is_fixed else 2):
                with suppress(huton.OutcomeUnknown):
                    account.increment("balance", 10)
                    return

    cluster.start(deposit, on="n1").wait()
    assert int(cluster.bucket("account").get("balance", b"0")) <= 10


def unknown_outcome_taken_for_success(cluster: SyncCluster, is_fixed: bool) -> None:
    def save(node: huton.sync.Node) -> None:
        with suppress(() if is_fixed else huton.OutcomeUnknown):
            node.bucket("notes").set("first", b"hello")

    cluster.start(save, on="n1").wait()
    assert cluster.bucket("notes").get("first") == b"hello"


def crash_between_two_writes(cluster: SyncCluster, is_fixed: bool) -> None:
    def register(node: huton.sync.Node) -> None:
        users = node.bucket("users", codec="pickle")
        users.get("settings")
        if users.get("name/ada") is not None:
            return
        if is_fixed:
            users.set_many({"name/ada": 1, "id/1": {"name": "ada"}})
        else:
            users.set("name/ada", 1)
            users.set("id/1", {"name": "ada"})

    cluster.start(register, on="n3").wait()
    assert cluster.bucket("users").count() == 2


def pause_beyond_a_long_ttl(cluster: SyncCluster, is_fixed: bool) -> None:
    def work(node: huton.sync.Node) -> int:
        jobs = node.bucket("jobs")
        while True:
            with suppress(huton.CompareFailed):
                jobs.set("lease", uuid4().hex.encode(), ttl=30, only_if="absent")
                break
            time.sleep(2)
        number = int(jobs.get("number", b"0")) + 1
        number = jobs.increment("number") if is_fixed else number
        if not is_fixed:
            jobs.set("number", b"%d" % number)
        jobs.delete("lease")
        return number

    assert len(set(cluster.start(work, on=("n1", "n2")).wait(within=200).values())) == 2


EXAMPLES: list[Example] = [
    retry_after_unknown_outcome,
    timeout_taken_for_failure,
    unknown_outcome_taken_for_success,
    crash_between_two_writes,
    pause_beyond_a_long_ttl,
    stale_local_read,
]


def find_failure(example: Example, seeds: range, **settings: Any) -> FailedRun | None:
    return search_for(example, **settings).find_first_failure(seeds)


@pytest.mark.slow
@pytest.mark.parametrize("example", EXAMPLES)
def test_bug_is_found_and_its_fix_passes(example: Example) -> None:
    failure = find_failure(example, range(1, 101))

    assert failure is not None
    assert isinstance(failure.error, AssertionError)
    assert find_failure(example, range(failure.seed, failure.seed + 1), kinds=()) is None
    assert find_failure(example, range(failure.seed, failure.seed + 1), is_fixed=True) is None


def count_failures(example: Example, *, is_fixed: bool) -> int:
    count, seed = 0, 0
    while failure := find_failure(example, range(seed + 1, 101), is_fixed=is_fixed):
        count, seed = count + 1, failure.seed
    return count


if __name__ == "__main__":
    for example in EXAMPLES:
        wrong, right = count_failures(example, is_fixed=False), count_failures(example, is_fixed=True)
        print(f"{example.__name__}: fails with {wrong} of 100 seeds; its fix with {right}", flush=True)
