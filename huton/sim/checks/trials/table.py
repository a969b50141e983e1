"""Which trials a run makes, and how one trial is run."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count
from typing import Final

import attrs

from huton.sim.checks.reference_cache import BrokenRule
from huton.sim.checks.trials.audits import damage_records
from huton.sim.checks.trials.backups import damage_backup
from huton.sim.checks.trials.base import Trial
from huton.sim.checks.trials.buckets import BucketTrial
from huton.sim.checks.trials.cache import CacheTrial
from huton.sim.checks.trials.collections import CollectionTrial
from huton.sim.checks.trials.holders import HolderTrial
from huton.sim.checks.trials.locks import LockTrial, RateLimitTrial, SemaphoreTrial
from huton.sim.checks.trials.patterns import PatternTrial
from huton.sim.checks.trials.queues import QueueTrial
from huton.sim.checks.trials.ranges import RangeTrial
from huton.sim.checks.trials.scripts import ScriptTrial
from huton.sim.checks.trials.shippers import ShipperTrial
from huton.sim.checks.trials.watches import WatchTrial
from huton.sim.checks.trials.workers import WorkerTrial
from huton.sim.limits import LimitOptions, lowered_limits
from huton.sim.options import Options
from huton.sim.rng import KeyedRandom
from huton.sim.workloads.datatypes.store import Mismatch

__all__ = ["TRIALS", "run_trial", "run_trials"]

TRIALS: Final[Mapping[type[Trial], tuple[str, int]]] = {
    BucketTrial: ("apps", 1_500),
    WatchTrial: ("watchers", 2_000),
    CacheTrial: ("cachers", 800),
    CollectionTrial: ("collection_users", 1_300),
    PatternTrial: ("collection_users", 1_000),
    RangeTrial: ("collection_users", 3_000),
    ScriptTrial: ("scripters", 1_500),
    LockTrial: ("lockers", 2_000),
    HolderTrial: ("lockers", 1_000),
    SemaphoreTrial: ("limiters", 1_500),
    RateLimitTrial: ("limiters", 2_000),
    QueueTrial: ("workers", 1_500),
    WorkerTrial: ("workers", 500),
    ShipperTrial: ("archive", 700),
}
"""For each kind of trial, the workload whose runs make it, and the number of a run's events that earn one trial."""

EVENTS_MAX: Final = 8_000
"""Further events earn no trials. The short runs of the shrinker earn few or none."""

_LIMIT_CHOICES: Final = {
    # The models do not predict the sizes of results.
    **dict.fromkeys(("result_bytes", "query_bytes", "command_changes_bytes"), (1 << 24,)),
    "sweep_keys": (1, 2, 9, 256),
    "tree_page_entries": (3, 4, 8),
    "tree_removed_at_once": (1, 4),
    "backup_block_bytes": (1, 1 << 16),
}


def run_trials(options: Options, rng: KeyedRandom, events: int) -> None:
    """Make the trials of a run that has taken so many *events*."""
    for kind, (workload, events_per_trial) in TRIALS.items():
        for number in range(min(events, EVENTS_MAX) // events_per_trial if getattr(options.workload, workload) else 0):
            run_trial(kind, rng, number, options.limits)


def run_trial(kind: type[Trial], rng: KeyedRandom, number: int, limits: LimitOptions) -> None:
    """Make one trial. *limits* are those in effect."""
    numbers = (value for block in map(rng.series("trial", kind.__name__, number), count()) for value in block)

    def below(stop: int) -> int:
        return next(numbers) % stop

    choices = {**_LIMIT_CHOICES, **kind.limit_choices}
    limits = attrs.evolve(limits, **{name: values[below(len(values))] for name, values in choices.items()})
    with lowered_limits(limits):
        trial = kind(below, limits)
        try:
            for _ in range(kind.steps):
                trial.step()
            if kind.has_drills:
                damage_records(trial.state, trial.deleted, below)
                damage_backup(trial.state, below)
            trial.finish()
        except (Mismatch, BrokenRule) as error:
            trial.require(False, str(error))
