"""A pytest plugin that leaves some slow tests to the release, by giving them the marker ``deferred``.

A slow test is deferred if it is in ``DEFERRED``, unless ``FEATURES`` or ``KEPT`` names it. Each entry is a prefix of
test ids, relative to ``tests/``: a directory, a file or a test.
"""

from __future__ import annotations

import pytest

DEFERRED = (
    "api/bridge/test_interrupts.py", "api/bridge/test_processes.py", "api/test_arguments.py", "cli/",
    "compatibility/libraries/", "compatibility/released/", "examples/", "guarantees/direct_reads/",
    "guarantees/restore_on_start/", "repository/test_docs.py::test_the_examples_of_a_page",
    "runtime/backend/transactions/test_turns.py", "runtime/node/", "server/", "sim/", "support/", "system/cluster/",
    "system/deployment/", "system/macos/", "system/web_servers/", "tasks/", "testing/",
)  # fmt: skip
"""The slow tests that cost the most for the bugs that they catch first. The quick tests there still run in the gate."""


def _pages(*pages: str) -> list[str]:
    return [f"repository/test_docs.py::test_the_examples_of_a_page_work[docs/{page}.md]" for page in pages]


FEATURES = {
    "`open` the same directory": [
        "runtime/shared/test_shared.py",
        "system/web_servers/test_workers.py::test_no_acknowledged_write_is_lost_or_duplicated_after_kills[uvicorn]",
    ],
    "grow into a cluster": ["system/cluster/test_fleet.py::test_a_single_node_grows_into_a_fleet"],
    "`connect`": ["runtime/rpc/test_connect.py"],
    "threads, asyncio and trio": ["api/bridge/test_sync.py", "api/bridge/test_aio.py", "api/test_trio_api.py"],
    "buckets": ["guarantees/bucket_model/", "guarantees/promises/", *_pages("guide/data")],
    "collections": ["api/collections/test_collections.py"],
    "caches": ["api/memoize/test_memoize.py"],
    "Django": ["contrib/django/test_cache.py"],
    "transactions": ["api/test_transactions.py"],
    "locks": ["api/test_locks.py", "system/cluster/test_lock_holders.py"],
    "watches": ["api/test_watch.py"],
    "work queue": ["api/queues/"],
    "Background tasks and durable workflows": [
        "guarantees/promises/test_tasks.py",
        "tasks/test_guarantees.py",
        "tasks/test_workflows.py",
        *_pages("start/tasks"),
    ],
    "Redis": ["server/redis/test_libraries.py"],
    "HTTP": _pages("reference/http"),
    "broker for Celery, RQ, Dramatiq and Huey": ["server/redis/test_broker.py"],  # And the session `queues`.
    "Sentinel": ["server/redis/test_sentinel.py::test_clients_learn_of_the_other_agents_and_of_their_loss"],
    "copies your data from Redis": ["cli/commands/test_redis_copy.py"],
    "one key and one configuration": ["system/cluster/test_access.py", *_pages("start/cluster")],
    "Autopilot": ["system/cluster/test_fleet.py::test_a_paused_member_is_removed_and_joins_again"],
    "continuous backup": [
        "runtime/backups/",
        "guarantees/restore_on_start/test_lifecycle.py::test_history_keeps_each_promise",
    ],
    "rolling upgrades": [
        "system/cluster/test_upgrade.py",
        "compatibility/released/test_log.py",
        "compatibility/released/test_released.py",
    ],
    "roles": ["core/access/"],
    "metrics": ["server/http/test_metrics.py"],
}
"""For each link in the README's list of features, the tests that check that feature in the gate."""

KEPT = (
    "repository/test_docs.py::test_the_examples_of_a_page_work[README.md]",
    "cli/demo/test_tour.py::test_tour_completes_and_cleans_up",
    "cli/test_every_command.py",
    "system/cluster/test_durability.py",
    "system/cluster/test_kill_nine.py",
    "examples/test_raft_cluster.py",
    "sim/app/",
    "sim/mutation/test_mutants.py",
    "testing/test_simulate.py",
)
"""Other slow tests that stay in the gate: the README's examples and guarantees, and cheap checks of whole tables."""

IN_GATE = (*KEPT, *(test for tests in FEATURES.values() for test in tests))


def is_deferred(test: str, markers: set[str]) -> bool:
    """Return whether the test with the id *test* is deferred. Long and timing tests have checks of their own."""
    test = test.removeprefix("tests/")
    is_only_slow = markers & {"slow", "long", "timing"} == {"slow"}
    return is_only_slow and test.startswith(DEFERRED) and not test.startswith(IN_GATE)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "deferred: a slow test that tests/support/gate.py leaves to `.ci/release`")


def pytest_itemcollected(item: pytest.Item) -> None:
    if is_deferred(item.nodeid, {marker.name for marker in item.iter_markers()}):
        item.add_marker("deferred")
