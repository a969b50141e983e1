"""The hook through which ``huton.testing`` gives simulated programs simulated nodes instead of real ones."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

from huton.config import Config

if TYPE_CHECKING:
    from huton.api.local import InProcessBackend

__all__ = ["SimulationHook", "simulated_process"]


class SimulationHook(Protocol):
    """The interface that ``open_node`` uses when it is called in a simulated process."""

    def join(self, config: Config) -> InProcessBackend:
        """Return the backend of this process's simulated node, or raise an error if *config* cannot be simulated."""
        ...

    def refuse(self, what: str) -> NoReturn:
        """Raise an error saying that the feature described by *what* is not available in a simulation."""
        ...

    def loop(self) -> Any:
        """Return the simulated loop that replaces the background trio thread of ``huton.aio`` and ``huton.sync``."""
        ...


simulated_process: Final[ContextVar[SimulationHook | None]] = ContextVar("simulated", default=None)
"""The simulated process in which the current code runs; None outside a simulation."""
