"""The report for a failed run: its faults, the programs' events, and whether and how it can be reproduced."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final

import attrs

from huton.sim.explain import Explanation, Recording
from huton.sim.options import SECOND
from huton.sim.viewer import page_data, render_page
from huton.testing.seed_search import FailedRun, SeedSearch
from huton.testing.timeline import TimelineRow, build_timeline, select_rows

__all__ = ["explain_failure", "format_timeline", "write_failure_page"]

TITLE_MAX: Final = 300
"""The maximum length of the title of a failed run's HTML page."""

ROWS_MAX: Final = 70
"""The maximum number of events in the text of a failure report."""

PLACE_WIDTH_MAX: Final = 30
"""The maximum width to which the column of source locations is padded."""

PAGE_ROWS_MAX: Final = 5_000
"""The maximum number of events in the page's table."""

RERUN_TIMEOUT_S: Final = 120
"""Timeout for repeating the run in a second process."""

HASH_SEEDS: Final = ("12345", "54321")


def explain_failure(
    failure: FailedRun,
    search: SeedSearch,
    arguments: Mapping[str, object],
    *,
    seed_variable: str,
    event_log_variable: str,
) -> str:
    """Return the text that explains the failed run *failure*.

    *search* holds the test and its settings, and *arguments* are the test's further arguments.
    """
    ids = ",".join(fault.id for fault in failure.faults)
    seed_setting = f"{failure.seed}:{ids}" if len(failure.faults) < failure.total_faults else str(failure.seed)
    test_id = _current_test_id(search.test)
    # Only a recorded run can tell what became of an unanswered write.
    recorded = search.rerun(failure, Recording(), **arguments)
    shown = recorded or failure
    rows = build_timeline(shown.event_log, shown.world.now)
    page = None if recorded is None else write_failure_page(recorded, rows, test_id)
    return "\n".join(
        (
            "",
            (
                f"simulated with seed {failure.seed}; {len(failure.faults)} of its {failure.total_faults} "
                "faults are enough to fail"
            ),
            *format_timeline(select_rows(rows, ROWS_MAX)),
            _check_reproducible(failure, test_id, {seed_variable: seed_setting}, event_log_variable),
            *([f"timeline: {page}"] if page is not None else []),
            f"to reproduce: {seed_variable}={seed_setting} python -m pytest '{test_id}'",
        )
    )


def format_timeline(rows: Sequence[TimelineRow]) -> Iterator[str]:
    """Yield the lines of text for *rows*, followed by the source lines that they mention."""
    actor_width = max((len(row.actor) for row in rows), default=0)
    places = [" > ".join(map(str, row.stack)) for row in rows]
    place_width = min(PLACE_WIDTH_MAX, max(map(len, places), default=0))
    for row, place in zip(rows, places, strict=True):
        start = f"{row.at / SECOND:9.3f}s  "
        if row.actor:
            start += f"{row.actor:{actor_width}}  {place:{place_width}}  "
        elif row.kind != "gap":
            start += "!!! " if row.kind == "fault" else "--- "
        yield start + row.text + (f" -> {row.outcome}" if row.outcome else "")
        yield from (f"{'':16}({remark})" for remark in row.remarks)
    source_lines = sorted({line for row in rows for line in row.stack})
    if source_lines:
        yield "source lines:"
        yield from (f"    {line.path}:{line.number} in {line.function}: {line.code}" for line in source_lines)


def write_failure_page(failure: FailedRun, rows: Sequence[TimelineRow], test_id: str) -> Path | None:
    """Write an HTML page that shows *failure*, which must have a ``Recording``, and its timeline *rows*.

    Returns:
        The page's path, or None if the page could not be written.
    """
    recording = failure.event_log.recording
    assert recording is not None
    explanation = Explanation(
        title=": ".join(filter(None, (type(failure.error).__name__, str(failure.error))))[:TITLE_MAX],
        guarantee="",
        lines=(),
        in_user_code=True,
    )
    calls = [
        {**attrs.asdict(row, recurse=False), "stack": [(str(line), line.code) for line in row.stack]}
        for row in select_rows(rows, PAGE_ROWS_MAX)
    ]
    name = re.sub(r"\W+", "_", test_id.rpartition("::")[2]).strip("_")
    try:
        page = Path(tempfile.mkdtemp(prefix="huton-")) / f"{name}.html"
        page.write_text(render_page(page_data(recording, failure.world, explanation, calls=calls)), encoding="utf-8")
    except OSError:
        return None
    return page


def _current_test_id(test: Callable[..., Any]) -> str:
    """Return the pytest id of the running test, with a path that is valid in the current directory."""
    current = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]
    file, colons, name = current.partition("::")
    if not colons:
        return f"{inspect.getfile(test)}::{test.__qualname__}"
    return f"{file if Path(file).exists() else inspect.getfile(test)}::{name}"


def _check_reproducible(failure: FailedRun, test_id: str, variables: dict[str, str], event_log_variable: str) -> str:
    """Repeat the run in a second process with a different ``PYTHONHASHSEED``.

    Return a line for the failure report that says whether the two runs behaved identically.
    """
    with tempfile.TemporaryDirectory() as directory:
        event_log = Path(directory) / "events"
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV_"))}
        hash_seed = next(seed for seed in HASH_SEEDS if seed != os.environ.get("PYTHONHASHSEED"))
        environment |= {**variables, event_log_variable: str(event_log), "PYTHONHASHSEED": hash_seed}
        # Keep pytest-xdist from running the test in a worker process.
        xdist_options = ["-n0"] if "xdist" in sys.modules else []
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *xdist_options, test_id]
        try:
            subprocess.run(command, env=environment, capture_output=True, timeout=RERUN_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired:
            return "the rerun in a second process timed out"
        if not event_log.exists():
            return (
                "NOT REPEATABLE: the test did not fail in a second process. It depends on something that the "
                "seed does not control, such as the order of a set"
            )
        text = event_log.read_text(encoding="utf-8")
        lines = text.split("\n") if text else []
    for number, (expected, actual) in enumerate(zip_longest(failure.event_log.lines(), lines)):
        if expected != actual:
            return (
                f"NOT REPEATABLE: step {number} differed in a second process. An earlier step depends on something "
                "that the seed does not control, such as the order of a set:\n"
                f"    first run   {expected}\n    second run  {actual}"
            )
    return "reproduced step by step in a second process with another hash seed"
