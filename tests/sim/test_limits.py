"""Tests for the size limits that a run can lower."""

from __future__ import annotations

import os
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Final

import attrs
import pytest

import huton
from huton.core.kv import expiry
from huton.sim.campaign import CampaignConfig
from huton.sim.checks import CHECKS, Check
from huton.sim.limits import CONSTANTS, LimitOptions, lowered_limits
from huton.sim.options import SECOND
from huton.sim.profile import load_profile
from huton.sim.runner import simulate
from huton.sim.schedule import Schedule
from tests.support.files import find_files
from tests.support.waiting import DEADLINE_S

PACKAGE: Final = Path(huton.__file__).parent

LIMIT: Final = re.compile(r"^([A-Z][A-Z_]*(?<!_NS)_MAX): (?:Final|int)\b", re.MULTILINE)

NOT_LOWERED: Final = {
    # Limits on arguments and on decoded input. App clients exceed most of them with invalid calls.
    *("BUCKET_NAME_BYTES_MAX", "KEY_BYTES_MAX", "LOCK_NAME_BYTES_MAX", "LABEL_CHARACTERS_MAX", "VALUE_BYTES_MAX"),
    *("KEYS_MAX", "COMMAND_BYTES_MAX", "INTEGER_MAX", "FLOAT_BYTES_MAX", "EXPONENT_MAX", "PERMITS_MAX"),
    *("BLOCK_BYTES_MAX", "STATE_KEY_BYTES_MAX", "REDIS_STRING_BYTES_MAX", "FLOOR_MAX"),
    *("CHANNEL_BYTES_MAX", "WORDS_MAX", "TIME_MAX", "SCAN_COUNT_MAX", "SCORE_TEXT_BYTES_MAX"),
    *("REASON_CHARACTERS_MAX", "PART_MAX", "ID_MAX", "SCRIPT_BYTES_MAX", "REPLY_NESTING_MAX", "MESSAGE_BYTES_MAX"),
    *("BATCH_JOBS_MAX", "JOB_BYTES_MAX", "PRIORITY_MAX", "TRIES_MAX", "QUEUE_NAME_BYTES_MAX"),
    *("INDEXES_MAX", "FIELDS_MAX", "NAME_BYTES_MAX", "RECORD_BYTES_MAX"),
    # Only large values reach the first limit, and only very many buckets with indexes the second.
    *("INDEX_WORK_MAX", "RECENT_BUCKETS_MAX"),
    # A data version.
    "REVISED_MAX",
    # Beyond this backlog, writes wait as they do at ``requests_bytes_max``.
    "BACKLOG_BYTES_MAX",
    # The size of the leader's own entries, which no load changes.
    "EMPTY_COMMAND_BYTES_MAX",
    # ``append_bytes_max`` lowers this limit of a commit in one step too.
    "ENTRY_BYTES_MAX",
    # The cache of compiled scripts belongs to the process, and does not affect results.
    "CACHE_TOKENS_MAX",
    # Limits that change replies, which the models do not predict. tests/core/kv/redis/test_calls.py checks the
    # refusals.
    *("CLIENT_RESULT_BYTES_MAX", "SCAN_BYTES_MAX"),
    # tests/core/kv/test_receipts.py checks this limit on undoing a pop.
    "SEARCHED_ELEMENTS_MAX",
    # A few long elements exceed these limits.
    *("INLINE_BYTES_MAX", "RELEASE_RECORDS_MAX"),
    # Limits on plausible numbers in messages, which the fault "corrupt" exceeds.
    *("COUNTER_STEP_MAX", "ENTRIES_MISSED_MAX", "CLUSTER_TIME_MAX", "CLUSTER_TIME_STEP_MAX"),
    # The simulator does not test these limits, and docs/internals/simulator.md lists them.
    *("QUERY_NAMES_MAX", "RUNNING_COUNTS_MAX", "TAKE_SKIPPED_MAX"),
    *("BANNED_MAX", "DECISIONS_MAX", "EXPIRED_LEASES_MAX", "MEMBERS_KEPT_MAX", "SAMPLES_MAX"),
    # Only the shutdown of a real node reads this limit.
    "RECORDS_MAX",
    # Only a real node that is nearly full reads this limit. tests/core/kv/test_pushes.py lowers it.
    "TRIAL_WORK_MAX",
    # Runs create too little data for this limit. tests/core/replica/test_admission.py lowers it.
    "STALLED_BYTES_MAX",
    # Runs reach this limit without lowering it.
    "SHORT_RESULT_BYTES_MAX",
    # A leader refuses further processes until its term ends, which the checks of liveness would report.
    "SENDERS_MAX",
    # Beyond this limit, a write may leave a bucket above its size limit, which the check "size-limits" would report.
    "EVICTED_KEYS_MAX",
    # This limit changes only which key RANDOMKEY picks, and any key is a correct reply.
    "SAMPLE_BYTES_MAX",
    # This limit only shortens the list of a queue's limits.
    "LIMITS_MAX",
    # Only real processes read the state directly. tests/runtime/rpc/test_mapped_reader.py exceeds these limits.
    *("DIRECT_RECORDS_MAX", "DIRECT_BYTES_MAX"),
}


def test_lowered_limits_are_restored_after_a_failure() -> None:
    """A failed run must not change the limits of the next run, and a nested run has its own limits."""
    production = expiry.SWEEP_KEYS_MAX

    with pytest.raises(KeyError), lowered_limits(LimitOptions(sweep_keys=2)):
        with lowered_limits(LimitOptions(sweep_keys=1)):
            assert expiry.SWEEP_KEYS_MAX == 1
        assert expiry.SWEEP_KEYS_MAX == 2
        raise KeyError

    assert production == expiry.SWEEP_KEYS_MAX


def test_lowered_constants_exist_and_are_not_final() -> None:
    """mypyc copies a ``Final`` constant into the code, so a compiled run would differ from a pure Python run."""
    for _, module, constant in CONSTANTS:
        loaded = import_module(module)
        assert type(getattr(loaded, constant)) is int
        assert f"\n{constant}: Final" not in (PACKAGE.parent / f"{module.replace('.', '/')}.py").read_text()


def test_every_size_limit_can_be_lowered() -> None:
    """A new limit in the core, the replica or the state machine needs an option or a reason."""
    paths = [
        path
        for name in ("raft", "replica", "kv", "statemachine")
        for path in find_files(PACKAGE / "core" / name, "**/*.py")
    ]
    limits = {name for path in paths for name in LIMIT.findall(path.read_text())}

    assert sorted(limits - {constant for _, _, constant in CONSTANTS} - NOT_LOWERED) == []


def test_profile_lowers_every_limit() -> None:
    """An option that no profile sets tests nothing."""
    [feature] = load_profile("tiny-limits").features
    queue_options = [option for each in load_profile("jobs").features for option in each.options]
    options = [*feature.options, *load_profile("scripts").options, *load_profile("messages").options, *queue_options]

    assert [field.name for field in attrs.fields(LimitOptions) if ("limits", field.name) not in options] == []


def test_runs_in_different_threads_keep_their_own_limits() -> None:
    """The mutation commands repeat failed runs in a pool of threads, but the limits belong to the whole process."""
    production = expiry.SWEEP_KEYS_MAX
    schedules = [
        attrs.evolve(schedule, options=attrs.evolve(schedule.options, limits=LimitOptions(sweep_keys=keys)))
        for keys, schedule in enumerate(map(CampaignConfig(duration_ns=SECOND).schedule, range(4)), start=1)
    ]

    def limits_during(schedule: Schedule) -> set[int]:
        seen = set()

        class Recorder(Check):
            name = "recorder"

            def on_step(self, *arguments) -> None:
                seen.add(expiry.SWEEP_KEYS_MAX)
                time.sleep(0)  # Let the other threads run.

        assert simulate(schedule, checks=[*CHECKS, Recorder]).failure is None
        return seen

    with ThreadPoolExecutor(len(schedules)) as pool:
        assert list(pool.map(limits_during, schedules)) == [{1}, {2}, {3}, {4}]
    assert production == expiry.SWEEP_KEYS_MAX


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system cannot fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_fork_neither_waits_for_the_run_of_another_thread_nor_inherits_its_limits() -> None:
    production, has_started, has_forked = expiry.SWEEP_KEYS_MAX, threading.Event(), threading.Event()

    def run() -> bool:
        with lowered_limits(LimitOptions(sweep_keys=1)):
            has_started.set()
            return has_forked.wait(DEADLINE_S)

    with ThreadPoolExecutor(1) as pool:
        is_in_time = pool.submit(run)
        has_started.wait()
        if (pid := os.fork()) == 0:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(int(DEADLINE_S))
            with lowered_limits(LimitOptions()):
                os._exit(production != expiry.SWEEP_KEYS_MAX)
        has_forked.set()

    assert (is_in_time.result(), os.waitpid(pid, 0)[1]) == (True, 0)
