"""Find the errors that end no program, but must fail a simulated test.

These are assertions that a worker retries or that code only logs, and unretrieved errors of futures. A retry or a
reader may still come, so they are judged when the run ends. So are the calls that the simulation has refused.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from traceback import extract_tb, format_exception
from typing import Any, Final

import attrs

from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.eventloop.thread_guard import Closed
from huton.errors import HutonError, LeaseLost, LockLost
from huton.testing.calls import SourceLine, current_call, is_library_file
from huton.testing.event_log import FAULT_ERRORS
from huton.testing.runtime.asyncio_sockets import is_serving
from huton.testing.runtime.cooperative_thread import NotSimulated, current
from huton.testing.verdicts import FailedAssertionWarning, NotSimulatedWarning, is_enforced

EXPECTED_ERRORS: Final = (*FAULT_ERRORS, LockLost, LeaseLost, Closed, TimeoutError)
"""One fault raises these in several concurrent calls, of which a correct program may receive only the first."""

CONNECTION_ERRORS: Final = (ConnectionResetError, BrokenPipeError, asyncio.IncompleteReadError)
"""A broken connection leaves these in asyncio's own futures, and ends the task that serves it."""


@attrs.frozen
class _Unsimulated:
    """A call that the simulation does not support, with the error that refused it, if any."""

    text: str
    refusal: NotSimulated | None


@attrs.define(eq=False)
class _Hidden:
    """An error that the test has not seen.

    Attributes:
        error: the error.
        process: where it happened.
        place: what has become of it, as the end of a sentence.
        is_stored: whether it is in a future, where code can still receive it.
        work: the job or run, and the step, whose try it has ended.
        parents: the runs that have failed because that run has.
        excuse: why a correct test may expect it. It then causes a ``FailedAssertionWarning``.
        is_read: whether the test has read that failure, and so has judged it itself.
    """

    error: BaseException
    process: ProcessErrors
    place: str
    is_stored: bool = False
    work: tuple[object, str | None] | None = None
    parents: list[object] = attrs.Factory(list)
    excuse: str = ""
    is_read: bool = False


class HiddenErrors:
    """The hidden errors of one run, in the order in which they happened. The test expects the warnings *allowed*."""

    def __init__(self, allowed: Sequence[type[UserWarning]]) -> None:
        self._allowed = allowed
        self.entries: Final[list[_Hidden]] = []
        self.unsimulated: Final[list[_Unsimulated]] = []
        self.calling_lines: Callable[[], tuple[SourceLine, ...] | None] = lambda: None
        self.is_importing_library: Callable[[], bool] = lambda: False

    def find(self, error: BaseException) -> _Hidden | None:
        return next((entry for entry in reversed(self.entries) if entry.error is error), None)

    def warn(self, text: str, refusal: NotSimulated | None = None) -> None:
        """Raise a ``NotSimulatedWarning`` for the calling line, if the test passes."""
        call = current_call.get()  # It has the user's lines if the node itself refuses a call.
        lines = self.calling_lines() or (() if call is None else call.stack)
        self.unsimulated.append(
            _Unsimulated(f"{text} (at {lines[-1].path}:{lines[-1].number})" if lines else text, refusal)
        )

    def conclude(self, error: BaseException | None) -> None:
        """Judge the errors after a test has ended with *error*. If it has passed, raise the first of them."""
        __tracebackhide__ = True
        if error is not None:
            self.annotate(error)
            self.entries.clear()
            self.unsimulated.clear()
        calls, self.unsimulated[:] = list(self.unsimulated), []
        entries, self.entries[:] = [entry for entry in self.entries if not entry.is_read], []
        for entry in entries:
            if not entry.excuse:
                entry.error.add_note(f"{entry.process.name} raised this error {entry.place}.")
                raise entry.error
        for entry in entries:
            place = "a server" if entry.work is None else "a job or task"
            failure = FailedAssertionWarning(f"an assertion failed in {place}, but {entry.excuse}")
            if is_enforced(failure, self._allowed):
                raise failure from entry.error
        for call in calls:
            if is_enforced(skipped := NotSimulatedWarning(call.text), self._allowed):
                raise skipped from call.refusal

    def annotate(self, error: BaseException) -> None:
        """Add the first hidden error to *error*, which has failed the test and may be its consequence."""
        self.entries[:] = [entry for entry in self.entries if entry not in map(self.find, _with_causes(error))]
        self.unsimulated[:] = [call for call in self.unsimulated if call.refusal not in _with_causes(error)]
        notes = [f"Before that: {call.text}" for call in self.unsimulated[:1]]
        if (entry := next((entry for entry in self.entries if not entry.excuse), None)) is not None:
            traceback = "".join(format_exception(entry.error, limit=-3, chain=False))
            notes.append(f"Before that, {entry.process.name} raised an error {entry.place}:\n{traceback}")
        for note in notes:
            if note not in getattr(error, "__notes__", ()):
                error.add_note(note)


class ProcessErrors:
    """Receives the reports of one simulated process: as its ``ErrorWatcher``, and from logging.

    Args:
        note: adds a row to the timeline.
        is_test: whether the process is the test itself.
        is_served: whether the process is an application of ``cluster.serve``.
        uses_sockets: returns whether the process has opened a socket.
    """

    def __init__(
        self,
        errors: HiddenErrors,
        name: str,
        note: Callable[[str], None],
        *,
        is_test: bool,
        is_served: bool,
        uses_sockets: Callable[[], bool],
    ) -> None:
        self.name: Final = name
        self._errors = errors
        self._note = note
        self._is_test = is_test
        self._is_served = is_served
        self._uses_sockets = uses_sockets

    @property
    def _may_inspect(self) -> bool:
        """Whether the caller is the test's own code, which may catch and inspect errors. Its servers may not."""
        return self._is_test and not is_serving.get()

    def on_unsimulated(self, text: str, refusal: NotSimulated | None) -> None:
        """Note a call that is not simulated. It fails the test, unless *refusal* reaches the test's own code."""
        if not (
            _is_terminating() or self._may_inspect or (refusal is not None and self._errors.is_importing_library())
        ):
            text = text if refusal is None else f"NotSimulated was caught, so the test skipped some code: {text}"
            self._errors.warn(text, refusal)

    def _add(self, error: BaseException, place: str, **details: Any) -> None:
        if _is_terminating():
            return
        if self._uses_sockets() and _is_harmless_disconnect(error):
            return
        if (known := self._errors.find(error)) is not None:
            if known.work is not None or not (known.is_stored or "work" in details):
                return
            self._errors.entries.remove(known)
        elif _is_assertion(error):
            self._note("an assertion fails")
        self._errors.entries.append(_Hidden(error, self, place, **details))

    def on_crash(self) -> None:
        """Forget the errors that the process could still have received, except assertions."""
        entries = self._errors.entries
        entries[:] = [
            each for each in entries if each.process is not self or not each.is_stored or _is_assertion(each.error)
        ]

    # ------------------------------------------------------------------ futures

    def on_stored(self, error: BaseException) -> None:
        for each in _failures_in(error):
            self._add(each, "in a task or future whose result no code has used", is_stored=True)

    def on_received(self, error: BaseException, *, is_raised: bool) -> None:
        for each in () if _is_terminating() else _failures_in(error):
            entry = self._errors.find(each)
            # ``gather(return_exceptions=True)`` must not hide a program's assertion.
            if entry is not None and entry.is_stored and (is_raised or self._is_test or not _is_assertion(each)):
                self._errors.entries.remove(entry)

    def on_dropped(self, error: BaseException) -> None:
        for each in _failures_in(error):
            self._add(each, "in a callback or task, and no code has received it")

    # ------------------------------------------------------------------ jobs and tasks

    def on_try(self, work: object, step: str | None, error: BaseException | None) -> None:
        if error is None:
            for entry in self._entries_of_work():
                if entry.work == (work, step):
                    entry.excuse = entry.excuse or "a retry succeeded"
            return
        for each in _with_causes(error):
            if _is_assertion(each):
                place = "in a job or task. No retry succeeded, and the test did not read the failure"
                self._add(each, place, work=(work, step))
            elif isinstance(each, HutonError):  # The text of ``TaskFailed`` names the runs that have failed.
                for entry in self._errors.entries:
                    if entry.work is not None and f"[{entry.work[0]}]" in str(each):
                        entry.parents.append(work)

    def on_failure_read(self, work: object) -> None:
        for entry in self._entries_of_work():
            if entry.work is not None and work in (entry.work[0], *entry.parents):
                entry.excuse = entry.excuse or "the application read the failure"
                entry.is_read |= not (self._is_served or is_serving.get())

    def _entries_of_work(self) -> list[_Hidden]:
        return [] if _is_terminating() else [entry for entry in self._errors.entries if entry.work is not None]

    # ------------------------------------------------------------------ logging and cleanup code

    def on_log(self, record: logging.LogRecord) -> None:
        """Note the assertion that *record* contains, or that the calling code is handling."""
        if record.name == "asyncio":
            return  # The garbage collector logs the tasks of other runs too. ``on_dropped`` gets those of this one.
        logged = record.exc_info[1] if record.exc_info else None
        if record.name == "concurrent.futures" and logged is not None:
            self.on_dropped(logged)
        for value in () if self._may_inspect else (logged, sys.exception(), record.msg, *(record.args or ())):
            if isinstance(value, BaseException):
                for each in filter(_is_assertion, _with_causes(value)):
                    self._add(each, "and only logged it")
                    if self._is_test and (entry := self._errors.find(each)) is not None and entry.work is None:
                        entry.excuse = "" if _is_caught_by_library(value) else "its own code caught it"

    def on_call(self) -> BaseException | None:
        """Note and return the assertion that the caller of huton is handling, for example while it leaves a lock.

        A crash or an error in the call would replace it. Pass it to ``on_received`` if the call returns.
        """
        error = sys.exception()
        if error is None or self._is_test:
            return None
        assertion = next(filter(_is_assertion, _with_causes(error)), None)
        if assertion is not None:
            self._add(assertion, "before a fault interrupted its cleanup code", is_stored=True)
        return assertion


@attrs.frozen
class _RecordFactory:
    """Creates log records with *create*, and shows them to the calling process. A handler would miss some loggers."""

    create: Callable[..., logging.LogRecord]

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record, process = self.create(*args, **kwargs), simulated_process.get()
        if process is not None and isinstance(process.errors, ProcessErrors):
            process.errors.on_log(record)
        return record


_log_watchers: Final[list[None]] = []


@contextmanager
def watch_logs() -> Iterator[None]:
    """Show each simulated process its log records inside the block. Several blocks may end in any order."""
    if not isinstance(factory := logging.getLogRecordFactory(), _RecordFactory):
        logging.setLogRecordFactory(_RecordFactory(factory))
    _log_watchers.append(None)
    try:
        yield
    finally:
        _log_watchers.pop()
        if not _log_watchers and isinstance(factory := logging.getLogRecordFactory(), _RecordFactory):
            logging.setLogRecordFactory(factory.create)


def _is_terminating() -> bool:
    """Return whether the calling thread is unwinding, after a crash or after the end of the run."""
    return current.thread is not None and current.thread.terminating


def _is_harmless_disconnect(error: BaseException) -> bool:
    """Return whether *error* is from a broken connection, and has ended only a server's handler or a library's task."""
    if _is_assertion(error) or not any(map(_is_disconnect, _with_causes(error))):
        return False
    return is_serving.get() or _is_caught_by_library(error)


def _is_caught_by_library(error: BaseException) -> bool:
    return all(is_library_file(frame.filename) for frame in extract_tb(error.__traceback__, 1))


def _is_disconnect(error: BaseException) -> bool:
    return isinstance(error, CONNECTION_ERRORS) or (isinstance(error, OSError) and error.errno == errno.ETIMEDOUT)


def _is_assertion(error: BaseException) -> bool:
    pytest = sys.modules.get("pytest")
    return isinstance(error, AssertionError) or (pytest is not None and isinstance(error, pytest.fail.Exception))


def _with_causes(error: BaseException) -> list[BaseException]:
    """Return *error*, its causes, and the members of the groups among them."""
    found = [error]
    for each in found:
        linked = [each.__cause__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
        found.extend(new for new in linked if new is not None and not any(new is old for old in found))
    return found


def _failures_in(error: BaseException) -> Iterator[BaseException]:
    """Yield *error* or the members of its group, unless they are cancellations or the results of a fault."""
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _failures_in(each)
    elif _is_assertion(error) or (isinstance(error, Exception) and not isinstance(error, EXPECTED_ERRORS)):
        yield error
