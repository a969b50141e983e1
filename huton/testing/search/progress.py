"""Tell the user how a search is progressing, and how often its faults affected the programs."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Final
from weakref import WeakValueDictionary

from huton._util.pytest_session import SUMMARY_PROPERTY, after_test, running_items
from huton.sim.fault_kinds import Fault
from huton.testing.calls import SourceLine
from huton.testing.clock_faults import CLOCK_SKEW
from huton.testing.event_log import DISTURBANCES, ProgramEventLog
from huton.testing.simulation import TestFailed
from huton.testing.verdicts import IneffectiveFaultsWarning, is_enforced

PROGRESS_INTERVAL_S: Final = 10.0
"""Real seconds between two progress lines."""

FULL_SEARCH_RUNS_MIN: Final = 50
"""In fewer runs, the faults may have missed all calls by chance."""

LINES_MAX: Final = 20
"""The summary names at most this many lines that got no fault."""


class SearchProgress:
    """Counts the runs of one test.

    Args:
        name: the test's name.
        is_example: whether Hypothesis decides how many runs there are.
        needs_effect: whether a full search fails if its faults have no effect.
        has_default_faults: whether the test has not asked for its faults.
    """

    def __init__(
        self, name: str, *, is_example: bool = False, needs_effect: bool, has_default_faults: bool = False
    ) -> None:
        self._name = name
        self._is_example = is_example
        self._needs_effect = needs_effect
        self._has_default_faults = has_default_faults
        self._total: int | None = None
        self._aimed_count = 0
        self._kinds: set[str] = set()
        self._has_programs = self._has_returned = self._has_calls = self._has_hit = False
        self._runs = 0
        self._disturbed_runs = 0
        self._runs_by_disturbance: Counter[str] = Counter()
        self._runs_by_fault: Counter[str] = Counter()
        self._runs_by_condition: Counter[str] = Counter()
        self._lines: set[SourceLine] = set()
        self._lines_with_faults: set[SourceLine] = set()
        self._started = self._shown = time.monotonic()

    def expect(self, runs: int, aimed_count: int, kinds: Sequence[str]) -> None:
        """Announce *runs* with these *kinds* of fault. It takes *aimed_count* runs to aim each kind at each line."""
        self._kinds.update(kinds)
        if not self._is_example:
            self._total, self._aimed_count = runs, aimed_count

    def add_run(self, event_log: ProgramEventLog) -> None:
        """Count a run that passed, and show a progress line if one is due."""
        self._runs += 1
        self._disturbed_runs += bool(event_log.disturbances)
        self._runs_by_disturbance.update(event_log.disturbances)
        self._runs_by_fault.update({fault.do for *_, fault in event_log.entries if isinstance(fault, Fault)})
        self._runs_by_condition.update({name: int(held) for name, held in event_log.conditions.items()})
        calls = event_log.target_calls()
        hit = [call for call in calls if call.is_disturbed] + [call for _, call in event_log.fault_targets.values()]
        self._has_programs |= bool(event_log.programs_returned)
        self._has_returned |= bool(event_log.programs_returned) and all(event_log.programs_returned)
        self._has_calls |= bool(calls)
        self._has_hit |= bool(event_log.disturbances or event_log.fault_targets)
        self._lines.update(line for call in calls for line in call.stack[-2:])
        self._lines_with_faults.update(line for call in hit for line in call.stack)
        now = time.monotonic()
        if now - self._shown >= PROGRESS_INTERVAL_S and self._runs != self._total:
            self._shown = now
            if self._total is None:
                _show(f"{self._name}: {self._runs} runs passed")
                return
            remaining = (now - self._started) / self._runs * (self._total - self._runs)
            _show(f"{self._name}: {self._runs} of {self._total} seeds passed, about {remaining:.0f} s left")

    def finish_examples(self, error: BaseException | None) -> None:
        """Call ``finish`` unless the Hypothesis test has ended with an *error*."""
        after_test.remove(self.finish_examples)
        if error is None:
            self.finish()

    def finish(self) -> None:
        """Report the statistics after all runs have passed.

        Raises:
            TestFailed: a condition of ``cluster.sometimes`` held in no run.
            IneffectiveFaultsWarning: no fault has reached the programs.
        """
        __tracebackhide__ = True
        summary = f"{self._runs} {'run' if self._runs == 1 else 'runs'} passed"
        if unmet := [repr(name) for name, runs in self._runs_by_condition.items() if not runs]:
            raise TestFailed(
                f"{summary}, but {' and '.join(unmet)} never held: check the condition of cluster.sometimes, or use "
                "more seeds or kinds of fault"
            )
        if self._disturbed_runs:
            counts = ", ".join(f"{name} in {self._runs_by_disturbance[name]}" for name in DISTURBANCES)
            summary += f"; faults affected a call in {self._disturbed_runs} (calls {counts})"
        elif self._kinds != {CLOCK_SKEW}:  # A wrong clock makes no call fail.
            summary += "; no fault affected a call"
        if skewed_runs := self._runs_by_fault[CLOCK_SKEW]:
            summary += f"; clocks differed in {skewed_runs}"
        summary += "".join(f"; {name!r} held in {runs}" for name, runs in self._runs_by_condition.items())
        if missed := sorted(self._lines - self._lines_with_faults):
            summary += f"; no fault reached {', '.join(map(str, missed[:LINES_MAX]))}"
            summary += f" and {len(missed) - LINES_MAX} more lines" if len(missed) > LINES_MAX else ""
        if not self._kinds:
            return
        if running_items:
            running_items[-1].user_properties.append((SUMMARY_PROPERTY, summary))
        else:
            _show(f"{self._name}: {summary}")
        if self._has_tested_nothing():
            verdict = IneffectiveFaultsWarning(
                f"{self._name} passed, but in none of its {self._runs} runs did a fault reach a call, so it has tested "
                "no failure. Check that the test waits for its programs, and that they call huton (within `lasting`, "
                'if that is set). If it needs no faults, pass faults=""'
            )
            if is_enforced(verdict, ()):
                raise verdict

    def _has_tested_nothing(self) -> bool:
        """Return whether no fault has reached the programs, and chance cannot explain that."""
        has_skewed_clocks = self._kinds == {CLOCK_SKEW} and self._has_returned  # Programs read clocks without a call.
        if not (self._needs_effect and self._has_programs) or self._has_hit or has_skewed_clocks:
            return False
        if not self._has_calls and self._has_returned and self._has_default_faults:
            return False  # The programs have no line at which a fault could be aimed.
        has_never_run = not (self._is_example or self._has_calls or self._has_returned)  # More seeds cannot help.
        return has_never_run or self._runs >= max(FULL_SEARCH_RUNS_MIN, self._aimed_count)


_by_name: Final[WeakValueDictionary[str, SearchProgress]] = WeakValueDictionary()


def progress_of_examples(name: str, *, needs_effect: bool, has_default_faults: bool = False) -> SearchProgress:
    """Return the progress that all examples of the Hypothesis test *name* share.

    Only pytest knows which example was the last, so other test runners show no summary.
    """
    progress = _by_name.get(name)
    if progress is None or progress.finish_examples not in after_test:
        progress = _by_name[name] = SearchProgress(
            name, is_example=True, needs_effect=needs_effect, has_default_faults=has_default_faults
        )
        if running_items:
            after_test.append(progress.finish_examples)
    return progress


def _show(line: str) -> None:
    """Write *line* to the terminal at once, even if pytest captures the test's output."""
    plugins = running_items[-1].config.pluginmanager if running_items else None
    capture = None if plugins is None else plugins.get_plugin("capturemanager")
    with nullcontext() if capture is None else capture.global_and_fixture_disabled():
        sys.stderr.write(f"\n{line}" if running_items else f"{line}\n")
        sys.stderr.flush()
