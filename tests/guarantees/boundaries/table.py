"""The kinds of trials, and how Hypothesis runs and shrinks them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

from hypothesis import HealthCheck, Phase, given, note, settings, strategies

from huton.sim.checks.reference_cache import BrokenRule
from huton.sim.limits import LimitOptions, lowered_limits
from huton.sim.option_types import MS
from huton.sim.workloads.datatypes.store import Mismatch
from tests.guarantees.boundaries.audits import damage_records
from tests.guarantees.boundaries.backups import damage_backup
from tests.guarantees.boundaries.base import Trial
from tests.guarantees.boundaries.buckets import BucketTrial
from tests.guarantees.boundaries.cache import CacheTrial
from tests.guarantees.boundaries.holders import HolderTrial
from tests.guarantees.boundaries.locks import LockTrial, RateLimitTrial, SemaphoreTrial
from tests.guarantees.boundaries.patterns import PatternTrial
from tests.guarantees.boundaries.queues import QueueTrial
from tests.guarantees.boundaries.ranges import RangeTrial
from tests.guarantees.boundaries.scripts import ScriptTrial
from tests.guarantees.boundaries.shippers import ShipperTrial
from tests.guarantees.boundaries.value_types import CollectionTrial
from tests.guarantees.boundaries.watches import WatchTrial
from tests.guarantees.boundaries.workers import WorkerTrial

TRIALS: Final[Mapping[type[Trial], int]] = {
    BucketTrial: 60,
    WatchTrial: 150,
    CacheTrial: 80,
    CollectionTrial: 35,
    PatternTrial: 50,
    RangeTrial: 30,
    ScriptTrial: 50,
    LockTrial: 100,
    HolderTrial: 150,
    SemaphoreTrial: 80,
    RateLimitTrial: 100,
    QueueTrial: 60,
    WorkerTrial: 150,
    ShipperTrial: 80,
}
"""How many trials of each kind the gate runs."""

_LIMIT_CHOICES: Final = {
    # The models do not predict the sizes of results.
    **dict.fromkeys(("result_bytes", "query_bytes", "command_changes_bytes"), (1 << 24,)),
    "sweep_keys": (1, 2, 9, 256),
    "tree_page_entries": (3, 4, 8),
    "tree_removed_at_once": (1, 4),
    "backup_block_bytes": (1, 1 << 16),
    # A 0 keeps the production value.
    **dict.fromkeys(("keys_only_page_bytes", "transaction_changes", "scan_changes", "entry_work"), (0, 1)),
    "history_segments": (0, 2, 4),
    "cached_record_bytes": (0, 30),
    "sorted_chunk_keys": (0, 2, 4),
    "limiter_sweep_interval": (0, 300 * MS),
}


def make_property(kind: type[Trial], count: int, *, shrink: bool = True) -> Callable[[], None]:
    """Return a Hypothesis test that runs *count* trials.

    A trial makes thousands of choices, which are too many to draw one by one. Hypothesis draws a seed, and a mask with
    one byte for each step. A zero omits the step, so shrinking leaves the steps that a failure needs.
    """

    @settings(
        max_examples=count,
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        suppress_health_check=[HealthCheck.too_slow],
    )
    @given(seed=strategies.integers(0, 1 << 64), mask=strategies.binary(min_size=kind.steps, max_size=kind.steps))
    def trial_passes(seed: int, mask: bytes) -> None:
        steps = [number for number, byte in enumerate(mask) if byte]
        note(f"To repeat it: run_trial({kind.__name__}, {seed}, {steps})")
        run_trial(kind, seed, steps)

    return trial_passes


def run_trial(kind: type[Trial], seed: int, steps: Iterable[int]) -> None:
    """Run the *steps* with these numbers. Each has its own random numbers, so omitting one keeps those of the rest."""
    random = Random(seed)
    choices = {**_LIMIT_CHOICES, **kind.limit_choices}
    limits = LimitOptions(**{name: random.choice(values) for name, values in choices.items()})
    with lowered_limits(limits):
        trial = kind(random.randrange, limits)
        try:
            for number in steps:
                random.seed(f"{seed} {number}")
                trial.step()
            random.seed(f"{seed} end")
            if kind.has_drills:
                damage_records(trial.state, trial.deleted, trial.below)
                damage_backup(trial.state, trial.below)
            trial.finish()
        except (Mismatch, BrokenRule) as error:
            trial.require(False, str(error))
