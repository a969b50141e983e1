"""Campaigns: run many seeds in parallel, aggregate the results, and resume after an interruption."""

from __future__ import annotations

import gc
import json
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from multiprocessing import active_children
from pathlib import Path
from typing import Final

import attrs
import msgspec

from huton._util.system.pools import spawn_pool
from huton.sim.events import EVENTS, SITUATIONS
from huton.sim.fault_kinds import FAULTS, NON_SWARM_FAULTS, TIER_BY_FAULT
from huton.sim.faults.generator import draw_schedule
from huton.sim.mix import DEFAULT_PROFILES, fresh_schedule
from huton.sim.options import SECOND
from huton.sim.pairwise import CampaignCoverage
from huton.sim.profile import load_profile
from huton.sim.runner import RunReport, simulate
from huton.sim.schedule import Schedule

SEEDS_PER_COLLECTION: Final = 32
"""A finished run is cyclic garbage, which ``reduce_gc_frequency`` would otherwise keep for a thousand runs."""

SEEDS_PER_CHUNK: Final = 8
"""The number of seeds that a worker runs before it returns their reports."""

COVERAGE_TIME_MIN_NS: Final = 5000 * SECOND
"""The total simulated time after which a campaign (a series of runs) must have seen every expected event."""


@attrs.frozen(kw_only=True)
class CampaignConfig:
    """The settings shared by all runs of a campaign (a series of simulation runs).

    Attributes:
        profiles: the profiles (kinds of run). Consecutive seeds use them in rotation.
        tier: "core" simulates individual messages; "wire" simulates bytes on connections.
        nodes: the number of members, or None to derive it from the seed.
        duration_ns: the length of each run, in virtual time.
        beyond_model: whether faults may do more damage than the protocol tolerates.
        kinds: the only kinds of fault to inject, or None to derive them from the seed.
        mix: whether to ignore the other settings, and give each seed its run of the default mix (``huton.sim.mix``).
    """

    profiles: tuple[str, ...] = DEFAULT_PROFILES
    tier: str = "core"
    nodes: int | None = None
    duration_ns: int = 60 * SECOND
    beyond_model: bool = False
    kinds: tuple[str, ...] | None = None
    mix: bool = False

    def schedule(self, seed: int) -> Schedule:
        """Return the schedule (the options and faults of one run) generated from *seed*."""
        if self.mix:
            return fresh_schedule(seed)
        return draw_schedule(
            seed,
            profile=self.profiles[seed % len(self.profiles)],
            tier=self.tier,
            nodes=self.nodes,
            duration_ns=self.duration_ns,
            beyond_model=self.beyond_model,
            kinds=self.kinds,
        )

    @property
    def expected_events(self) -> tuple[str, ...]:
        """The names of the faults and events that a long series of runs with these settings is expected to cover.

        The result lists each fault that the selected profiles (kinds of run) can inject, and each event that starts or
        ends one of those faults. If the profiles can inject every available fault, the result lists all events.
        Only the default mix is expected to reach the ``SITUATIONS``.
        """
        if self.mix:
            return (*EVENTS, *FAULTS)
        if self.kinds is not None:
            return self.kinds
        faults = [name for name in FAULTS if TIER_BY_FAULT.get(name, self.tier) == self.tier]
        templates = [template for name in self.profiles for template in load_profile(name).templates]
        named = {name for template in templates for name in (*template.do, *template.when, *template.until)}
        # In the wire tier, only unauthenticated peers send invalid messages, which never reach the Raft core.
        events = [
            name for name in EVENTS if name not in SITUATIONS and (name, self.tier) != ("message_refused", "wire")
        ]
        faults = [name for name in faults if name in named or name not in NON_SWARM_FAULTS]
        return tuple(name for name in (*events, *faults) if name in named or named.issuperset(faults))


@attrs.define
class CampaignStats:
    """The accumulated results of a campaign (a series of simulation runs).

    Attributes:
        runs: the number of finished runs.
        failures: the reports of the failed runs, in the order in which they were added.
        events, simulated_ns, operations, unknown_outcomes: totals over all runs.
        event_counts: how often each named event occurred and each kind of fault was injected.
        expected_events: the events and faults that must occur; see ``CampaignConfig``.
        pairwise: which features, events and faults occurred together.
        exemptions: how often the checks used each exemption.
    """

    runs: int = 0
    failures: list[RunReport] = attrs.Factory(list)
    events: int = 0
    simulated_ns: int = 0
    operations: int = 0
    unknown_outcomes: int = 0
    event_counts: dict[str, int] = attrs.Factory(lambda: dict.fromkeys((*EVENTS, *FAULTS), 0))
    expected_events: tuple[str, ...] = (*EVENTS, *FAULTS)
    pairwise: CampaignCoverage = attrs.Factory(CampaignCoverage)
    exemptions: Counter[str] = attrs.Factory(Counter)

    def add(self, report: RunReport) -> None:
        """Add *report* to the totals."""
        self.runs += 1
        self.events += report.events
        self.simulated_ns += report.simulated_ns
        self.operations += report.operations
        self.unknown_outcomes += report.unknown
        for event, count in report.happened.items():
            self.event_counts[event] += count
        self.pairwise.add(report.mixtures)
        self.exemptions.update(report.exemptions)
        if report.failure is not None:
            self.failures.append(report)

    def missing_events(self) -> list[str]:
        """Return the expected events that never occurred, or [] if the campaign was too short to require them.

        A missing event is a gap in coverage. For example, runs that never wrote a checkpoint prove nothing about
        checkpoints.
        """
        return (
            [event for event in self.expected_events if not self.event_counts[event]]
            if self.simulated_ns >= COVERAGE_TIME_MIN_NS
            else []
        )

    def summary(self) -> str:
        """Return the totals as one line of text."""
        hours = self.simulated_ns / SECOND / 3600
        return (
            f"{self.runs:,} runs  {hours:,.1f} simulated hours  {self.events:,} events  "
            f"{self.operations:,} operations ({self.unknown_outcomes:,} unknown)  {len(self.failures)} failed"
        )


def run_schedules(schedules: Sequence[Schedule], *, jobs: int) -> Iterator[RunReport]:
    """Run the schedules in *jobs* processes, and yield the reports in order."""
    if jobs == 1:
        yield from map(simulate, schedules)
        return
    with create_pool(jobs) as pool:
        for future in [pool.submit(simulate, schedule) for schedule in schedules]:
            yield future.result()


@contextmanager
def create_pool(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """Provide a pool of *jobs* worker processes, which end if the block raises or the current process dies."""
    others = active_children()
    # Spawn rather than fork, so that a worker inherits no state and behaves like a run on another machine.
    with (
        tempfile.TemporaryDirectory(prefix="huton-sim-", ignore_cleanup_errors=True) as directory,
        spawn_pool(jobs, partial(_start_worker, directory)) as pool,
    ):
        try:
            yield pool
        except BaseException:
            # After a failure or an interrupt, the pool would still wait for the work that it has queued.
            for worker in active_children():
                if worker not in others:
                    worker.terminate()
            raise


def _start_worker(directory: str) -> None:
    tempfile.tempdir = directory  # A terminated worker cannot delete its files.
    reduce_gc_frequency()


def run_seeds(seeds: Sequence[int], config: CampaignConfig, *, jobs: int) -> Iterator[RunReport]:
    """Run every seed, and yield the reports in the order of *seeds*, whatever the number of jobs.

    Args:
        seeds: the seeds to run.
        config: the settings shared by the runs.
        jobs: the number of worker processes. With 1, the seeds run in the current process.
    """
    if jobs == 1:
        for seed in seeds:
            yield simulate(config.schedule(seed))
            if (seed + 1) % SEEDS_PER_COLLECTION == 0:
                gc.collect()
        return
    with create_pool(jobs) as pool:
        chunks = [seeds[first : first + SEEDS_PER_CHUNK] for first in range(0, len(seeds), SEEDS_PER_CHUNK)]
        futures: list[Future[list[RunReport]]] = [pool.submit(_run_chunk, chunk, config) for chunk in chunks]
        for future in futures:
            yield from future.result()


def _run_chunk(seeds: Sequence[int], config: CampaignConfig) -> list[RunReport]:
    return list(run_seeds(seeds, config, jobs=1))


def reduce_gc_frequency() -> None:
    """Make the garbage collector run less often. A simulation run creates little garbage until it ends."""
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)


# ------------------------------------------------------------------ resuming a campaign


class CampaignJournalError(ValueError):
    """A campaign's results file is corrupt, or was written with other settings or by another version of the code."""


class CampaignJournal:
    """A file that stores one report per finished run, so that an interrupted campaign (a series of runs) can resume.

    The first line identifies the campaign's settings and the code version. Each further line is one report.

    Raises:
        CampaignJournalError: the file belongs to another campaign or code version, or is corrupt.
    """

    def __init__(self, path: Path, config: CampaignConfig) -> None:
        self._path = path
        self.reports: list[RunReport] = []
        header = json.dumps({"code": code_digest(), "runs": attrs.asdict(config)})
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(header + "\n", encoding="utf-8")
            return
        first, *lines = path.read_text(encoding="utf-8").splitlines(keepends=True) or [""]
        if first.rstrip() != header:
            raise CampaignJournalError(
                f"{path} was written with other settings or by another version of the code: delete it to start over"
            )
        if lines and not lines[-1].endswith("\n"):
            lines.pop()  # The last write was interrupted.
        for number, line in enumerate(lines, start=2):
            try:
                self.reports.append(_decode_report(line))
            except msgspec.DecodeError:
                raise CampaignJournalError(f"{path}: line {number} is not a valid report") from None
        path.write_text("".join((first, *lines)), encoding="utf-8")

    def add(self, report: RunReport) -> None:
        """Append *report* to the campaign's results file."""
        event_counts = {event: count for event, count in report.happened.items() if count}
        with self._path.open("ab") as file:
            file.write(msgspec.json.encode(attrs.evolve(report, happened=event_counts)) + b"\n")


def _decode_report(line: str) -> RunReport:
    report = msgspec.json.decode(line, type=RunReport)
    return attrs.evolve(report, happened=dict.fromkeys((*EVENTS, *FAULTS), 0) | report.happened)


def code_digest() -> str:
    """Return a hash of the package's source code, which prevents reusing results from another version of the code."""
    package = Path(__file__).parents[1]
    digest = blake2b(digest_size=8)
    for path in sorted((*package.rglob("*.py"), *package.rglob("*.toml"))):
        digest.update(str(path.relative_to(package)).encode() + path.read_bytes())
    return digest.hexdigest()
