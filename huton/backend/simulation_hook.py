"""The hook through which ``huton.testing`` gives simulated programs simulated nodes instead of real ones."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

if TYPE_CHECKING:
    from huton.backend.local import InProcessBackend
    from huton.config import Config

__all__ = ["SimulationHook", "process_local", "simulated_process"]

T = TypeVar("T")


class SimulationHook(Protocol):
    """The interface that ``open_node`` uses when it is called in a simulated process."""

    def join(self, config: Config) -> InProcessBackend:
        """Return the backend of this process's simulated node, or raise an error if *config* cannot be simulated."""
        ...

    def local(self, factory: Callable[[], T]) -> T:
        """Return this process's result of *factory*. The first call for each *factory* creates it."""
        ...

    def loop(self) -> Any:
        """Return the simulated loop that replaces the background trio thread of ``huton.aio`` and ``huton.sync``."""
        ...


simulated_process: Final[ContextVar[SimulationHook | None]] = ContextVar("simulated", default=None)
"""The simulated process in which the current code runs; None outside a simulation."""


def process_local(factory: Callable[[], T]) -> Callable[[], T]:
    """Return a function that returns the calling process's own result of *factory*.

    Simulated processes share huton's modules, so a module must keep its open nodes in such an object.
    """
    real = factory()

    def get() -> T:
        process = simulated_process.get()
        return real if process is None else process.local(factory)

    return get
