"""Let corrected code take over the timeouts of asyncio and trio that versions up to 0.8 have stored.

Each has a timer or an expiry whose name matches ``TIMEOUT_NAME``. An entry ``point/PLACE`` of the replay log lists the
waits that were in progress when it was first seen. At such a wait, the new blocks of ``Context.timeout`` take the
stored timeouts over, the outermost first. If one is left, it becomes the wait's own *timeout*.
"""

from __future__ import annotations

from collections.abc import Mapping

from huton._runtime.runs.records import TIMEOUT_NAME
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._workflows.history import History


def native_timeouts(history: History, replay_log: ReplayLog, timers: Mapping[str, float]) -> dict[str, list[str]]:
    """Return the names of the timeouts around each wait, the outermost first. That of one that is obsolete is empty."""
    expired = [name for name in history.timeouts if replay_log.get(f"expiry/{name}") != "too late"]
    running = [name for name in timers if TIMEOUT_NAME.fullmatch(name) and name not in history.timeouts]
    live, found = {*expired, *running}, dict[str, list[str]]()
    for key in replay_log.keys("point/") if live else ():
        _, timeouts, waits, _, branches, *_ = *replay_log.get(key), None, {}
        for wait in waits:
            own = [name for name in timeouts if (branches or {}).get(name, [wait])[0] == wait]
            found.setdefault(wait, []).extend(name if name in live else "" for name in own)
    return found
