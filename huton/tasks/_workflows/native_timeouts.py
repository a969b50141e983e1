"""Let corrected code take over the timeouts of asyncio and trio that versions up to 0.8 have stored.

Each has a timer or an expiry whose name matches ``TIMEOUT_NAME``. An entry ``point/PLACE`` of the replay log lists the
waits that were in progress when it was first seen. At such a wait, the new blocks of ``Context.timeout`` take the
stored timeouts over, the outermost first. If one is left, it becomes the wait's own *timeout*.

Version 0.5 has stored only the revision at which it suspended the run. Its timeouts go to the first wait that had not
ended by then.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

from huton._runtime.runs.records import TIMEOUT_NAME
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._workflows.history import History, Order


class NativeTimeouts:
    """Those of one replay. *timers* has the stored deadlines by name."""

    def __init__(self, history: History, replay_log: ReplayLog, timers: Mapping[str, float]) -> None:
        self._by_wait: Final[dict[str, list[str]]] = {}
        self._by_revision: Final[dict[int, list[str]]] = {}
        live = {name: at for name, at in timers.items() if TIMEOUT_NAME.fullmatch(name)}
        for name in history.timeouts:
            live.pop(name, None)
            if replay_log.get(f"expiry/{name}") != "too late" and (expiry := history.find("event", name)):
                live[name] = expiry[1].at
        points = [replay_log.get(key) for key in replay_log.keys("point/")] if live else []
        for _, timeouts, waits, *rest in points:
            branches = rest[1] if rest[1:] else {}
            for wait in waits:
                own = [name for name in timeouts if branches.get(name, [wait])[0] == wait]
                self._by_wait.setdefault(wait, []).extend(name if name in live else "" for name in own)
        for name in () if points else sorted(live, key=live.__getitem__, reverse=True):
            if match := TIMEOUT_NAME.fullmatch(name):
                self._by_revision.setdefault(int(match[1]), []).append(name)

    def __bool__(self) -> bool:
        return bool(self._by_wait or self._by_revision)

    def around(self, wait: str, ended: Order | None, depth: int) -> list[str]:
        """Return the names of the timeouts around *wait*, the outermost first. That of an obsolete one is empty.

        Args:
            depth: the number of new blocks around the wait. Version 0.5 leaves no trace of an obsolete timeout.
        """
        if (revision := min(self._by_revision, default=inf)) < (inf if ended is None else ended.revision):
            names = self._by_revision.pop(int(revision))
            return [""] * (depth - len(names)) + names
        return self._by_wait.get(wait, [])
