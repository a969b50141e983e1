"""Tell the user how a search is progressing, and how often its faults affected the programs."""

from __future__ import annotations

import sys
import time
import warnings
from collections import Counter
from collections.abc import Collection
from contextlib import nullcontext
from typing import Final

from huton.base.public import public
from huton.base.pytest_session import SUMMARY_PROPERTY, running_items
from huton.testing.event_log import DISTURBANCES

__all__ = ["IneffectiveFaultsWarning", "SearchProgress"]

PROGRESS_INTERVAL_S: Final = 10.0
"""Real seconds between two progress lines."""


@public("huton.testing")
class IneffectiveFaultsWarning(UserWarning):
    """A simulated test asked for faults and passed, but no fault affected a call in any of its runs."""


class SearchProgress:
    """Counts the runs of one test.

    Args:
        name: the test's name.
        total: the number of seeds.
        has_faults: whether the test asked for random faults.
    """

    def __init__(self, name: str, total: int, *, has_faults: bool) -> None:
        self._name = name
        self._total = total
        self._has_faults = has_faults
        self._runs = 0
        self._disturbed_runs = 0
        self._runs_by_disturbance: Counter[str] = Counter()
        self._started = self._shown = time.monotonic()

    def add_run(self, disturbances: Collection[str]) -> None:
        """Count a run that passed, and show a progress line if one is due."""
        self._runs += 1
        self._disturbed_runs += bool(disturbances)
        self._runs_by_disturbance.update(disturbances)
        now = time.monotonic()
        if now - self._shown >= PROGRESS_INTERVAL_S and self._runs < self._total:
            self._shown = now
            remaining = (now - self._started) / self._runs * (self._total - self._runs)
            _show(f"{self._name}: {self._runs} of {self._total} seeds passed, about {remaining:.0f} s left")

    def finish(self) -> None:
        """Report the statistics after all runs have passed, and warn if the faults had no effect."""
        summary = f"{self._runs} {'run' if self._runs == 1 else 'runs'} passed"
        if self._disturbed_runs:
            counts = ", ".join(f"{name} in {self._runs_by_disturbance[name]}" for name in DISTURBANCES)
            summary += f"; faults affected a call in {self._disturbed_runs} ({counts})"
        elif self._has_faults:
            summary += "; no fault affected a call"
        if running_items:
            running_items[-1].user_properties.append((SUMMARY_PROPERTY, summary if self._has_faults else ""))
        elif self._has_faults:
            _show(f"{self._name}: {summary}")
        if self._has_faults and not self._disturbed_runs:
            warnings.warn(
                f"{self._name} passed, but in none of its {self._runs} runs did a call fail, time out, get retried or "
                "get interrupted, so its error handling is untested. Check that the test waits for its programs, and "
                "that they call huton within the first `lasting` seconds; or use more seeds or kinds of fault",
                IneffectiveFaultsWarning,
                stacklevel=2,
            )


def _show(line: str) -> None:
    """Write *line* to the terminal at once, even if pytest captures the test's output."""
    plugins = running_items[-1].config.pluginmanager if running_items else None
    capture = None if plugins is None else plugins.get_plugin("capturemanager")
    with nullcontext() if capture is None else capture.global_and_fixture_disabled():
        sys.stderr.write(f"\n{line}" if running_items else f"{line}\n")
        sys.stderr.flush()
