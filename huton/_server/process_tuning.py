"""Interpreter settings for a process that runs only a node."""

from __future__ import annotations

import gc
import logging
import sys
from typing import Final, NoReturn

from huton._util.system.processes import exit_now

GC_THRESHOLDS: Final = (50_000, 5, 1_000)
"""The garbage collector's thresholds, as passed to ``gc.set_threshold``.

The first is the number of allocations between two collections of the youngest generation. The others set how often the
older generations are collected, relative to the generation before.
"""

GIL_SWITCH_INTERVAL_S: Final = 0.0005
"""How long the thread that writes checkpoints may hold the GIL, which stalls the event loop.

Python's default of 5 ms causes noticeable delays.
"""


def tune_interpreter() -> None:
    """Call this after the imports. It also enables the garbage collector, without which the imports are faster."""
    # The log and the changes not yet in a checkpoint keep many objects alive, and a node creates few reference
    # cycles. With Python's default thresholds, garbage collection takes 10 % of the time.
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)


def exit_at_once() -> NoReturn:
    """Exit without freeing every module and object first, because a client is waiting. The node must be closed."""
    logging.shutdown()
    exit_now()
