"""Find the first call in which two runs of one seed differ."""

from __future__ import annotations

import re
from itertools import zip_longest
from typing import Final

from huton.sim.options import SECOND
from huton.testing.calls import Call
from huton.testing.event_log import EventRecord, ProgramEventLog

OBJECT_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F.…]*")
"""The part of a default ``repr`` that differs between equivalent runs."""

TEXT_MAX: Final = 300


def first_difference(first: ProgramEventLog, second: ProgramEventLog) -> str | None:
    """Describe the first event in which the logs differ, or return None if there is none."""
    latest_call = ""
    for one, other in zip_longest(first.entries, second.entries):
        expected, actual = _describe(one), _describe(other)
        is_call = one is not None and isinstance(one[3], Call)
        if expected != actual:
            # A call's text abbreviates long values, so the difference may show only in its request.
            context = f"    after       {latest_call}\n" if latest_call and not is_call else ""
            return f"{context}    first run   {expected[:TEXT_MAX]}\n    second run  {actual[:TEXT_MAX]}"
        if is_call:
            latest_call = expected
    return None


def _describe(event: EventRecord | None) -> str:
    if event is None:
        return "has ended"
    at, kind, actor, detail = event
    if isinstance(detail, Call):
        text = f"{' > '.join(map(str, detail.stack))}  {detail.text}"
        text += f" -> {detail.outcome}" if kind == "return" else ""
    else:
        text = f"{kind} {detail!r}"
    return f"{at / SECOND:.9f}s  {actor}  {text if isinstance(detail, bytes) else OBJECT_ADDRESS.sub('', text)}"
