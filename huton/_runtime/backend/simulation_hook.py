"""The hook through which ``huton.testing`` gives simulated programs simulated nodes instead of real ones."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol

if TYPE_CHECKING:
    from huton._runtime.backend.local import InProcessBackend
    from huton.config import Config


class ErrorWatcher(Protocol):
    """Follows the errors that pass through the futures, jobs and tasks of one simulated process."""

    def on_stored(self, error: BaseException) -> None:
        """Record that a future has failed with *error*."""

    def on_received(self, error: BaseException, *, is_raised: bool) -> None:
        """A future has raised *error* in its caller, or else returned it as a value."""

    def on_dropped(self, error: BaseException) -> None:
        """No code can receive *error* any more."""

    def on_try(self, work: object, step: str | None, error: BaseException | None) -> None:
        """See ``report_try``."""

    def on_failure_read(self, work: object) -> None:
        """See ``report_failure_read``."""


class SimulationHook(Protocol):
    """The interface that ``open_node`` uses when it is called in a simulated process."""

    @property
    def errors(self) -> ErrorWatcher:
        """Decides which of the errors that do not end this process fail the test."""
        ...

    def join(self, config: Config) -> InProcessBackend:
        """Return the backend of this process's simulated node, or raise an error if *config* cannot be simulated."""
        ...

    def local[T](self, factory: Callable[[], T]) -> T:
        """Return this process's result of *factory*. The first call for each *factory* creates it."""
        ...

    def loop(self) -> Any:
        """Return the simulated loop that replaces the background trio thread of ``huton.aio`` and ``huton.sync``."""
        ...


simulated_process: Final[ContextVar[SimulationHook | None]] = ContextVar("simulated", default=None)
"""The simulated process in which the current code runs; None outside a simulation."""


def process_local[T](factory: Callable[[], T]) -> Callable[[], T]:
    """Return a function that returns the calling process's own result of *factory*.

    Simulated processes share huton's modules, so a module must keep its open nodes in such an object.
    """
    real = factory()

    def get() -> T:
        process = simulated_process.get()
        return real if process is None else process.local(factory)

    return get


def report_try(work: object, step: str | None, error: BaseException | None) -> None:
    """Tell the simulation, if any, that a try of the job or run *work*, or of its *step*, has succeeded or failed."""
    if (process := simulated_process.get()) is not None:
        process.errors.on_try(work, step, error)


def report_failure_read(work: object) -> None:
    """Tell the simulation, if any, that the caller has learned of the failed tries of the job or run *work*."""
    if (process := simulated_process.get()) is not None:
        process.errors.on_failure_read(work)
