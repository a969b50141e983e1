"""Runs a function at the n-th line of huton that the calling thread or task executes."""

from __future__ import annotations

import dis
import gc
import linecache
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import huton

PACKAGE = f"{Path(huton.__file__).parent}/"


class Interrupt(BaseException):
    """Simulates an exception raised by a signal handler."""


def interrupt() -> None:
    raise Interrupt


class Injection:
    """Calls *action* once, before the line with the index *number*.

    Args:
        under: only lines of files whose path in the package starts with one of these count.
        is_caller: whether the task under test is running, and not another one in the same thread.

    Attributes:
        where: the file and line at which *action* was called; None if there were not enough lines.
    """

    def __init__(
        self,
        number: int,
        action: Callable[[], object],
        under: tuple[str, ...] = ("",),
        is_caller: Callable[[], bool] = lambda: True,
    ) -> None:
        self.where: str | None = None
        self._left = number
        self._action = action
        self._prefix = tuple(PACKAGE + folder for folder in under)
        self._is_caller = is_caller

    @contextmanager
    def active(self) -> Iterator[None]:
        previous = sys.gettrace()
        gc.disable()  # A collection would run the finalizers of other tests' nodes, and count their lines.
        sys.settrace(self._on_call)
        try:
            yield
        finally:
            sys.settrace(previous)
            gc.enable()

    def _on_call(self, frame: FrameType, event: str, argument: object) -> Any:
        if self.where is not None or not frame.f_code.co_filename.startswith(self._prefix) or not self._is_caller():
            return None
        if frame.f_trace is not None:  # A coroutine is resumed.
            return frame.f_trace
        seen: set[int] = set()

        def on_line(frame: FrameType, event: str, argument: object) -> Any:
            name, line = frame.f_code.co_filename, frame.f_lineno
            if event != "line" or self.where is not None or not self._is_caller():
                return on_line
            # The line of a ``with`` is reported again just before ``__exit__``, where no signal handler ever runs.
            if line in seen and linecache.getline(name, line).lstrip().startswith(("with ", "async with ")):
                return on_line
            # Nor does one run at a NOP, such as ``try:``, which enclosing handlers don't cover. But one does run when a
            # function starts, and its first line stands for that.
            if seen and frame.f_code.co_code[frame.f_lasti] == dis.opmap["NOP"]:
                return on_line
            seen.add(line)
            self._left -= 1
            if self._left < 0:
                self.where = f"{name}:{line}"
                self._action()
            return on_line

        return on_line
