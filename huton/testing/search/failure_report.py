"""The report for a failed run: its faults, the programs' events, and whether and how it can be reproduced."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs

from huton._util.system.terminal import command_with_variable
from huton.sim.explain import Explanation, Recording
from huton.sim.options import SECOND
from huton.sim.viewer import page_data, render_page
from huton.testing.event_log import ProgramEventLog
from huton.testing.search.rerun import check_reproducible, current_test_id
from huton.testing.search.seed_search import FailedRun, SeedSearch
from huton.testing.search.timeline import TimelineRow, build_timeline, select_rows
from huton.testing.search.under_hypothesis import is_searching

TITLE_MAX: Final = 300
"""The maximum length of the title of a failed run's HTML page."""

ROWS_MAX: Final = 120
"""The maximum number of events in the text of a failure report."""

PLACE_WIDTH_MAX: Final = 30
"""The maximum width to which the column of source locations is padded."""

PAGE_ROWS_MAX: Final = 5_000
"""The maximum number of events in the page's table."""


def explain_failure(
    failure: FailedRun,
    search: SeedSearch,
    *,
    seed_variable: str,
    event_log_variable: str,
    example_seed: int | None = None,
) -> str:
    """Return the text that explains the failed run *failure*.

    *search* holds the test and its settings. *example_seed* is the argument ``seed`` from Hypothesis, if that has
    selected the run. Hypothesis prints it, so the report then names no other seed.
    """
    ids = ",".join(fault.id for fault in failure.faults)
    is_whole = len(failure.faults) == failure.total_faults and failure.seed != 0  # The first run of a search has none.
    seed_setting = str(failure.seed) if is_whole else f"{failure.seed}:{ids}"
    test_id = current_test_id(search.test)
    # Only a recorded run can tell what became of an unanswered write.
    recorded = search.rerun(failure, Recording())
    shown = recorded or failure
    rows = build_timeline(shown.event_log, shown.world.now)
    if example_seed is None:
        seed_name = f"seed {failure.seed}"
        reproduction = command_with_variable(seed_variable, seed_setting, f"python -m pytest '{test_id}'")
    else:
        seed_name = f"seed={example_seed}"
        reproduction = f"pass the failing arguments to Hypothesis's @example, and run python -m pytest '{test_id}'"
    page = None if recorded is None else write_failure_page(recorded, rows, test_id, seed_name)
    return "\n".join(
        (
            "",
            (
                f"simulated with {seed_name}; {len(failure.faults)} of its {failure.total_faults} "
                "faults are enough to fail"
                if failure.total_faults
                else f"simulated with {seed_name}, without any random fault"
            ),
            *format_timeline(select_rows(rows, ROWS_MAX)),
            check_reproducible(failure, test_id, {seed_variable: seed_setting}, event_log_variable),
            *([f"to see it: {page}"] if page is not None else []),
            f"to reproduce: {reproduction}",
        )
    )


def new_example_log() -> ProgramEventLog:
    """Return the log for a run that only Hypothesis can repeat. It records details if Hypothesis would report it."""
    return ProgramEventLog(None if is_searching() else Recording())


def explain_example(failure: FailedRun, name: str) -> None:
    """Add the report to the error of *failure*, a run with a ``new_example_log``, unless Hypothesis is searching."""
    if failure.event_log.recording is not None:
        rows = build_timeline(failure.event_log, failure.world.now)
        lines = ["", f"simulated with seed {failure.seed}", *format_timeline(select_rows(rows, ROWS_MAX))]
        if (page := write_failure_page(failure, rows, name)) is not None:
            lines.append(f"to see it: {page}")
        failure.error.add_note("\n".join(lines))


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


def write_failure_page(
    failure: FailedRun, rows: Sequence[TimelineRow], test_id: str, seed_name: str = ""
) -> Path | None:
    """Write an HTML page that shows *failure*, which must have a ``Recording``, and its timeline *rows*.

    *seed_name*, if given, replaces the run's own seed on the page.

    Returns:
        The page's path, or None if the page could not be written.
    """
    recording = failure.event_log.recording
    assert recording is not None
    message = ": ".join(filter(None, (type(failure.error).__name__, str(failure.error))))
    explanation = Explanation(
        title=message.partition("\n")[0][:TITLE_MAX],
        guarantee="",
        lines=(),
        final_lines=tuple(message.splitlines()),
        in_user_code=True,
    )
    calls = [
        {
            **attrs.asdict(row, recurse=False, filter=attrs.filters.exclude("start")),
            "stack": [(str(line), line.code) for line in row.stack],
        }
        for row in select_rows(rows, PAGE_ROWS_MAX)
    ]
    name = re.sub(r"\W+", "_", test_id.rpartition("::")[2]).strip("_")
    data = page_data(recording, failure.world, explanation, calls=calls)
    if seed_name:
        data["run"] = str(data["run"]).replace(f"seed {failure.seed}", seed_name, 1)
    try:
        page = Path(tempfile.mkdtemp(prefix="huton-")) / f"{name}.html"
        page.write_text(render_page(data), encoding="utf-8")
    except OSError:
        return None
    return page
