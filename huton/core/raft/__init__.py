"""The Raft core: a pure state machine driven by events. It follows the Raft paper and thesis.

Start with ``core``, whose table names the handler of each event. ``events`` and ``effects`` are its interface.
"""

from typing import TYPE_CHECKING

from huton._util.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from huton.core.raft.core import Raft
else:
    __getattr__ = lazy_exports(__name__, "core")

__all__ = ["Raft"]
