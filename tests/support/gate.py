"""A pytest plugin that leaves some slow tests to the release, by giving them the marker ``deferred``.

Each entry of the tables is a prefix of test ids, relative to ``tests/``. A slow test is deferred if the longest entry
that matches it is in ``DEFERRED``. That table names no directory, so a new file runs in the gate until someone has
compared its cost with what it protects.
"""

from __future__ import annotations

import pytest


def _files(directory: str, names: str) -> list[str]:
    return [f"{directory}/test_{name}.py" for name in names.split()]


def _pages(*pages: str) -> list[str]:
    return [f"repository/test_docs.py::test_the_examples_of_a_page_work[docs/{page}.md]" for page in pages]


DEFERRED = (
    # Tools that look for bugs. A fault in them damages no running program.
    *_files("compatibility/libraries", "suites task_queues"),
    *_files("sim", "campaign demo determinism jobs main reordered_writes schedule scripted_events world"),
    *_files("sim/checks", "checks exemptions"),
    *_files("sim/consistency", "linearizability log_order serializability"),
    *_files("sim/exhaust", "commands search"),
    *_files("sim/explain", "explanation"),
    *_files("sim/faults", "bootstrap generator inject"),
    *_files("sim/model", "member network snapshot_transfer"),
    *_files("sim/mutation", "fresh_mutation"),
    *_files("sim/shrink", "shrink"),
    *_files("sim/tcp", "failover links"),
    *_files("sim/viewer", "page"),
    *_files("sim/workloads", "fleet kv table watch"),
    *_files("support", "long_timeouts plugins waiting"),
    *_files("testing", """
        aimed_faults blocking_pops clocks collections conformance decorator hidden_errors limiter_timing lock_timing
        mistakes real_nodes scheduled_backups services tools web within
    """),
    *_files("testing/runtime", "libraries locks network programs stdlib_patches streams threads"),
    *_files("testing/search", "comparison coverage report"),
    "testing/test_simulate.py::test_failure_without_events_is_reproducible",
    "testing/test_simulate.py::test_hash_dependent_failure_is_reported_as_not_repeatable",
    "compatibility/released/test_log.py::test_changing_a_limit_or_cost_fails_the_replay",
    "compatibility/released/test_released.py::test_a_released_schedule_replays",

    # Examples and conventions.
    *_files("examples", "examples lock_examples"),
    *_files("system/deployment", "haproxy kubernetes sharding"),
    "repository/test_docs.py::test_the_examples_of_a_page",
    "repository/test_conventions.py::test_there_are_no_import_cycles",

    # Options, output and limits of the interfaces, and their use of memory and time.
    *_files("api", "arguments"),
    *_files("api/bridge", "interrupts processes"),
    *_files("cli", "bidi_escaping closed_directory collections help main secrets setting_options signals streams"),
    *_files("cli/client", "local_node"),
    *_files("cli/commands", """
        backup import_export import_formats members queues replay status task_limits task_operators tasks ui
        worker_command
    """),
    *_files("cli/demo", "tour"),
    *_files("cli/tables", "tables"),
    *_files("server", "embedded_ports systemd tls_reload"),
    *_files("server/common", "linear_cost lingering_close memory unauthenticated"),
    *_files("server/http", "auth backup browse elements locks members route_preconditions server status_page watch"),
    *_files("server/redis", "arguments connection fast_path full_store pipeline resp sentinel server"),
    *_files("server/redis/commands", "connection hashes keys pops streams strings transactions"),
    *_files("server/redis/scripting", "commands known_scripts"),
    *_files("system/macos", "without_linux"),
    "api/bridge/test_leaks.py::test_repeated_opening_leaks_nothing",
    "api/memoize/test_keys.py::test_numpy_and_pandas_objects_are_keyed_by_all_that_they_hold",
    "api/test_pickled_functions.py::test_memoized_functions_and_tasks_work_in_a_pool",
    "api/test_read_only.py::test_a_read_only_mount_allows_reads_but_no_writes",
    "api/test_watch_outages.py::test_a_browser_resumes_after_an_outage",
    "contrib/django/test_cache.py::test_batches_may_exceed_the_limits_of_one_request",
    "contrib/django/test_servers.py::test_other_workers_share_their_counters_and_rate_limits",
    "core/kv/test_read_cost.py::test_read_cost_does_not_grow_with_the_number_of_keys",

    # Further cases of mechanisms that ``SAFEGUARDS``, ``FEATURES`` or the promises check in the gate.
    *_files("compatibility/released", """
        archive clients controls features handover pickles rollback tasks timelines upgrade_in_place versions workflows
    """),
    *_files("guarantees/direct_reads", "direct_reads"),
    *_files("guarantees/restore_on_start", "conflicts default_mode lifecycle outdated services"),
    *_files("runtime/backend/transactions", "turns"),
    *_files("runtime/node", """
        compaction discovery following_peers full_disk joining long_commands relayed_members snapshot_transfer tls
        version_hold vote_handover write_backpressure
    """),
    *_files("runtime/node/jobs", "handoff"),
    *_files("runtime/node/logs", "errors outages"),
    *_files("runtime/node/recovery", "force_new_cluster quarantine repair"),
    *_files("runtime/node/transport", "unreachable_addresses"),
    *_files("system/cluster", "fleet leader_shutdown long_keys prototype_regressions recover"),
    *_files("system/web_servers", "upgrade workers"),
    *_files("tasks", """
        blocks branches deployments enqueues fixture fixture_with_others functions history limits_model migration
        path_check speculation tries values worker
    """),
    "api/queues/test_periodic.py::test_each_slot_is_enqueued_once_under_faults",
    "api/queues/test_tries.py::test_backlog_that_filled_the_store_drains_with_its_writes_and_further_jobs",
    "api/values/test_edited_values.py::test_edited_parts_follow_the_text_and_the_others_keep_their_patches",
    "guarantees/bucket_model/test_routes.py::test_all_routes_agree_with_a_dict[asyncio]",
    "guarantees/bucket_model/test_routes.py::test_all_routes_agree_with_a_dict[threads]",
    "runtime/shared/test_child_reaper.py::test_ended_processes_are_reaped",
)  # fmt: skip
"""The slow tests that cost the most for what they protect. The quick tests in these files still run in the gate."""

SAFEGUARDS = {
    # Acknowledged writes
    "sync before the reply": "system/cluster/test_durability.py",
    "votes wait for the disk": "core/raft/test_durability.py",
    "journal": "lmdb/test_kill.py",
    "retries apply once": "core/replica/requests/test_exactly_once.py",
    "unknown outcome in Redis": "server/redis/test_server.py::test_write_with_unknown_outcome_gets_outcomeunknown",
    "held replies of scripts": (
        "server/redis/scripting/test_held_replies.py::test_the_reply_is_held_until_the_outcome_is_known"
    ),
    "copy guard": "runtime/node/test_copy_guard.py::test_old_copy_waits_for_the_member_with_the_writes",
    "outdated copy": "runtime/node/test_moved_members.py::test_outdated_copy_is_refused_without_take_over",
    "copy of a running member": (
        "runtime/node/test_moved_members.py::test_copy_of_running_member_stops_and_keeps_its_data"
    ),
    "no second bootstrap": (
        "runtime/node/test_bootstrap.py::test_node_with_lost_disk_does_not_bootstrap_a_second_cluster"
    ),
    "wiped disk": "runtime/node/test_joining.py::test_member_with_wiped_disk_rejoins_under_its_name",
    "pinned cluster": "runtime/node/test_discovery.py::test_a_pinned_node_belongs_to_no_other_cluster",
    "two clusters under one name": "runtime/node/test_discovery.py::test_two_clusters_under_one_name",
    "handover of votes": "runtime/node/test_vote_handover.py::test_all_voters_stop_at_once_and_the_learners_take_over",
    "quarantine": "runtime/node/recovery/test_quarantine.py::test_quarantine_refuses_requests_and_survives_a_restart",
    "disputed state": "runtime/node/recovery/test_quarantine.py::test_disputed_members_write_no_backups",
    "scrub": "runtime/node/recovery/test_repair.py::test_scrub_stops_a_running_node_on_corruption",
    "repair from a peer": "runtime/node/recovery/test_repair.py::test_member_that_meets_damage_while_applying",
    "recovery without a quorum": (
        "runtime/node/recovery/test_force_new_cluster.py::test_forced_cluster_keeps_the_members_data"
    ),
    "snapshot of a former term": (
        "runtime/node/test_snapshot_transfer.py::test_snapshot_is_not_sent_after_its_term_has_ended"
    ),
    "corrupt messages": "runtime/node/test_corrupt_messages.py::test_corrupt_numbers_from_a_member_crash_no_node",
    "full disk": "runtime/node/test_full_disk.py::test_full_quota_refuses_writes_but_serves_reads",
    "compaction": "runtime/node/test_compaction.py::test_closing_shrinks_the_state_and_leaves_it_readable",
    "held data version": (
        "runtime/node/test_version_hold.py::test_calls_that_can_do_without_a_newer_version_keep_the_old_one"
    ),
    "direct reads": "runtime/node/test_direct_reads.py::test_permission_is_checked_again_after_the_read",
    "lost directory": "api/test_lost_directory.py::test_calls_fail_from_the_first_write_on",
    "handover of a shared node": "runtime/shared/test_handover.py::test_node_stays_if_its_successor_fails",
    "final backup": "api/test_exit_backup.py::test_a_failed_final_backup_reaches_standard_error[True]",
    "durable writes": "runtime/backups/test_fence.py::test_a_write_is_invisible_until_the_storage_has_it",
    "fenced instance": "runtime/backups/test_fence.py::test_a_later_start_fences_the_writes",
    "resumption": "runtime/backups/test_fence.py::test_an_instance_resumes_after_jobs_that_only_read[a-s3]",
    "overlapping instances": (
        "guarantees/fencing/test_histories.py::test_every_acknowledged_write_is_restorable_at_every_instant[0]"
    ),
    "merges of segments": (
        "core/archive/test_merge.py::test_failed_merges_and_a_fenced_one_lose_no_entry_and_move_no_time[seeds0]"
    ),
    "no restore over writes": (
        "guarantees/restore_on_start/test_lifecycle.py::test_directory_that_took_a_write_is_never"
    ),
    "outdated directory": "guarantees/restore_on_start/test_outdated.py::test_a_directory_with_lost_writes_is_refused",
    "replaced directory": (
        "guarantees/restore_on_start/test_outdated.py::test_an_outdated_directory_is_restored_and_its_files_stay[False]"
    ),
    "unchecked directory": (
        "guarantees/restore_on_start/test_outdated.py::test_unreachable_storage_delays_a_start_briefly"
    ),
    "slow comparison": (
        "guarantees/restore_on_start/test_outdated.py::"
        "test_slow_storage_delays_only_the_start_of_an_outdated_directory[False]"
    ),
    "late comparison": "guarantees/restore_on_start/test_outdated.py::test_a_start_that_did_not_wait_for_slow_storage",
    "comparison after the verification": (
        "guarantees/restore_on_start/test_outdated.py::test_a_start_with_backups_verifies_the_state_once"
    ),
    "copies that run at once": "guarantees/restore_on_start/test_outdated.py::test_copies_that_run_at_once",
    "end of a conflict": (
        "guarantees/restore_on_start/test_outdated.py::"
        "test_a_copy_backs_up_normally_once_the_other_backups_are_gone[directory-None-False]"
    ),
    "source of a restore": (
        "guarantees/restore_on_start/test_outdated.py::test_an_explicit_restore_of_the_latest_state_is_refused"
    ),
    "first base of a restore": (
        "guarantees/restore_on_start/test_lifecycle.py::test_each_moment_after_a_start_from_a_scheduled_backup"
    ),
    "first backup after an upgrade": (
        "guarantees/restore_on_start/test_lifecycle.py::"
        "test_idle_upgraded_directory_may_overlap_with_its_successor[86400]"
    ),
    "conflicting backups": "guarantees/restore_on_start/test_conflicts.py::test_a_node_logs_the_conflict",
    "handover after SIGTERM": (
        "guarantees/restore_on_start/test_services.py::test_draining_program_of_a_stopping_container_loses_no_write"
    ),
    "writes without a close": "guarantees/shared_directory/test_histories.py::test_acknowledged_write_needs_no_close",
    "cleanup of a stopped program": (
        "guarantees/mode_parity/test_stops.py::test_a_stopped_program_loses_nothing[cancellation-trio-shared]"
    ),
    # Leases
    "renewal": "runtime/backend/leases/test_lock_lease.py",
    "fencing": "guarantees/promises/test_locks.py::test_a_lock_passes_from_holder_to_waiters[async-",
    "dead holder": "system/cluster/test_lock_holders.py::test_waiter_acquires_the_lock_of_a_killed_holder",
    "one lease for each job": "guarantees/promises/test_queues.py::test_a_job_has_one_valid_lease[async-",
    "one try at a time": "tasks/test_guarantees.py::test_the_tries_of_a_run_never_overlap_even_in_two_workers",
    "slots of limited tasks": "guarantees/promises/test_tasks.py::test_limited_runs_go_one_by_one[async-",
    "paused worker": "runtime/node/jobs/test_handoff.py::test_job_passes_a_paused_worker_without_using_a_try",
    "leases behind long writes": "api/queues/test_long_writes.py",
    "stored clock": (
        "runtime/node/test_clock_store.py::test_closed_time_counts_once_and_a_clock_set_back_revives_nothing"
    ),
    "wrong wall clock": "runtime/node/test_clock_store.py::test_wall_clock_does_not_end_a_lease_during_a_restart",
    "downtime before a restore": (
        "guarantees/restore_on_start/test_lifecycle.py::test_downtime_counts_unless_time_is_paused"
    ),
    "locks across a handover": (
        "guarantees/restore_on_start/test_services.py::test_service_stops_while_another_keeps_its_lock[restore]"
    ),
    # Access
    "peer secret": "core/peers/test_auth.py",
    "cluster key": "core/access/test_cluster_key.py",
    "roles": "core/access/test_every_request.py",
    "limits to buckets": "core/access/test_limited.py",
    "reloaded credentials": "core/access/test_credentials.py::test_reloading_ends_the_access_of_changed_credentials",
    "passwords and tokens": "server/test_authentication.py",
    "ports of embedded nodes": "server/test_embedded_ports.py::test_ports_require_the_credentials_and_use_tls",
    "host names": "server/http/test_auth.py::test_other_host_names_are_rejected",
    "unauthenticated clients": "server/common/test_unauthenticated.py::test_oldest_unauthenticated_connection",
    "certificates of members": "runtime/node/test_tls.py::test_joining_requires_a_trusted_certificate",
    "revocation": "server/test_tls_reload.py::test_a_revocation_disconnects_the_certificates_holder",
    "messages of non-members": "runtime/node/test_corrupt_messages.py::test_messages_from_a_non_member_are_ignored",
    "local sockets": "runtime/shared/test_shared_directory.py",
}
"""For each mechanism that protects acknowledged writes, leases or access, a test of it that the gate runs."""

FEATURES = {
    "`open` the same directory": [
        "runtime/shared/test_shared.py",
        "system/web_servers/test_workers.py::test_no_acknowledged_write_is_lost_or_duplicated_after_kills[uvicorn]",
    ],
    "grow into a cluster": ["system/cluster/test_fleet.py::test_a_single_node_grows_into_a_fleet"],
    "`connect`": ["runtime/rpc/test_connect.py"],
    "threads, asyncio and trio": ["api/bridge/test_sync.py", "api/bridge/test_aio.py", "api/test_trio_api.py"],
    "buckets": ["guarantees/bucket_model/", "guarantees/promises/"],
    "indexes": ["api/indexes/test_model.py", "core/kv/indexes/test_model.py", "guarantees/test_indexes.py"],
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
        *_files("tasks", "hooks limits pools retries workflows"),
        "cli/commands/test_replay.py::test_each_change_gets_its_verdict",
    ],
    "Redis": ["server/redis/test_libraries.py"],
    "HTTP": _pages("reference/http"),
    "broker for Celery, RQ, Dramatiq and Huey": ["server/redis/test_broker.py"],  # And the session `queues`.
    "Sentinel": ["server/redis/test_sentinel.py::test_clients_learn_of_the_other_agents_and_of_their_loss"],
    "copies your data from Redis": ["cli/commands/test_redis_copy.py"],
    "one key and one configuration": ["system/cluster/test_access.py"],
    "Autopilot": ["system/cluster/test_fleet.py::test_a_paused_member_is_removed_and_joins_again"],
    "continuous backup": [
        "runtime/backups/",
        "guarantees/restore_on_start/test_lifecycle.py::test_history_keeps_each_promise",
    ],
    "rolling upgrades": [
        "system/cluster/test_upgrade.py",
        "compatibility/released/test_log.py",
        "compatibility/released/test_old_releases.py",
        "compatibility/released/test_released.py",
    ],
    "roles": ["core/access/"],
    "metrics": ["server/http/test_metrics.py"],
}
"""For each link in the README's list of features, the tests that check that feature in the gate."""

KEPT = (
    "repository/test_docs.py::test_the_examples_of_a_page_work[README.md]",
    "cli/demo/test_tour.py::test_tour_completes_and_cleans_up",
)
"""The README's examples, which stay in the gate too."""

IN_GATE = (*KEPT, *SAFEGUARDS.values(), *(test for tests in FEATURES.values() for test in tests))


def is_deferred(test: str, markers: set[str]) -> bool:
    """Return whether the test with the id *test* is deferred. Long and timing tests have checks of their own."""
    test = test.removeprefix("tests/")
    if markers & {"slow", "long", "timing"} != {"slow"} or not test.startswith(DEFERRED):
        return False
    return max(filter(test.startswith, (*IN_GATE, *DEFERRED)), key=len) not in IN_GATE


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "deferred: a slow test that tests/support/gate.py leaves to `.ci/release`")


def pytest_itemcollected(item: pytest.Item) -> None:
    markers = {marker.name for marker in item.iter_markers()}
    if is_deferred(item.nodeid, markers):
        item.add_marker("deferred")
    elif "long" in markers and item.nodeid.removeprefix("tests/").startswith(tuple(SAFEGUARDS.values())):
        raise pytest.UsageError(f"{item.nodeid} is marked long: name another test in SAFEGUARDS, which the gate runs")
